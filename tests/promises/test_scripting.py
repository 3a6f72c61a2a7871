"""A script that was written for the last release gets the same exit codes, fields and columns."""

import re

import pytest

import cluster as e2e
from promises import offered, scripting

pytestmark = pytest.mark.e2e

# Every command that talks to a cluster has these, so one line is enough for each.
SHARED = re.compile(r"--(namesrv|context|cluster|timeout|output|access-key|secret-key-file|credentials-file|tls.*)")
# With these, a command prints its help or does not end.
WITHOUT_RESULT = {"--help", "--watch", "--follow"}
# These also take name servers, but need an archive or measure for a while.
LEFT_OUT = ("backup", "restore", "bench")


@pytest.mark.parametrize("observe", scripting.OBSERVERS)
def test_scripts_get_what_they_got(observe):
    found = set(observe(e2e.binary()))

    def is_kept(line):
        # More columns may follow.
        may_grow = observe is scripting.piped_status
        return line in found or (may_grow and any(one.startswith((f"{line} ", f"{line},")) for one in found))

    recorded = offered(observe.__name__)
    assert recorded
    changed = [line for line in recorded if not is_kept(line)]
    assert not changed, "\n".join(changed)


def test_each_flag_of_a_command_for_a_cluster_has_a_line():
    listed = "\n".join(offered("commands"))
    flags = set(re.findall(r"^raftmq ([a-z -]+?) (--[\w-]+)(?: VALUE)?$", listed, re.MULTILINE))
    commands = {command for command, flag in flags if flag == "--namesrv" and not command.startswith(LEFT_OUT)}
    lines = [line.replace("message send", "produce") for line in offered("exit_codes_of_two_names")]

    def is_used(command, flag):
        start = "" if SHARED.fullmatch(flag) else f"{command.replace('message send', 'produce')} "
        return any(line.startswith(start) and flag in re.split("[ =:]", line) for line in lines)

    wanted = [(command, flag) for command, flag in flags if command in commands and flag not in WITHOUT_RESULT]
    assert len(wanted) > 100
    assert sorted(each for each in wanted if not is_used(*each)) == []

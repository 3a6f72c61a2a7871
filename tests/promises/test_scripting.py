"""A script that was written for a release gets the same exit codes, fields and columns."""

import re

import pytest

import cluster as e2e
from promises import RECORDED, releases, scripting
from promises.corrections import promised

pytestmark = pytest.mark.e2e

# Every command that talks to a cluster has these, so one line is enough for each.
SHARED = re.compile(r"--(namesrv|context|cluster|timeout|output|access-key|secret-key-file|credentials-file|tls.*)")
# With these, a command prints its help or does not end.
WITHOUT_RESULT = {"--help", "--watch", "--follow"}
# These also take name servers, but need an archive or measure for a while.
LEFT_OUT = ("backup", "restore", "bench")


@pytest.mark.parametrize("observe", scripting.OBSERVERS)
def test_scripts_get_what_they_got(observe):
    name = observe.__name__
    offered = set(observe(e2e.binary()))

    def is_kept(line):
        # More columns may follow.
        may_grow = observe is scripting.piped_columns
        return line in offered or (may_grow and any(one.startswith((f"{line} ", f"{line},")) for one in offered))

    recorded = [(release, line) for release in releases(since="0.3.0") for line in promised(release, name, name)]
    assert recorded
    changed = sorted(f"{release} offered: {line}" for release, line in recorded if not is_kept(line))
    assert not changed, "\n".join(changed)


def test_each_flag_of_a_command_for_a_cluster_has_a_line():
    newest = RECORDED / releases()[-1]
    listed = (newest / "commands.txt").read_text()
    flags = set(re.findall(r"^raftmq ([a-z -]+?) (--[\w-]+)(?: VALUE)?$", listed, re.MULTILINE))
    commands = {command for command, flag in flags if flag == "--namesrv" and not command.startswith(LEFT_OUT)}
    lines = (newest / "exit_codes_of_two_names.txt").read_text().replace("message send", "produce").splitlines()

    def is_used(command, flag):
        start = "" if SHARED.fullmatch(flag) else f"{command.replace('message send', 'produce')} "
        return any(line.startswith(start) and flag in re.split("[ =:]", line) for line in lines)

    wanted = [(command, flag) for command, flag in flags if command in commands and flag not in WITHOUT_RESULT]
    assert len(wanted) > 100
    assert sorted(each for each in wanted if not is_used(*each)) == []

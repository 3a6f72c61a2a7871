"""The runner of scripts must notice every way in which one can fail."""

import pytest

from support.scripts import run_checks

pytestmark = pytest.mark.e2e


@pytest.mark.parametrize(
    ("program", "seconds", "reason"),
    [
        ("echo PASS one; echo FAIL two", 60, "failed: two"),
        ("echo PASS one; exit 3", 60, "it exited with 3"),
        ("echo nothing", 60, "it checked nothing"),
        ("echo PASS one; exec sleep 60", 1, "it took more than 1 s"),
    ],
    ids=["failed check", "exit code", "no check", "timeout"],
)
def test_a_bad_script_fails(program, seconds, reason, capsys):
    with pytest.raises(pytest.fail.Exception, match=reason):
        run_checks(["sh", "-c", program], seconds)
    assert capsys.readouterr().out.strip()

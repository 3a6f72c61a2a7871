"""A user who could run a command at the last release needs no further right."""

import pytest

import cluster as e2e
from promises import offered, rights

pytestmark = pytest.mark.e2e


@pytest.mark.parametrize("beginning", rights.BEGINNINGS)
def test_the_least_rights_of_the_last_release_suffice(beginning):
    rows = [row.split(" | ") for row in offered("least_rights")]
    needed = {line: frozenset(filter(None, listed.split(", "))) for name, line, listed in rows if name == beginning}
    assert len(needed) > 80
    refused = []
    with rights.secured(e2e.binary()) as shell:
        for line in (line for line in rights.LINES if line in needed):
            done = shell.run_with(needed[line], line)
            if done.returncode != 0:
                refused.append(f"{line}, with {sorted(needed[line])}: {done.stderr}")
    assert not refused, "\n".join(refused)

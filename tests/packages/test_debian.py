"""The Debian package, in a container with a minimal Debian, systemd and no network. Needs root."""

import shutil
import subprocess

import pytest

import cluster as e2e
from packages.installing import MARKS, documented

pytestmark = MARKS


class Container:
    def __init__(self, init):
        self.enter = ["nsenter", "--all", f"--target={init}", "env", "-i", "-C", "/mnt", "PATH=/usr/sbin:/usr/bin"]

    def run(self, command):
        return subprocess.check_output([*self.enter, "sh", "-ec", command], text=True).strip()

    def succeeds(self, command):
        return subprocess.run([*self.enter, "sh", "-ec", command], capture_output=True).returncode == 0

    def wait(self, command):
        e2e.await_that(command, e2e.START_TIMEOUT, lambda: self.succeeds(command))

    def services(self, field):
        return self.run(f"systemctl show --value --property {field} raftmq-broker raftmq-namesrv").split()


@pytest.fixture
def debian(dist, tmp_path):
    tree = tmp_path / "debian"
    subprocess.run(["mmdebstrap", "--quiet", "--variant=apt", "--include=systemd", "bookworm", tree], check=True)
    command = ["systemd-nspawn", "--boot", "--private-network", "--register=no", "--keep-unit", "--link-journal=no"]
    command += [f"--directory={tree}", f"--bind-ro={dist}:/mnt", "systemd.show_status=false"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, preexec_fn=e2e.end_with_parent) as nspawn:

        def init():
            assert nspawn.poll() is None, "the container did not boot"
            return subprocess.run(["pgrep", "-xP", str(nspawn.pid), "systemd"], capture_output=True, text=True).stdout

        try:
            container = Container(int(e2e.await_that("systemd", e2e.START_TIMEOUT, init)))
            container.wait("systemctl is-active multi-user.target")
            yield container
        finally:
            nspawn.terminate()
    shutil.rmtree(tree)


def test_a_message_outlives_upgrade_and_purge(debian):
    debian.run("dpkg --install raftmq_*.deb")
    assert debian.services("ActiveState") == ["inactive", "inactive"]
    assert debian.services("UnitFileState") == ["disabled", "disabled"]

    debian.run(documented("## Debian package"))
    debian.wait("raftmq topic show broker-a")
    debian.run(
        "raftmq topic create Orders; raftmq produce Orders --body packaged; raftmq cluster kv put space key kept"
    )
    assert debian.run("raftmq consume Orders") == "packaged"
    processes = debian.services("MainPID")
    assert [debian.run(f"stat -c %U /proc/{pid}") for pid in processes] == ["raftmq", "raftmq"]

    debian.run("raftmq cluster config broker-a --set fileReservedTime=100")
    debian.run("dpkg --install raftmq_*.deb")
    assert debian.services("MainPID") == processes
    assert "fileReservedTime=100" in debian.run("cat /etc/raftmq/broker.conf")

    debian.run("apt-get purge --yes raftmq")
    for path in ["/usr/bin/raftmq", "/etc/raftmq/broker.conf", *(f"/proc/{pid}" for pid in processes)]:
        assert debian.succeeds(f"test ! -e {path}")

    debian.run(documented("## Debian package"))
    debian.wait("raftmq topic show Orders")
    assert debian.run("raftmq consume Orders") == "packaged"
    assert "kept" in debian.run("raftmq cluster kv get space key")


# Makes a stand-in for an earlier package from this one: it has another version, and perhaps no defaults.
EARLIER = """
dpkg-deb --raw-extract raftmq_*.deb /tmp/earlier
sed -i 's/^Version: .*/Version: 0.2.0-1/' /tmp/earlier/DEBIAN/control
{change}
dpkg-deb -Znone --build /tmp/earlier /tmp/earlier.deb
dpkg --install /tmp/earlier.deb
"""


@pytest.mark.parametrize(
    ("earlier", "has_keeper"),
    [
        ("true", True),
        (EARLIER.format(change=""), True),
        (EARLIER.format(change="rm /tmp/earlier/usr/share/raftmq/defaults.conf"), False),
    ],
    ids=["new", "with the keeper", "without it"],
)
def test_an_upgrade_does_not_turn_the_port_keeper_on_or_off(debian, earlier, has_keeper):
    debian.run(earlier)
    # The second upgrade finds the defaults of the first.
    debian.run("dpkg --install raftmq_*.deb; dpkg --install raftmq_*.deb")
    debian.run(documented("## Debian package"))
    debian.wait("raftmq topic show broker-a")
    assert ("/var/lib/raftmq/port-keeper" in debian.run("raftmq cluster config broker-a")) == has_keeper
    debian.run("apt-get purge --yes raftmq")
    assert debian.succeeds("test ! -e /etc/default/raftmq-broker")

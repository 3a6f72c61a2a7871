"""What people do to data folders, files and addresses either works or is refused with a reason, and loses nothing."""

import contextlib
import shutil
import signal
import subprocess
import time

import pytest

import cluster as e2e
import configured
import remoting

pytestmark = pytest.mark.e2e

RAFT = ["peers", "formed"]
# Several election timeouts, in which a copy would disturb its original. Unit: seconds.
WATCHED = 3


class Group(configured.Brokers):
    """Three brokers in one of the modes, and the messages that they have acknowledged."""

    def __init__(self, folder, mode):
        folder.mkdir()
        super().__init__(folder, {"commitLogPreallocateBytes": 1 << 20, "mappedFileSizeCommitLog": 8 << 20})
        self.mode, self.sent, self.edits = mode, [], {}

    def properties(self, name):
        keys = dict(line.split("=", 1) for line in super().properties(name).splitlines())
        if self.mode == "formed":
            keys["raftFormGroup"] = "admin"
        if self.mode == "master-slave":
            keys = {key: value for key, value in keys.items() if "dleger" not in key.lower()}
            keys["brokerRole"] = "SYNC_MASTER" if name == "n1" else "SLAVE"
            keys["brokerId"] = int(name[1:]) - 1
            keys["haListenPort"] = self.all_nodes[name]["raftAddress"].split(":")[1]
            keys["namesrvAddr"] = ";".join(f"127.0.0.1:{node['nameServerPort']}" for node in self.all_nodes.values())
        return "".join(f"{key}={value}\n" for key, value in (keys | self.edits.get(name, {})).items())

    def launch_all(self):
        for name in self.all_nodes:
            self.restart(name)
        e2e.await_that("all brokers", 30, lambda: all(map(self.status, self.all_nodes)))

    def http(self, name=None):
        return self.all_nodes[name or self.await_leader()]["httpAddress"]

    def follower(self):
        return "n2" if self.await_leader() == "n3" else "n3"

    def halt(self, name):
        self.end([name], signal.SIGTERM)

    def send(self):
        body = f"<{self.folder.name} {len(self.sent)}>".encode()
        remoting.ask(self.all_nodes[self.await_leader()]["address"], 10, remoting.send_fields("T", ""), body)
        self.sent.append(body)

    def has_all(self, name):
        address = self.all_nodes[name]["address"]
        with contextlib.suppress(OSError), contextlib.closing(remoting.Connection(address)) as connection:
            pulled = remoting.pull(connection, "T", 0, 0)[1]
            return all(body in pulled for body in self.sent)

    def assert_whole(self):
        """It takes another message, and every broker that runs has all of them and no other."""
        self.send()
        for name in list(self.processes):
            e2e.await_that(f"{name} to have {self.sent}", 30, lambda name=name: self.has_all(name))
        assert remoting.queue_bounds(self.all_nodes[self.await_leader()]["address"], "T", 0) == (0, len(self.sent))

    def refusal(self, name):
        """Starts a broker that must exit, and returns its error."""
        self.restart(name)
        process = self.processes[name]
        assert process.wait(30) != 0
        del self.processes[name]
        return self.log_of(name).read_text().splitlines()[-1]

    def await_reason(self, name, words):
        e2e.await_that(words, 30, lambda: words in ((self.status(name) or {}).get("notReadyReason") or ""))


def raftmq(*arguments):
    return subprocess.run([e2e.binary(), *map(str, arguments)], capture_output=True, text=True, timeout=90, check=False)


@pytest.fixture(params=[*RAFT, "master-slave"])
def group(request, tmp_path, admin, admin_pb):
    group = Group(tmp_path / "original", request.param)
    try:
        group.launch_all()
        if group.mode == "formed":
            members = [
                admin_pb.Member(id=own["nodeId"], address=node["raftAddress"], incarnation=own["incarnation"])
                for own, node in zip(map(group.status, group.all_nodes), group.all_nodes.values(), strict=True)
            ]
            form = admin_pb.FormGroupRequest(incarnation=members[0].incarnation, members=members)
            admin(group.http("n1")).FormGroup(form, timeout=30)
        group.await_ready()
        remoting.create_topic(group.all_nodes[group.await_leader()]["address"], "T", 1)
        group.assert_whole()
        yield group
    finally:
        group.stop()


@pytest.fixture
def copy(group, tmp_path):
    """A stopped copy of the group, with other addresses in its files."""
    group.await_all_equal()
    group.stop()
    copy = Group(tmp_path / "copy", group.mode)
    copy.sent = list(group.sent)
    shutil.copytree(group.data, copy.data, dirs_exist_ok=True)
    group.start()
    yield copy
    copy.stop()


def test_a_wiped_member_catches_up_or_is_refused_and_its_folder_can_come_back(group):
    name = group.follower()
    group.halt(name)
    (group.data / name).rename(group.data / "unmounted")
    group.restart(name)
    if group.mode == "formed":
        group.await_reason(name, "returned with another disk")
    else:
        group.assert_whole()
    group.halt(name)
    shutil.rmtree(group.data / name)
    (group.data / "unmounted").rename(group.data / name)
    group.restart(name)
    group.assert_whole()


def test_a_member_that_is_rolled_back_catches_up(group, copy):
    group.assert_whole()
    name = group.follower()
    group.halt(name)
    shutil.rmtree(group.data / name)
    (copy.data / name).rename(group.data / name)
    group.restart(name)
    group.assert_whole()


def test_a_start_before_the_volume_of_the_log_is_mounted_changes_nothing(group):
    group.stop()
    for name in group.all_nodes:
        volume = group.data / name / "volume"
        (group.data / name / "store/commitlog").rename(group.data / "unmounted")
        group.edits[name] = {"storePathCommitLog": volume}
        assert "mount that volume" in group.refusal(name)
        (group.data / "unmounted").rename(volume)
    group.start()
    group.assert_whole()


def test_so_does_one_before_a_volume_inside_the_data_folder_is_mounted(group):
    group.stop()
    for name in group.all_nodes:
        log, file = group.data / name / "store/commitlog", group.folder / f"{name}.conf"
        log.rename(group.data / "unmounted")
        log.mkdir()
        assert "mount that volume" in group.refusal(name)
        assert f"is missing from {log}" in raftmq("doctor", "-c", file).stdout
        if group.mode in RAFT:
            assert "mount that volume" in raftmq("recover", "--only-survivor", "-c", file).stderr
        (group.data / "unmounted").rename(log)
    group.start()
    group.assert_whole()


def test_the_log_of_another_group_is_refused(group, tmp_path):
    other = Group(tmp_path / "other", "peers")
    try:
        other.start()
    finally:
        other.stop()
    for name in group.all_nodes:
        e2e.await_that("the formation id", 30, (group.data / name / "store/formation").read_text)
    group.stop()
    for name in group.all_nodes:
        group.edits[name] = {"storePathCommitLog": other.data / name / "store/commitlog"}
        assert "belongs to another group" in group.refusal(name)
    group.edits = {}
    group.start()
    group.assert_whole()


def test_a_log_without_its_vote_is_not_called_missing(group):
    name = group.follower()
    group.halt(name)
    vote = group.data / name / "store/commitlog/vote"
    vote.rename(group.data / "vote")
    assert "the file vote is missing" in group.refusal(name)
    (group.data / "vote").rename(vote)
    group.restart(name)
    group.assert_whole()


def test_a_missing_log_is_noticed_before_the_broker_has_learned_where_that_log_began(tmp_path):
    group = Group(tmp_path / "unformed", "formed")
    try:
        group.restart("n1")
        incarnation = e2e.await_that("the broker", 30, lambda: group.status("n1"))["incarnation"]
        group.kill("n1")
        log = group.data / "n1/store/commitlog"
        log.rename(group.data / "unmounted")
        assert "mount that volume" in group.refusal("n1")
        (group.data / "unmounted").rename(log)
        group.restart("n1")
        assert e2e.await_that("the broker", 30, lambda: group.status("n1"))["incarnation"] == incarnation
    finally:
        group.stop()


def test_a_folder_in_use_is_refused_to_a_second_process(group, copy):
    assert "in use" in raftmq("broker", "-c", group.folder / "n2.conf").stderr
    for name in ("n1", "n2"):
        store = group.data / name / "store"
        copy.edits[name] = {"storePathRootDir": store, "storePathCommitLog": store / "commitlog"}
        assert "in use" in copy.refusal(name)
    group.assert_whole()


def test_swapped_folders_or_ids_are_noticed(group):
    def swap():
        group.stop()
        for old, new in [("n2", "aside"), ("n3", "n2"), ("aside", "n3")]:
            (group.data / old).rename(group.data / new)

    swap()
    if group.mode == "peers":
        assert "belongs to node id 4" in group.refusal("n2")
    elif group.mode == "formed":
        group.launch_all()
        group.await_reason("n2", "copied or moved")
    else:
        group.launch_all()
        logs = [group.log_of(name) for name in ("n2", "n3")]
        e2e.await_that("a refusal", 30, lambda: any("in use by another slave" in log.read_text() for log in logs))
    swap()
    group.start()
    group.assert_whole()


def test_a_copy_becomes_independent_and_leaves_its_original_alone(group, copy):
    group.assert_whole()
    leader = group.await_leader()
    group.signal([leader], signal.SIGSTOP)
    try:
        copy.launch_all()
        time.sleep(WATCHED)
    finally:
        group.signal([leader], signal.SIGCONT)
    if group.mode in RAFT:
        copy.await_reason("n1", "raftmq recover --only-survivor")
        copy.stop()
        configured.run_tool(e2e.binary(), "recover", "--only-survivor", "--accept-loss", "-c", f"{copy.folder}/n1.conf")
        copy.restart("n1")
    copy.assert_whole()
    group.assert_whole()


@pytest.mark.parametrize("group", RAFT, indirect=True)
def test_one_member_moves_with_its_data_but_not_while_its_original_runs(group, copy):
    name = group.follower()
    copy.restart(name)
    copy.await_reason(name, "raftmq admin add")
    add = ["admin", "add", "--address", group.http(), copy.http(name)]
    assert "is a copy" in raftmq(*add).stderr
    group.halt(name)
    e2e.await_that("the move", 30, lambda: raftmq(*add).returncode == 0)
    group.all_nodes[name], group.processes[name] = copy.all_nodes[name], copy.processes.pop(name)
    group.assert_whole()
    group.halt(group.await_leader())
    group.assert_whole()


@pytest.mark.parametrize("group", ["master-slave"], indirect=True)
def test_copies_do_not_displace_a_master_or_a_slave_at_its_name_servers(group, copy):
    group.assert_whole()
    copy.edits = {name: {"namesrvAddr": group.name_server()} for name in copy.all_nodes}
    assert "already has a master" in copy.refusal("n1")
    # A cloned machine, whose file still has the address of the original.
    copy.edits["n1"] |= {"bindAddress": "127.0.0.2", "haListenPort": group.all_nodes["n1"]["raftAddress"].split(":")[1]}
    assert "is a copy of the broker" in copy.refusal("n1")
    copy.restart("n2")
    e2e.await_that("the refusal", 30, lambda: "in use by another slave" in copy.log_of("n2").read_text())
    assert raftmq("admin", "promote", "--yes", copy.http("n2")).returncode != 0
    assert group.leader() == "n1"
    group.assert_whole()


@pytest.mark.parametrize("group", ["master-slave"], indirect=True)
def test_a_master_is_not_started_empty_and_keeps_its_slaves_when_it_moves(group, copy):
    group.assert_whole()
    group.halt("n1")
    (group.data / "n1").rename(group.data / "moved")
    assert "make the slave the master" in group.refusal("n1")
    group.all_nodes["n1"] = copy.all_nodes["n1"] | {"dataDir": str(group.data / "moved")}
    group.restart("n1")
    group.assert_whole()

"""`health` exits with 0 for clusters that are correct but unusual, and with 3 while a broker name hangs."""

import contextlib
import json
import signal
import time

import pytest

import cluster as e2e
import configured
import messaging
import names
from delivery import SOON, Client
from networks.access import open_ports
from test_health import await_health

pytestmark = pytest.mark.e2e

# A leader looks at its consumer groups every 5 s, so it has seen the present state after this time. Unit: seconds.
TWO_LOOKS = 11
PREPARED = 4
FEATURES = {
    "enablePropertyFilter": "true",
    "enableRetryTopicV2": "true",
    "enableTopicMessageTypeCheck": "false",
    "metricsExporterType": "PROM",
    "quotaSendMessagesPerUser": 100_000,
    "recallMessageEnable": "true",
    "sendThroughFollowers": "true",
    "sendThroughFollowersTopics": "Plain",
    "traceTopicEnable": "true",
    "rocketmq.zone": "east",
    # An election on a busy machine would be a real problem.
    "raftElectionTimeoutMinMs": 2000,
    "raftElectionTimeoutMaxMs": 2500,
}


def assert_stays_healthy(cluster):
    await_health(cluster, "healthy")
    end = time.monotonic() + TWO_LOOKS
    while time.monotonic() < end:
        done = cluster.command("health")
        assert done.returncode == 0, done.stdout
        time.sleep(1)


def with_own_keys(brokers, keys):
    """Adds the lines that `keys` returns for a member to its file."""
    usual = brokers.properties
    brokers.properties = lambda member: usual(member) + keys(member)


@contextlib.contextmanager
def every_kind_of_message(cluster):
    """Leaves messages of each kind waiting, for consumers of each kind."""
    for line in (
        "topic create Plain --queues 4 --attribute retention.time=forever --attribute dedup.window=1d",
        "topic create Ordered --queues 2 --type fifo",
        "topic create Urgent --queues 4 --type priority",
        "topic create Chat --queues 1 --type lite",
        "group create lite --orderly true --attribute lite.bind.topic=Chat --attribute lite.sub.wildcard=true",
        "group create ordered --orderly true",
        "group create stopped --attribute retention.unread=7d",
        "group create paused",
        "topic update Plain --queues 2",
    ):
        cluster.run(line)
    cluster.await_current()
    brokers = cluster["a"]
    grpc_address = brokers.all_nodes[brokers.await_leader()]["grpcAddress"]
    with (
        Client(brokers) as pulling,
        Client(brokers) as listening,
        messaging.Client(grpc_address, brokers.credentials) as sdk,
    ):
        for topic in ("Plain", "Ordered", "Urgent"):
            pulling.send(topic, b"first", b"second")
        pulling.send("Chat", b"waiting", properties={"__LITE_TOPIC": "session"})
        pulling.send("Plain", b"once", b"once", properties={"DEDUP_KEY": "only"})
        pulling.send("Plain", b"delayed", properties={"DELAY": 18})
        pulling.send("Plain", b"timer", properties={"TIMER_DELAY_MS": 3_600_000})
        pulling.send("Plain", b"open", properties={"TRAN_MSG": "true", "PGROUP": "shop"}, sysFlag=PREPARED)
        pulling.heartbeat("pulling", ["Plain"])
        pulling.send_back("pulling", pulling.pull("pulling", "Plain")[0], delay_level=18)
        listening.heartbeat("broadcasting", ["Plain"], model="BROADCASTING")
        assert listening.pull("broadcasting", "Plain")
        for group in ("pulling", "stopped", "paused"):
            pulling.commit(group, "Plain", 1)
        cluster.run("group update paused --enabled false")
        assert pulling.pop("popping", "Urgent", initMode=0)
        assert pulling.pop("ordered", "Ordered", initMode=0, order="true")
        sdk.consumer("grpc", "Plain")
        sdk.receive("grpc", "Plain", "a", long_polling_timeout=messaging.seconds(1))
        assert cluster.result("group lag lite")["lag"] == 1
        yield


def test_a_cluster_with_every_feature_and_listener_is_healthy(tmp_path):
    with names.running(**configured.SECURED, **FEATURES, archiveAllowUnencrypted="true") as cluster:
        ports = dict(zip(("n1", "n2", "n3"), configured.free_ports(3), strict=True))
        outside = f"127.0.0.1:{ports['n1']}"
        by_name = cluster.name_server.replace("127.0.0.1", "localhost")
        spelled = {
            "n1": f"archiveUrl=file://{tmp_path}\n",
            "n2": f"archiveUrl=file://{tmp_path}/\nnamesrvAddr={by_name}\n",
            "n3": f"archiveUrl=file://{tmp_path}\nauthenticationEnabled=false\n",
        }
        brokers = cluster.define("a", 3, preferredLeaderId="n1")
        with_own_keys(brokers, lambda one: f"externalListeners=outside:{ports[one]}={outside}\n{spelled[one]}")
        cluster.start("a")
        cluster.add("b", enableDLegerCommitLog="false", sendThroughFollowers="false", **{"rocketmq.zone": "west"})
        cluster.await_current()
        open_ports(brokers)
        e2e.await_that("the preferred leader", SOON, lambda: brokers.leader() == "n1")
        with every_kind_of_message(cluster):
            assert_stays_healthy(cluster)


def test_a_master_may_register_with_its_own_name_server(tmp_path):
    settings = {"enableDLegerCommitLog": "false", "brokerRole": "SYNC_MASTER", "archiveUrl": f"file://{tmp_path}"}
    settings |= {"brokerName": "a", "dLegerGroup": "a"}
    with names.running() as cluster:
        del cluster.settings["namesrvAddr"]
        master = cluster.define("master", **settings)
        master.start()
        settings |= {"brokerRole": "SLAVE", "brokerId": 1, "archiveUrl": f"file://{tmp_path}/"}
        cluster.define("slave", namesrvAddr=master.name_server(), **settings).restart("n1")
        e2e.await_that("the slave", SOON, lambda: "2 of 2 brokers up" in cluster.command("health").stdout)
        assert_stays_healthy(cluster)


def test_one_address_for_all_brokers_is_a_note_except_through_the_access_port():
    ports = dict(zip(("n1", "n2", "n3"), configured.free_ports(3), strict=True))
    outside = f"127.0.0.1:{ports['n1']}"
    with names.running() as cluster:
        brokers = cluster.define("a", 3, preferredLeaderId="n1")
        brokers.settings["namesrvAddr"] = brokers.name_server()
        with_own_keys(brokers, lambda one: f"externalListeners=outside:{ports[one]}={outside}\n")
        brokers.start()

        def notes():
            done = cluster.command(f"health -n {outside} -o json")
            return done.returncode == 0 and [note["reason"] for note in json.loads(done.stdout)["notes"]]

        assert e2e.await_that("a note", SOON, notes) == ["NotChecked"]
        cluster.run(f"health -n {open_ports(brokers)['n1']}", code=3)
        brokers.kill("n3")
        e2e.await_that("the loss", SOON, lambda: "MemberLost" in cluster.command(f"health -n {outside}").stdout)


def test_a_lesser_problem_does_not_hide_a_broker_name_that_hangs():
    with names.running("a", "b") as cluster, Client(cluster["a"]) as client:
        cluster.run("topic create T --queues 1")
        client.send("T", b"failing")
        client.send_back("g", client.pull("g", "T")[0], delay_level=-1)
        await_health(cluster, "degraded", "DeadLetters")
        cluster["b"].signal(["n1"], signal.SIGSTOP)
        done = cluster.command("health -o json")
        cluster["b"].signal(["n1"], signal.SIGCONT)
        reasons = [problem["reason"] for problem in json.loads(done.stdout)["problems"]]
        assert (done.returncode, reasons) == (3, ["Unreachable", "DeadLetters"])

"""A secured cluster with two broker names and an archive loses machines, and is mended by what `init` prints."""

import json
import re

import pytest

import cluster as e2e
import secured
from delivery import SOON

pytestmark = pytest.mark.e2e


def begin(cluster):
    """Starts broker-a on the machines 1 to 3, with an archive that `init` knows nothing of, and broker-b on 4."""
    cluster.init("", 1, 2, 3)
    (cluster.folder / "archive").mkdir()
    for machine in (1, 2, 3):
        with cluster.files[machine].open("a") as file:
            file.write(f"archiveUrl=file://{cluster.folder}/archive\narchiveAllowUnencrypted=true\n")
    cluster.start(1, 2, 3)
    cluster.await_healthy(3)
    cluster.init(f"--add --broker-name broker-b --like {cluster.files[1]}", 4)
    cluster.start(4)
    cluster.await_healthy(4)
    cluster.run("topic create T -q 1")
    for name in ("broker-a", "broker-b"):
        cluster.run(f"produce T --body {name} --broker {name}")


def replace(cluster, lost, machine, like):
    """Returns the command for the name servers, which is left to the caller."""
    admit, tell = cluster.init(f"--replace {lost} --like {cluster.files[like]}", machine)
    cluster.start(machine)
    e2e.await_that("the new voter", SOON, lambda: cluster.command(admit).returncode == 0)
    return tell


def move_name_servers(cluster, command, *machines):
    cluster.run(command)
    listed, file = re.search("namesrvAddr=([^']+)", command)[1], cluster.folder / "cluster/admin.env"
    file.write_text(file.read_text().replace(cluster.environment["RAFTMQ_NAMESRV"], listed))
    cluster.environment["RAFTMQ_NAMESRV"] = listed
    assert sorted(listed.split(";")) == [f"{cluster.host(at)}:9876" for at in machines]
    cluster.await_healthy(4)
    lines = cluster.run("consume T -o json").splitlines()
    assert sorted(json.loads(line)["body"] for line in lines) == ["broker-a", "broker-b"]


def test_a_machine_is_replaced_and_then_outlives_the_two_others():
    with secured.cluster("127.0.88") as cluster:
        begin(cluster)
        cluster.kill(2)
        move_name_servers(cluster, replace(cluster, "n1", 5, like=1), 1, 3, 5)
        assert [cluster.log(at).count("broker has started") for at in (1, 3, 4)] == [1, 1, 1]
        cluster.kill(1, 3, 5)
        said = cluster.run(f"recover --only-survivor --accept-loss -c {cluster.files[5]}")
        assert "raftFormGroup=peers" in said
        cluster.start(5)
        replace(cluster, "n0", 6, like=5)
        move_name_servers(cluster, replace(cluster, "n2", 7, like=5), 5, 6, 7)
        assert "archiveUrl" in cluster.files[7].read_text()


def test_a_replacement_that_survives_takes_in_its_peers_and_restores_with_its_own_file():
    with secured.cluster("127.0.86") as cluster:
        begin(cluster)
        cluster.kill(2)
        move_name_servers(cluster, replace(cluster, "n1", 5, like=1), 1, 3, 5)
        cluster.run(f"backup create before --address {cluster.host(5)}:5557")
        cluster.kill(1, 3, 5)
        cluster.run(f"recover --only-survivor --accept-loss -c {cluster.files[5]}")
        cluster.start(5)
        (peers,) = re.findall("^dLegerPeers=.*", cluster.files[5].read_text(), re.MULTILINE)
        for machine in (1, 3):
            cluster.data(machine).rename(cluster.data(machine).with_name("lost"))
            cluster.files[machine].write_text(re.sub("dLegerPeers=.*", peers, cluster.files[machine].read_text()))
        e2e.await_that("the survivor", SOON, lambda: "VotersMissing" in cluster.command("health").stdout)
        cluster.start(1, 3)
        cluster.await_healthy(4)
        signed_in, cluster.environment = cluster.environment, {"HOME": str(cluster.folder)}
        cluster.run(f"restore -c {cluster.files[5]} --backup before --topic T --into Again")
        cluster.environment = signed_in
        assert json.loads(cluster.run("consume Again -o json"))["body"] == "broker-a"


def test_a_renewed_certificate_has_all_that_the_old_one_has():
    with secured.cluster("127.0.87") as cluster:
        cluster.init("", 1, 2, 3)
        old = cluster.files[2].with_name("server.crt")
        said = cluster.run(f"tls issue new --dir cluster/tls --like {old} --host mq.example.com")
        identity, *hosts = said.strip().split(" for ")[1].split(", ")
        assert hosts == [*map(cluster.host, (2, 1, 3)), "mq.example.com"]
        options = "--cluster DefaultCluster --broker-name broker-a --node n1"
        assert cluster.run(f"tls issue typed --dir cluster/tls {options}").strip().endswith(identity)
        refused = cluster.command("tls issue other --dir cluster/tls --like cluster/tls/ca.crt")
        assert "is not the certificate of a server or a client" in refused.stderr

"""Outside clients stay served through replacements, renewals and the switch to TLS."""

import contextlib
import shutil
import socket
import ssl

import pytest

import cluster as e2e
import messaging
import names
import secured
from delivery import SOON, Client

pytestmark = pytest.mark.e2e

ACCESS_PORT = 10980
OUTSIDE = {"remotingListenPort": ACCESS_PORT, "remotingAccessAddr": f"mq.example:{ACCESS_PORT}"}
CALM = {"raftElectionTimeoutMinMs": 1000, "raftElectionTimeoutMaxMs": 1500}


def serves_outside_name(cluster, machine):
    context = ssl.create_default_context(cafile=cluster.folder / "cluster/tls/ca.crt")
    with contextlib.suppress(OSError), socket.create_connection((cluster.host(machine), ACCESS_PORT), SOON) as plain:
        context.wrap_socket(plain, server_hostname="mq.example").close()
        return True
    return False


def renew(cluster, machine, name, options=""):
    """Renews from the certificate that `init` has written, and gives the broker the new one."""
    own, first = cluster.files[machine].parent, cluster.folder / f"first{machine}.crt"
    if not first.exists():
        shutil.copy(own / "server.crt", first)
    cluster.run(f"tls issue {name}{machine} --dir cluster/tls --like {first} {options}")
    for kind in ("crt", "key"):
        shutil.copy(cluster.folder / f"cluster/tls/{name}{machine}.{kind}", own / f"server.{kind}")


def test_the_outside_name_and_the_port_outlast_renewals_and_a_replacement():
    with secured.cluster("127.0.79", **CALM) as cluster:

        def await_findings(problems, notes):
            def found():
                view = cluster.health()
                both = (view["problems"], view.get("notes", []))
                return [[(one["reason"], one["members"]) for one in kind] for kind in both]

            e2e.await_that(f"{problems} and {notes}", SOON, lambda: found() == [problems, notes])

        cluster.init("", 1, 2, 3)
        for file in cluster.files.values():
            file.write_text(file.read_text() + "".join(f"{key}={value}\n" for key, value in OUTSIDE.items()))
        cluster.start(1, 2, 3)
        await_findings([], [("CertificateLacksHost", ["n0", "n1", "n2"])])
        cluster.run("health")
        renew(cluster, 1, "outside", "--host mq.example")
        await_findings([("CertificateLacksHost", ["n1", "n2"])], [])
        for machine in (2, 3):
            renew(cluster, machine, "outside", "--host mq.example")
        await_findings([], [])

        cluster.kill(3)
        renew(cluster, 3, "later")
        cluster.start(3)
        e2e.await_that("the renewed broker", SOON, lambda: serves_outside_name(cluster, 3))

        cluster.kill(1)
        admit, _ = cluster.init(f"--replace n0 --like {cluster.files[2]}", 4)
        cluster.start(4)
        e2e.await_that("the new voter", SOON, lambda: cluster.command(admit).returncode == 0)
        e2e.await_that("the replacement", SOON, lambda: serves_outside_name(cluster, 4))


def test_a_relayed_receive_that_waits_while_tls_is_switched_on_gets_its_message():
    with names.running("a", "b") as cluster, Client(cluster["b"]) as sender:
        cluster.run("topic create T --queues 1 --broker b")
        cluster.run("group create g")
        cluster.run("group reset g T --to earliest --yes")
        with messaging.Client(cluster["a"].all_nodes["n1"]["grpcAddress"]) as consumer:
            e2e.await_that("the route", SOON, lambda: messaging.code(consumer.route("T")) == "OK")
            sender.send("T", b"before")
            messaging.ok(consumer.ack("g", *messaging.ok(consumer.receive("g", "T", "b")).messages))
            waiting = consumer.start_receive("g", "T", "b", long_polling_timeout=messaging.seconds(20))
            cluster.run("cluster config a --set useTLS=true")
            messaging.ok(consumer.send(messaging.message("T", b"after")))
            assert [one.body for one in messaging.ok(messaging.Received(waiting)).messages] == [b"after"]

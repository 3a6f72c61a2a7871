"""What another machine gets without a user, at each port and for each way to start."""

import http.client
import json

import grpc
import pytest

import cluster as e2e
import configured
import remoting
from closed.machines import HERE, THERE, await_success, command

pytestmark = pytest.mark.e2e

GET_ALL_TOPICS, LIST_TOPICS = 21, 206
ALONE = {"embeddedNamesrvPort": 9876, "namesrvAddr": "127.0.0.1:9876"}
SHARED = ALONE | {"brokerIP1": HERE}
ALL = "clients grpc console metrics names"
# The keys, the options, and where a neighbour and a public client are served.
STARTS = {
    "alone": (ALONE, [], "names", ""),
    "an own address": (SHARED, [], "clients names", ""),
    "a named neighbour": (SHARED | {"extraNamesrvAddr": f"{THERE}:9876"}, [], ALL, ""),
    "named ports": (SHARED | {"httpPort": 5557, "grpcServerPort": 8081}, [], ALL, ""),
    "the proxy": (SHARED, ["--enable-proxy"], "clients grpc names", ""),
    "the exporter": (SHARED | {"metricsExporterType": "PROM"}, [], "clients metrics names", ""),
    "the exporter at home": (
        SHARED | {"metricsExporterType": "PROM", "metricsPromExporterHost": "127.0.0.1"},
        [],
        "clients names",
        "",
    ),
    "published ports": (ALONE | {"portsPublished": "true"}, [], ALL, ""),
    "trusted networks": (SHARED | {"trustedNetworks": "203.0.113.0/24"}, [], "", "clients names"),
    "audit mode": (SHARED | configured.SECURED | {"authAuditOnly": "true"}, [], "clients names", ""),
}


def over_remoting(port, code):
    with remoting.Connection(f"{HERE}:{port}") as connection:
        header, _ = connection.call(code, {})
    return header.get("remark", "") if header["code"] else ""


def over_http(path):
    connection = http.client.HTTPConnection(HERE, 5557, timeout=10)
    connection.request("GET", path)
    answer = connection.getresponse()
    return "" if answer.status == 200 else answer.read().decode()


def over_grpc():
    with grpc.insecure_channel(f"{HERE}:8081", [("grpc.use_local_subchannel_pool", 1)]) as channel:
        call = channel.unary_unary("/apache.rocketmq.v2.MessagingService/SendMessage")
        answer = call(b"", timeout=10, metadata=[("x-mq-client-id", "producer")])
    return answer.decode(errors="replace") if b"needs a user" in answer else ""


def served():
    """Returns where this machine is served. Each refusal must name a key, and probes and routes are open."""
    refusals = {
        "clients": over_remoting(10911, GET_ALL_TOPICS),
        "grpc": over_grpc(),
        "console": over_http("/topics"),
        "metrics": over_http("/metrics"),
        "names": over_remoting(9876, LIST_TOPICS),
    }
    keys = ("brokerIP1", "trustedNetworks", "metricsPromExporterHost")
    assert all(any(key in text for key in keys) for text in refusals.values() if text), refusals
    assert bool(over_http("/status")) == bool(refusals["console"])
    assert over_http("/readyz") == over_http("/leader") == ""
    with remoting.Connection(f"{HERE}:9876") as names:
        assert names.call(remoting.GET_ROUTE, {"topic": "T"})[0]["code"] == remoting.SUCCESS
    return " ".join(port for port, text in refusals.items() if not text)


@pytest.mark.parametrize("start", STARTS)
def test_a_client_without_a_user_must_be_near(machines, start):
    keys, options, of_neighbour, of_public = STARTS[start]
    machines.start("broker", *options, **keys)
    await_success("topic create T -n 127.0.0.1:9876")
    assert served() == ALL
    with machines.there():
        assert served() == of_neighbour
    with machines.in_public():
        assert served() == of_public


def test_a_user_is_served_from_anywhere(machines):
    machines.start("broker", **SHARED, **configured.SECURED)
    user = dict(zip(("RAFTMQ_ACCESS_KEY", "RAFTMQ_SECRET_KEY"), configured.ROOT, strict=True))
    with machines.in_public():
        await_success(f"topic create T -n {HERE}:9876", **user)
        assert command(f"status --address {HERE}:5557", **user).returncode == 0
        assert e2e.http_get(f"{HERE}:5557", "/metrics", configured.ROOT)
        assert "httpPort" in over_http("/metrics")


def test_a_slave_must_be_near_too(machines):
    machines.start("master", **ALONE)
    await_success("topic create T -n 127.0.0.1:9876")
    await_success("produce T --body order-4711 -n 127.0.0.1:9876")
    with machines.there():
        machines.start("slave", brokerId=1, brokerRole="SLAVE", brokerIP1=THERE, haMasterAddress=f"{HERE}:10912")
    machines.await_line("slave", "set brokerIP1")
    assert not machines.has("slave", "order-4711")


def test_a_scrape_without_a_user_names_no_client():
    with configured.running_brokers(configured.SECURED, configured.share_name_server) as brokers:
        node = brokers.all_nodes[brokers.await_leader()]
        with remoting.Connection(node["address"], credentials=(configured.ROOT[0], "wrong")) as connection:
            assert connection.call(GET_ALL_TOPICS, {})[0]["code"] != remoting.SUCCESS
        series = b'raftmq_auth_refusals_total{client="%s",enforced="true",reason="wrong_secret",user="%s"} 1'
        assert series % (b"127.0.0.1", b"root") in e2e.http_get(node["httpAddress"], "/metrics", configured.ROOT)
        anonymous = e2e.http_get(node["httpAddress"], "/metrics")
        assert series % (b"(others)", b"(others)") in anonymous
        assert b'user="root"' not in anonymous


@pytest.mark.parametrize("way", ["its home", "a property", "another file"])
def test_a_broker_does_not_start_open_if_the_proxy_has_users(tmp_path, way):
    (tmp_path / "conf").mkdir()
    file, users = tmp_path / "conf/rmq-proxy.json", tmp_path / "users.conf"
    users.write_text("authenticationEnabled=true\n")
    keys = {"brokerConfigPath": str(users)} if way == "another file" else {"authenticationEnabled": True}
    file.write_text(json.dumps(keys))
    variables = {"ROCKETMQ_HOME": str(tmp_path)}
    if way == "a property":
        variables = {"JAVA_OPT_EXT": f"-Dcom.rocketmq.proxy.configPath={file}"}
    done = command("broker --enable-proxy -p", **variables)
    assert (done.returncode, str(file) in done.stderr) == (1, True)
    if way == "another file":
        assert "authenticationEnabled=true" in command(f"broker --enable-proxy -p -c {users}", **variables).stdout

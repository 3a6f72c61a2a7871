"""Walks every request of `permissions.py`: anonymous, with a wrong secret, without each right, and with just enough."""

import itertools
import json
import re

import pytest

import cluster as e2e
import configured
import java_pops as pops
import java_requests as stock
import permissions
import remoting
from configured import ROOT
from remoting import NO_PERMISSION

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("permissions")]

NOT_SUPPORTED, UNREGISTER, CHECK_TRANSACTION = 3, 35, 39
ONE_WAY = 2
PHYSICAL_OFFSET = slice(28, 36)
ACTIONS = ("Pub", "Sub", "Create", "Update", "Delete", "Get", "List")
RESOURCES = {resource for row in permissions.ROWS for resource in row.needs}
NUMBERS = itertools.count()
# Unit: seconds.
TIMEOUT = 30


@pytest.fixture(scope="module")
def group():
    settings = {"recallMessageEnable": "true", "flushDiskType": "ASYNC_FLUSH"}
    settings |= {"transactionTimeOut": 1, "transactionCheckInterval": 100, "transactionCheckMax": 1}
    settings |= {"raftElectionTimeoutMinMs": 1000, "raftElectionTimeoutMaxMs": 1500}
    with configured.running_brokers({**configured.SECURED, **settings}) as running:
        yield running


@pytest.fixture(params=["leader", "follower"])
def address(group, request):
    leader = group.await_leader()
    nodes = group.all_nodes.values()
    return next(node["address"] for node in nodes if (node["name"] == leader) == (request.param == "leader"))


class Scene(remoting.Connection):
    """A topic, a group and other names that nothing else uses. All callers share the connection, so that a broker fails
    if it lets one inherit the rights of another."""

    def __init__(self, address, before=()):
        super().__init__(address, TIMEOUT)
        number = next(NUMBERS)
        self.names = {name: f"{prefix}{number}" for name, prefix in permissions.PREFIXES.items()}
        for request in (stock.TOPIC, stock.GROUP, *before):
            self.prepare(request)
        await_applied(address)

    def prepare(self, request):
        if request.code == remoting.PULL_MESSAGE:
            record = e2e.await_that("a message", TIMEOUT, lambda: self.ask(request, ROOT)[1])
            self.names["$I"] = self.names["$I"][:16] + record[PHYSICAL_OFFSET].hex().upper()
            return
        header, _ = self.ask(request, ROOT)
        assert header["code"] == 0, (request, header)
        if "msgId" in (sent := header.get("extFields") or {}):
            self.names |= {"$I": sent["msgId"], "$S": remoting.read_id(sent["msgId"])[1]}
            self.names |= {"$Q": sent["queueOffset"], "$H": sent.get("recallHandle")}

    def fill(self, text):
        return re.sub(r"\$[A-Z]2?", lambda name: str(self.names[name[0]]), text)

    def tell(self, request, credentials, **header):
        self.credentials = credentials
        fields = json.loads(self.fill(json.dumps(request.fields)))
        self.write(request.code, fields, self.fill(request.encoded().decode()).encode(), version=513, **header)

    def ask(self, request, credentials):
        self.tell(request, credentials)
        return self.answer()


def new_user(address, rights=None):
    name = f"caller{next(NUMBERS)}"
    return remoting.create_user(address, name, f"secret-of-{name}", rights, credentials=ROOT, timeout=TIMEOUT)


def await_applied(address):
    """Waits until a node knows a new user, and so everything that was committed before it."""
    with remoting.Connection(address, TIMEOUT, credentials=new_user(address)) as connection:
        e2e.await_that("a new user", TIMEOUT, lambda: connection.call(UNREGISTER, {"clientID": "c"})[0]["code"] == 0)


def all_but(resource, needed):
    """Returns every right except for the `needed` actions on one resource."""
    others = ",".join(action for action in ACTIONS if action not in needed.split("|"))
    return {**dict.fromkeys(RESOURCES, "All"), resource: others}


def faults_of(row, address, user_with):
    callers = {"anonymous": None, "a wrong secret": (ROOT[0], "wrong"), "an unknown user": ("nobody", ROOT[1])}
    callers |= {f"without {need}": user_with(all_but(*need)) for need in row.needs.items()}
    for actions in itertools.product(*(needed.split("|") for needed in row.needs.values())):
        rights = dict(zip(row.needs, actions, strict=True))
        entitled = user_with(rights)
        with Scene(address, row.before) as scene:
            for who, credentials in callers.items():
                header, body = scene.ask(row.request, credentials)
                if (header["code"], body) != (NO_PERMISSION, b""):
                    yield f"{row.request.code}, {who}: {header['code']} {header.get('remark')}"
            header, _ = scene.ask(row.request, entitled)
            if header["code"] != row.answer or row.remark not in header.get("remark", ""):
                yield f"{row.request.code}, with {rights}: {header['code']} {header.get('remark')}"


def test_every_request_takes_its_rights_and_no_more(address):
    users = {}

    def user_with(rights):
        key = frozenset(rights.items())
        if key not in users:
            users[key] = new_user(address, rights)
        return users[key]

    faults = [fault for row in permissions.ROWS for fault in faults_of(row, address, user_with)]
    assert not faults, "\n".join(dict.fromkeys(faults))


def test_no_other_request_is_served(address):
    """Among the others are those that members send to each other."""
    sources = "".join(path.read_text() for path in (e2e.REPOSITORY / "broker").glob("*/*/src/**/*.rs"))
    found = re.findall(r"= (\d+), \w+;", sources) + re.findall(r"RequestCode\((-?\d[\d_]*)\)", sources)
    known, walked = set(map(int, found)), {row.request.code for row in permissions.ROWS}
    assert walked < known
    for credentials, refusals in ((ROOT, {NOT_SUPPORTED}), (None, {NOT_SUPPORTED, NO_PERMISSION})):
        with remoting.Connection(address, TIMEOUT, credentials=credentials) as connection:
            served = [code for code in known - walked if connection.call(code, {})[0]["code"] not in refusals]
        assert not served, "these requests need a row in permissions.py"


def test_a_refused_one_way_request_has_no_effect(address):
    callers = (None, (ROOT[0], "wrong"), new_user(address))
    with Scene(address, (stock.MESSAGE, permissions.HALF)) as scene:
        for credentials, request in itertools.product(callers, (stock.MESSAGE, stock.OFFSET, stock.end_transaction(8))):
            scene.tell(request, credentials, flag=ONE_WAY)
        await_applied(address)
        assert scene.ask(stock.MESSAGE, ROOT)[0]["extFields"]["queueOffset"] == "1"
        assert scene.ask(stock.SHOW_OFFSET, ROOT)[0]["extFields"]["offset"] == "0"


@pytest.mark.parametrize("action", ["Pub", "Sub"])
def test_only_a_publisher_is_asked_about_a_transaction(address, action):
    """Any user can join a producer group, and a check contains the message."""
    user = new_user(address, {permissions.TOPIC: action})
    with Scene(address) as scene, remoting.Connection(address, TIMEOUT, credentials=user) as producer:
        heartbeat = scene.fill(json.dumps(permissions.heartbeat().body)).encode()
        assert producer.call(remoting.HEART_BEAT, {}, heartbeat)[0]["code"] == 0
        scene.prepare(permissions.HALF)
        await_applied(address)
        check = stock.Request(permissions.DECIDE_TRANSACTION, {"topic": "$T", "offset": "$S", "decision": "check"})
        assert json.loads(scene.ask(check, ROOT)[1]) == ("asked" if action == "Pub" else "noProducer")
        # The broker gives this one up after a check of a publisher, so by then it has chosen among the producers.
        for request in permissions.GIVEN_UP:
            scene.prepare(request)
        producer.write(remoting.HEART_BEAT, {}, heartbeat)
        assert producer.read()[0]["code"] == (CHECK_TRANSACTION if action == "Pub" else 0)


def test_a_transaction_is_listed_and_decided_by_the_rights_of_its_own_topic(address):
    user = new_user(address, {permissions.SECOND_TOPIC: "All", permissions.CLUSTER: "Get"})
    with Scene(address, (permissions.SECOND, permissions.HALF)) as scene:
        _, body = scene.ask(stock.Request(permissions.LIST_TRANSACTIONS, {}, {"withNew": True}), user)
        assert json.loads(body)["hidden"] > 0 and scene.fill("$T").encode() not in body
        commit = stock.Request(permissions.DECIDE_TRANSACTION, {"topic": "$T2", "offset": "$S", "decision": "commit"})
        assert "no such transaction" in scene.ask(commit, user)[0]["remark"]


def test_the_retries_of_a_pop_take_the_rights_of_its_topic_and_group(address):
    """Their topic, %RETRY%GROUP_TOPIC, looks like the retry topic of a group GROUP_TOPIC."""
    retries = {"topic": "%RETRY%$G_$T"}
    with Scene(address, (stock.MESSAGE, stock.Request(200050, {**pops.POP, "invisibleTime": 1}))) as scene:
        owner = new_user(address, {scene.fill(resource): "Sub" for resource in ("Topic:$T", "Group:$G")})
        namesake = new_user(address, {scene.fill("Group:$G_$T"): "Sub"})
        await_applied(address)
        header, record = scene.ask(stock.Request(200050, {**pops.POP, "pollTime": 20000}), owner)
        handle = f"0 {header['extFields']['popTime']} 60000 0 1 E2eBroker 0 0"
        assert scene.ask(stock.Request(200051, {**pops.RECEIPT, **retries, "extraInfo": handle}), owner)[0]["code"] == 0
        await_applied(address)
        queue, offset = {**retries, "consumerGroup": "$G_$T"}, int.from_bytes(record[PHYSICAL_OFFSET])
        reads = {11: stock.pull_fields(**queue), 12: stock.query_fields("k1", **retries), 33: {"offset": offset}}
        reads |= dict.fromkeys((200052, 200050), pops.POP | queue)
        leaks = [code for code, fields in reads.items() if scene.ask(stock.Request(code, fields), namesake)[1]]
        sent_back, _ = scene.ask(stock.Request(36, {"offset": offset, "group": "$G_$T", "delayLevel": 1}), namesake)
        assert (leaks, sent_back["code"]) == ([], NO_PERMISSION)

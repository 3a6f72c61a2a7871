"""Every admin call and every route of the HTTP port obeys the policies, at the leader and through a follower.

The calls come from the service's definition and the routes from the routers, so one without a case here fails.
"""

import base64
import contextlib
import hashlib
import http.client
import itertools
import json
import pathlib
import re
import socket
import urllib.parse

import grpc
import pytest
from playwright.sync_api import expect

import certificates
import cluster as e2e
import configured
import remoting
from configured import ROOT

pytestmark = [pytest.mark.e2e, pytest.mark.xdist_group("http_access")]

Code = grpc.StatusCode
SECRET = "never-shown & ü:1"
STRONG_SECRET = "never-shown-" + "x" * 20
TOKEN = "0" * 32
VIEW, MANAGE = "Get Cluster:E2eCluster", "Update Cluster:E2eCluster"
READ, READ_DEAD = "Sub,Get Topic:orders", "Sub,Get Topic:%DLQ%billing"
DELETE_GROUP = ["Delete Group:new", "Delete Topic:%DLQ%new"]
UPDATE_CONFIG, SEND_BACK = 25, 36
NUMBERS = itertools.count(1)

# Rights, request, and the outcomes with these rights at the leader and at a follower.
ANYWHERE, AT_LEADER = (Code.OK, Code.OK), (Code.OK, Code.FAILED_PRECONDITION)
NO_MASTER, UNFITTING = (Code.INVALID_ARGUMENT,) * 2, (Code.FAILED_PRECONDITION,) * 2
NO_ARCHIVE = (Code.INVALID_ARGUMENT,) * 2
CALLS = {
    "WatchStatus": ([VIEW], {}, ANYWHERE),
    "GetStatus": ([VIEW], {}, ANYWHERE),
    "TransferLeader": ([MANAGE], {}, AT_LEADER),
    "AddLearner": ([MANAGE], {"id": 2, "address": "127.0.0.1:1"}, UNFITTING),
    "FormGroup": ([MANAGE], {"incarnation": "other", "members": [{"id": 9, "address": "127.0.0.1:1"}]}, UNFITTING),
    "ChangeMembership": ([MANAGE], {"voters": [2, 3, 4]}, AT_LEADER),
    "RemoveLearner": ([MANAGE], {"id": 9}, AT_LEADER),
    "GetPromotion": ([VIEW], {}, NO_MASTER),
    "Promote": ([MANAGE], {}, NO_MASTER),
    "SetDrain": ([MANAGE], {"drain": False}, AT_LEADER),
    "GetTopic": (["Get Topic:orders"], {"topic": "orders"}, AT_LEADER),
    "PutTopic": (["Create Topic:new"], {"topic": "new"}, AT_LEADER),
    "DeleteTopic": (["Delete Topic:new"], {"topic": "new"}, AT_LEADER),
    "GetSubscriptionGroup": (["Get Group:billing"], {"group": "billing"}, AT_LEADER),
    "PutSubscriptionGroup": (["Create Group:new"], {"group": "new"}, AT_LEADER),
    "DeleteSubscriptionGroup": (DELETE_GROUP, {"group": "new"}, AT_LEADER),
    "PutUser": ([MANAGE], {"user": {"name": "new", "secret": SECRET}}, AT_LEADER),
    "DeleteUser": ([MANAGE], {"name": "new"}, AT_LEADER),
    "ListUsers": ([VIEW], {}, AT_LEADER),
    "CreateBackup": ([MANAGE], {"name": "new"}, NO_ARCHIVE),
    "DeleteBackup": ([MANAGE], {"name": "new"}, NO_ARCHIVE),
    "PlanRestore": ([MANAGE], {}, NO_ARCHIVE),
}

# Rights beside VIEW, query or form, and the status with these rights.
RESET = "group=billing&topic=orders&to=earliest"
CHECK = "broker=E2eBroker&topic=orders&at={half}&decision=check"
LEAVE = (["Update Group:payroll", "Update Topic:wages"], "group=payroll&topic=wages")
LISTS = ["/", "/members", "/topics", "/groups", "/waiting", "/name-servers", "/configuration", "/monitoring", "/users"]
ROUTES = {
    **{f"GET {path}": ([], "", 200) for path in [*LISTS, "/frame", "/members/look", "/live", "/status", "/metrics"]},
    "GET /members/change": ([], "step=lead&id={follower}", 200),
    "POST /members/change": ([MANAGE], "step=lead&id={follower}&seen={voters}", 303),
    "POST /members/look": ([MANAGE], "address={raft}", 200),
    # That broker is a member already.
    "POST /members/add": ([MANAGE], "address={raft}", 409),
    "GET /topic": (["Get Topic:orders"], "name=orders", 200),
    "POST /topic/put": (["Create Topic:new"], "name=new&read_queues=1&write_queues=1&perm=6", 303),
    "POST /topic/attributes": (["Create Topic:new"], "name=new&retention_time=&retention_bytes=&dedup_window=5", 303),
    "GET /topic/purge": (["Delete Topic:new"], "name=new", 200),
    "POST /topic/purge": (["Delete Topic:new"], "name=new", 303),
    "POST /topic/delete": (["Delete Topic:new"], "name=new&typed=new", 303),
    "POST /topic/send": (["Pub Topic:orders"], "name=orders&body=typed", 303),
    "GET /group": (["Get Group:billing", "Get Topic:orders"], "name=billing&topic=orders", 200),
    "GET /group/reset": (["Get Group:billing", "Get Topic:orders"], RESET, 200),
    "POST /group/reset": (["Update Group:billing", "Update Topic:orders"], RESET, 303),
    "GET /group/delete-offsets": (*LEAVE, 200),
    "POST /group/delete-offsets": (*LEAVE, 303),
    "POST /group/put": (["Create Group:new"], "name=new&attempts=3", 303),
    "GET /group/delete": (["Get Group:billing"], "name=billing", 200),
    "POST /group/delete": (DELETE_GROUP, "name=new", 303),
    "GET /messages": ([READ], "topic=orders", 200),
    "GET /message": ([READ], "at={at}", 200),
    "GET /message/body": ([READ], "at={at}", 200),
    "POST /message/resend": ([READ, "Pub Topic:orders"], "at={at}", 303),
    "GET /trace": ([READ], "topic=orders&id=orders", 200),
    "GET /dead-letters": ([READ_DEAD], "group=billing", 200),
    "GET /dead-letters/export": ([READ_DEAD], "group=billing", 200),
    "POST /dead-letters/resend": ([READ_DEAD, "Sub Group:billing"], "group=billing&at={dead}", 303),
    "POST /dead-letters/redrive": ([READ_DEAD, "Sub Group:billing"], "group=billing", 200),
    "GET /transaction": ([READ], CHECK, 200),
    "POST /transaction": (["Update Topic:orders"], CHECK, 303),
    # There is no such user.
    "POST /users/change": ([MANAGE], "step=disable&name=missing", 404),
    "POST /name-servers/put": ([MANAGE], "namespace=n&key=k&value=v", 303),
    "GET /name-servers/delete": ([], "namespace=n&key=k", 200),
    "POST /name-servers/delete": ([MANAGE], "namespace=n&key=k", 303),
}
OPEN = {"GET /livez", "GET /readyz", "GET /leader"}
OPEN |= {"GET /assets/{name}", "GET /sign-in", "POST /sign-in", "POST /sign-out"}


def basic(user):
    return {"authorization": "Basic " + base64.b64encode(":".join(user).encode()).decode()} if user else {}


def fetch(node, path, user=None, form=None, cookie="", source="127.0.0.1", tls=None, **headers):
    """Returns the response, with its body as `text` unless it is a stream. No response may contain a secret."""
    options = {"timeout": 30, "source_address": (source, 0), **({"context": tls} if tls else {})}
    connection = (http.client.HTTPSConnection if tls else http.client.HTTPConnection)(node["httpAddress"], **options)
    headers = {"cookie": f"raftmq-console={TOKEN}; {cookie}", "connection": "close", **basic(user), **headers}
    body = form if form is None or "token=" in form else f"{form}&token={TOKEN}"
    connection.request("GET" if form is None else "POST", path, body, headers)
    response = connection.getresponse()
    response.text = "" if response.headers["content-type"] == "text/event-stream" else response.read().decode()
    assert_no_secret(f"{response.headers}{response.text}")
    return response


def assert_no_secret(text):
    assert "never-shown" not in text
    assert ROOT[1] not in text


def sign_in(node, user, target="/", **options):
    form = urllib.parse.urlencode({"user": user[0], "secret": user[1], "next": target})
    return fetch(node, "/sign-in", form=form, **options)


def session(node, user):
    return sign_in(node, user).headers["set-cookie"].split(";")[0]


def roles(group):
    """Returns the leader and a follower."""
    nodes = dict(group.all_nodes)
    return nodes.pop(group.await_leader()), nodes.popitem()[1]


def entry(right, **other):
    actions, resource = right.split()
    return {"resource": resource, "actions": actions.split(","), **other}


def store_messages(address, topic, consumers):
    """Stores a message that is also a dead letter of each group, and some that wait. Returns its physical offset."""
    remoting.create_topic(address, topic, 1, credentials=ROOT)
    for waiting in ("DELAY\x0118\2", "TIMER_DELAY_SEC\x013600\2", ""):
        fields = remoting.send_fields(topic, f"UNIQ_KEY\1{topic}\2KEYS\1{topic}\2{waiting}")
        sent, _ = remoting.ask(address, remoting.SEND_MESSAGE, fields, f"of-{topic}".encode(), credentials=ROOT)
    _, offset = remoting.read_id(sent["extFields"]["msgId"])
    for name in consumers:
        remoting.create_group(address, name, credentials=ROOT)
        remoting.commit_offset(address, name, topic, 0, 0, credentials=ROOT)
        remoting.ask(address, SEND_BACK, {"group": name, "offset": offset, "delayLevel": -1}, credentials=ROOT)
    return offset


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return certificates.Authority(tmp_path_factory.mktemp("tls"), "ca")


@pytest.fixture(scope="module")
def group(authority):
    pair = authority.issue("broker", ["IP:127.0.0.1"])
    inner = {"accessKey": ROOT[0], "secretKey": ROOT[1], "alternateSecretKey": STRONG_SECRET}
    settings = {
        **configured.SECURED,
        "innerClientAuthenticationCredentials": json.dumps(inner),
        "consoleWriteEnable": "true",
        "metricsAuthenticationEnabled": "true",
        "tls.test.mode.enable": "false",
        "tls.server.certPath": pair.cert,
        "tls.server.keyPath": pair.key,
        # A browser on the same cores must not cause an election, nor other tests on the same disk a hand-over.
        "raftElectionTimeoutMinMs": 3000,
        "raftElectionTimeoutMaxMs": 4000,
    }
    with configured.running_brokers(settings) as brokers:
        leader, _ = roles(brokers)
        store_messages(leader["address"], "wages", ["payroll"])
        remoting.create_group(leader["address"], "billing", credentials=ROOT)
        remoting.commit_offset(leader["address"], "billing", "wages", 0, 0, credentials=ROOT)
        at = store_messages(leader["address"], "orders", ["billing", "payroll"])
        dead = re.search(r"at=(\d+)", fetch(leader, "/dead-letters?group=billing", ROOT).text)[1]
        half = remoting.send_fields("orders", "TRAN_MSG\1true\2PGROUP\1shop\2UNIQ_KEY\1AB\2", sysFlag=4)
        sent, _ = remoting.ask(leader["address"], remoting.SEND_MESSAGE, half, b"half", credentials=ROOT)
        brokers.offsets = {"at": at, "dead": dead, "half": remoting.read_id(sent["extFields"]["msgId"])[1]}
        yield brokers
        for name in brokers.all_nodes:
            assert_no_secret(brokers.log_of(name).read_text())


@pytest.fixture
def call(admin, admin_pb):
    def make(node, method, user, /, **fields):
        request = getattr(admin_pb, f"{method}Request")(**fields)
        return getattr(admin(node["httpAddress"]), method)(request, metadata=list(basic(user).items()), timeout=30)

    return make


def outcome(action, *arguments, **fields):
    try:
        answer = action(*arguments, **fields)
        assert_no_secret(str(next(answer) if isinstance(answer, grpc.Call) else answer))
    except grpc.RpcError as error:
        return error.code()
    return Code.OK


@pytest.fixture
def put_user(group, call):
    """Creates a user. One `without` a right has all others."""

    def row(node, name):
        return re.findall("(?s)<tbody>.*</tbody>", fetch(node, f"/users?name={urllib.parse.quote(name)}", ROOT).text)

    def put(*rights, without=None, name=None, **other):
        policies = [entry("All *"), entry(without, deny=True)] if without else list(map(entry, rights))
        user = {"name": name or f"user-{next(NUMBERS)}", "secret": SECRET, "policies": policies, **other}
        leader, follower = roles(group)
        call(leader, "PutUser", ROOT, user=user)
        stored = row(leader, user["name"])
        e2e.await_that("the follower to have the user", 30, lambda: row(follower, user["name"]) == stored)
        return user["name"], user["secret"]

    return put


def test_every_call_and_route_has_a_case(admin_pb):
    assert set(admin_pb.DESCRIPTOR.services_by_name["Admin"].methods_by_name) == set(CALLS)
    found = set()
    for crate in ("console", "http"):
        for source in (e2e.REPOSITORY / "broker/frontends" / crate / "src").rglob("*.rs"):
            for route in re.split(r"\.(?:route|route_service|nest|nest_service)\(", source.read_text())[1:]:
                path, handlers = route.split(";")[0].split(",", 1)
                methods = re.findall(r"\b(get|post|put|patch|delete|any)\(", handlers) or ["get"]
                found |= {method.upper() + " " + path.strip().strip('"') for method in methods}
    assert {route for route in found if "{{method}}" not in route} == {*ROUTES, *OPEN}


@pytest.mark.parametrize("method", CALLS)
def test_an_admin_call_needs_exactly_its_rights(group, call, put_user, method):
    rights, fields, outcomes = CALLS[method]
    lacking, entitled = [put_user(without=right) for right in rights], put_user(*rights)
    for node, expected in reversed(list(zip(roles(group), outcomes, strict=True))):
        for stranger in (None, (ROOT[0], "wrong")):
            assert outcome(call, node, method, stranger, **fields) == Code.UNAUTHENTICATED
        for user in lacking:
            assert outcome(call, node, method, user, **fields) == Code.PERMISSION_DENIED
        assert outcome(call, node, method, entitled, **fields) == expected


def request(group, node, route, user):
    method, path = route.split()
    fields = ROUTES[route][1]
    if path.startswith("/members/"):
        _, follower = roles(group)
        fields = fields.format(follower=int(follower["name"][1:]) + 1, voters="2,3,4", raft=follower["raftAddress"])
    fields = fields.format(**group.offsets)
    with fetch(node, path, user, fields) if method == "POST" else fetch(node, f"{path}?{fields}", user) as response:
        return response


@pytest.mark.parametrize("route", ROUTES)
def test_a_route_needs_exactly_its_rights(group, put_user, route):
    rights, _, status = ROUTES[route]
    lacking = {right: put_user(without=right) for right in [VIEW, *rights]}
    entitled = put_user(VIEW, *rights)
    for role in (1, 0):
        node = roles(group)[role]
        for stranger in (None, (ROOT[0], "wrong")):
            assert request(group, node, route, stranger).status == 401
        for right, user in lacking.items():
            denial = request(group, node, route, user)
            assert denial.status == 403, right
            assert right.replace(" ", " on ").replace(",", " or ").removesuffix(":E2eCluster") in denial.text
        answer = request(group, node, route, entitled)
        assert answer.status == status, answer.text


def test_no_page_names_what_its_user_may_not_see(group, put_user):
    user = put_user(VIEW, READ, READ_DEAD, "Get Group:billing", "Get Topic:SCHEDULE_TOPIC_XXXX")
    revealing = [
        "/", "/topics", "/topics?kind=dead", "/groups", "/waiting", "/messages", "/dead-letters", "/topic?name=orders",
        "/group?name=billing", "/messages?topic=SCHEDULE_TOPIC_XXXX", "/trace?topic=orders&id=orders",
        f"/message?at={group.offsets['at']}",
    ]
    for node, path in itertools.product(roles(group), revealing + LISTS):
        # First, so that the caches hold everything.
        assert re.search("wages|payroll", fetch(node, path, ROOT).text) or path not in revealing, path
        page = fetch(node, path, user)
        assert page.status == 200, path
        assert not re.search("wages|payroll", page.text), path
    for path in ("/topic?name", "/group?name", "/messages?topic", "/dead-letters?group"):
        assert fetch(node, f"{path}=missing", user).status == 403, path


def test_the_configuration_of_other_members_is_shown(group, put_user):
    user, (leader, follower) = put_user(VIEW), roles(group)
    assert leader["dataDir"] in fetch(follower, "/configuration", user).text


def test_the_leader_audits_a_change_at_a_follower_under_its_user_and_address(group, put_user):
    leader, follower = roles(group)
    user = put_user(policies=[entry(VIEW), entry("Create Group:audited", source_ips=["127.0.0.7"])])
    change = {"form": "name=audited&attempts=1", "cookie": session(follower, user)}
    assert fetch(follower, "/group/put", **change).status == 403
    assert fetch(follower, "/group/put", **change, source="127.0.0.7").status == 303
    line = rf"change allowed.*{user[0]}.*127\.0\.0\.7.*console.*Group:audited"
    e2e.await_that("the audit line", 30, lambda: re.search(line, group.log_of(leader["name"]).read_text()))


def test_users_are_declared_and_keep_their_owner(group, call, put_user, admin_pb):
    leader, _ = roles(group)
    policies = [entry(VIEW), entry("Pub Topic:a*", source_ips=["10.0.0.0/8"], deny=True, is_default=True)]
    policies += [entry(f"Pub Topic:{number:0127}") for number in range(1000)]
    shown = {"name": "app", "owner": "uid", "policies": policies}
    user = {**shown, "secret": SECRET, "old_secret": "never-shown-old"}
    assert [call(leader, "PutUser", ROOT, user=user).changed for _ in range(2)] == [True, False]
    listed = call(leader, "ListUsers", ("app", user["old_secret"]), name="app")
    assert list(listed.users) == [admin_pb.User(**shown, has_old_secret=True)]
    for caller, change, code in [
        (ROOT, {"owner": "other"}, Code.FAILED_PRECONDITION),
        (ROOT, {"secret": ""}, Code.INVALID_ARGUMENT),
        (ROOT, {"policies": [entry("Fly Topic:a")]}, Code.INVALID_ARGUMENT),
        (put_user(MANAGE), {"super_user": True}, Code.PERMISSION_DENIED),
    ]:
        assert outcome(call, leader, "PutUser", caller, user={**user, **change}) == code, change
    assert outcome(call, leader, "DeleteUser", ROOT, name="app", owner="other") == Code.FAILED_PRECONDITION


@pytest.mark.parametrize(
    ("change", "code", "afterwards"),
    [
        ({"disabled": True}, Code.UNAUTHENTICATED, 401),
        ({"secret": "another"}, Code.UNAUTHENTICATED, 401),
        ({"policies": []}, Code.PERMISSION_DENIED, 200),
    ],
)
def test_revoking_ends_streams_and_sessions(group, call, put_user, change, code, afterwards):
    user, (_, follower) = put_user(VIEW), roles(group)
    cookie = session(follower, user)
    statuses = call(follower, "WatchStatus", user, progress_interval_ms=30_000)
    next(statuses)
    events = fetch(follower, "/live", cookie=cookie)
    put_user(VIEW, name=user[0], **change)
    assert outcome(list, statuses) == code
    assert_ends(events)
    put_user(VIEW, name=user[0])
    assert fetch(follower, "/frame", cookie=cookie).status == afterwards


def assert_ends(events):
    assert events.status == 200
    assert len(events.read(100)) < 100


def test_sessions_are_safe_from_other_sites(group, authority):
    leader, _ = roles(group)
    for target in ("//other.invalid", "https://other.invalid", "/\\other.invalid", "/\t/other.invalid", ""):
        assert sign_in(leader, ROOT, target).headers["location"] == "/"
    assert sign_in(leader, ROOT, origin="http://other.invalid").status == 403
    assert sign_in(leader, ROOT, host="other.invalid").status == 421
    for path in ("/", "/assets/console.js"):
        assert fetch(leader, path, (ROOT[0], "wrong"), host="other.invalid").status == 421
    assert sign_in(leader, (ROOT[0], "x" * 10_000)).status == 400
    secure = sign_in(leader, ROOT, tls=authority.context()).headers["set-cookie"]
    assert re.fullmatch(r"__Host-\S+; Path=/; HttpOnly; SameSite=Lax; Secure", secure)
    assert 'href="https://' in fetch(leader, "/", cookie=secure.split(";")[0], tls=authority.context()).text
    cookie = session(leader, ROOT)
    for path in ("/sign-out", "/group/put"):
        assert fetch(leader, path, form="name=g&attempts=1&token=", cookie=cookie).status == 403
    events = fetch(leader, "/live", cookie=cookie)
    assert fetch(leader, "/sign-out", form="", cookie=cookie).status == 303
    assert_ends(events)
    assert fetch(leader, "/", cookie=cookie).status == 401


def test_guessing_slows_only_its_own_address(group):
    leader, _ = roles(group)
    guesser = {"source": "127.0.0.8"}
    assert {fetch(leader, "/status", (ROOT[0], "stale"), **guesser).status for _ in range(15)} == {401}

    def is_throttled():
        sign_in(leader, (ROOT[0], f"guess-{next(NUMBERS)}"), **guesser)
        return fetch(leader, "/status", ROOT, **guesser).status == 429

    assert any(is_throttled() for _ in range(30))
    assert fetch(leader, "/status", (ROOT[0], STRONG_SECRET), **guesser).status == 200
    assert fetch(leader, "/frame", cookie=session(leader, ROOT), **guesser).status == 200


def test_idle_strangers_lock_out_neither_probes_nor_users(group):
    _, node = roles(group)
    with contextlib.ExitStack() as stack:
        kept = stack.enter_context(contextlib.closing(http.client.HTTPConnection(node["httpAddress"], timeout=30)))
        for _ in range(2):
            kept.request("GET", "/status", headers=basic(ROOT))
            assert json.load(kept.getresponse())["security"]["authMode"] == "enforce"
            for _ in range(300):
                stack.enter_context(socket.create_connection(remoting.split(node["httpAddress"]), 30))
            for path in ("/livez", "/readyz", "/sign-in", "/assets/console.css"):
                assert fetch(node, path).status == 200
            assert fetch(node, "/frame", ROOT).status == 200


def test_audit_mode_serves_strangers_until_it_ends(group, call, admin_pb):
    leader, _ = roles(group)

    def set_audit(value):
        remoting.ask(leader["address"], UPDATE_CONFIG, body=f"authAuditOnly={value}".encode(), credentials=ROOT)

    set_audit("true")
    try:
        for stranger in (None, (ROOT[0], "wrong")):
            assert "of-wages" in fetch(leader, "/messages?topic=wages", stranger).text
        assert sign_in(leader, (ROOT[0], "wrong")).status == 401
        assert fetch(leader, "/users").status == 404
        statuses, events = call(leader, "WatchStatus", None), fetch(leader, "/live")
        security = next(statuses).security
        assert (security.auth_mode, security.tls_server_mode) == (admin_pb.AUTH_MODE_AUDIT, "permissive")
        digest = hashlib.sha256(pathlib.Path(group.settings["tls.server.certPath"]).read_bytes()).hexdigest()
        assert security.digests["tls.server.certPath"] == digest
    finally:
        set_audit("false")
    assert outcome(list, statuses) == Code.UNAUTHENTICATED
    assert_ends(events)


def test_before_a_group_is_formed_only_the_inner_user_gets_in(call, tmp_path):
    lone = configured.Brokers(tmp_path, {**configured.SECURED, "raftFormGroup": "admin"}, count=1)
    lone.restart("n1")
    try:
        node = lone.all_nodes["n1"]
        e2e.await_that("the broker to answer", e2e.START_TIMEOUT, lambda: lone.status("n1"))
        for user, code, status in [(None, Code.UNAUTHENTICATED, 401), (("app", SECRET), Code.UNAVAILABLE, 503)]:
            assert outcome(call, node, "GetStatus", user) == code
            assert fetch(node, "/", user).status == status
        assert [fetch(node, path).status for path in ("/livez", "/metrics")] == [200, 200]
        own = call(node, "GetStatus", ROOT)
        member = {"id": own.node_id, "address": node["raftAddress"], "incarnation": own.incarnation}
        assert not call(node, "FormGroup", ROOT, incarnation=own.incarnation, members=[member]).already_formed
    finally:
        lone.stop()


def test_a_browser_signs_in_and_out_at_two_brokers_and_is_revoked(group, put_user, page):
    name, _ = put_user(VIEW, READ, name="<b>ann</b>")
    first, second = (f"https://{node['httpAddress']}" for node in roles(group))
    page.context.new_cdp_session(page).send("Security.setIgnoreCertificateErrors", {"ignore": True})

    def submit(secret):
        page.get_by_label("User").fill(name)
        page.get_by_label("Password").fill(secret)
        page.get_by_role("button", name="Sign in").click()

    page.goto(f"{first}/messages?topic=orders")
    submit("wrong")
    expect(page.get_by_role("alert")).to_contain_text("the secret key is wrong")
    submit(SECRET)
    expect(page.get_by_text("of-orders").first).to_be_visible()

    page.goto(f"{second}/topic?name=wages")
    submit(SECRET)
    expect(page.get_by_role("main")).to_contain_text("Get on Topic:wages")
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_text("You are signed out.")).to_be_visible()

    # Without TLS, it takes another session.
    page.goto(second.replace("https", "http"))
    submit(SECRET)
    expect(page.get_by_role("button", name="Sign out")).to_be_visible()

    page.goto(first)
    page.get_by_role("link", name=name).click()
    expect(page.get_by_role("row", name=name)).to_contain_text("Allow Sub, Get on Topic:orders")
    put_user(VIEW, name=name, disabled=True)
    expect(page.get_by_role("heading", name="Sign in")).to_be_visible()

"""Observes what a version offers. Each observer yields one line for each thing that a user may rely on.

`documented.py` says which of those lines are promised.
"""

import contextlib
import json
import re
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import grpc
import yaml
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorSet
from grpc_tools import protoc

import cluster as e2e
import messaging
import remoting
from promises import offered, samples
from promises.deployment import BROKERS, HOST, NAME_SERVER, SECOND_RUN, Deployment, answers, request

NOT_SUPPORTED = 3


@dataclass(frozen=True)
class Version:
    """`deployment` has recorded data and is not running; `source` is the checkout of the programs."""

    deployment: Deployment
    operator: str
    source: Path


def help_tree(program: str, name: str, words: list[str]) -> Iterator[str]:
    command = " ".join([name, *words])
    yield command
    text = subprocess.check_output([program, *words, "-h"], text=True, env={})
    for title, section in re.findall(r"^(\S.*):\n((?:  .*\n)+)", text, re.MULTILINE):
        for place, entry in enumerate(re.sub(r"\n {10,}", "  ", section).splitlines(), start=1):
            syntax = entry.strip().split("  ")[0]
            # The first level lists its commands by task.
            if title == "Commands" or (not words and title != "Options"):
                if syntax != "help":
                    yield from help_tree(program, name, [*words, syntax])
                continue
            flags = re.findall(r"(?:^| )(--?[\w-]+)", syntax)
            subject = f"{command} {flags[-1] if flags else f'argument {place}'}"
            yield subject + (" VALUE" if flags and "<" in syntax else "")
            yield from (f"{subject} alias {short}" for short in flags[:-1])
            for kind, values in re.findall(r"\[(alias|env|possible value)e?s?: (.*?)=?\]", entry):
                yield from (f"{subject} {kind} {value}" for value in values.split(", "))


def commands(version: Version) -> Iterator[str]:
    yield from help_tree(version.deployment.program, "raftmq", [])
    yield from help_tree(version.operator, "raftmq-operator", [])


def keys(version: Version) -> Iterator[str]:
    """The manual and the recorded list supply names, and the program says which of them are keys."""
    deployment = version.deployment
    manual = "".join(page.read_text() for page in version.source.glob("broker/docs/*.md"))
    names = set(re.findall(r"`([a-z][a-zA-Z\d.]+)[`=]", manual))
    names.update(line.split()[-1] for line in offered("keys"))
    (deployment.folder / "empty.conf").touch()
    for server, flags in (("broker", []), ("namesrv", ["--namesrv"])):
        for line in deployment.run(f"{server} -c empty.conf -p").splitlines():
            yield f"{server} prints {line.split('=')[0]}"
        path = deployment.folder / "all.conf"
        path.write_text("".join(f"{name}=1\n" for name in [*names, "thereIsNoSuchKey"]))
        report = subprocess.run([deployment.program, "config", "convert", path, *flags], capture_output=True, text=True)
        unknown = set(re.findall(r"unknown key '([\w.]+)'", report.stderr))
        assert "thereIsNoSuchKey" in unknown, report.stderr
        yield from (f"{server} knows {name}" for name in names - unknown)


def json_paths(path: str, value: object) -> Iterator[str]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield f"{path}.{key}"
            if key not in samples.MAPS:
                yield from json_paths(f"{path}.{key}", inner)
    elif isinstance(value, list):
        for inner in value:
            yield from json_paths(f"{path}[]", inner)


def json_fields_in(command: str, text: str) -> Iterator[str]:
    while text := text.lstrip():
        value, end = json.JSONDecoder().raw_decode(text)
        yield from json_paths(f"{command}: ", value)
        text = text[end:]


def printed_fields(version: Version, command: str) -> Iterator[str]:
    option = "--format" if command.startswith("bench") else "--output"
    # The exit code of doctor depends on the machine. The recorded broker names have different topics, and losses.
    may_fail = command.startswith(("doctor", "cluster diff", "health"))
    text = version.deployment.run(f"{command} {option} json", check=not may_fail).strip()
    assert text, f"{command} printed nothing"
    return json_fields_in(command, text)


def json_fields(version: Version) -> Iterator[str]:
    deployment = version.deployment
    deployment.configure()
    for command in samples.OFFLINE_COMMANDS:
        yield from printed_fields(version, command)
    with deployment.running(SECOND_RUN), connected_client(deployment):
        deployment.await_catalog()
        # A leader looks at its consumer groups only every few seconds.
        master = deployment.leading("pair").http
        e2e.await_that("the losses", e2e.CATCH_UP_TIMEOUT, lambda: "MessagesLost" in request(master, "/status")[1])
        for command in samples.ONLINE_COMMANDS:
            yield from printed_fields(version, command)
        for broker in BROKERS:
            yield from json_paths("/status: ", json.loads(request(broker.http, "/status")[1]))
    shutil.rmtree(deployment.folder / "data/master")
    yield from printed_fields(version, samples.RESTORE_COMMAND)
    with e2e.other_binary(deployment.program), e2e.running_cluster() as local:
        yield from json_paths("local.json: ", local.description())


@contextlib.contextmanager
def connected_client(deployment: Deployment) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for address in deployment.registered("raft").values():
            connection = stack.enter_context(contextlib.closing(remoting.Connection(address, e2e.LEADER_TIMEOUT)))
            connection.call(remoting.HEART_BEAT, {}, json.dumps(samples.HEARTBEAT).encode())
        yield


def metrics(version: Version) -> Iterator[str]:
    """Many metrics have no series until something goes wrong. Unit tests keep this page equal to the registries."""
    page = (version.source / "broker/docs/metrics.md").read_text()
    for name, kind, labels in re.findall(
        r"^\| `(\w+)` \| (counter|gauge|histogram) \|.*?\|(.*?)\|", page, re.MULTILINE
    ):
        yield f"{name} {kind}"
        yield from (f"{name} label {label}" for label in re.findall(r"\w+", labels))
    with version.deployment.running(SECOND_RUN):
        served = [request(broker.http, "/metrics")[1] for broker in BROKERS]
    everywhere = set.intersection(*(set(re.findall(r"^# TYPE (\w+) gauge", text, re.MULTILINE)) for text in served))
    yield from (f"{name} is served by every broker" for name in everywhere)


def methods(server: str, address: str, paths: list[str]) -> Iterator[str]:
    for path in paths:
        allowed = request(address, path, "OPTIONS")[0].getheader("Allow", "")
        yield from (f"{server} {path} {method}" for method in re.findall(r"\w+", allowed))


def routes(version: Version) -> Iterator[str]:
    address, kubeconfig = f"{HOST}:8680", version.deployment.folder / "kubeconfig"
    with version.deployment.running(SECOND_RUN), socket.socket() as closed:
        yield from methods("broker", BROKERS[0].http, samples.BROKER_PATHS)
        # The operator serves its port while it cannot reach Kubernetes.
        closed.bind((HOST, 0))
        kubeconfig.write_text(samples.KUBECONFIG % closed.getsockname())
        command = [version.operator, "run", "--listen", address, "--log", "error"]
        with subprocess.Popen(command, env={"KUBECONFIG": kubeconfig}, preexec_fn=e2e.end_with_parent) as operator:
            try:
                e2e.await_that("the operator", e2e.START_TIMEOUT, lambda: answers(address, "/metrics"))
                yield from methods("operator", address, samples.OPERATOR_PATHS)
            finally:
                operator.kill()


def protocol(version: Version, name: str) -> Path:
    return version.source / "broker/protocols" / name


def remoting_requests(version: Version) -> Iterator[str]:
    """Yields RocketMQ's requests. Those that RaftMQ has added are between its own programs."""
    codes = re.findall(r" (?!RAFTMQ_)\w+ = (\d+), \w+;", (protocol(version, "remoting") / "src/code.rs").read_text())
    with version.deployment.running(SECOND_RUN):
        for server, address in (("broker", version.deployment.leader("pair")), ("namesrv", NAME_SERVER)):
            with contextlib.closing(remoting.Connection(address, e2e.LEADER_TIMEOUT)) as connection:
                for code in codes:
                    if connection.call(int(code), {})[0]["code"] != NOT_SUPPORTED:
                        yield f"{server} {code}"


def protobuf_types(scope: str, messages: Any, enums: Any) -> Iterator[str]:
    for enum in enums:
        yield from (f"{scope}{enum.name}.{value.name} = {value.number}" for value in enum.value)
    for message in messages:
        for field in message.field:
            repeated = "repeated " if field.label == field.LABEL_REPEATED else ""
            kind = field.type_name or FieldDescriptorProto.Type.Name(field.type)
            yield f"{scope}{message.name}.{field.name} = {field.number} {repeated}{kind}"
        yield from protobuf_types(f"{scope}{message.name}.", message.nested_type, message.enum_type)


def is_served(channel: grpc.Channel, path: str) -> bool:
    # A request that cannot be decoded changes nothing, and only a call that exists tries to decode it.
    call = channel.unary_unary(path).future(b"\xff", timeout=e2e.LEADER_TIMEOUT)
    return call.code() in (grpc.StatusCode.INTERNAL, grpc.StatusCode.INVALID_ARGUMENT)


def definition(version: Version, name: str) -> Any:
    compiled = version.deployment.folder / f"{name}.pb"
    protoc.main(["protoc", f"-I{protocol(version, 'api')}/proto", f"-o{compiled}", f"raftmq/admin/v1/{name}.proto"])
    (file,) = FileDescriptorSet.FromString(compiled.read_bytes()).file
    return file


def grpc_calls(version: Version) -> Iterator[str]:
    """Yields the calls of RocketMQ's gRPC protocol that are implemented. An empty request changes nothing."""
    with version.deployment.running(SECOND_RUN), messaging.Client(BROKERS[0].grpc) as client:
        for call in messaging.service.DESCRIPTOR.services_by_name["MessagingService"].methods:
            try:
                answer = client.producer() if call.client_streaming else client.call(call.name)
                if call.server_streaming and not call.client_streaming:
                    answer = messaging.Received(answer)
            except grpc.RpcError as error:
                if error.code() != grpc.StatusCode.UNIMPLEMENTED:
                    raise
                continue
            if messaging.code(answer) != "NOT_IMPLEMENTED":
                yield call.name


def admin_calls(version: Version) -> Iterator[str]:
    files = [definition(version, name) for name in ("admin", "catalog", "lanes")]
    options = [("grpc.enable_http_proxy", 0)]
    with version.deployment.running(SECOND_RUN), grpc.insecure_channel(BROKERS[0].http, options) as channel:
        for file in files:
            yield from protobuf_types("", file.message_type, file.enum_type)
            for service in file.service:
                prefix = f"/{file.package}.{service.name}/"
                assert not is_served(channel, prefix + "ThereIsNoSuchCall")
                for call in service.method:
                    if is_served(channel, prefix + call.name):
                        stream = "stream " if call.server_streaming else ""
                        yield f"{prefix}{call.name}({call.input_type}) returns {stream}{call.output_type}"


def schema_fields(path: str, schema: dict[str, Any], definitions: dict[str, Any]) -> Iterator[str]:
    if "$ref" in schema:
        schema = definitions[schema["$ref"].rsplit("/", 1)[1]]
    types = schema.get("type", [])
    yield from (f"{path} {kind}" for kind in ([types] if isinstance(types, str) else types))
    yield from (f"{path} may be {json.dumps(value)}" for value in schema.get("enum", []))
    for name, inner in schema.get("properties", {}).items():
        yield from schema_fields(f"{path}.{name}", inner, definitions)
        if name not in schema.get("required", []):
            yield f"{path}.{name} is optional"
    for key in ("items", "additionalProperties"):
        if isinstance(schema.get(key), dict):
            yield from schema_fields(f"{path}[]", schema[key], definitions)


def crd_fields(version: Version) -> Iterator[str]:
    for crd in yaml.safe_load_all(subprocess.check_output([version.operator, "crd"])):
        name, spec = crd["metadata"]["name"], crd["spec"]
        yield from (
            f"{name} is called {other}" for other in [spec["names"]["kind"], *spec["names"].get("shortNames", [])]
        )
        for served in (one for one in spec["versions"] if one["served"]):
            yield from (f"{name}/{served['name']} has /{resource}" for resource in served.get("subresources", {}))
            yield from schema_fields(f"{name}/{served['name']}", served["schema"]["openAPIV3Schema"], {})


def chart_values(version: Version) -> Iterator[str]:
    chart = version.source / "charts/raftmq-operator"
    yield from json_paths("values", yaml.safe_load((chart / "values.yaml").read_text()))
    schema = json.loads((chart / "values.schema.json").read_text())
    yield from schema_fields("values", schema, schema["definitions"])


def alerts(version: Version) -> Iterator[str]:
    """Routes and silences match the name of an alert, its own labels, and those that its expression groups by."""
    files = (version.source / "charts/raftmq-operator/files/monitoring").glob("*.yaml")
    rules = [rule for file in files for group in yaml.safe_load(file.read_text())["groups"] for rule in group["rules"]]
    recorded = {rule["record"]: rule["expr"] for rule in rules if "record" in rule}
    for rule in rules:
        name = rule.get("alert") or rule["record"]
        yield name
        yield from (f"{name} has {label}={value}" for label, value in rule.get("labels", {}).items())
        # An expression that does not group has the labels of the recording rule that it reads.
        read = [recorded[word] for word in re.findall(r"[\w:]+", rule["expr"]) if word in recorded]
        for labels in re.findall(r" by \((.*?)\)", " ".join([rule["expr"], *read]))[:1]:
            yield from (f"{name} has label {label}" for label in labels.split(", "))


OBSERVERS: list[Callable[[Version], Iterator[str]]] = [
    commands,
    keys,
    json_fields,
    metrics,
    routes,
    remoting_requests,
    admin_calls,
    grpc_calls,
    crd_fields,
    chart_values,
    alerts,
]

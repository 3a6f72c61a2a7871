"""Raw calls of RocketMQ 5's gRPC protocol, for tests that pytest runs: in a script, `grpc` is not grpcio.

Requests are given as keywords. A nested message may be a dict, an enum value its name, and a duration a timedelta.
"""

import datetime
import hmac
import queue
import threading
import time
import uuid
from collections.abc import Mapping
from typing import Any, Self

import grpc
import pytest

import cluster as e2e

with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(e2e.REPOSITORY / "broker/protocols/proto/proto")
    definition = grpc.protos("apache/rocketmq/v2/definition.proto")
    service, stubs = grpc.protos_and_services("apache/rocketmq/v2/service.proto")

# Unit: seconds.
TIMEOUT = 30.0

Fields = dict[str, Any]


def code(answer: Any) -> str:
    """Returns the name of the status code of an answer or an entry, such as "OK"."""
    return str(definition.Code.Name(answer.status.code))


def ok(answer: Any) -> Any:
    """Returns an answer that must be a success."""
    assert code(answer) == "OK", (answer.status, {entry.status.message for entry in getattr(answer, "entries", ())})
    return answer


def named(name: str) -> Fields:
    """A topic or a group."""
    return {"name": name}


def seconds(count: float) -> datetime.timedelta:
    return datetime.timedelta(seconds=count)


def from_now(count: float) -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC) + seconds(count)


def message(topic: str, body: bytes = b"body", properties: Mapping[str, str] | None = None, **system: Any) -> Any:
    """A message with a new id. `system` has fields of SystemProperties."""
    usual = {
        "message_id": "01" + uuid.uuid4().hex.upper(),
        "message_type": "NORMAL",
        "body_encoding": "IDENTITY",
        "born_timestamp": from_now(0),
        "born_host": "tester",
    }
    return definition.Message(
        topic=named(topic), body=body, user_properties=properties, system_properties=usual | system
    )


def receipt(received: Any) -> Fields:
    """The fields with which a request names a delivery."""
    system = received.system_properties
    lite = {"lite_topic": system.lite_topic} if system.lite_topic else {}
    return {"message_id": system.message_id, "receipt_handle": system.receipt_handle, **lite}


class Received:
    """The whole stream of a ReceiveMessage or PullMessage."""

    def __init__(self, stream: Any) -> None:
        self.parts = list(stream)
        (self.status,) = (part.status for part in self.parts if part.HasField("status"))
        self.messages = [part.message for part in self.parts if part.HasField("message")]


class Telemetry:
    """An open telemetry stream."""

    def __init__(self, client: "Client") -> None:
        self.outgoing: queue.Queue[Any] = queue.Queue()
        self.incoming: queue.Queue[Any] = queue.Queue()
        self.stream = client.stub.Telemetry(iter(self.outgoing.get, None), metadata=client.metadata())
        threading.Thread(target=self.collect, daemon=True).start()

    def collect(self) -> None:
        try:
            for command in self.stream:
                self.incoming.put(command)
            self.incoming.put(None)
        except grpc.RpcError as error:
            self.incoming.put(error)

    def write(self, **command: Any) -> None:
        self.outgoing.put(service.TelemetryCommand(**command))

    def read(self, timeout: float = TIMEOUT) -> Any:
        """Returns the server's next command, or None at the end of the stream. Raises the error that ended it."""
        command = self.incoming.get(timeout=timeout)
        if isinstance(command, grpc.RpcError):
            raise command
        return command

    def close(self) -> None:
        self.stream.cancel()
        self.outgoing.put(None)


class Client:
    """One client id on a connection of its own. `credentials` are an access key and its secret."""

    def __init__(
        self,
        address: str,
        credentials: tuple[str, str] | None = None,
        client_id: str | None = None,
        tls: grpc.ChannelCredentials | None = None,
    ) -> None:
        options = [
            ("grpc.enable_http_proxy", 0),
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.max_receive_message_length", -1),
        ]
        self.channel = grpc.secure_channel(address, tls, options) if tls else grpc.insecure_channel(address, options)
        self.stub = stubs.MessagingServiceStub(self.channel)
        self.credentials = credentials
        self.client_id = f"tester@{uuid.uuid4().hex}" if client_id is None else client_id
        host, port = address.rsplit(":", 1)
        self.endpoints = {"scheme": "IPv4", "addresses": [{"host": host, "port": int(port)}]}
        # These replace the usual headers. None removes one.
        self.headers: dict[str, str | None] = {}
        self.streams: list[Telemetry] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        for stream in self.streams:
            stream.close()
        self.channel.close()

    def metadata(self) -> list[tuple[str, str]]:
        now = time.strftime("%Y%m%dT%H%M%SZ")
        usual = {
            "x-mq-client-id": self.client_id,
            "x-mq-language": "PYTHON",
            "x-mq-client-version": "5.1.0",
            "x-mq-date-time": now,
        }
        if self.credentials:
            user, secret = self.credentials
            signature = hmac.new(secret.encode(), now.encode(), "sha1").hexdigest()
            usual["authorization"] = (
                f"MQv2-HMAC-SHA1 Credential={user}, SignedHeaders=x-mq-date-time, Signature={signature}"
            )
        return [(name, value) for name, value in (usual | self.headers).items() if value is not None]

    def call(self, method: str, timeout: float | None = TIMEOUT, **fields: Any) -> Any:
        """Makes any call but Telemetry. Returns the answer, or the stream of answers, which can be cancelled."""
        request = getattr(service, f"{method}Request")(**fields)
        return getattr(self.stub, method)(request, timeout=timeout, metadata=self.metadata())

    def telemetry(self) -> Telemetry:
        """Opens a stream, which is also the last of `streams`."""
        self.streams.append(Telemetry(self))
        return self.streams[-1]

    def settings(self, **fields: Any) -> Any:
        """Sends settings on a new stream and returns the answer."""
        agent = {"language": "PYTHON", "version": "5.1.0", "hostname": "tester"}
        stream = self.telemetry()
        stream.write(
            settings={"access_point": self.endpoints, "request_timeout": seconds(3), "user_agent": agent} | fields
        )
        return stream.read()

    def producer(self, *topics: str) -> Any:
        return self.settings(client_type="PRODUCER", publishing={"topics": [named(topic) for topic in topics]})

    def consumer(self, group: str, *topics: str, kind: str = "SIMPLE_CONSUMER") -> Any:
        entries = [{"topic": named(topic), "expression": {"type": "TAG", "expression": "*"}} for topic in topics]
        return self.settings(client_type=kind, subscription={"group": named(group), "subscriptions": entries})

    def route(self, topic: str) -> Any:
        return self.call("QueryRoute", topic=named(topic), endpoints=self.endpoints)

    def assignment(self, group: str, topic: str) -> Any:
        return self.call("QueryAssignment", group=named(group), topic=named(topic), endpoints=self.endpoints)

    def send(self, *messages: Any) -> Any:
        return self.call("SendMessage", messages=messages)

    def start_receive(self, group: str, topic: str, broker: str | None = None, **fields: Any) -> Any:
        """Starts to receive from all queues of a broker name, by default the first of the route."""
        if broker is None:
            broker = ok(self.route(topic)).message_queues[0].broker.name
        usual = {
            "group": named(group),
            "message_queue": {"topic": named(topic), "id": -1, "broker": {"name": broker}},
            "filter_expression": {"type": "TAG", "expression": "*"},
            "batch_size": 32,
            "invisible_duration": seconds(60),
            "long_polling_timeout": seconds(5),
        }
        return self.call("ReceiveMessage", **(usual | fields))

    def receive(self, group: str, topic: str, broker: str | None = None, **fields: Any) -> Received:
        return Received(self.start_receive(group, topic, broker, **fields))

    def ack(self, group: str, *received: Any) -> Any:
        entries = [receipt(each) for each in received]
        return self.call("AckMessage", group=named(group), topic=received[0].topic, entries=entries)

    def change_invisible(self, group: str, received: Any, duration: float, **fields: Any) -> Any:
        usual = {"group": named(group), "topic": received.topic, "invisible_duration": seconds(duration)}
        return self.call("ChangeInvisibleDuration", **(usual | receipt(received) | fields))

    def dead_letter(self, group: str, received: Any, **fields: Any) -> Any:
        usual = {"group": named(group), "topic": received.topic, "delivery_attempt": 1, "max_delivery_attempts": 1}
        return self.call("ForwardMessageToDeadLetterQueue", **(usual | receipt(received) | fields))

    def end_transaction(self, topic: str, entry: Any, resolution: str, **fields: Any) -> Any:
        """`entry` is the result of the send."""
        usual = {"message_id": entry.message_id, "transaction_id": entry.transaction_id, "source": "SOURCE_CLIENT"}
        return self.call("EndTransaction", topic=named(topic), resolution=resolution, **(usual | fields))

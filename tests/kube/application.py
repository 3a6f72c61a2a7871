"""A RaftUser, and an application that knows nothing but its Secret."""

import base64
import os
import ssl
import time
from unittest.mock import patch

import java_clients
import mq
import traffic
from mq import e2e

# isort: split
import remoting

# How long the operator may take for a user. Unit: seconds.
APPLIED = 90


class Resource:
    """A resource that belongs to a cluster, in the namespace of that or of a `tenant`."""

    def __init__(self, cluster, kind, name, tenant=None, **spec):
        self.cluster, self.client, self.name = cluster, cluster.client, name
        self.namespace = tenant or cluster.namespace
        self.path = f"{mq.RESOURCES}/{self.namespace}/{kind.lower()}s/{name}"
        reference = {"name": cluster.name} | ({"namespace": cluster.namespace} if tenant else {})
        head = {"apiVersion": "raftmq.io/v1alpha1", "kind": kind, "metadata": {"name": name}}
        self.client.apply(self.path, {**head, "spec": {"clusterRef": reference, **spec}})

    def change(self, **spec):
        self.client.patch(self.path, {"spec": spec})
        return self

    def status(self):
        """Returns the status; empty unless it is about the newest generation."""
        found = self.client.get(self.path)
        status = found.get("status", {})
        return status if status.get("observedGeneration") == found["metadata"]["generation"] else {}

    def await_status(self, what, holds):
        try:
            e2e.await_that(f"{self.name} to report {what}", APPLIED, lambda: (now := self.status()) and holds(now))
        except e2e.Broken as error:
            raise e2e.Broken(f"{error}; {self.status()}") from error
        return self

    def await_reason(self, reason="Applied"):
        return self.await_status(reason, lambda status: status["conditions"][0]["reason"] == reason)

    def delete(self):
        self.client.call("DELETE", self.path)
        return self

    def await_gone(self):
        e2e.await_that(f"{self.name} to be gone", APPLIED, lambda: self.client.get(self.path) is None)


class User(Resource):
    """A RaftUser whose Secret has the same name."""

    def __init__(self, cluster, name, **spec):
        super().__init__(cluster, "RaftUser", name, **spec)
        self.secret_path = f"/api/v1/namespaces/{self.namespace}/secrets/{name}"

    def secret(self):
        """Returns the content of the Secret; empty while there is none."""
        data = (self.client.get(self.secret_path) or {}).get("data", {})
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def security(self):
        """Returns the settings for `remoting` that the Secret has now."""
        secret = self.secret()
        return {
            "credentials": (secret["accessKey"], secret["secretKey"]),
            "tls": ssl.create_default_context(cadata=secret["ca.crt"]) if "ca.crt" in secret else None,
            "server_name": secret["namesrvAddr"].split(":")[0],
        }

    def await_phase(self, phase):
        return self.await_status(phase, lambda status: status["rotation"]["phase"] == phase)


def leader_address(group):
    return f"{group.service_address()}:{mq.PORT_REMOTING}"


def send_once(group, topic, **security):
    """Sends on a new connection. Returns the response code, or None if there is no answer."""
    try:
        with remoting.Connection(leader_address(group), **security) as connection:
            return connection.call(remoting.SEND_MESSAGE, remoting.send_fields(topic, ""), b"once")[0]["code"]
    except (OSError, remoting.Failed):
        return None


class Reconnecting(remoting.Client):
    """Connects again every second, because only a new connection shows that a certificate is trusted."""

    since = 0.0

    def send(self, *arguments):
        if time.monotonic() - self.since > 1:
            self.since = time.monotonic()
            self.next_replica()
        return super().send(*arguments)


class Application(traffic.Small):
    """The small producer, and if wanted a stock Java producer on the topic `<topic>-java`, which signs as the user
    `producer`. They begin without credentials and TLS, and read a Secret only when they are restarted."""

    def __init__(self, cluster, topic, with_java):
        super().__init__(cluster, topic)
        self.sender.client = Reconnecting([self.address])
        self.with_java = with_java
        self.producers = []
        self.environment = {}

    def __enter__(self):
        self.roll_java({})
        return super().__enter__()

    def __exit__(self, *details):
        for producer in self.producers:
            producer.__exit__(*details)
        super().__exit__(*details)

    def restart(self, user):
        """Changes over to what the Secret has now."""
        secret, ca = user.secret(), self.folder / "ca.crt"
        ca.write_text(secret["ca.crt"])
        self.sender.client = Reconnecting([self.address], **user.security())
        self.environment = {
            "RAFTMQ_ACCESS_KEY": secret["accessKey"],
            "RAFTMQ_SECRET_KEY": secret["secretKey"],
            "RAFTMQ_TLS_CA_FILE": str(ca),
            "RAFTMQ_TLS_SERVER_NAME": secret["namesrvAddr"].split(":")[0],
        }
        keys = ["enable=true", "test.mode.enable=false", "client.authServer=true", f"client.trustCertPath={ca}"]
        options = " ".join(f"-Dtls.{key}" for key in keys)
        self.roll_java({"COMPAT_SECRET": secret["secretKey"], "COMPAT_JAVA_OPTS": options})

    def roll_java(self, environment):
        """Starts a Java producer, and ends the one before it once the new one works."""
        if not self.with_java:
            return
        self.producers.append(java_clients.Traffic(self.group.cluster, f"{self.topic}-java", rate=20))
        with patch.dict(os.environ, environment):
            self.producers[-1].start_producer()
        for old in self.producers[:-1]:
            old.producer.end()

    def check_no_failure(self, checks, what, begin):
        """Checks that sends succeed, and that none has failed since a moment."""
        for current in [self, *self.producers[-1:]]:
            current.await_acks(10, time.time())
        failed = [one for source in [self, *self.producers] for one in source.failures() if one.end / 1e6 >= begin]
        took, gap = time.time() - begin, 1000 * self.gap(begin, time.time())
        name = f"{what} in {took:.0f} s: no send fails; longest time without an acknowledgement {gap:.0f} ms"
        checks.check(not failed, name, f"{len(failed)} failed: {failed[:3]}")

    def check_nothing_lost(self, checks):
        self.sender.stop()
        acks = [(ack.number, ack.queue, ack.offset) for ack in self.acks()]

        def has_all(address):
            return remoting.queue_bounds(address, self.topic, 0, **self.sender.client.security)[1] > acks[-1][2]

        e2e.await_that("all replicas to catch up", APPLIED, lambda: all(map(has_all, self.addresses())))
        with patch.dict(os.environ, self.environment):
            e2e.check_topic(checks, self, self.topic, 4, acks, True)

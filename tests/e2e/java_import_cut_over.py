#!/usr/bin/env python3
"""`raftmq import --cut-over` of a running RocketMQ master: its fence, its users, the way back, and `--to`.

The release is 5.5, with ACL 2.0, unless another is named. Each attempt ends in another way, until the last sends the
log to a secured broker, which is killed on the way.
"""

import argparse
import contextlib
import json
import signal
import time

import cluster as e2e
import configured
import java
import java_import_sites as sites
import remoting
from configured import ROOT
from java_import import equal, refused
from java_import_sites import eventually

TOPIC = "orders"
AUTH = "org.apache.rocketmq.auth"
ACL = {
    **configured.SECURED,
    "initAuthenticationUser": json.dumps({"username": ROOT[0], "password": ROOT[1]}),
    "authenticationMetadataProvider": f"{AUTH}.authentication.provider.LocalAuthenticationMetadataProvider",
    "authorizationMetadataProvider": f"{AUTH}.authorization.provider.LocalAuthorizationMetadataProvider",
}
WRITER, READER, LOCKED = [(name, f"secret-of-{name}") for name in ("writer", "reader", "locked")]


class Master:
    """A master and its name server, with the messages that it has acknowledged."""

    def __init__(self, folder, has_users):
        self.folder, self.store, self.has_users = folder, folder / "master/store", has_users
        port = java.free_ports(8)
        self.name_server = java.NameServer(folder, port, heap="256m")
        self.address, self.acknowledged = f"127.0.0.1:{port + 4}", 0
        settings = [f"{key}={value}" for key, value in {**sites.OLD_SETTINGS, **(ACL if has_users else {})}.items()]
        self.launch("broker", folder / "master", port + 4, self.name_server.address, *settings)

    def launch(self, *arguments):
        self.program = java.program(self.folder, "master", *arguments, heap="384m")

        def is_registered():
            self.program.must_run()
            return self.address in (java.registered(self.name_server.address) or {}).values()

        e2e.await_that("the master", java.JVM_TIMEOUT, is_registered)

    def restart(self):
        eventually("the name server to notice", lambda: not java.registered(self.name_server.address))
        self.launch("again", self.folder / "master")

    def close(self):
        self.program.kill()
        self.name_server.process.kill()

    def fill(self):
        root = {"credentials": ROOT}
        eventually("the topic", lambda: not remoting.create_topic(self.address, TOPIC, 1, **root))
        if self.has_users:
            for user, action in ((WRITER, "Pub"), (READER, "Sub"), (LOCKED, "Pub")):
                remoting.create_user(self.address, *user, {f"Topic:{TOPIC}": action}, timeout=sites.TIMEOUT, **root)
            remoting.update_user(self.address, LOCKED[0], {"userStatus": "disable"}, **root)
        # More than one request of --to.
        for _ in range(100):
            assert self.accepts(b"x" * 100_000)

    def accepts(self, body=b"probe"):
        is_stored = send(self.address, WRITER, body)["code"] == remoting.SUCCESS
        self.acknowledged += is_stored
        return is_stored

    def kill_command(self):
        return f"kill -9 {self.program.pid}"


def send(address, user, body=b"probe"):
    with remoting.Connection(address, sites.TIMEOUT, credentials=user) as connection:
        return connection.call(remoting.SEND_MESSAGE, remoting.send_fields(TOPIC, ""), body)[0]


def rival(checks, old, folder):
    """An operator has forgotten the import. At first the master is silent, as during a long garbage collection."""
    with sites.NewGroup(folder, extraNamesrvAddr=old.name_server.address) as empty:
        old.program.process.send_signal(signal.SIGSTOP)
        empty.start()
        eventually("the refusal", lambda: "stays out of the extra name servers" in empty.log_of("n1").read_text())
        old.program.process.send_signal(signal.SIGCONT)
        # Long enough to be asked again.
        time.sleep(3)
        registered = java.registered(old.name_server.address)
    equal(checks, list(registered.values()), [old.address], "an empty group does not take the name of a running master")


def failed_attempts(checks, old, new):
    """None of them stops the master."""
    done = new.run_import("--cut-over", "--timeout=1s", old.store)
    refused(checks, done, "have not stopped within 1s", "a cut-over gives up if the old broker keeps running")
    checks.check(old.accepts(), "and lets it accept sends again")
    refused(checks, new.run_import("--cut-over", "--stop=exit 3", old.store), "exit status: 3", "--stop may fail")
    checks.check(old.accepts(), "which lifts the fence too")
    for number, is_lifted in ((signal.SIGINT, True), (signal.SIGKILL, False)):
        attempt = java.Program(new.folder, number.name, new.import_command("--cut-over", old.store))
        eventually("the fence", lambda attempt=attempt: attempt.must_run() or "sends are refused" in attempt.text())
        checks.check(not old.accepts(), "a cut-over stops the sends")
        attempt.process.send_signal(number)
        attempt.await_end(sites.TIMEOUT)
        equal(checks, old.accepts(), is_lifted, f"after {number.name}, the fence is {'gone' if is_lifted else 'kept'}")
    sites.must(*new.import_command("--go-back"))
    checks.check(old.accepts(), "--go-back lifts it")


def abandoned_attempt(checks, old, new):
    report = new.report("--cut-over", "--stop", old.kill_command(), old.store)
    equal(checks, report["messages"], old.acknowledged, "the cut-over has each acknowledged message")
    old.restart()
    checks.check(not old.accepts(), "an old broker that is started again refuses sends")
    refused(checks, start(new), "stop all old members first", "the new broker does not start beside it")
    sites.must(*new.import_command("--go-back"))
    checks.check(old.accepts(), "after --go-back it accepts them")
    refused(checks, start(new), "was given up", "and the new broker no longer starts")


def start(new):
    return sites.run(e2e.binary(), "broker", "-c", new.conf())


def await_import(receiver):
    """Starts a broker that waits for an import."""
    receiver.log_of("n1").unlink()
    receiver.restart("n1")
    eventually("the broker to wait", lambda: "waiting for `raftmq import" in receiver.log_of("n1").read_text())


def sent_attempt(checks, old, copy, receiver):
    def options(user):
        path = copy.folder / f"{user[1]}.json"
        path.write_text(json.dumps({"accessKey": user[0], "secretKey": user[1]}))
        return ["--to", receiver.all_nodes["n1"]["httpAddress"], "--credentials-file", path, old.store]

    receiver.restart("n1")
    incarnation = eventually("the empty broker", lambda: receiver.status("n1"))["incarnation"]
    refused(
        checks,
        copy.run_import("--follow", "--timeout=5s", *options(ROOT)),
        "does not wait",
        "an ordinary broker takes no import",
    )
    receiver.kill("n1")
    receiver.settings |= {"restoreFromImport": "true", "restoreInto": incarnation}
    await_import(receiver)
    refused(checks, copy.run_import("--follow", *options((ROOT[0], "wrong"))), "sign in", "a wrong secret is refused")
    done = copy.run_import("--follow", "--set=brokerName=other", *options(ROOT))
    refused(checks, done, "has the broker name", "another broker name is refused")
    with contextlib.ExitStack() as stack:
        follower = copy.follow(*options(ROOT))
        stack.callback(follower.kill)
        receiver.kill("n1")
        assert old.accepts()
        await_import(receiver)
        sites.must(*copy.import_command("--cut-over", "--stop", old.kill_command(), *options(ROOT)))
        checks.check(follower.await_end(sites.TIMEOUT) == 0, "the import outlives a killed receiver", follower.text())
    address = receiver.leader_address()
    checks.check(copy.run_import("--cut-over", *options(ROOT)).returncode == 0, "repeating the command does no harm")
    refused(checks, copy.run_import("--go-back"), "has been started", "there is no going back now")
    eventually("the old name server", lambda: remoting.master(old.name_server.address, TOPIC) == address)
    answer = eventually("a send", lambda: send(address, WRITER if old.has_users else ROOT).get("extFields"))
    equal(checks, int(answer["queueOffset"]), old.acknowledged, "the queue goes on at its offset")
    if old.has_users:
        codes = [send(address, user)["code"] for user in (READER, LOCKED, (WRITER[0], "wrong"))]
        equal(checks, codes, [remoting.NO_PERMISSION] * 3, "users keep their secrets, policies and status")


def run(checks):
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("release", choices=sites.SERVERS, nargs="?", default="5.5")
    release = parser.parse_args().release
    sites.short_lived_jvms(release)
    java.prepare()
    with e2e.temporary_folder() as folder, contextlib.ExitStack() as stack:
        old = stack.enter_context(contextlib.closing(Master(folder, release == "5.5")))
        old.fill()
        settings = {"namesrvAddr": old.name_server.address, **(ACL if old.has_users else {})}
        new, copy = (sites.NewGroup(folder / name, **settings) for name in ("new", "copy"))
        rival(checks, old, folder / "rival")
        failed_attempts(checks, old, new)
        abandoned_attempt(checks, old, new)
        receiver = sites.NewGroup(folder / "receiver", raftFormGroup="admin", **configured.SECURED)
        receiver.settings["extraNamesrvAddr"] = old.name_server.address
        sent_attempt(checks, old, copy, stack.enter_context(receiver))


if __name__ == "__main__":
    e2e.main(run)

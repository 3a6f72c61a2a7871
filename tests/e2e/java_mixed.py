#!/usr/bin/env python3
"""java_mixed.py: RocketMQ 5.5.0 and RaftMQ servers in one deployment.

Runs a name server of each kind, three RaftMQ brokers and a Java broker; every broker registers with both name servers.
Both must show the same brokers to the real mqadmin, also after kill -9 of the RaftMQ leader and its return. The
quickstart producer uses the RaftMQ name server and the consumer the Java one, and the messages go to brokers of both
kinds. At last producers are moved to the RaftMQ brokers, as described in broker/docs/migration-by-draining.md.
"""

import subprocess

import classic
import cluster as e2e
import java
import java_quickstart

JAVA_BROKER = "broker-a"

# Timeout of a command. Unit: seconds.
COMMAND_TIMEOUT = 60


class Mixed:
    """The servers of both kinds."""

    def __init__(self, folder):
        self.folder = folder
        documented = classic.Documented()
        documented.move_ports()
        # One port for the Java name server, and four for the Java broker, which also listens on two below and one above
        # its own.
        first = java.free_ports(5)
        self.java_name_server = f"127.0.0.1:{first}"
        self.java_address = f"127.0.0.1:{first + 3}"
        own = classic.value_of(documented.brokers["broker-n1.conf"], "namesrvAddr").split(";")[0]
        self.name_servers = [self.java_name_server, own]
        known = {"namesrvAddr": ";".join(self.name_servers)}
        for name, text in documented.brokers.items():
            documented.brokers[name] = classic.with_values(text, known)
        self.ours = classic.Setup(folder, documented)
        self.broker_name = classic.value_of(documented.brokers["broker-n1.conf"], "brokerName")
        self.java_programs = []

    def start(self):
        """Starts all servers and waits until both name servers know all brokers."""
        port = int(self.java_name_server.rsplit(":", 1)[1])
        self.java_programs.append(java.NameServer(self.folder, port, heap="256m").process)
        self.ours.start("namesrv", next(iter(self.ours.documented.name_servers)))
        for name in self.ours.documented.brokers:
            self.ours.start("broker", name)
        arguments = ["broker", self.folder / "java-broker", port + 3, ";".join(self.name_servers)]
        self.java_programs.append(java.program(self.folder, "java-broker", *arguments))
        e2e.await_that("the Java broker to register with both", java.JVM_TIMEOUT, self.has_java_broker)

    def has_java_broker(self):
        """Returns whether both name servers know the Java broker."""
        for program in self.java_programs:
            program.must_run()
        known = [(java.registered(address) or {}).get((JAVA_BROKER, 0)) for address in self.name_servers]
        return known == [self.java_address] * len(known)

    def stop(self):
        """Stops all servers."""
        for program in self.java_programs:
            program.process.terminate()
        self.ours.stop()
        for program in self.java_programs:
            program.stop()

    def check_lists(self, checks, when):
        """Checks that mqadmin shows all brokers in their roles at both name servers."""
        for _ in range(classic.LOOKS):
            expected = self.ours.await_registered(self.broker_name, self.name_servers)
            lists = java.cluster_list(self.folder, *self.name_servers)
            if self.ours.expected() == expected:
                break
        rows = {(self.broker_name, address, str(number)) for address, number in expected.items()}
        rows.add((JAVA_BROKER, self.java_address, "0"))
        for server, shown in zip(("the Java name server", "our name server"), lists):
            shown = {(row.broker_name, row.address, row.broker_id) for row in shown}
            checks.check(
                shown == rows,
                f"mixed servers, {when}: mqadmin clusterList at {server}",
                f"expected {sorted(rows)}, got {sorted(shown)}",
            )

    def leader(self):
        """Returns the file name and the program of the leader."""
        expected = e2e.await_that("a leader", classic.START_TIMEOUT, self.ours.expected)
        (name,) = [name for name in self.ours.documented.brokers if expected[self.ours.address_of(name)] == 0]
        return name, self.ours.programs[name]

    def follows_without(self, name):
        """Returns whether both name servers show another leader and no longer the killed broker."""
        gone = self.ours.address_of(name)
        for address in self.name_servers:
            rows = java.registered(address) or {}
            if gone in rows.values() or (self.broker_name, 0) not in rows:
                return False
        return True


def move_producers(checks, folder, mixed):
    """Takes the Java broker out of the producers' routes, and sends again."""
    name_servers = ";".join(mixed.name_servers)
    command = [e2e.binary(), "cluster", "writable", JAVA_BROKER, "off", "--namesrv", name_servers]
    subprocess.run(command, check=True, timeout=COMMAND_TIMEOUT)
    for number, name_server in enumerate(mixed.name_servers):
        _, results, text = java_quickstart.produce(folder, f"moved-producer-{number}", name_server)
        brokers = {broker for _, _, broker in results}
        checks.check(
            brokers == {mixed.broker_name},
            f"mixed servers: a producer that asks {name_server} sends to our brokers alone",
            f"to {brokers}; {text[-500:]}",
        )


def run(checks):
    java.prepare()
    with e2e.temporary_folder() as folder:
        mixed = Mixed(folder)
        try:
            mixed.start()
            mixed.check_lists(checks, "at the start")
            java_name_server, own = mixed.name_servers
            brokers = java_quickstart.send_and_receive(checks, folder, own, java_name_server)
            checks.check(
                brokers == {mixed.broker_name, JAVA_BROKER},
                "mixed servers: the producer sent to brokers of both kinds",
                f"only to {brokers}",
            )
            name, leader = mixed.leader()
            leader.kill()
            moved = e2e.await_that("the new leader's rows", classic.START_TIMEOUT, lambda: mixed.follows_without(name))
            checks.check(moved, "mixed servers: both name servers show another leader after kill -9")
            mixed.ours.start("broker", name)
            mixed.check_lists(checks, "after the return of the killed leader")
            move_producers(checks, folder, mixed)
        finally:
            mixed.stop()


if __name__ == "__main__":
    e2e.main(run)

#!/usr/bin/env python3
"""listeners.py: clients in another network. The port at which a client asks determines which addresses it gets in
routes and message ids; after a failover it gets that of the new leader. Ports and addresses follow the configuration
file of a running broker."""

import cluster as e2e
import configured
import remoting

LISTENER = "outside"
TOPIC = "outside"

# Timeout for brokers to reload their files and for name servers to learn the new addresses. Unit: seconds.
KNOWN_SOON = 10.0


class Brokers(configured.Brokers):
    """Brokers with one external listener each, and name servers that know all of them."""

    def __init__(self, folder):
        super().__init__(folder, {})
        nodes = self.all_nodes.values()
        name_servers = [f"127.0.0.1:{node['nameServerPort']}" for node in nodes]
        self.settings["namesrvAddr"] = ";".join(name_servers)
        keys = ("address", "raftAddress", "httpAddress", "nameServerPort")
        inside = {int(str(node[key]).split(":")[-1]) for node in nodes for key in keys}
        free = [port for port in configured.free_ports(len(inside) + len(nodes)) if port not in inside]
        self.outside = {name: f"127.0.0.1:{port}" for name, port in zip(self.all_nodes, free)}
        # The address of each broker that external clients are told.
        self.told = dict(self.outside)

    def properties(self, name):
        text = super().properties(name)
        if name in self.told:
            port = self.outside[name].rsplit(":", 1)[1]
            text += f"externalListeners={LISTENER}:{port}={self.told[name]}\n"
        return text

    def tell(self, told):
        """Replaces the configuration files of the running brokers atomically."""
        self.told = told
        for name in self.processes:
            written = self.folder / f"{name}.new"
            written.write_text(self.properties(name), encoding="utf-8")
            written.rename(self.folder / f"{name}.conf")

    def await_master(self, address, expected):
        """Waits until the route at this name server names the expected leader."""
        e2e.await_that(f"{address} to name {expected}", KNOWN_SOON, lambda: remoting.master(address, TOPIC) == expected)


def run(checks):
    with e2e.temporary_folder() as folder:
        brokers = Brokers(folder)
        try:
            brokers.start()
            judge_routes(checks, brokers)
            judge_ids(checks, brokers)
            judge_failover(checks, brokers)
            judge_changes(checks, brokers)
        finally:
            brokers.stop()


def judge_routes(checks, brokers):
    """Checks that routes from each port contain addresses that its clients can reach."""
    leader = brokers.await_leader()
    inside = brokers.all_nodes[leader]["address"]
    remoting.create_topic(inside, TOPIC, 4)
    for name, outside in brokers.outside.items():
        brokers.await_master(f"127.0.0.1:{brokers.all_nodes[name]['nameServerPort']}", inside)
        brokers.await_master(outside, brokers.outside[leader])
    checks.check(True, "the port of a name server names the leader inside, an external one outside")


def judge_ids(checks, brokers):
    """Checks that a client can reach the address in a message id it received."""
    leader = brokers.await_leader()
    for address in (brokers.all_nodes[leader]["address"], brokers.outside[leader]):
        header = remoting.Client([address]).try_send(TOPIC, 0, f"{1:032X}")
        told, offset = remoting.read_id(header["extFields"]["msgId"])
        checks.check(told == address, "the id of a message has the address by which it was sent", (told, address))
        _, body = remoting.ask(told, remoting.VIEW_MESSAGE_BY_ID, {"offset": offset})
        checks.check(b"probe" in body, f"and leads to the message: {told}")


def judge_failover(checks, brokers):
    """Checks that external clients get the external address of the new leader."""
    former = brokers.await_leader()
    brokers.kill(former)
    leader = brokers.await_leader(besides=[former])
    brokers.await_master(brokers.outside[leader], brokers.outside[leader])
    placed = e2e.await_that("an acknowledgement", e2e.LEADER_TIMEOUT, lambda: acknowledged(brokers.outside[leader]))
    checks.check(placed, "clients outside find the new leader")
    brokers.restart(former)
    brokers.await_ready()


def acknowledged(address):
    """Sends a message to an address; returns its queue and offset, or None if it was refused."""
    try:
        return remoting.Client([address]).send(TOPIC, 0, f"{2:032X}")
    except (OSError, remoting.Failed):
        return None


def judge_changes(checks, brokers):
    """Checks that brokers change or remove external addresses without a restart."""
    leader = brokers.await_leader()
    pids = {name: node["pid"] for name, node in brokers.nodes().items()}
    brokers.tell({name: "192.0.2.7:10921" for name in brokers.outside})
    brokers.await_master(brokers.outside[leader], "192.0.2.7:10921")
    brokers.tell({})
    e2e.await_that("the ports to close", KNOWN_SOON, lambda: not any(map(is_open, brokers.outside.values())))
    is_same = pids == {name: node["pid"] for name, node in brokers.nodes().items()}
    checks.check(is_same, "addresses change and ports close without a restart")
    header, _ = remoting.ask(brokers.all_nodes[leader]["address"], remoting.GET_MAX_OFFSET, {"topic": TOPIC, "queueId": 0})
    checks.check(int(header["extFields"]["offset"]) >= 3, "clients inside go on", header)


def is_open(address):
    """Returns whether a server listens at an address."""
    try:
        remoting.connect(remoting.split(address), 1.0).close()
        return True
    except OSError:
        return False


if __name__ == "__main__":
    e2e.main(run)

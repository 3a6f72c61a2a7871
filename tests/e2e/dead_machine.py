#!/usr/bin/env python3
"""dead_machine.py RECIPE [ROUNDS]: the leader's machine loses power, behind `keepalived` or `haproxy`.

Three machines are network namespaces on a bridge; the Java 5.5 producer and HAProxy are on a fourth. The configurations
are those of broker/debian/examples, unchanged. The route's port and the VIP channel below it must both lead to the
leader, also after a hand-over and a power-off. Needs root.
"""

import argparse
import contextlib
import json
import os
import subprocess
import time

import bridge
import cluster as e2e
import configured
import java
import java_failover
import remoting

EXAMPLES = e2e.REPOSITORY / "broker/debian/examples"
SHARED_ADDRESS, CLIENT_ADDRESS = "10.201.0.100", "10.201.0.50"
KEYS = {
    "keepalived": {"leaderServiceAddress": f"{SHARED_ADDRESS}:10911"},
    "haproxy": {
        "leaderServiceAddress": f"{SHARED_ADDRESS}:10911",
        "leaderPort": 10910,
        "proxyProtocolFrom": SHARED_ADDRESS,
    },
}
TOPIC = "dead_machine"
# Units: messages per second; seconds.
RATE, GAP_MAX = 200, 5
# How long the address may take to follow the leader. Unit: seconds.
MOVE_TIMEOUT = 15
GET_CONFIG = 26
# RocketMQ's dashboard, and Java clients before 4.5.1, subtract this from the port of a route.
VIP_DISTANCE = 2


def start(*command, log):
    with open(log, "ab") as out:
        return subprocess.Popen(command, stdout=out, stderr=out, preexec_fn=e2e.end_with_parent, process_group=0)


class Brokers(configured.Brokers):
    """A broker on each machine, at the default ports for clients. To kill one is to switch its machine off."""

    def __init__(self, folder, recipe):
        super().__init__(folder, {})
        self.recipe, self.daemons = recipe, {}
        self.machines = {name: bridge.Machine(number) for number, name in enumerate(self.all_nodes, 1)}
        for name, node in self.all_nodes.items():
            host = self.machines[name].address
            node |= {"address": f"{host}:10911", "raftAddress": f"{host}:10931", "httpAddress": f"{host}:5557"}
            node["nameServerPort"] = 9876
        self.settings = {"bindAddress": "0.0.0.0", "namesrvAddr": self.name_server()}
        self.settings |= KEYS[recipe]

    def name_server(self):
        return ";".join(f"{machine.address}:9876" for machine in self.machines.values())

    def properties(self, name):
        return super().properties(name).replace("brokerIP1=127.0.0.1", f"brokerIP1={self.machines[name].address}")

    def restart(self, name):
        self.machines[name].plug_in()
        with self.machines[name].inside():
            super().restart(name)
            if self.recipe == "keepalived":
                pids = [f"--{kind}={self.folder}/{name}.{time.time_ns()}.{kind}" for kind in ("pid", "vrrp_pid")]
                command = ["keepalived", "--dont-fork", "--log-console", "--vrrp", "-f", EXAMPLES / "keepalived.conf"]
                self.daemons[name] = start(*command, *pids, log=self.folder / f"{name}.keepalived")

    def kill(self, name):
        self.machines[name].unplug()
        self.end_daemon(name)
        super().kill(name)

    def end_daemon(self, name):
        if daemon := self.daemons.pop(name, None):
            os.killpg(daemon.pid, 9)
            daemon.wait()

    def stop(self):
        for name in list(self.daemons):
            self.end_daemon(name)
        super().stop()


def dialed(brokers):
    """Returns the addresses that clients derive from the route."""
    name_server = f"{brokers.machines[brokers.await_leader()].address}:9876"
    route = e2e.await_that("a route", e2e.LEADER_TIMEOUT, lambda: remoting.master(name_server, TOPIC))
    host, port = remoting.split(route)
    return [f"{host}:{port}", f"{host}:{port - VIP_DISTANCE}"]


def machine_behind(client):
    """Returns the address of the machine that answers, or the error."""
    try:
        lines = client.call(GET_CONFIG, {})[1].decode().splitlines()
    except (OSError, remoting.Failed) as error:
        return repr(error)
    return next(line.removeprefix("brokerIP1=") for line in lines if line.startswith("brokerIP1="))


def check_ports(checks, brokers, clients, when):
    """The clients keep their connections for as long as these work."""
    for client in clients:
        end = time.monotonic() + MOVE_TIMEOUT
        while True:
            found, leader = machine_behind(client), brokers.machines[brokers.await_leader()].address
            if found == leader or time.monotonic() > end:
                break
            time.sleep(e2e.POLL)
        checks.check(found == leader, f"{brokers.recipe}: {client.address()} leads to the leader {when}", found)


def check_moves(checks, brokers, addresses):
    clients = [remoting.Client([address]) for address in addresses]
    check_ports(checks, brokers, clients, "with all machines up")
    former = brokers.await_leader()
    configured.run_tool(str(e2e.binary()), "admin", "transfer", "--address", brokers.all_nodes[former]["httpAddress"])
    leader = brokers.await_leader(besides=(former,))
    check_ports(checks, brokers, clients, "after a hand-over")
    brokers.kill(leader)
    check_ports(checks, brokers, clients, "after a power-off")


def check_client_address(checks, brokers, address):
    with remoting.Connection(address) as connection:
        own = "{}:{}".format(*connection.socket.getsockname())
        heartbeat = {"clientID": "seen", "producerDataSet": [{"groupName": "seen"}]}
        connection.call(remoting.HEART_BEAT, {}, json.dumps(heartbeat).encode())
        _, listed = connection.call(204, {"producerGroup": "seen"})
    checks.check(own in listed.decode(), f"{brokers.recipe}: the broker sees who connects to {address}", listed)


def run(checks):
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("recipe", choices=KEYS)
    parser.add_argument("rounds", nargs="?", type=int, default=10)
    options = parser.parse_args()
    java.prepare()
    bridge.own_network(SHARED_ADDRESS if options.recipe == "haproxy" else CLIENT_ADDRESS)
    with e2e.temporary_folder() as folder, contextlib.ExitStack() as stack:
        brokers = Brokers(folder, options.recipe)
        stack.callback(brokers.stop)
        if options.recipe == "haproxy":
            recipe = EXAMPLES / "haproxy.cfg"
            brokers.daemons["balancer"] = start("haproxy", "-db", "-f", recipe, log=folder / "haproxy")
        brokers.start()
        leading = [name for name, node in brokers.all_nodes.items() if e2e.http_get(node["httpAddress"], "/leader")]
        checks.check(leading == [brokers.leader()], "/leader succeeds only at the leader", leading)
        load = java_failover.JavaLoad(folder, brokers.name_server(), TOPIC, RATE)
        gaps = java_failover.kill_leaders(checks, options.recipe, brokers, load, options.rounds, spread=1)
        checks.speed(max(gaps) <= GAP_MAX, f"{options.recipe}: Java 5.5 sends again within {GAP_MAX} s", gaps)
        addresses = dialed(brokers)
        check_moves(checks, brokers, addresses)
        for address in addresses:
            check_client_address(checks, brokers, address)


if __name__ == "__main__":
    e2e.main(run)

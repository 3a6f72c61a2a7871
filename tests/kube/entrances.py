"""Scenarios of nodes.py for other ways to the brokers than the Services of name servers and leader."""

import fleet
import machines
from addresses import host
from scene import SETTLED, await_that

# isort: split
import remoting

LISTENER = {"name": "outside", "type": "NodePort"}


def open_node_ports(cluster):
    """Returns the namesrvAddr of clients outside."""
    cluster.client.patch(cluster.path, {"spec": {"listeners": [LISTENER]}})
    cluster.await_ready(SETTLED)
    bootstrap = await_that("an address", lambda: cluster.status().get("listeners", [{}])[0].get("bootstrap"))
    await_that(f"routes at {bootstrap}", lambda: all(remoting.master(one, "TBW102") for one in bootstrap.split(";")))
    return bootstrap


def node_ports(scene):
    """a listener's node port leads to the leader from every node"""
    open_node_ports(scene.cluster)
    port = scene.cluster.group().leader_outside().rsplit(":", 1)[1]
    fleet.create_topic(scene.cluster.name_server(), "ports")
    entrances = [f"{host(machine.addresses[0])}:{port}" for machine in machines.BY_NAME.values()]
    for address in entrances:
        named = await_that(f"a route at {address}", lambda address=address: remoting.master(address, "ports"))
        works = named in entrances and fleet.can_send(address, "ports")
        scene.checks.check(works, f"{address} takes messages, and its routes name a node port", named)

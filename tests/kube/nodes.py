#!/usr/bin/env python3
"""nodes.py [OPTION...] SCENARIO...: scenarios for `node.py --nodes`, one after another under the same traffic.

Installs the chart and the example as the README does, unless they exist. No acknowledged message may be lost. Recovery
times must keep their limits, and are printed with their goals. Run `tests/install fleet` outside first.
"""

import argparse

import addresses
import entrances
import fleet
import install
import installation
import mq
import outages
import rights
import upkeep
from mq import e2e
from scene import Scene

SCENARIOS = {
    scenario.__name__.replace("_", "-"): scenario
    for scenario in (
        installation.readme,
        installation.upgrade,
        entrances.node_ports,
        outages.power_off,
        outages.dead_node,
        outages.lost_node,
        outages.partition,
        outages.api_server,
        upkeep.drain,
        upkeep.roll,
        upkeep.delete_pods,
        upkeep.storage_class,
    )
}


def arguments():
    listed = "\n".join(f"  {name:14} {scenario.__doc__}" for name, scenario in SCENARIOS.items())
    parser = argparse.ArgumentParser(
        description=f"{__doc__}\n{listed}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("scenarios", nargs="+", choices=SCENARIOS, metavar="SCENARIO")
    parser.add_argument("--rounds", type=int, default=1, help="of power-off and delete-pods")
    parser.add_argument("--seconds", type=int, default=15, help="how long a fault lasts that clients must not notice")
    parser.add_argument("--clients", nargs="*", choices=fleet.NAMES, default=fleet.REMOTING)
    parser.add_argument("--outside", action="store_true", help="the clients use node ports")
    return parser.parse_args()


def run(checks):
    options = arguments()
    if not addresses.HAS_WORKERS:
        raise e2e.Broken("these scenarios need the cluster of `node.py --nodes`")
    cluster = mq.RaftCluster("default", "orders")
    if cluster.resource() is None:
        if "upgrade" in options.scenarios:
            installation.install_released()
        else:
            installation.install_chart()
        install.apply_example()
    name_server = entrances.open_node_ports(cluster) if options.outside else None
    with rights.enforced(), fleet.running(checks, cluster, options.clients, name_server) as clients:
        scene = Scene(checks, cluster, clients, options)
        upkeep.check_spread(scene)
        scene.settle()
        for name in options.scenarios:
            SCENARIOS[name](scene)


if __name__ == "__main__":
    e2e.main(run)

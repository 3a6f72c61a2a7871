"""The scenarios on several nodes. Each test has a new cluster, in which it runs nodes.py."""

import os
import pathlib

import pytest

from support.clusters import kubernetes
from support.scripts import run_script

HERE = pathlib.Path(__file__).resolve().parent

# Timeout of the script, which takes the place of pytest's. Unit: seconds.
TIMEOUT = 1800
pytestmark = [pytest.mark.kube, pytest.mark.several_nodes, pytest.mark.timeout(0)]

# The machines of an existing cluster cannot be switched off.
__test__ = not os.environ.get("RAFTMQ_KUBECONFIG")

RUNS = {
    "upkeep": ("dual", "upgrade storage-class drain readme node-ports dead-node"),
    "power": ("ipv6", "readme power-off --rounds 10"),
    "grpc": ("ipv4", "delete-pods power-off roll --clients java55 java48 go grpc"),
    "partitions": ("ipv4", "partition api-server lost-node"),
    "outside": ("dual6", "readme power-off --outside"),
}


@pytest.mark.parametrize(("stack", "arguments"), RUNS.values(), ids=RUNS)
def test_nodes(stack, arguments):
    with kubernetes(is_bed=False, stack=stack) as running:
        run_script(HERE, f"nodes.py {arguments}", TIMEOUT, running)

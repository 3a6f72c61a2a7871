"""Scenarios of nodes.py that install and upgrade as the documents say."""

import os
import subprocess
import tempfile
import time

import addresses
import fleet
import install
import mq
from scene import SETTLED, await_that

# isort: split
import remoting

RELEASED = "released"


def install_chart(chart=install.CHART, *settings):
    install.helm("upgrade", "--install", "--reset-values", install.RELEASE, chart, *install.options(), *settings)


def install_released():
    """Installs the chart of the commit RAFTMQ_RELEASED_COMMIT, with the images that have the tag `released`."""
    commit = os.environ.get("RAFTMQ_RELEASED_COMMIT")
    if not commit:
        raise mq.e2e.Broken("RAFTMQ_RELEASED_COMMIT must name the commit of the released images")
    command = ["git", "archive", commit, "charts", "crds"]
    archive = subprocess.check_output(command, cwd=install.REPOSITORY)
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["tar", "--extract", "--directory", folder], input=archive, check=True)
        install_chart(f"{folder}/charts/{install.CHART.name}", f"--set=image.tag={RELEASED},brokerImage.tag={RELEASED}")


def upgrade(scene):
    """`helm upgrade` from the released operator and brokers; must come first, on a new cluster"""

    def tags():
        pods = [*scene.group.pods().values(), *scene.operators.pods().values()]
        return {pod["spec"]["containers"][0]["image"].rsplit(":", 1)[1] for pod in pods}

    def is_raised():
        statuses = [scene.group.broker_status(pod) for pod in scene.group.pods()]
        return all(status and status["featureLevel"] == status["featureLevelMax"] for status in statuses)

    scene.checks.check(tags() == {RELEASED}, "operators and brokers begin with the released images", tags())
    with scene.fleet.undisturbed(scene.checks, "the upgrade of operator and brokers"):
        install_chart()
        await_that("the new images", lambda: RELEASED not in tags())
        scene.settle()
        await_that("the newest feature level", is_raised)


def readme(scene):
    """the first message with the documented commands, and `helm test`; with two IP families, Services of both"""
    install.try_it(scene.checks, time.monotonic())
    install.tested(scene.checks, " and ".join(family.name for family in addresses.FAMILIES))
    if len(addresses.FAMILIES) == 1:
        return
    scene.client.patch(scene.cluster.path, {"spec": {"ipFamilyPolicy": "PreferDualStack"}})
    scene.cluster.await_ready(SETTLED)
    fleet.create_topic(scene.cluster.name_server(), "families")
    for name, port, works in [
        (f"{scene.cluster.name}-namesrv", mq.PORT_NAMESRV, remoting.master),
        (scene.group.leader_service, mq.PORT_REMOTING, fleet.can_send),
    ]:
        found = scene.client.get(scene.group.core("services", name))["spec"]["clusterIPs"]
        for address in (f"{addresses.host(one)}:{port}" for one in found):
            await_that(f"{name} at {address}", lambda address=address, works=works: works(address, "families"))
        scene.checks.check(len(found) == 2, f"{name} works in both families", found)

"""The operators: pods that Helm installed, or two processes in the bed."""

import contextlib
import os
import pathlib
import shutil
import signal
import time

import api
import control_plane
import mq
import process_root
import rights
from component import Component, pid
from mq import e2e

NAMESPACE = rights.NAMESPACE
REPLICAS = 2

# HTTP port of the first operator in the bed; the others use the following ports.
PORT = 18080

CRDS = pathlib.Path(__file__).resolve().parents[2] / "crds"


@contextlib.contextmanager
def running(kubeconfig=None):
    """Yields running operators. In the bed they are stopped at the end of the context, and `kubeconfig` may return the
    file with which each finds the API server. A request for which they have no right fails the context."""
    with rights.enforced():
        found = InBed(kubeconfig) if mq.IS_BED else Installed()
        try:
            found.await_working()
            yield found
        finally:
            found.stop()


class Installed:
    """The pods of the Deployment."""

    def __init__(self):
        self.client = api.Api()

    def pods(self):
        """Returns its pods by name."""
        path = f"/api/v1/namespaces/{NAMESPACE}/pods?labelSelector=app.kubernetes.io/name=raftmq-operator"
        return {pod["metadata"]["name"]: pod for pod in self.client.get(path)["items"]}

    def await_working(self, seconds=mq.READY_TIMEOUT):
        """Waits until all operators are ready."""

        def ready():
            pods = self.pods().values()
            return len(pods) == REPLICAS and all(mq.is_ready(pod) for pod in pods)

        e2e.await_that("both operators to be ready", seconds, ready)

    def processes(self):
        """Returns the process ids by name."""
        return {name: mq.process_of(NAMESPACE, name) for name in self.pods()}

    def kill(self, *names):
        """Kills operators with SIGKILL; Kubernetes restarts them."""
        processes = self.processes()
        at = time.time()
        for name in names or processes:
            os.kill(processes[name], signal.SIGKILL)
        return at

    def lease_holder(self):
        """Returns the name of the operator that reconciles."""
        return lease_holder(self.client, self.processes())

    def stop(self):
        """Does nothing: installed operators keep running."""


class InBed:
    """Two processes of this script with the rights of the chart, restarted when they end, as Kubernetes does."""

    def __init__(self, kubeconfig=None):
        self.client = api.Api()
        install_broker()
        define()
        mq.make_namespace(self.client, NAMESPACE)
        self.releases = {}
        self.ports = {}
        self.components = []
        for number in range(REPLICAS):
            self.add(f"operator-{number}", kubeconfig)

    def add(self, name, kubeconfig=None, release=rights.RELEASE, **settings):
        """Starts another operator, of a release of the chart, with these environment variables."""
        if release not in self.releases:
            self.releases[release] = rights.grant(self.client, release)
        lease, of_account = self.releases[release]
        self.ports[name] = PORT + len(self.ports)
        environment = {
            **os.environ,
            "KUBECONFIG": str(kubeconfig(name) if kubeconfig else of_account),
            "POD_NAME": name,
            "RAFTMQ_LEASE_NAME": lease,
            "RAFTMQ_LEASE_NAMESPACE": NAMESPACE,
            "RAFTMQ_LISTEN": f"127.0.0.1:{self.ports[name]}",
            **settings,
        }
        program = [binary("RAFTMQ_OPERATOR_BINARY"), "run"]
        component = Component(name, program, environment, ends_often=kubeconfig is not None)
        component.start()
        self.components.append(component)

    def remove(self, name):
        """Stops an operator for good."""
        component = next(component for component in self.components if component.name == name)
        component.stop()
        self.components.remove(component)
        del self.ports[name]

    def await_working(self, seconds=mq.READY_TIMEOUT):
        """Waits until all operators are ready."""
        for name, port in self.ports.items():
            e2e.await_that(f"{name} to be ready", seconds, lambda port=port: control_plane.answers(f"http://127.0.0.1:{port}/readyz"))

    def processes(self):
        """Returns the process ids by name."""
        return {name: pid(name) for name in self.ports}

    def kill(self, *names):
        """Kills operators with SIGKILL; they are restarted."""
        processes = self.processes()
        at = time.time()
        for name in names or processes:
            os.kill(processes[name], signal.SIGKILL)
        return at

    def lease_holder(self):
        """Returns the name of the operator that reconciles."""
        return lease_holder(self.client, self.processes())

    def stop(self):
        """Stops all operators gracefully, so that the next ones need not wait for the lease."""
        for component in self.components:
            component.stop()


def define():
    """Registers the resource definitions in the bed; on a node the chart has done so."""
    if mq.IS_BED:
        mq.kubectl("apply", "--server-side", *(f"--filename={path}" for path in sorted(CRDS.glob("*.yaml"))))
        names = [f"crd/{path.stem}" for path in sorted(CRDS.glob("*.yaml"))]
        mq.kubectl("wait", "--for=condition=Established", *names, "--timeout=60s")


def lease_holder(client, names):
    """Returns which of the operators holds the Lease."""
    leases = client.get(f"/apis/coordination.k8s.io/v1/namespaces/{NAMESPACE}/leases")["items"]
    holders = [lease["spec"].get("holderIdentity", "") for lease in leases]
    return next((name for name in names for holder in holders if holder.startswith(name)), None)


def binary(variable):
    """Returns the path of a program under test."""
    path = os.environ.get(variable)
    if not path or not os.access(path, os.X_OK):
        raise e2e.Broken(f"{variable} names no program")
    return path


def install_broker():
    """Installs the broker for the pods of the bed; running pods keep the old file."""
    install(binary("RAFTMQ_BINARY"), process_root.programs_of(""))


def install_image(image, program):
    """Makes pods of the bed with this image run another broker."""
    install(program, process_root.IMAGES / process_root.folder_name(image))


def install(program, folder):
    """Copies a broker atomically."""
    folder.mkdir(parents=True, exist_ok=True)
    shutil.copy(program, folder / ".raftmq")
    (folder / ".raftmq").rename(folder / "raftmq")

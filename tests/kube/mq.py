"""A RaftCluster and its groups, as the test cases use them: on the node, in the bed, or on an external cluster."""

import json
import os
import pathlib
import signal
import subprocess
import sys
import time

import api
import capsule
from addresses import host

# Ahead of the installed packages, which have another `grpc`.
sys.path.insert(1, str(pathlib.Path(__file__).resolve().parents[1] / "e2e"))
import cluster as e2e  # noqa: E402  pylint: disable=wrong-import-position

# Timeouts. Unit: seconds.
READY_TIMEOUT = 120
GONE_TIMEOUT = 90

PORT_REMOTING = 10911
PORT_HTTP = 5557
PORT_NAMESRV = 9876

RESOURCES = "/apis/raftmq.io/v1alpha1/namespaces"

# The labels of a namespace that only admits restricted pods.
RESTRICTED = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}

IS_BED = "RAFTMQ_BED" in os.environ
# The processes of brokers are visible on our own node and in the bed, but not on an external cluster.
IS_OURS = capsule.MARK in os.environ


def kubectl(*arguments, text=None):
    """Runs kubectl, which must succeed, and returns its output."""
    done = subprocess.run(["kubectl", *arguments], input=text, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise e2e.Broken(f"kubectl {' '.join(arguments)}: {done.stdout}{done.stderr}")
    return done.stdout


def helm(*arguments: object) -> str:
    """Runs helm, which must succeed, and returns its output."""
    command = [e2e.REPOSITORY / ".release/tool", "helm", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise e2e.Broken(f"helm {arguments[0]}: {done.stdout}{done.stderr}")
    return done.stdout


# For clusters whose clients have no user.
OPEN = {"tls": {"mode": "Disabled"}, "auth": {"mode": "Disabled"}}


class RaftCluster:
    """A RaftCluster, identified by namespace and name."""

    def __init__(self, namespace, name):
        self.client = api.Api()
        self.namespace = namespace
        self.name = name
        self.path = f"{RESOURCES}/{namespace}/raftclusters/{name}"

    def make(self, groups=("broker-a",), replicas=3, spec=None, modes=OPEN):
        """Creates the resource, and its namespace with the strictest pod security level. `spec` overrides `modes`."""
        make_namespace(self.client, self.namespace)
        body = {
            "apiVersion": "raftmq.io/v1alpha1",
            "kind": "RaftCluster",
            "metadata": {"name": self.name, "namespace": self.namespace},
            "spec": {
                "replicas": replicas,
                "groups": [{"name": group} for group in groups],
                "storage": {"size": "1Gi"},
                **modes,
                **(spec or {}),
            },
        }
        self.client.apply(self.path, body)
        return self

    def resource(self):
        """Returns the resource, or None if it does not exist."""
        return self.client.get(self.path)

    def status(self):
        """Returns its status; empty while there is none."""
        return (self.resource() or {}).get("status", {})

    def condition(self, kind):
        """Returns one condition; empty while there is none."""
        found = (condition for condition in self.status().get("conditions", []) if condition["type"] == kind)
        return next(found, {})

    def await_ready(self, seconds=READY_TIMEOUT):
        """Waits until condition Ready is true for the newest generation."""

        def ready():
            resource = self.resource()
            condition = self.condition("Ready")
            fresh = condition.get("observedGeneration") == resource["metadata"]["generation"]
            return condition.get("status") == "True" and fresh

        try:
            e2e.await_that(f"{self.namespace}/{self.name} to be ready", seconds, ready)
        except e2e.Broken as error:
            raise e2e.Broken(f"{error}; {json.dumps(self.status().get('conditions'))}") from error
        return self

    def groups(self):
        """Returns its groups by name."""
        return {entry["name"]: Group(self, entry["name"]) for entry in self.resource()["spec"]["groups"]}

    def group(self):
        """Returns its first group."""
        return next(iter(self.groups().values()))

    def name_server(self):
        """Returns the namesrvAddr for clients, with the address of the Service instead of its name."""
        service = self.client.get(f"/api/v1/namespaces/{self.namespace}/services/{self.name}-namesrv")
        return f"{host(service['spec']['clusterIP'])}:{PORT_NAMESRV}"

    def delete(self):
        """Deletes the resource and waits until it is gone."""
        self.client.call("DELETE", self.path)
        e2e.await_that(f"{self.name} to be gone", GONE_TIMEOUT, lambda: self.resource() is None)


class Group:
    """A group of a cluster."""

    def __init__(self, cluster, name):
        self.cluster = cluster
        self.client = cluster.client
        self.namespace = cluster.namespace
        self.name = name
        self.base = f"{cluster.name}-{name}"
        self.leader_service = f"{self.base}-leader"
        self.selector = f"raftmq.io/cluster%3D{cluster.name},raftmq.io/group%3D{name}"

    def core(self, kind, name=""):
        """Returns the path of an object or a kind of the core API in this namespace."""
        return f"/api/v1/namespaces/{self.namespace}/{kind}" + (f"/{name}" if name else "")

    def pods(self):
        """Returns its pods by name."""
        found = self.client.get(f"{self.core('pods')}?labelSelector={self.selector}")
        return {pod["metadata"]["name"]: pod for pod in found["items"]}

    def pod_at(self, address):
        """Returns the name of the pod with an address."""
        found = (name for name, pod in self.pods().items() if pod["status"].get("podIP") == address)
        return next(found, None)

    def addresses(self):
        """Returns the client addresses of the pods."""
        found = (pod["status"].get("podIP") for pod in self.pods().values())
        return [f"{host(address)}:{PORT_REMOTING}" for address in found if address]

    def service_address(self):
        """Returns the cluster IP of the leader's Service."""
        return self.client.get(self.core("services", self.leader_service))["spec"]["clusterIP"]

    def leader_outside(self, listener="outside"):
        """Returns the address that routes name for a NodePort listener, if all brokers are on one node."""
        ports = self.client.get(self.core("services", f"{self.base}-{listener}"))["spec"]["ports"]
        node = self.cluster.status()["listeners"][0]["bootstrap"].split(";")[0].rsplit(":", 1)[0]
        return f"{node}:{next(port['nodePort'] for port in ports if port['name'] == 'leader')}"

    def broker_status(self, pod):
        """Returns a pod's answer to GET /status, or None if it does not answer or no longer exists."""
        address = self.pods().get(pod, {"status": {}})["status"].get("podIP")
        return e2e.http_status(f"{host(address)}:{PORT_HTTP}") if address else None

    def leader(self):
        """Returns the name of the leading pod, or None."""
        leaders = []
        for name, pod in self.pods().items():
            address = pod["status"].get("podIP")
            status = e2e.http_status(f"{host(address)}:{PORT_HTTP}") if address else None
            if status and status["role"] == "LEADER":
                leaders.append((status["term"], name))
        return max(leaders)[1] if leaders else None

    def await_leader(self):
        """Waits for a leader and returns its name."""
        return e2e.await_that(f"a leader of {self.base}", e2e.LEADER_TIMEOUT, self.leader)

    def await_caught_up(self, seconds=READY_TIMEOUT):
        """Waits until every pod leads or follows in the same term and has applied everything."""
        replicas = self.cluster.resource()["spec"]["replicas"]

        def caught_up():
            statuses = [self.broker_status(pod) for pod in self.pods()]
            if len(statuses) != replicas or not all(status and status["ready"] for status in statuses):
                return False
            leader = next((status for status in statuses if status["role"] == "LEADER"), None)
            if leader is None or len({status["term"] for status in statuses}) > 1:
                return False
            return all((status["appliedIndex"] or 0) >= (leader["committedIndex"] or 0) for status in statuses)

        e2e.await_that(f"all of {self.base} to catch up", seconds, caught_up)

    def signal(self, pod, number=signal.SIGKILL):
        """Sends a signal to a pod's broker process; returns when it was sent."""
        pid = process_of(self.namespace, pod)
        at = time.time()
        os.kill(pid, number)
        return at

    def kill_container(self, pod):
        """Makes the container runtime kill every process of a pod's broker container; returns when it was asked."""
        container = container_of(self.namespace, pod)
        at = time.time()
        subprocess.run(["ctr", "--namespace=k8s.io", "tasks", "kill", "--all", "--signal=KILL", container], check=True)
        return at

    def delete_pod(self, pod):
        """Deletes a pod as `kubectl delete pod` does; returns when the request was sent."""
        at = time.time()
        self.client.call("DELETE", self.core("pods", pod))
        return at

    def evict(self, pod):
        """Evicts a pod as `kubectl drain` does, but without retries."""
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod, "namespace": self.namespace}}
        self.client.call("POST", f"{self.core('pods', pod)}/eviction", body)

    def await_evictable(self):
        """Waits until a pod may be evicted: the disruption budget is updated shortly after a pod is ready."""
        path = f"/apis/policy/v1/namespaces/{self.namespace}/poddisruptionbudgets/{self.base}"

        def is_allowed():
            status = self.client.get(path)["status"]
            return status.get("disruptionsAllowed", 0) > 0

        e2e.await_that("the budget to allow an eviction", READY_TIMEOUT, is_allowed)

    def await_replaced(self, pod, uid, seconds=READY_TIMEOUT):
        """Waits until a new pod with that name is ready."""

        def replaced():
            found = self.pods().get(pod)
            return found and found["metadata"]["uid"] != uid and is_ready(found)

        e2e.await_that(f"{pod} to be back", seconds, replaced)


def is_ready(pod):
    """Returns whether a pod has condition Ready."""
    conditions = pod["status"].get("conditions", [])
    return any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)


def process_of(namespace, pod, sidecar=None):
    """Returns the process id of a pod's broker, or of one of its sidecars."""
    if IS_BED:
        name = f".{sidecar}" if sidecar else ""
        return int((capsule.INSIDE / "pids" / f"pod.{namespace}.{pod}{name}").read_text())
    container = container_of(namespace, pod, sidecar)
    listed = subprocess.run(["ctr", "--namespace=k8s.io", "tasks", "list"], capture_output=True, text=True, check=True)
    for line in listed.stdout.splitlines():
        fields = line.split()
        if fields[0] == container:
            return int(fields[1])
    raise e2e.Broken(f"containerd has no process of {pod}")


def container_of(namespace, pod, sidecar=None):
    """Returns containerd's id of a pod's broker container, or of one of its sidecars."""
    if IS_BED or not IS_OURS:
        raise e2e.Broken("only the containers of our own node can be reached")
    status = api.Api().get(f"/api/v1/namespaces/{namespace}/pods/{pod}")["status"]
    found = status["containerStatuses"][0]
    if sidecar:
        found = next(entry for entry in status["initContainerStatuses"] if entry["name"] == sidecar)
    return found["containerID"].removeprefix("containerd://")


def make_namespace(client, name):
    """Creates a namespace that only admits restricted pods."""
    body = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": RESTRICTED}}
    client.apply(f"/api/v1/namespaces/{name}", body)


def delete_namespace(client, name):
    """Deletes a namespace with its contents, if it exists, and waits until it is gone."""
    path = f"/api/v1/namespaces/{name}"
    if client.get(path) is not None:
        client.call("DELETE", path)
        e2e.await_that(f"namespace {name} to be gone", GONE_TIMEOUT, lambda: client.get(path) is None)

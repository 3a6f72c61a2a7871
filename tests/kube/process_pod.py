"""Runs a pod of the quick bed as processes, from its binding to its end, like a kubelet does with containers."""

import base64
import datetime
import http.client
import json
import os
import queue
import shutil
import signal
import subprocess
import threading
import time

import api
import capsule
import component
import control_plane
import process_net
import process_root
import volumes

# Pause before an ended container is restarted. A kubelet waits longer from the second time on; the bed is there to test
# many failures in a short time. Unit: seconds.
RESTART_PAUSE = 0.05

# A container that ends this soon after its start is failing. After this many such ends in a row it has to wait, as
# CrashLoopBackOff says. Unit: seconds.
SOON = 2.0
SOON_ENDS_MAX = 3
BACK_OFF = 5.0

# Polling interval. Unit: seconds.
POLL = 0.05

# Interval of readiness probes. Kubernetes allows no less than a second, but the bed avoids every wait. Unit: seconds.
PROBE_PERIOD = 0.1

# How long to wait for an unavailable API server. Unit: seconds.
API_PATIENCE = 60

# Annotation of pods that report a different node for each ordinal.
HOSTS = "bed.test/hosts"

PIDS = capsule.INSIDE / "pids"
LOGS = capsule.INSIDE / "logs"


API_ERRORS = (api.ApiError, OSError, http.client.HTTPException)


class Ended(Exception):
    """The pod was deleted."""


def is_away(error):
    """Returns whether the API server is unavailable, or has not finished starting."""
    return not isinstance(error, api.ApiError) or error.status in (401, 403, 429) or error.status >= 500


def patiently(wait, call, *arguments):
    """Repeats a request while the API server is unavailable."""
    end = time.monotonic() + API_PATIENCE
    while True:
        try:
            return call(*arguments)
        except API_ERRORS as error:
            if not is_away(error) or time.monotonic() > end:
                raise
        wait(POLL)


class ProcessPod(threading.Thread):
    """Runs one pod. All its work is done in its own thread, to which `see` passes updates."""

    def __init__(self, client, pod, number, address):
        metadata = pod["metadata"]
        self.full_name = f"{metadata['namespace']}.{metadata['name']}"
        super().__init__(name=self.full_name, daemon=True)
        self.client = client
        self.pod = pod
        self.number = number
        self.address = address
        self.network = metadata["uid"]
        self.path = f"/api/v1/namespaces/{metadata['namespace']}/pods/{metadata['name']}"
        self.folder = capsule.INSIDE / "process-pods" / metadata["uid"]
        self.news = queue.Queue()
        self.gone = False
        self.processes = {}
        first = pod["spec"].get("initContainers", [])
        # Sidecars start before the other containers and end after them.
        self.sidecars = [container for container in first if container.get("restartPolicy") == "Always"]
        self.restarts = {container["name"]: 0 for container in self.containers()}
        self.ready = None
        # Start time of the container that was started last.
        self.begun = 0.0
        self.soon_ends = 0
        # The status last written to the API server.
        self.reported = None
        self.started = now()

    def containers(self):
        """Returns all containers in the order in which they start."""
        return self.sidecars + self.pod["spec"]["containers"]

    def see(self, pod, gone):
        """Called by the watch when the pod has changed."""
        self.news.put((pod, gone))

    def run(self):
        try:
            self.bind()
            self.live()
        except Ended:
            pass
        except (*API_ERRORS, KeyError, subprocess.SubprocessError) as error:
            self.fail(f"{type(error).__name__}: {error}")
        finally:
            self.end()

    def fail(self, message):
        """Reports that the bed cannot run this pod."""
        print(f"{self.full_name}: {message}", flush=True)
        status = {"phase": "Failed", "reason": "BedCannotRunIt", "message": message}
        try:
            self.client.patch(f"{self.path}/status", {"status": status})
        except API_ERRORS:
            pass

    def take_news(self, seconds):
        """Waits for an update of the pod; raises Ended if it is to be deleted."""
        try:
            self.pod, self.gone = self.news.get(timeout=seconds)
            # A kubelet restores a condition that somebody else has changed.
            if any(one["status"] == "Unknown" for one in self.pod.get("status", {}).get("conditions", [])):
                self.reported = None
        except queue.Empty:
            pass
        if self.gone or "deletionTimestamp" in self.pod["metadata"]:
            raise Ended

    def bind(self):
        """Binds the pod to the only node, in place of a scheduler."""
        if "nodeName" in self.pod["spec"]:
            return
        target = {"apiVersion": "v1", "kind": "Node", "name": control_plane.NODE_NAME}
        body = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": self.pod["metadata"]["name"]}, "target": target}
        patiently(self.take_news, self.client.call, "POST", f"{self.path}/binding", body)

    def live(self):
        """Runs the containers until the pod is deleted."""
        self.folder.mkdir(parents=True)
        process_net.make(self.network, self.number, self.address)
        sources = {volume["name"]: self.volume(volume) for volume in self.pod["spec"].get("volumes", [])}
        annotations = self.pod["metadata"].get("annotations")
        while True:
            self.take_news(0)
            for container in self.containers():
                self.keep_running(container, sources)
            self.report()
            self.take_news(POLL if self.ready else PROBE_PERIOD)
            # A kubelet refreshes configuration volumes when a pod changes, and otherwise only now and then.
            if annotations != self.pod["metadata"].get("annotations"):
                annotations = self.pod["metadata"].get("annotations")
                self.refresh(sources)

    def keep_running(self, container, sources):
        """Starts a container unless it is running."""
        name = container["name"]
        process = self.processes.get(name)
        if process is not None:
            if process.poll() is None:
                return
            print(f"{self.full_name}/{name} ended with {process.returncode}", flush=True)
            self.restarts[name] += 1
            self.soon_ends = self.soon_ends + 1 if time.monotonic() - self.begun < SOON else 0
            self.report()
            self.back_off()
        self.refresh(sources)
        mounts = []
        for mount in container.get("volumeMounts", []):
            source = sources[mount["name"]] / mount.get("subPath", "")
            mounts.append((source, mount["mountPath"], not mount.get("readOnly", False)))
        with open(LOGS / f"pod.{self.full_name}.{name}.log", "ab") as log:
            network = process_net.path(self.network)
            process = process_root.start(self.pod, container, self.environment(container), mounts, network, log)
        self.processes[name] = process
        self.begun = time.monotonic()
        component.write_pid(self.pid_file(container), process.pid)

    def pid_file(self, container):
        """Returns the file with the process id of a container; that of a sidecar contains its name."""
        name = f".{container['name']}" if container in self.sidecars else ""
        return PIDS / f"pod.{self.full_name}{name}"

    def back_off(self):
        """Waits before a container is restarted."""
        if not self.is_crashing():
            time.sleep(RESTART_PAUSE)
            return
        end = time.monotonic() + BACK_OFF
        while time.monotonic() < end:
            self.take_news(PROBE_PERIOD)

    def is_crashing(self):
        """Returns whether the container keeps failing."""
        return self.soon_ends >= SOON_ENDS_MAX

    def state_of(self, name, is_running):
        """Returns the current and the last state of a container, as a kubelet reports them."""
        if is_running:
            return {"running": {"startedAt": now()}}, {}
        if not self.is_crashing():
            return {"terminated": {"exitCode": 137}}, {}
        lines = (LOGS / f"pod.{self.full_name}.{name}.log").read_text(errors="replace").splitlines()
        ended = {"exitCode": self.processes[name].returncode, "reason": "Error", "message": lines[-1] if lines else ""}
        return {"waiting": {"reason": "CrashLoopBackOff"}}, {"terminated": ended}

    def environment(self, container):
        """Returns the environment variables of a container, including those of the downward API."""
        found = {"PATH": f"{process_root.PROGRAMS}:/usr/bin:/bin", "HOSTNAME": self.pod["metadata"]["name"]}
        fields = {
            "metadata.name": self.pod["metadata"]["name"],
            "metadata.namespace": self.pod["metadata"]["namespace"],
            "metadata.uid": self.pod["metadata"]["uid"],
            "spec.nodeName": control_plane.NODE_NAME,
            "status.podIP": self.address,
        }
        for variable in container.get("env", []):
            if "value" in variable:
                found[variable["name"]] = process_root.expand(variable["value"], found)
            elif "valueFrom" in variable:
                found[variable["name"]] = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        return found

    def volume(self, volume):
        """Returns the folder of a volume, waiting for a claim to be bound."""
        if "persistentVolumeClaim" in volume:
            return self.await_claim(volume["persistentVolumeClaim"]["claimName"])
        if not {"configMap", "downwardAPI", "emptyDir", "secret"} & volume.keys():
            raise KeyError(f"volume {volume['name']} is of a kind that the bed does not have")
        folder = self.folder / volume["name"]
        folder.mkdir()
        if "emptyDir" in volume:
            os.chown(folder, process_root.USER, process_root.USER)
        return folder

    def await_claim(self, name):
        """Waits until a claim is bound and returns its folder."""
        path = f"/api/v1/namespaces/{self.pod['metadata']['namespace']}/persistentvolumeclaims/{name}"
        while True:
            claim = patiently(self.take_news, self.client.get, path)
            if claim and claim["status"].get("phase") == "Bound" and "deletionTimestamp" not in claim["metadata"]:
                folder = volumes.FOLDER / claim["spec"]["volumeName"]
                os.chown(folder, process_root.USER, process_root.USER)
                return folder
            self.take_news(POLL)

    def refresh(self, sources):
        """Updates the files of configuration volumes. Leaves them unchanged if the API server does not answer, so that
        a container can be restarted without it."""
        namespace = self.pod["metadata"]["namespace"]
        for volume in self.pod["spec"].get("volumes", []):
            for item in volume.get("downwardAPI", {}).get("items", []):
                annotation = item["fieldRef"]["fieldPath"].split("'")[1]
                text = self.pod["metadata"]["annotations"][annotation]
                replace(sources[volume["name"]] / item["path"], text.encode())
            if "configMap" in volume:
                path = f"/api/v1/namespaces/{namespace}/configmaps/{volume['configMap']['name']}"
            elif "secret" in volume:
                path = f"/api/v1/namespaces/{namespace}/secrets/{volume['secret']['secretName']}"
            else:
                continue
            try:
                is_first = not any(sources[volume["name"]].iterdir())
                source = patiently(self.take_news, self.client.get, path) if is_first else self.client.get(path)
            except API_ERRORS as error:
                if is_first or not is_away(error):
                    raise
                continue
            if source is None and is_first:
                raise KeyError(f"there is no {path}")
            for name, text in (source or {}).get("data", {}).items():
                replace(sources[volume["name"]] / name, base64.b64decode(text) if "secret" in volume else text.encode())

    def report(self):
        """Writes the status if it has changed."""
        running = {name: process.poll() is None for name, process in self.processes.items()}
        ready = all(running.values()) and all(self.probe(container) for container in self.containers())
        state = (ready, tuple(running.values()), tuple(self.restarts.values()), json.dumps(self.resources()))
        if state == self.reported:
            return
        self.ready = ready
        try:
            self.client.patch(f"{self.path}/status", {"status": self.status(running, ready)}, api.STRATEGIC)
            self.reported = state
        except API_ERRORS as error:
            # The next report tries again.
            if not is_away(error):
                raise

    def resources(self):
        """Returns the resources of each container: what it requests, because nothing limits processes here."""
        return {container["name"]: container.get("resources", {}) for container in self.containers()}

    def probe(self, container):
        """Runs the HTTP readiness probe; a container without one is ready."""
        probe = container.get("readinessProbe")
        if probe is None:
            return True
        port = probe["httpGet"]["port"]
        if isinstance(port, str):
            port = next(entry["containerPort"] for entry in container["ports"] if entry["name"] == port)
        connection = http.client.HTTPConnection(self.address, port, timeout=probe.get("timeoutSeconds", 1))
        try:
            connection.request("GET", probe["httpGet"].get("path", "/"))
            return connection.getresponse().status < 400
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()

    def host(self):
        """Returns the address of the node. Pods with the annotation report a different one for each ordinal."""
        annotations = self.pod["metadata"].get("annotations") or {}
        if annotations.get(HOSTS) != "true":
            return control_plane.NODE_IP
        ordinal = int(self.pod["metadata"]["name"].rsplit("-", 1)[1])
        return f"192.0.2.{ordinal + 1}"

    def status(self, running, ready):
        """Returns the status of the pod as a kubelet reports it."""
        conditions = [
            {"type": kind, "status": "True" if holds else "False", "lastTransitionTime": now()}
            for kind, holds in (("PodScheduled", True), ("Initialized", True), ("ContainersReady", ready), ("Ready", ready))
        ]
        return {
            "phase": "Running",
            "podIP": self.address,
            "podIPs": [{"ip": self.address}],
            "hostIP": self.host(),
            "startTime": self.started,
            "conditions": conditions,
            "initContainerStatuses": [self.status_of(container, running, ready) for container in self.sidecars],
            "containerStatuses": [self.status_of(container, running, ready) for container in self.pod["spec"]["containers"]],
        }

    def status_of(self, container, running, ready):
        """Returns the status of one container."""
        name = container["name"]
        state, last_state = self.state_of(name, running[name])
        return {
            "name": name,
            "image": container["image"],
            "imageID": container["image"],
            "containerID": f"process://{self.processes[name].pid}",
            "ready": ready,
            "started": running[name],
            "restartCount": self.restarts[name],
            "state": state,
            "lastState": last_state,
            # This tells the API server that resources can change while the pod runs.
            "resources": self.resources()[name],
        }

    def end(self):
        """Runs preStop, sends SIGTERM, and SIGKILL after the grace period; then deletes the pod."""
        grace = self.pod["metadata"].get("deletionGracePeriodSeconds")
        if grace is None:
            grace = self.pod["spec"].get("terminationGracePeriodSeconds", 30)
        deadline = time.monotonic() + (0 if self.gone else grace)
        for container in self.pod["spec"]["containers"]:
            process = self.processes.get(container["name"])
            if process is not None and process.poll() is None and not self.gone:
                self.pre_stop(container, process, deadline - time.monotonic())
        for container in reversed(self.containers()):
            if container["name"] in self.processes:
                stop(self.processes[container["name"]], deadline)
            self.pid_file(container).unlink(missing_ok=True)
        process_net.remove(self.network)
        shutil.rmtree(self.folder, ignore_errors=True)
        if not self.gone and "deletionTimestamp" in self.pod["metadata"]:
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.pod["metadata"]["uid"]}}
            try:
                patiently(time.sleep, self.client.call, "DELETE", self.path, options)
            except API_ERRORS as error:
                print(f"{self.full_name}: {error}", flush=True)

    def pre_stop(self, container, process, seconds):
        """Runs the preStop command in the root folder of the running process."""
        hook = container.get("lifecycle", {}).get("preStop", {}).get("exec")
        if hook is None or seconds <= 0:
            return
        environment = self.environment(container)
        command = [process_root.expand(argument, environment) for argument in hook["command"]]
        entered = ["nsenter", f"--target={process.pid}", "--net", "--mount", "--root", "--wd"]
        entered += [f"--setuid={process_root.USER}", f"--setgid={process_root.USER}", "--", *command]
        with open(LOGS / f"pod.{self.full_name}.{container['name']}.log", "ab") as log:
            try:
                subprocess.run(entered, env=environment, stdout=log, stderr=log, timeout=seconds, check=False)
            except subprocess.TimeoutExpired:
                print(f"{self.full_name}: preStop took longer than {seconds:.0f} s", flush=True)


def replace(path, content):
    """Replaces a file atomically, unless it has this content."""
    if not path.exists() or path.read_bytes() != content:
        written = path.with_name(f".{path.name}")
        written.write_bytes(content)
        written.rename(path)


def stop(process, deadline):
    """Sends SIGTERM, and SIGKILL at the deadline."""
    if process.poll() is not None:
        return
    process.send_signal(signal.SIGTERM)
    try:
        process.wait(max(0.0, deadline - time.monotonic()))
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def now():
    """Returns the current time in the format of Kubernetes."""
    return datetime.datetime.now(datetime.timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")

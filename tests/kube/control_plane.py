"""Runs etcd, the API server, the controller manager and DNS inside a capsule, for the node and the bed."""

import os
import pathlib
import shutil
import subprocess
import urllib.error
import urllib.request

import api
import capsule
from addresses import FAMILIES, HAS_WORKERS, host
from component import Component

# The address of the node with the control plane. It is on the capsule's loopback interface, but unlike 127.0.0.1 it is
# reachable from pods.
NODE_IP = FAMILIES[0].node.format(0)
NODE_NAME = "node"
POD_NETWORK = ",".join(family.pods for family in FAMILIES)
SERVICE_NETWORK = ",".join(family.services for family in FAMILIES)
DNS_DOMAIN = "cluster.local"

# How kube-proxy routes clients of Services: nftables or iptables.
PROXY_MODE = os.environ.get("RAFTMQ_PROXY_MODE", "nftables")

# The tests have full rights. Operators have the service accounts of the chart, in the bed too.
ADMIN_TOKEN = "token-of-the-admin"
KUBECONFIG = capsule.INSIDE / "kubeconfig"
OPERATOR_NAMESPACE = "raftmq-system"
OPERATOR_GROUP = f"system:serviceaccounts:{OPERATOR_NAMESPACE}"
CERTIFICATES = capsule.INSIDE / "certificates"
SERVICE_ACCOUNT_KEY = capsule.INSIDE / "service-account.key"

COREFILE = f"""
. {{
  bind {NODE_IP}
  errors
  kubernetes {DNS_DOMAIN} {{
    kubeconfig {KUBECONFIG}
    pods insecure
    ttl {30 if HAS_WORKERS else 1}
  }}
  {"cache 30" if HAS_WORKERS else ""}
}}
"""

# Records every write and its author, for tests that count them, and the reads of operators, which may be forbidden.
AUDIT_LOG = capsule.INSIDE / "audit.log"
AUDIT_POLICY = f"""
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- {{level: Metadata, userGroups: ["{OPERATOR_GROUP}"]}}
- {{level: None, verbs: [get, list, watch]}}
- {{level: Metadata}}
"""

# A kubeconfig that trusts the API server's self-signed certificate.
KUBECONFIG_TEXT = """
apiVersion: v1
kind: Config
clusters:
- name: test
  cluster: {server: "https://%s:6443", certificate-authority: "%s/apiserver.crt"}
users:
- name: user
  user: {token: "%s"}
contexts:
- name: test
  context: {cluster: test, user: user}
current-context: test
"""


def network():
    """Configures the loopback interface, the address of the node, and name resolution."""
    run("ip", "link", "set", "lo", "up")
    link = "lo"
    if HAS_WORKERS:
        # IPv6 takes a route to the loopback interface for a refusal.
        link = "services"
        run("ip", "link", "add", link, "up", "type", "veth", "peer", "name", "nowhere")
        run("ip", "link", "set", "nowhere", "up")
    for family in FAMILIES:
        run("ip", "addr", "add", family.node.format(0), "dev", "lo")
        # The kernel needs a route to Service addresses before kube-proxy's rules redirect the packets.
        run("ip", "route", "add", family.services, "dev", link, "src", family.node.format(0))
    resolver = pathlib.Path("/etc/resolv.conf")
    # It may be a link to a folder that does not exist inside.
    resolver.unlink(missing_ok=True)
    resolver.write_text(f"nameserver {NODE_IP}\nsearch svc.{DNS_DOMAIN} {DNS_DOMAIN}\noptions ndots:5\n")


def run(*arguments):
    """Runs a program that must succeed; its output goes to the log of the capsule."""
    subprocess.run([str(argument) for argument in arguments], check=True)


def start(controllers):
    """Starts all components and waits until the API answers."""
    (capsule.INSIDE / "tokens.csv").write_text(f"{ADMIN_TOKEN},admin,admin,system:masters\n")
    (capsule.INSIDE / "audit.yaml").write_text(AUDIT_POLICY)
    KUBECONFIG.write_text(KUBECONFIG_TEXT % (host(NODE_IP), CERTIFICATES, ADMIN_TOKEN))
    os.environ["KUBECONFIG"] = str(KUBECONFIG)
    run("openssl", "ecparam", "-genkey", "-name", "prime256v1", "-noout", "-out", SERVICE_ACCOUNT_KEY)
    etcd = Component("etcd", etcd_arguments())
    etcd.start()
    etcd.await_that(lambda: answers("http://127.0.0.1:2379/health"))
    server = Component("kube-apiserver", apiserver_arguments())
    server.start()
    server.await_that(api_is_ready)
    manager = Component("kube-controller-manager", controller_manager_arguments(controllers))
    manager.start()
    corefile = capsule.INSIDE / "Corefile"
    corefile.write_text(COREFILE)
    Component("coredns", ["coredns", "-conf", corefile]).start()
    client = api.Api()
    manager.await_that(lambda: accounts_exist(client))


def etcd_arguments():
    """Returns the arguments of etcd, which need not sync its data because nothing survives the capsule."""
    client = "http://127.0.0.1:2379"
    arguments = ["etcd", "--data-dir", capsule.INSIDE / "etcd", "--unsafe-no-fsync", "--logger=zap"]
    return arguments + [f"--listen-client-urls={client}", f"--advertise-client-urls={client}", "--log-level=warn"]


def apiserver_arguments():
    """Returns the arguments of the API server, which enforces the roles of service accounts."""
    return [
        "kube-apiserver",
        "--etcd-servers=http://127.0.0.1:2379",
        f"--cert-dir={CERTIFICATES}",
        f"--advertise-address={NODE_IP}",
        f"--service-cluster-ip-range={SERVICE_NETWORK}",
        f"--service-account-issuer=https://kubernetes.default.svc.{DNS_DOMAIN}",
        f"--service-account-signing-key-file={SERVICE_ACCOUNT_KEY}",
        f"--service-account-key-file={SERVICE_ACCOUNT_KEY}",
        f"--token-auth-file={capsule.INSIDE}/tokens.csv",
        "--authorization-mode=Node,RBAC",
        "--allow-privileged=true",
        # As on OpenShift: setting an object's owner requires the right to delete that object.
        "--enable-admission-plugins=OwnerReferencesPermissionEnforcement",
        # The node's host name cannot be resolved.
        "--kubelet-preferred-address-types=InternalIP",
        f"--audit-policy-file={capsule.INSIDE}/audit.yaml",
        f"--audit-log-path={AUDIT_LOG}",
        # Tests remember positions in it, so it must not be rotated. Unit: MB.
        "--audit-log-maxsize=100000",
    ]


def controller_manager_arguments(controllers):
    """Returns the arguments of the controller manager. `controllers` is a list of names, or `*` for all."""
    return [
        "kube-controller-manager",
        f"--kubeconfig={KUBECONFIG}",
        f"--controllers={controllers}",
        "--allocate-node-cidrs",
        f"--cluster-cidr={POD_NETWORK}",
        f"--service-account-private-key-file={SERVICE_ACCOUNT_KEY}",
        "--use-service-account-credentials",
        f"--root-ca-file={CERTIFICATES}/apiserver.crt",
        "--leader-elect=false",
    ]


def proxy(node=NODE_NAME, name="kube-proxy"):
    """Starts kube-proxy, so that Services have addresses. It must not change the connection tracking settings of the
    kernel, which are those of the whole machine."""
    arguments = ["kube-proxy", f"--kubeconfig={KUBECONFIG}", f"--hostname-override={node}"]
    arguments += [f"--proxy-mode={PROXY_MODE}", f"--cluster-cidr={POD_NETWORK}", "--oom-score-adj=0"]
    arguments += ["--conntrack-max-per-core=0", "--conntrack-tcp-timeout-established=0"]
    arguments += ["--conntrack-tcp-timeout-close-wait=0"]
    return Component(name, arguments)


def accounts_exist(client):
    """Returns whether pods can be created: each needs a service account, and a controller creates the default one."""
    return client.get("/api/v1/namespaces/default/serviceaccounts/default") is not None


def answers(url):
    """Returns whether a GET request succeeds."""
    try:
        with urllib.request.urlopen(url, timeout=2) as response:
            return response.status == 200
    except (OSError, urllib.error.URLError):
        return False


def api_is_ready():
    """Returns whether the API server has finished starting; it creates its certificate late."""
    if not (CERTIFICATES / "apiserver.crt").exists():
        return False
    try:
        client = api.Api(KUBECONFIG)
        return client.call("GET", "/readyz") == "ok" and client.get("/api/v1/namespaces/default") is not None
    except (OSError, api.ApiError, api.http.client.HTTPException):
        return False


def environment():
    """Returns the environment that commands in the capsule need."""
    return {"KUBECONFIG": str(KUBECONFIG), "PATH": os.environ["PATH"], "RAFTMQ_NODE_IP": NODE_IP}


def tools_are_here(*programs):
    """Raises an error that names the missing programs."""
    missing = [program for program in programs if shutil.which(program) is None]
    if missing:
        raise capsule.Broken(f"not found: {', '.join(missing)}")

"""The programs of broker/examples, unchanged, against `raftmq local` and a cluster of `raftmq init`."""

import contextlib
import json
import os
import re
import subprocess

import pytest

import archived
import cluster as e2e
import configured
import pages
import remoting
import sdks
from certificates import Authority
from secured import lower_raft_ports

pytestmark = pytest.mark.examples

FOLDER = e2e.REPOSITORY / "broker/examples"
PAGE = "broker/examples/README.md"
EXAMPLES = sorted(path.name for path in FOLDER.iterdir() if path.is_dir())
GRPC_PROGRAMS = {"python": "orders.py", "node": "orders.js"}
DEFAULTS = {"NAMESRV_ADDR": "127.0.0.1:9876", "GRPC_ENDPOINT": "127.0.0.1:8081"}
# The cluster of `raftmq init` has the usual ports, on addresses of its own.
HOSTS = ["127.0.67.1", "127.0.67.2", "127.0.67.3"]
ITEMS = ["tea", "rice", "noodles"]
SECRET = "secret-of-the-shop"
# Unit: seconds.
TIMEOUT = 180


def launch(name, home):
    """Returns the arguments of `subprocess.run` for an example."""
    if name in GRPC_PROGRAMS:
        return sdks.launch(name, home, FOLDER / name / GRPC_PROGRAMS[name])
    built = subprocess.check_output([sdks.COMPAT / "examples.sh", name], text=True).strip()
    java = ["java", "-XX:TieredStopAtLevel=1", f"-Duser.home={home}", "-jar", f"{built}/target/orders.jar"]
    return {
        "args": [f"{built}/orders"] if name == "go" else java,
        "env": {"PATH": os.environ["PATH"], "HOME": home},
        "cwd": home,
        "encoding": "utf-8",
        "preexec_fn": e2e.end_with_parent,
    }


def run(name, home, **variables):
    """Runs an example. It is told only those addresses of the cluster that are not the default ones."""
    addresses = {"NAMESRV_ADDR": home.name_server(), "GRPC_ENDPOINT": home.nodes()["n1"]["grpcAddress"]}
    arguments = launch(name, home.folder)
    arguments["env"] |= dict(addresses.items() - DEFAULTS.items()) | variables
    done = subprocess.run(**arguments, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=TIMEOUT, check=False)
    print(done.stdout)
    return done


def orders(done, verb):
    return re.findall(rf"^{verb} (\S+) (\S+)$", done.stdout, re.MULTILINE)


def stored(name, home):
    """Returns the orders with the tag of an example that the cluster has."""
    bodies = map(json.loads, home.must(f"raftmq consume Orders --tag {name}").splitlines())
    return sorted((order["id"], order["item"]) for order in bodies)


def place_orders(name, home, **variables):
    """Runs an example, which must succeed; returns the orders that it sent and those that it received."""
    done = run(name, home, **variables)
    assert done.returncode == 0, done.stdout
    sent = orders(done, "sent")
    assert [item for _, item in sent] == ITEMS, done.stdout
    return sorted(sent), sorted(orders(done, "received"))


@contextlib.contextmanager
def prepared_cluster(is_secured):
    with e2e.temporary_folder() as folder:
        home = pages.Home(folder)
        if is_secured:
            settings = folder / "secured.properties"
            settings.write_text("".join(f"{key}={value}\n" for key, value in configured.SECURED.items()))
            home.options, home.credentials = ["--config", str(settings)], configured.ROOT
            user, secret = configured.ROOT
            home.shell.environment |= {"RAFTMQ_ACCESS_KEY": user, "RAFTMQ_SECRET_KEY": secret}
        try:
            home.start()
            for command in pages.commands(pages.read(PAGE)):
                home.must(command)
            yield home
        finally:
            home.stop()


@pytest.fixture(scope="module")
def local():
    """Has the default ports, if they are free."""
    with prepared_cluster(is_secured=False) as home:
        yield home


@pytest.fixture(scope="module")
def secured(local):
    """Starts after `local`, so that an example finds it only by the variables."""
    with prepared_cluster(is_secured=True) as home:
        yield home


class Initialized:
    """A cluster of `raftmq init`, with what `run` and `stored` need of a `pages.Home`."""

    def __init__(self, folder):
        self.folder, self.shell = folder, pages.Shell(folder)
        self.shell.must(f"raftmq init {' '.join(HOSTS)}")

    def must(self, command):
        return self.shell.must(f". cluster/admin.env && {command}")

    def variable(self, name):
        return self.must(f"printenv {name}").strip()

    def name_server(self):
        return self.variable("RAFTMQ_NAMESRV")

    def nodes(self):
        return {f"n{number}": {"grpcAddress": f"{host}:8081"} for number, host in enumerate(HOSTS, 1)}

    def credentials(self):
        return {name: self.variable(f"RAFTMQ_{name}") for name in ("ACCESS_KEY", "SECRET_KEY")}


@pytest.fixture(scope="module")
def initialized():
    """Accepts only TLS, with certificates of its own authority."""
    with e2e.temporary_folder() as folder, contextlib.ExitStack() as brokers:
        home = Initialized(folder)
        for host in HOSTS:
            file = folder / f"cluster/{host}/broker.conf"
            lower_raft_ports(file)
            options = ["-c", file, "--set", "diskMaxUsedSpaceRatio=99"]
            brokers.enter_context(archived.background(folder / f"{host}.log", "broker", *options))
        for command in pages.commands(pages.read(PAGE)):
            home.must(command)
        yield home


@pytest.mark.parametrize("name", EXAMPLES)
def test_an_example_receives_what_it_sent(name, local):
    first, received = place_orders(name, local)
    assert received == first == stored(name, local)
    # The group exists now, and may get the last orders of the first run again.
    second, received = place_orders(name, local)
    assert [order for order in received if order not in first] == second
    assert stored(name, local) == sorted(first + second)


def test_only_the_canary_gets_marked_orders():
    (opening,) = re.findall(r"`(raftmq lane open .*?)`", pages.read(PAGE))
    with prepared_cluster(is_secured=False) as home:
        place_orders("spring-boot", home)
        home.must(opening)
        marked, received = place_orders("spring-boot", home, CANARY="gray")
        assert received == marked
        _, received = place_orders("spring-boot", home)
        assert not set(received) & set(marked)


@pytest.mark.parametrize("name", EXAMPLES)
def test_an_example_signs_in_at_another_cluster(name, secured):
    rights = {"Topic:Orders": "Pub,Sub", f"Group:{name}-billing": "Sub"}
    sdks.Resources(secured).create(remoting.create_user, name, SECRET, rights)
    secured.await_all_equal()

    refused = run(name, secured, ACCESS_KEY=name, SECRET_KEY="a-wrong-secret")
    assert refused.returncode == 1 and not orders(refused, "sent"), refused.stdout

    sent, received = place_orders(name, secured, ACCESS_KEY=name, SECRET_KEY=SECRET)
    assert received == sent == stored(name, secured)


@pytest.mark.parametrize("name", EXAMPLES)
def test_an_example_uses_tls(name, initialized):
    authority = initialized.variable("RAFTMQ_TLS_CA_FILE")
    sent, received = place_orders(name, initialized, RAFTMQ_TLS_CA_FILE=authority, **initialized.credentials())
    assert received == sent == stored(name, initialized)


# The Go client cannot verify a server. The binder of Spring Cloud Stream refuses it, but its threads then keep running.
@pytest.mark.parametrize("name", [name for name in EXAMPLES if name not in ("go", "spring-cloud-stream")])
def test_an_example_refuses_a_server_of_another_authority(name, initialized, tmp_path):
    refused = run(name, initialized, RAFTMQ_TLS_CA_FILE=Authority(tmp_path).cert, **initialized.credentials())
    assert refused.returncode == 1 and not orders(refused, "sent"), refused.stdout


def test_the_grpc_examples_ask_for_the_clients_that_they_are_tested_with():
    def node_packages(folder):
        return json.loads((folder / "node/package.json").read_text())["dependencies"]

    def python_packages(folder):
        return set((folder / "python/requirements.txt").read_text().splitlines())

    assert node_packages(FOLDER) == node_packages(sdks.COMPAT / "sdk")
    assert python_packages(FOLDER) <= python_packages(sdks.COMPAT / "sdk")

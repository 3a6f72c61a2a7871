"""A cluster of several broker names with a name server of its own."""

import contextlib
import json
import shutil
import socket

import archived
import cluster as e2e
import configured
import delivery
import imported
import remoting
from delivery import SOON, Client

WRITE = 2


class Cluster:
    """`settings` are those of every broker. The first name that is added owns the catalog."""

    def __init__(self, folder, name_server, settings):
        self.folder, self.name_server, self.names = folder, name_server, {}
        self.settings = settings | {"namesrvAddr": name_server}

    def __getitem__(self, name):
        return self.names[name]

    def define(self, name, members=1, **settings):
        (self.folder / name).mkdir()
        settings = self.settings | {"brokerName": name, "dLegerGroup": name} | settings
        self.names[name] = configured.Brokers(self.folder / name, settings, members)
        return self[name]

    def add(self, name, members=1, **settings):
        self.define(name, members, **settings)
        return self.start(name)

    def start(self, name):
        """Starts a broker name, and waits until the name server lists it."""
        self[name].start()
        e2e.await_that(f"{name} to register", SOON, lambda: "0" in self.listed().get(name, {}))
        return self[name]

    def kill(self, name):
        """Kills all members, and waits until the name server has dropped them."""
        self[name].kill(*self[name].processes)
        e2e.await_that(f"{name} to be dropped", SOON, lambda: name not in self.listed())

    def wipe(self, name):
        self.kill(name)
        shutil.rmtree(self[name].data)

    def ask_name_server(self, code, fields, **options):
        with remoting.Connection(self.name_server) as connection:
            connection.write(code, fields | {"acceptStandardJsonOnly": "true"}, **options)
            return json.loads(connection.answer()[1] or "{}")

    def listed(self):
        table = self.ask_name_server(106, {}).get("brokerAddrTable", {})
        return {name: broker["brokerAddrs"] for name, broker in table.items()}

    def queues(self, topic, language="JAVA"):
        """Returns the queues over which a producer spreads keys, as "a:4 b:4"."""
        route = self.ask_name_server(remoting.GET_ROUTE, {"topic": topic}, language=language)
        if language == "JAVA" and (fixed := route.get("orderTopicConf")):
            return fixed.replace(";", " ")
        led = {broker["brokerName"] for broker in route.get("brokerDatas", []) if "0" in broker["brokerAddrs"]}
        writable = [data for data in route.get("queueDatas", []) if data["perm"] & WRITE and data["brokerName"] in led]
        return " ".join(f"{data['brokerName']}:{data['writeQueueNums']}" for data in writable if data["writeQueueNums"])

    def command(self, line):
        return delivery.command(next(iter(self.names.values())), *line.split())

    def run(self, line, code=0):
        done = self.command(line)
        assert done.returncode == code, (line, done.stdout, done.stderr)
        return done

    def result(self, line, code=0):
        return json.loads(self.run(f"{line} -o json", code).stdout)

    def catalog(self):
        return json.loads(self.command("cluster catalog -o json").stdout or "{}")

    def await_current(self, *names):
        def are_current():
            states = {row["name"]: (row["state"], row["problem"]) for row in self.catalog().get("names", [])}
            return all(states.get(name) == ("current", None) for name in names or self.names)

        e2e.await_that("the catalog", SOON, are_current)

    def user(self, name, topic):
        """Creates a producer of a topic, and returns its credentials."""
        secret = self.result(f"user create {name}")["secretKey"]
        self.run(f"acl grant {name} --producer --topic {topic}")
        return name, secret

    def lets_in(self, name, credentials, topic):
        with Client(self[name], credentials) as client:
            code = client.try_send(topic, b"hello")["code"]
        assert code in (remoting.SUCCESS, remoting.NO_PERMISSION), code
        return code == remoting.SUCCESS

    def config(self, name, topic):
        """Returns the settings of a topic under a name, or None."""
        with Client(self[name]) as client:
            header, body = client.call(351, {"topic": topic})
        return json.loads(body) if header["code"] == remoting.SUCCESS else None


def is_listening(address):
    host, port = address.split(":")
    with contextlib.suppress(OSError), socket.create_connection((host, int(port)), 1):
        return True
    return False


@contextlib.contextmanager
def running(*names, members=1, has_catalog=True, **settings):
    """Yields a cluster whose names all have the catalog, or else began with an import and have none."""
    with e2e.temporary_folder() as folder:
        (port,) = configured.free_ports(1)
        conf = folder / "namesrv.conf"
        conf.write_text(f"listenPort={port}\nbindAddress=127.0.0.1\nkvConfigPath={folder}/kv.json\n")
        cluster = Cluster(folder, f"127.0.0.1:{port}", settings)
        with archived.background(folder / "namesrv.log", "namesrv", "-c", conf) as cluster.name_server_process:
            try:
                e2e.await_that("the name server", SOON, lambda: is_listening(cluster.name_server))
                for name in names:
                    brokers = cluster.define(name, members)
                    if not has_catalog:
                        imported.take_over(brokers)
                    cluster.start(name)
                if names and has_catalog:
                    cluster.await_current()
                yield cluster
            finally:
                for brokers in cluster.names.values():
                    brokers.stop()
        assert not e2e.panics(folder)

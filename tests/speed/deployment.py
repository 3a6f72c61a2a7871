"""A group as production runs it: with TLS on all ports, users, an archive, and many topics."""

import functools
import json
from collections.abc import Mapping

import cluster as e2e
import configured
import remoting
from certificates import Authority
from security_cost import secured_settings
from speed.group import Group
from speed.sites import Site
from support import s3

TOPIC, TOPICS, QUEUES = "events", 200, 4
USER = ("application", "secret-of-application")


class Deployment(Group):
    """Running brokers of `program`. Unless the settings name an archive, they get an S3 server."""

    def __init__(self, site: Site, program: str, settings: Mapping[str, object] | None = None) -> None:
        self.authority = Authority(site.folder / "certificates")
        complete = {**secured_settings(self.authority), **(settings or {})}
        if "archiveUrl" not in complete:
            # A real bucket has processors of its own. Here each upload would take most of a core from the brokers.
            bucket = site.enter_context(s3.seaweedfs(site.scratch(), tls=True, idle=True))
            credentials = bucket.credentials_file(site.folder / "credentials")
            complete |= {"archiveUrl": bucket.url("production"), "archiveCredentialsPath": credentials}
        complete["archiveAllowUnencrypted"] = "true"
        super().__init__(site, program, complete)
        brokers = self.brokers
        address = brokers.all_nodes[self.leader]["address"]
        inner = {"credentials": brokers.credentials, "tls": brokers.tls}
        remoting.create_user(address, *USER, {f"Topic:{TOPIC}-*": "Pub,Sub", "Group:*": "Sub"}, **inner)
        self.user = site.folder / "user.json"
        self.user.write_text(json.dumps({"accessKey": USER[0], "secretKey": USER[1]}))
        for number in range(TOPICS):
            remoting.create_topic(address, f"{TOPIC}-{number}", QUEUES, **inner)
        self.await_route()

    def prepare(self, brokers: configured.Brokers) -> None:
        # Any member may be killed, so each is a name server for all.
        ports = [node["nameServerPort"] for node in brokers.all_nodes.values()]
        self.name_servers = [f"127.0.0.1:{port}" for port in ports]
        brokers.settings["namesrvAddr"] = ";".join(self.name_servers)

    def await_route(self) -> None:
        last, tls = f"{TOPIC}-{TOPICS - 1}", self.brokers.tls
        for address in self.name_servers:
            e2e.await_that("the route", e2e.START_TIMEOUT, functools.partial(remoting.master, address, last, tls=tls))

    def client_options(self) -> list[object]:
        """Returns the arguments with which `raftmq bench` signs in and finds the topics."""
        sign_in = ["--credentials-file", self.user, "--tls-ca-file", self.authority.cert]
        return [*sign_in, "-n", ";".join(self.name_servers), "-t", TOPIC, "--topics", TOPICS]

    def grpc_endpoints(self) -> str:
        return ";".join(node["grpcAddress"] for node in self.brokers.all_nodes.values())

"""NATS JetStream: one stream in files with three replicas, and clients at its leader."""

import json

import configured
from speed import programs
from speed.cases import Case
from speed.peer import Peer
from speed.results import Figures
from speed.sites import REPLICAS, Site


class Nats(Peer):
    """Three servers with their defaults. Out of turn they have no stream, and next to nothing to do."""

    def __init__(self, site: Site, synced: bool) -> None:
        super().__init__(site)
        addresses = [f"127.0.0.1:{port}" for port in configured.free_ports(REPLICAS)]
        routes = configured.free_ports(REPLICAS)
        host = site.link(routes)
        for number, (address, route, volume) in enumerate(zip(addresses, routes, self.volumes, strict=True)):
            settings = {
                "server_name": f"n{number}",
                "listen": address,
                "jetstream": {"store_dir": str(volume), **({"sync_interval": "always"} if synced else {})},
                "cluster": {
                    "name": "speed",
                    "listen": f"127.0.0.1:{route}",
                    "advertise": f"{host}:{route}",
                    "routes": [f"nats://{host}:{other}" for other in routes if other != route],
                },
            }
            self.start_server([programs.installed("nats-server"), "-c"], json.dumps(settings, indent=1))
        self.start_generator([programs.installed("natsload"), *addresses])

    def measure(self, case: Case, seconds: int) -> Figures:
        """Asynchronous senders share a connection, where the library merges their writes. That is also its batch."""
        clients = case.connections if case.in_flight == 1 else 1
        return self.run(case, seconds, clients=clients, inFlight=case.window // clients, acks=case.acknowledges)

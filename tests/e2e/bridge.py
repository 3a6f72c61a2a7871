"""Machines that are network namespaces on a bridge. Needs root."""

import contextlib
import ctypes
import os

import cluster as e2e
import faults
from configured import run_tool

NETWORK = "10.201.0"
NEW_NETWORK = 0x40000000
LIBC = ctypes.CDLL(None, use_errno=True)


def own_network(address):
    """Moves this process into a network of its own, where it has this address on the bridge."""
    faults.private_network()
    run_tool("ip", "link", "add", "switch", "up", "address", "02:00:00:00:00:01", "type", "bridge")
    run_tool("ip", "address", "add", f"{address}/24", "dev", "switch")


class Machine:
    """A network namespace with the interface eth0, which lasts as long as this process."""

    def __init__(self, number):
        self.address, self.cable = f"{NETWORK}.{number}", f"cable{number}"
        self.outside = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        if LIBC.unshare(NEW_NETWORK) != 0:
            raise e2e.Broken("no network namespace")
        self.namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        LIBC.setns(self.outside, NEW_NETWORK)
        path = f"/proc/{os.getpid()}/fd/{self.namespace}"
        run_tool("ip", "link", "add", self.cable, "type", "veth", "peer", "name", "eth0", "netns", path)
        with self.inside():
            run_tool("ip", "link", "set", "lo", "up")
            run_tool("ip", "link", "set", "eth0", "up")

    @contextlib.contextmanager
    def inside(self):
        LIBC.setns(self.namespace, NEW_NETWORK)
        try:
            yield
        finally:
            LIBC.setns(self.outside, NEW_NETWORK)

    def plug_in(self):
        with self.inside():
            run_tool("ip", "address", "flush", "dev", "eth0")
            run_tool("ip", "address", "add", f"{self.address}/24", "dev", "eth0")
        run_tool("ip", "link", "set", self.cable, "master", "switch", "up")

    def unplug(self):
        run_tool("ip", "link", "set", self.cable, "nomaster")

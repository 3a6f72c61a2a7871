"""Raft refuses writes while the followers stall. A client waits for them, as it does for an election."""

import signal
import threading
import time

import pytest

import configured
import remoting
from delivery import Client, bodies

pytestmark = pytest.mark.e2e

# Longer than the leader's lease, and then shorter than a client's patience. Unit: seconds.
BEFORE, DURING = 1.5, 0.4


@pytest.mark.parametrize("change", ["topic", "pop"])
def test_a_change_waits_for_followers_that_have_stalled_for_longer_than_the_lease(change):
    with configured.running_brokers({"commitLogPreallocateBytes": 1 << 20}) as brokers, Client(brokers) as client:
        client.topic("T")
        client.group("G")
        client.send("T", b"one")
        followers = set(brokers.all_nodes) - {brokers.await_leader()}
        brokers.signal(followers, signal.SIGSTOP)
        resumption = threading.Timer(BEFORE + DURING, brokers.signal, (followers, signal.SIGCONT))
        resumption.start()
        time.sleep(BEFORE)
        try:
            if change == "topic":
                client.topic("U")
                assert client.try_send("U", b"two")["code"] == remoting.SUCCESS
            else:
                assert bodies(client.pop("G", "T", initMode=0)) == [b"one"]
        finally:
            resumption.join()

#!/usr/bin/env python3
"""delay_levels.py: a delay level is removed from `messageDelayLevel` while a message waits in it. The message must
still be delivered, and on time according to the broker's clock, which the delivered message records."""

import struct

import cluster as e2e
import configured as own
import remoting
import timers

TOPIC = "delayed"
# Delay of the message; the broker restarts within this time. Unit: seconds.
DELAY = 10
# Timeout of the delivery. Unit: seconds.
DELIVERY_TIMEOUT = 30
# Where a stored message has its store timestamp. Unit: bytes.
STORED_AT = 56


def run(checks):
    levels = "1s " * 19 + f"{DELAY}s"
    with e2e.temporary_folder() as folder:
        brokers = own.Brokers(folder, {"messageDelayLevel": levels}, count=1)
        try:
            brokers.start()
            address = brokers.all_nodes["n1"]["address"]
            remoting.create_topic(address, TOPIC, 1)
            sent = timers.now_ms()
            remoting.ask(address, remoting.SEND_MESSAGE, remoting.send_fields(TOPIC, "DELAY\x0120\x02"), b"late")
            brokers.kill("n1")
            brokers.settings["messageDelayLevel"] = "1s"
            brokers.restart("n1")
            brokers.await_ready()
            ready = timers.now_ms() - sent
            connection = remoting.Connection(address)

            def delivered():
                code, body = remoting.pull(connection, TOPIC, 0, 0)
                return body if code == remoting.SUCCESS else None

            body = e2e.await_that("the delayed message", DELIVERY_TIMEOUT, delivered)
            waited = struct.unpack_from(">Q", body, STORED_AT)[0] - sent
            # If the broker had been down until after the due time, a delivery at startup would look punctual.
            name = "a message of a level that is gone is delivered when due"
            checks.check(ready < 1000 * DELAY <= waited, name, f"after {waited} ms; the broker was ready after {ready} ms")
            connection.close()
        finally:
            brokers.stop()


if __name__ == "__main__":
    e2e.main(run)

"""The loads, and the systems that take them."""

import dataclasses

OURS, EARLIER = "raftmq", "earlier"
ROCKETMQ = "rocketmq"
SYSTEMS = (OURS, EARLIER, "nats", "nats-synced", "kafka", "kafka-synced", ROCKETMQ)

# A load ends early once a replica has stored this much, so that a run with its warm-up stays below 12 GB. Unit: bytes.
STORED_MAX = 1_700_000_000
# What a stored message takes beside its body, at most. Unit: bytes.
OVERHEAD = 200


@dataclasses.dataclass(frozen=True)
class Case:
    """One load. `in_flight` counts the requests of a connection, and each request has `batch` messages."""

    title: str
    connections: int
    in_flight: int = 1
    size: int = 1024
    batch: int = 1
    # Messages a second. With a rate, a consumer reads along, and latency is from end to end.
    rate: int = 0
    # Whether that consumer acknowledges each message.
    acknowledges: bool = False
    queues: int = 8
    # Unread messages in the topic at the start.
    backlog: int = 0
    pops: bool = False
    # Consumers pull the backlog, which is spread over this many topics.
    pulled_topics: int = 0
    # Beside the producers, one group reads the backlog from the disk, and another one the tail.
    has_readers: bool = False

    @property
    def window(self) -> int:
        """Messages in flight over all connections."""
        return self.connections * self.in_flight * self.batch

    @property
    def messages_max(self) -> int:
        return STORED_MAX // (self.size + OVERHEAD)

    def suits(self, system: str) -> bool:
        if system in (OURS, EARLIER):
            return True
        if self.acknowledges:
            # Kafka's consumers commit offsets instead. The highest rate is beyond RocketMQ on two cores.
            return self.rate <= 1000 if system == ROCKETMQ else not system.startswith("kafka")
        return system != ROCKETMQ and not self.backlog


_BASE = Case("32 queues, 64 connections, 100,000 unread", 64, 8, size=128, queues=32, backlog=100_000)

# The fixed rates, with the names of their cases.
EVERYDAY = {f"rate-{rate}": rate for rate in (100, 1000, 10_000)}

CASES = {
    "one": Case("1 sender, 1 KiB", 1),
    "senders": Case("64 senders, 1 KiB", 64),
    "many": Case("many in flight, 1 KiB", 64, 8),
    "small": Case("many in flight, 128 B", 64, 8, size=128),
    "batches": Case("batches, 1 KiB", 8, 4, batch=256),
    "pop": Case("pop and acknowledge, 1 KiB", 8, backlog=120_000, pops=True),
    "catch-up": Case("a backlog in 800 queues, 1 KiB", 4, queues=4, backlog=300_000, pulled_topics=200),
    "behind": Case("sends beside a backlog in 1,024 queues", 8, 64, queues=1024, backlog=500_000, has_readers=True),
    "latency": Case("end to end at 2,000/s, 1 KiB", 1, 1024, rate=2000),
    **{
        name: Case(f"{rate:,}/s, each acknowledged, 1 KiB", 1, 1024, rate=rate, acknowledges=True)
        for name, rate in EVERYDAY.items()
    },
    "base": _BASE,
    "queues": dataclasses.replace(_BASE, title="ten times the queues", queues=320),
    "connections": dataclasses.replace(_BASE, title="ten times the connections", connections=640),
    "backlog": dataclasses.replace(_BASE, title="ten times the backlog", backlog=1_000_000),
}

# These run once, and only at RaftMQ.
STEADY, IDLE = "steady", "idle"
# These run only at RaftMQ, and only if they are named.
PRODUCTION, SOAK = "production", "soak"

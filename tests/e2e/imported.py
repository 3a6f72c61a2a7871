"""Imports without Java, from a data folder that is written as RocketMQ would."""

import contextlib
import json
import struct
import time
import zlib

import archived

MESSAGE_MAGIC = 0xDAA320A7


def write_rocketmq_folder(root, topics):
    """Writes the data folder of a master. `topics` has the bodies of each topic, whose messages get keys."""
    (root / "config").mkdir(parents=True)
    (root / "commitlog").mkdir()
    table = {topic: {"topicName": topic, "readQueueNums": 1, "writeQueueNums": 1, "perm": 6} for topic in topics}
    (root / "config/topics.json").write_text(json.dumps({"topicConfigTable": table}))
    stamp = struct.pack(">Q4BI", int(time.time() * 1000) - 60_000, 127, 0, 0, 1, 10911)
    with open(root / "commitlog" / f"{0:020}", "wb") as log:
        for topic, bodies in topics.items():
            for number, body in enumerate(bodies):
                properties = f"UNIQ_KEY\1{number:032X}\2KEYS\1key{number}\2".encode()
                crc = zlib.crc32(body) & 0x7FFFFFFF
                record = struct.pack(">4I2QI", MESSAGE_MAGIC, crc, 0, 0, number, log.tell(), 0) + 2 * stamp
                record += struct.pack(">IQI", 0, 0, len(body)) + body + bytes([len(topic)]) + topic.encode()
                record += struct.pack(">H", len(properties)) + properties
                log.write(struct.pack(">I", 4 + len(record)) + record)
        log.write(bytes(4096))


def take_over(brokers, topics=None):
    """Imports such a folder into the first of some brokers that have never run."""
    old, conf = brokers.folder / "rocketmq", brokers.folder / "n1.conf"
    write_rocketmq_folder(old, topics or {})
    conf.write_text(brokers.properties("n1"))
    archived.must("import", "-c", conf, old)


def without_catalog(brokers):
    """A `prepare` for `running_brokers`. An imported broker name founds no catalog, nor do those that join it."""
    take_over(brokers)
    return contextlib.nullcontext()

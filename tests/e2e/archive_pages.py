#!/usr/bin/env python3
"""archive_pages.py: follows broker/docs/backup.md and restore.md word for word, with the three brokers of
broker/docs/running.md and an encrypted archive in SeaweedFS.

A backup is made and verified, and a topic is restored into the running group. Then all disks are lost, and the group is
restored: with every message and consumer offset of the backup, and with three members that tolerate the loss of one.
"""

import sys

import backup
import classic
import cluster as e2e
import pages
import recover
import remoting
import transcripts
from backup import GROUP, OFFSET, QUEUES, TOPIC

sys.path.append(str(e2e.REPOSITORY / "tests"))
from support import s3  # noqa: E402

SECTIONS = [
    ("backup", "## Encryption"),
    ("backup", "## Named backups"),
    ("backup", "## See what can be restored"),
    ("restore", "## Restore a topic"),
    ("restore", "## Restore a broker name"),
]


class Guide(backup.Guide):
    def __init__(self):
        classic.Documented.__init__(self)
        self.parts = [pages.commands(pages.section(f"broker/docs/{page}.md", heading)) for page, heading in SECTIONS]

    def add_to_brokers(self, **keys):
        for name in self.brokers:
            self.brokers[name] += "".join(f"{key}={value}\n" for key, value in keys.items())


def run(checks):
    guide = Guide()
    guide.move_ports()
    with e2e.temporary_folder() as folder, s3.seaweedfs(folder) as server:
        guide.add_to_brokers(
            archiveUrl=server.url("pages"),
            archiveCredentialsPath=server.credentials_file(folder / "bucket.properties"),
            archiveEncryptionKeyPath=folder / "archive.keys",
        )
        brokers = backup.Brokers(folder, guide)
        encrypt, create, look, restore_topic, restore_group = guide.parts
        try:
            brokers.follow(encrypt)
            brokers.start_all()
            brokers.await_ready(*brokers.names())
            acks = fill(brokers)
            (created,) = brokers.follow(create)
            listed, verified = brokers.follow(look)
            checks.check("before-upgrade" in listed and "restorable" in listed, "the backup is listed", listed)
            checks.check("intact" in verified, "and verified", verified)
            (copied,) = brokers.follow(restore_topic)
            address = brokers.address_of(brokers.leader(brokers.names()))
            copies = sum(remoting.queue_bounds(address, "Recovered", queue)[1] for queue in range(QUEUES))
            checks.check(copies == backup.stored(brokers, brokers.names()[0]), f"{copies} messages are restored")
            backup.lose_all(brokers)
            (restored,) = backup.restore_all(checks, brokers, restore_group, acks, "restored:")
            for page, command, output in (
                ("backup", "backup create", created),
                ("backup", "backup list", listed),
                ("backup", "backup verify", verified),
                ("restore", "--topic", copied),
                ("restore", "--backup", restored),
            ):
                wrong = transcripts.unprinted(f"broker/docs/{page}.md", command, output)
                checks.check(not wrong, f"{page}.md shows what {command} prints", (wrong, output))
        finally:
            brokers.stop()


def fill(brokers):
    """Returns the messages that were acknowledged. The first broker leads, as on the page."""
    first = brokers.names()[0]
    leader = e2e.await_that("a leader", e2e.LEADER_TIMEOUT, lambda: brokers.leader(brokers.names()))
    if leader != first:
        brokers.must(f"raftmq admin transfer --address {brokers.http(leader)} --to {brokers.status(first)['nodeId']}")
    address = brokers.address_of(first)
    remoting.create_topic(address, TOPIC, QUEUES)
    remoting.create_group(address, GROUP)
    sender = recover.Sender([address], 1, TOPIC)
    try:
        sender.start()
        sender.await_acks(backup.BEFORE)
    finally:
        sender.stop()
    remoting.commit_offset(address, GROUP, TOPIC, 0, OFFSET)
    return [ack[:3] for ack in sender.acks]


if __name__ == "__main__":
    e2e.main(run)

"""A remoting consumer with a filter, whose requests a test makes one by one."""

import itertools
import json

import configured
import remoting
from delivery import VERSION, Client, decode, queue

VERSIONS = itertools.count(1)


class Member(Client):  # type: ignore[misc]
    """Subscribes to tags of the topic `T`, which has one queue."""

    def __init__(self, brokers: configured.Brokers, group: str, tags: str, kind: str = "CONSUME_PASSIVELY") -> None:
        super().__init__(brokers)
        self.name = group
        subscriptions = [{"topic": "T", "subString": tags, "subVersion": next(VERSIONS)}]
        consumer = {"groupName": group, "consumeType": kind, "messageModel": "CLUSTERING"}
        body = {"clientID": f"member{id(self)}", "consumerDataSet": [consumer | {"subscriptionDataSet": subscriptions}]}
        self.write(remoting.HEART_BEAT, {}, json.dumps(body).encode(), version=VERSION)
        assert self.answer()[0]["code"] == remoting.SUCCESS

    def fetch(self, offset: int) -> tuple[str, int]:
        """Returns the bodies of the next messages as one text, and the offset at which to go on."""
        fields = {"queueOffset": offset, "maxMsgNums": 32, "sysFlag": 0, "subVersion": 0}
        header, records = self.call(remoting.PULL_MESSAGE, queue(self.name, "T", 0) | fields)
        return "".join(one.body.decode() for one in decode(records)), int(header["extFields"]["nextBeginOffset"])

    def retries(self) -> str:
        return "".join(one.body.decode() for one in self.pull(self.name, f"%RETRY%{self.name}"))

    def send_tags(self, tags: str, **properties: str) -> None:
        """Sends a message for each letter, which is its tag and its body."""
        for tag in tags:
            self.send("T", tag.encode(), properties={"TAGS": tag} | properties)

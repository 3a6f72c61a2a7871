"""With `metricsExporterType=PROM`, the same traffic gives the metrics that a running RocketMQ 5.5 has."""

import json
import re
import time

import pytest

import cluster as e2e
import configured
import java
import remoting
from delivery import POP, decode, queue
from java_import_sites import eventually

pytestmark = [pytest.mark.release, pytest.mark.beside_java]

SETTINGS = {"metricsExporterType": "PROM", "brokerClusterName": "DefaultCluster", "brokerName": "broker-a"}
SETTINGS["metricsLabel"] = "zone:east,team:shop"
# Their values are equal too.
COUNTS = """
messages_in_total messages_out_total message_size_bucket message_size_count consumer_lag_messages
consumer_ready_messages consumer_inflight_messages consumer_connections producer_connections broker_permission
"""
OTHERS = """
throughput_in_total throughput_out_total message_size_sum consumer_lag_latency_milliseconds topic_number
consumer_queueing_latency_milliseconds consumer_group_number storage_size_bytes
storage_message_reserve_time_milliseconds
"""
# RaftMQ has one sum for these labels, as broker/docs/metrics.md says.
SUMMED = {
    "half_messages": {"topic"},
    "timing_messages": {"topic"},
    "commit_messages_total": {"topic"},
    "rollback_messages_total": {"topic"},
    "send_to_dlq_messages_total": {"topic"},
    "rpc_latency_milliseconds_count": {"response_code", "result"},
}


def traffic(client):
    def send(topic, properties="", **fields):
        header, _ = client.call(10, remoting.send_fields(topic, f"UNIQ_KEY\1K\2{properties}", **fields), b"x" * 2000)
        assert header["code"] == remoting.SUCCESS, header
        return header["extFields"]

    first, *_ = [send("T") for _ in range(5)]
    send("other", "TIMER_DELAY_SEC\x011000\2")
    for decision in (8, 12, 0):
        half = send("other", "TRAN_MSG\1true\2PGROUP\1P\2", sysFlag=4)
        place = {"tranStateTableOffset": half["queueOffset"], "commitLogOffset": remoting.read_id(half["msgId"])[1]}
        end = {"producerGroup": "P", "commitOrRollback": decision, "fromTransactionCheck": "false", "msgId": "K"}
        client.write(37, place | end | {"topic": "other"}, flag=2)
    consumer = {"groupName": "G", "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING"}
    consumer |= {"consumeFromWhere": "CONSUME_FROM_LAST_OFFSET"}
    consumer["subscriptionDataSet"] = [{"topic": "T", "subString": "*", "subVersion": 1}]
    beat = {"clientID": "c", "producerDataSet": [{"groupName": "P"}], "consumerDataSet": [consumer]}
    client.write(remoting.HEART_BEAT, {}, json.dumps(beat).encode(), version=475, language="JAVA")
    client.answer()
    eventually("the consume queue", lambda: client.call(30, queue("G", "T", 0))[0]["extFields"]["offset"] == "5")
    pull = {"queueOffset": 0, "maxMsgNums": 3, "sysFlag": 4, "subscription": "*", "commitOffset": 0}
    assert client.call(11, queue("G", "T", 0) | pull | {"suspendTimeoutMillis": 0, "subVersion": 1})[1]
    client.call(15, queue("G", "T", 0) | {"commitOffset": 1})
    back = {"group": "G", "offset": remoting.read_id(first["msgId"])[1], "delayLevel": -1, "unitMode": "false"}
    header, _ = client.call(36, back | {"maxReconsumeTimes": 16, "originMsgId": "K", "originTopic": "T"})
    assert header["code"] == remoting.SUCCESS, header


def pops(client):
    """Group POPS pops all five messages. Two of them come back as retries, and it pops one of those again."""
    consumer = {"groupName": "POPS", "consumeType": "CONSUME_POP", "messageModel": "CLUSTERING"}
    consumer |= {"consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET"}
    consumer["subscriptionDataSet"] = [{"topic": "T", "subString": "*", "subVersion": 1}]
    beat = {"clientID": "p", "producerDataSet": [], "consumerDataSet": [consumer]}
    client.write(remoting.HEART_BEAT, {}, json.dumps(beat).encode(), version=475, language="JAVA")
    client.answer()

    def pop(count, invisible_ms):
        fields = {"maxMsgNums": count, "invisibleTime": invisible_ms, "pollTime": 0, "initMode": 0}
        fields |= {"bornTime": int(time.time() * 1000), "expType": "TAG", "exp": "*", "order": "false"}
        return decode(client.call(POP, queue("POPS", "T", -1) | fields)[1])

    def retries():
        return client.call(remoting.GET_MAX_OFFSET, queue("POPS", "%RETRY%POPS_T", 0))[0].get("extFields", {})

    assert len(pop(3, 600_000)) == 3
    assert len(pop(2, 1_000)) == 2
    eventually("the retries", lambda: retries().get("offset") == "2")
    assert len(pop(1, 600_000)) == 1


def scrape(address):
    """Returns the values by name and labels, without those of the traffic that only feeds the sums."""
    found = {}
    # RocketMQ's exporter loads its classes during the first request.
    text = e2e.await_that("an answer", 60, lambda: e2e.http_get(address, "/metrics")).decode()
    for name, labels, value in re.findall(r"(?m)^rocketmq_(\w+)\{(.*)\} (\S+)$", text):
        labels = dict(re.findall(r'(\w+)="([^"]*)"', labels))
        left_out = {"otel_scope_name", *SUMMED.get(name, ())}
        is_subject = labels.get("topic", "T") == "T" or name in SUMMED
        # RocketMQ has no counter for a group without dead letters, and counts its notes of pops as timers.
        is_subject &= name not in SUMMED or (float(value) > 0 and "REVIVE" not in labels.get("topic", ""))
        if is_subject and labels.get("request_code", "send_message") == "send_message":
            kept = frozenset(pair for pair in labels.items() if pair[0] not in left_out)
            found.setdefault(name, {})[kept] = float(value)
    return found


def measure(address, metrics_address):
    for topic in ("T", "other"):
        eventually("the topic", lambda topic=topic: not remoting.create_topic(address, topic, 1))
    remoting.create_group(address, "G")
    remoting.create_group(address, "POPS")
    with remoting.Connection(address, 30) as client, remoting.Connection(address, 30) as popper:
        traffic(client)
        pops(popper)

        def settled():
            found = scrape(metrics_address)
            wanted = {name: [1] for name in SUMMED}
            wanted |= {"consumer_lag_messages": [2, 3, 4], "rpc_latency_milliseconds_count": [9]}
            counts = {name: sorted(filter(None, found.get(name, {}).values())) for name in wanted}
            return counts == wanted and found

        try:
            return e2e.await_that("the metrics", 30, settled)
        except e2e.Broken:
            pytest.fail(f"{metrics_address}: {scrape(metrics_address)}")


def test_names_labels_and_counts_are_those_of_rocketmq(tmp_path):
    java.prepare()
    port = java.free_ports(12)
    server = java.NameServer(tmp_path, port, heap="256m")
    exporter = ["metricsExporterType=PROM", f"metricsPromExporterPort={port + 8}", "metricsPromExporterHost=127.0.0.1"]
    exporter += ["brokerFastFailureEnable=false", "osPageCacheBusyTimeOutMills=9000", "transactionTimeOut=3600000"]
    exporter += [f"metricsLabel={SETTINGS['metricsLabel']}"]
    arguments = [tmp_path / "b", port + 4, server.address, *exporter]
    broker = java.program(tmp_path, "broker", "broker", *arguments, heap="384m")
    try:
        java.await_port(broker, port + 4)
        theirs = measure(f"127.0.0.1:{port + 4}", f"127.0.0.1:{port + 8}")
    finally:
        broker.kill()
        server.process.kill()
    with configured.running_brokers(SETTINGS, count=1) as brokers:
        ours = measure(brokers.all_nodes["n1"]["address"], brokers.all_nodes["n1"]["httpAddress"])
    assert set(ours) <= set(theirs)
    for name in [*COUNTS.split(), *SUMMED]:
        assert ours[name] == theirs[name], name
    for name in OTHERS.split():
        assert ours[name].keys() == theirs[name].keys(), name

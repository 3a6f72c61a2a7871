#!/usr/bin/env python3
"""many.py [--timers N] [--pops N] [--queues N]: cost and accuracy with large numbers of everything.

Three brokers hold a million timer messages, then 100,000 popped messages that are never acknowledged, then 100,000
queues. Prints for each the memory per broker, the throughput, how late messages are delivered, and how long a restart
takes after kill -9 of all brokers. No message may be missing or early. 0 skips a part. The whole run takes about ten
minutes on a quiet machine.
"""

import argparse
import json
import pathlib
import subprocess
import time

import cluster as e2e
import configured as own
import pops
import remoting
import restart_time
import timers

# Timer messages sent per second; they become due at the same rate.
RATE = 10_000
# Time between the last send and the first due message; long enough for a restart. Unit: seconds.
SPARE = 60
# Invisible time of popped messages. Unit: ms.
INVISIBLE = 60_000
QUEUES = 8
QUEUES_PER_TOPIC = 1000
# Number of evenly spaced pulls per queue that sample how late its messages were.
PULLS = 400
# Timeout for the last message. Unit: seconds.
LATE_MAX = 300


def run(checks):
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--timers", type=int, default=1_000_000)
    parser.add_argument("--pops", type=int, default=100_000)
    parser.add_argument("--queues", type=int, default=100_000)
    options = parser.parse_args()
    for part, count in ((timed, options.timers), (popped, options.pops), (queues, options.queues)):
        if count > 0:
            # Each part starts new brokers, so that memory used by the previous part does not count.
            with own.running_brokers({}) as group:
                part(checks, group, count)


def produce(group, topic, count, *arguments):
    """Sends that many messages; returns the report of `raftmq bench`."""
    line = [e2e.binary(), "bench", "produce", "-t", topic, "-m", count, *arguments]
    for address in group.addresses():
        line += ["-b", address]
    line += ["--interval", "0", "--format", "json"]
    done = subprocess.run([str(word) for word in line], capture_output=True, text=True, timeout=3600, check=False)
    if done.returncode != 0:
        raise e2e.Broken(f"bench produce: {done.stdout}{done.stderr}")
    return json.loads(done.stdout)


def memory(group):
    """Returns the anonymous memory of each broker. Unit: MiB."""
    return {name: e2e.memory_bytes(node["pid"], "RssAnon") / 2**20 for name, node in group.nodes().items()}


def growth(group, before):
    """Returns a text about the brokers' memory, and the largest growth of a single broker. Unit: MiB."""
    now = memory(group)
    most = max(now[name] - before[name] for name in now)
    return f"memory of a broker {min(now.values()):.0f} to {max(now.values()):.0f} MiB, {most:.0f} more than before", most


def restart(group):
    """Kills and restarts all brokers; returns the time of the restart and the seconds until the first
    acknowledgement."""
    group.kill(*group.all_nodes)
    begin = time.monotonic()
    for name in group.all_nodes:
        group.restart(name)
    sent = restart_time.first_send(group, begin)
    group.await_ready()
    return begin, sent


def all_show(group, metric, count):
    """Returns whether a metric has reached this value at every broker."""
    return all(group.metric(name, metric) >= count for name in group.all_nodes)


def sampled(address, topic, count):
    """Returns some stored messages of each queue of a topic, parsed by `timers.parsed`."""
    found = []
    connection = remoting.Connection(address, 10)
    for queue_id in range(count):
        end = remoting.queue_bounds(address, topic, queue_id)[1]
        for offset in range(0, end, max(32, end // PULLS)):
            _, body = remoting.pull(connection, topic, queue_id, offset)
            place = 0
            while place < len(body):
                size = int.from_bytes(body[place : place + 4], "big")
                found.append(timers.parsed(body[place : place + size]))
                place += size
    connection.close()
    return found


def stored(group, topic, count):
    """Returns the number of messages in all queues of a topic."""
    address = group.nodes()[group.await_leader()]["address"]
    return sum(remoting.queue_bounds(address, topic, queue_id)[1] for queue_id in range(count))


def show_late(checks, name, late, times):
    """Checks that no message was early, and prints how late they were. Unit: ms."""
    shown = ", ".join(f"p{share * 100:g} {e2e.percentile(late, share)} ms" for share in (0.5, 0.99, 0.999))
    rate = f"{len(late)} of them looked at, over {(max(times) - min(times)) / 1000:.0f} s"
    checks.check(min(late) >= 0, f"{name}: none comes early", f"{-min(late)} ms early")
    print(f"{name}: late by {shown}, max {max(late)} ms; {rate}")


def timed(checks, group, count):
    """Tests timer messages that all wait at the same time."""
    address = group.nodes()[group.await_leader()]["address"]
    remoting.create_topic(address, "timed", QUEUES)
    before = memory(group)
    delay = count // RATE + SPARE
    report = produce(
        group, "timed", count, "--rate", RATE, "-c", 16, "--property", f"TIMER_DELAY_MS={delay * 1000}"
    )
    sent = report["messages"]
    e2e.await_that("all to wait", 30, lambda: all_show(group, "raftmq_timers_waiting", sent))
    print(f"{sent} timer messages wait: taken {report['messagesPerSecond']:.0f}/s, {growth(group, before)[0]}")
    begin, first = restart(group)
    e2e.await_that("the due indexes", SPARE, lambda: all_show(group, "raftmq_timers_waiting", sent))
    built = time.monotonic() - begin
    print(f"restart with them: first acknowledgement after {first:.2f} s, due index complete after {built:.1f} s")
    e2e.await_that("the last timer message", delay + LATE_MAX, lambda: stored(group, "timed", QUEUES) >= sent)
    found = sampled(group.nodes()[group.await_leader()]["address"], "timed", QUEUES)
    late = [at - int(pairs["TIMER_OUT_MS"]) for _, at, pairs in found]
    show_late(checks, "timer messages", late, [at for _, at, _ in found])
    more = stored(group, "timed", QUEUES) - sent
    checks.check(more <= report["failed"], f"all {sent} timer messages came, each once", f"{more} more than were sent")


def popped(checks, group, count):
    """Tests messages that are all popped at the same time and delivered again."""
    leader = group.await_leader()
    address = group.nodes()[leader]["address"]
    remoting.create_topic(address, "popped", QUEUES)
    produce(group, "popped", count, "-c", 16, "-i", 16)
    before = memory(group)
    client = remoting.Client([address])
    taken, begin = 0, time.monotonic()
    while taken < count:
        header, _ = client.call(pops.POP_MESSAGE, pops.pop_fields("popped", invisibleTime=INVISIBLE))
        if header["code"] != remoting.SUCCESS:
            break
        offsets = header["extFields"]["msgOffsetInfo"].split(";")
        taken += sum(len(part.split(" ")[2].split(",")) for part in offsets)
    took = time.monotonic() - begin
    checks.check(taken >= count and took < INVISIBLE / 1000, f"{taken} messages are popped in {took:.1f} s", header)
    e2e.await_that("the others to know", 10, lambda: all_show(group, "raftmq_pops_in_flight", taken))
    shown, most = growth(group, before)
    print(f"{taken} popped messages: {taken / took:.0f}/s by one consumer, {shown}: {most * 2**20 / taken:.0f} B each")
    group.kill(leader)
    group.await_leader(besides=(leader,))
    group.restart(leader)
    retry = f"%RETRY%{pops.GROUP}_popped"
    e2e.await_that("all to come again", INVISIBLE / 1000 + LATE_MAX, lambda: stored_again(group, retry) >= taken)
    found = sampled(group.nodes()[group.await_leader()]["address"], retry, 1)
    late = [at - int(pairs["1ST_POP_TIME"]) - INVISIBLE for _, at, pairs in found]
    show_late(checks, "popped messages", late, [at for _, at, _ in found])
    again = stored_again(group, retry)
    checks.check(again == taken, f"{again} popped messages come again after a failover, each once", taken)


def stored_again(group, retry):
    """Returns the number of messages in the retry topic, which is created when the first one is delivered again."""
    try:
        return stored(group, retry, 1)
    except remoting.Failed:
        return 0


def queues(checks, group, count):
    """Tests many queues with one message each."""
    before = memory(group)
    begin = time.monotonic()
    topics = [f"many-{number}" for number in range(max(1, count // QUEUES_PER_TOPIC))]
    for topic in topics:
        produce(group, topic, QUEUES_PER_TOPIC, "--queues", QUEUES_PER_TOPIC, "-i", 64)
    took, have = time.monotonic() - begin, len(topics) * QUEUES_PER_TOPIC
    group.await_all_equal()
    shown, most = growth(group, before)
    print(f"{have} queues made and written to in {took:.0f} s: {shown}: {most * 2**20 / have:.0f} B each")
    _, first = restart(group)
    group.await_all_equal()
    sizes = [size_of(node["dataDir"]) for node in group.all_nodes.values()]
    print(f"restart with them: first acknowledgement after {first:.2f} s; {growth(group, before)[0]}")
    print(f"checkpoints and consume queues on the disk: {max(sizes) / 2**20:.0f} MiB")
    address = group.nodes()[group.await_leader()]["address"]
    ends = [remoting.queue_bounds(address, topic, 7 * place % QUEUES_PER_TOPIC) for place, topic in enumerate(topics)]
    checks.check(set(ends) == {(0, 1)}, f"{have} queues have their message after the restart", set(ends))


def size_of(folder):
    """Returns the size of a broker's files other than the log. Unit: bytes."""
    places = [pathlib.Path(folder) / "store" / name for name in ("checkpoint", "consumequeue")]
    return sum(path.stat().st_size for place in places for path in place.rglob("*") if path.is_file())


if __name__ == "__main__":
    e2e.main(run)

#!/usr/bin/env python3
"""dedup_cost.py [ROUNDS] [SECONDS]: the rate of sends with a DEDUP_KEY to a topic with a window, against the same
sends to a topic without one. Each kind has a group of its own, and they take turns."""

import json
import statistics
import subprocess
import sys

import cluster as e2e
import configured
import remoting

TOPIC, QUEUES = "keyed", 8
# Connections, and messages in flight on each, with the least ratio.
LOADS = {(64, 1): 0.85, (8, 64): 0.7}
RATIO_GOAL = 0.9


def rate(group, load, seconds):
    command = [e2e.binary(), "bench", "produce", "-b", group.all_nodes[group.await_leader()]["address"], "-t", TOPIC]
    command += ["-c", str(load[0]), "-i", str(load[1]), "-s", seconds, "--property", "DEDUP_KEY={key}"]
    result = json.loads(subprocess.check_output([*command, "--format", "json", "--interval", "0"], timeout=300))
    return result["messagesPerSecond"]


def run(checks):
    rounds, seconds = [*sys.argv[1:], *("7", "2")[len(sys.argv) - 1 :]]
    with configured.running_brokers({}) as plain, configured.running_brokers({}) as keyed:
        remoting.create_topic(plain.addresses()[0], TOPIC, QUEUES)
        remoting.create_topic(keyed.addresses()[0], TOPIC, QUEUES, attributes="+dedup.window=120")
        for load, least in LOADS.items():
            pairs = [(rate(keyed, load, seconds), rate(plain, load, seconds)) for _ in range(int(rounds))]
            ratios = sorted(with_window / without for with_window, without in pairs)
            ratio, without = statistics.median(ratios), statistics.median(pair[1] for pair in pairs)
            shown = f"{ratio:.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f}) of {without:.0f} messages/s"
            print(f"{load[0]} connections, {load[1]} in flight on each: {shown}")
            for record, bound in ((checks.speed, least), (checks.goal, RATIO_GOAL)):
                record(ratio >= bound, f"{load}: a window leaves at least {bound} of the rate", shown)
        leader = keyed.await_leader()
        keys, repeats = (keyed.metric(leader, f"raftmq_dedup_{name}") for name in ("keys", "repeats_total"))
        checks.check(keys > 0 and not repeats, "the keys were remembered, and no send was taken for a repeat")


if __name__ == "__main__":
    e2e.main(run)

#!/usr/bin/env python3
"""power_cut.py [ROUNDS] [--async]: cuts the power of all brokers at random moments under load.

Then all brokers are restarted with the data that had reached their disks (`disks.Images`). With the default flush mode
no acknowledged message may be lost. With --async (flushDiskType=ASYNC_FLUSH) a power cut of all brokers may lose
messages acknowledged since the last sync; the script prints how many. Needs root for the mounts, which no other process
sees.
"""

import random
import sys
import time

import cluster as e2e
import configured as own
import disks
import remoting

SETTINGS = {"mappedFileSizeCommitLog": 16 << 20}
ASYNC = {"flushDiskType": "ASYNC_FLUSH", "flushIntervalCommitLog": 500}

# An answer sent before the cut may be recorded up to this long after it; the brokers restart later than that. Unit:
# seconds.
NOTED = 0.2

# Time under load before a cut, and the maximum of a random addition. Unit: seconds.
CALM = 0.3
CALM_RANDOM = 1.0
# How far acknowledgements may be ahead of the disk with ASYNC_FLUSH: the flush interval, and as long again for the sync
# itself on a busy machine. Unit: seconds.
LOSS_MAX = 1.0


def run(checks):
    is_async = "--async" in sys.argv
    numbers = [argument for argument in sys.argv[1:] if argument.isdigit()]
    rounds = int(numbers[0]) if numbers else 3
    with e2e.temporary_folder() as folder:
        group = own.Brokers(folder, {**SETTINGS, **(ASYNC if is_async else {})})
        with disks.Images(group) as images:
            try:
                group.start()
                loaded(checks, group, images, rounds, is_async)
            finally:
                group.stop()


def loaded(checks, group, images, rounds, is_async):
    """Runs all power cuts under load and checks the stored messages."""
    addresses = group.addresses()
    prober = remoting.Prober(addresses, "probe")
    ordered = e2e.Load(group, "ordered", in_flight=1)
    pipelined = e2e.Load(group, "pipelined", in_flight=32)
    cuts = []
    with e2e.loads(ordered, pipelined):
        prober.start()
        for number in range(rounds):
            cuts.append(cut(group, images, prober))
            if not is_async:
                print(f"cut {number + 1}: first acknowledgement {cuts[-1][1]:.2f} s after the start", flush=True)
        time.sleep(CALM)
        prober.stop()
        for load in (ordered, pipelined):
            report = load.finish()
            print(f"{load.topic}: {report['messages']} sent, failures {report['failures']}")
    print(e2e.gap_line("from the start to the first acknowledgement", [seconds for _, seconds in cuts]))
    checks.check(not group.deaths, f"{rounds} cuts: every broker came back", group.deaths)
    group.await_all_equal()
    if is_async:
        judge_loss(checks, group, prober, [moment for moment, _ in cuts])
        return
    for load, in_order in ((ordered, True), (pipelined, False)):
        e2e.check_topic(checks, group, load.topic, load.queues, load.acks(), in_order)
    e2e.check_topic(checks, group, prober.topic, 4, prober.acks, True)


def cut(group, images, prober):
    """Cuts the power once; returns the time of the cut and the seconds from the restart to the first
    acknowledgement."""
    time.sleep(CALM + random.random() * CALM_RANDOM)
    names = list(group.all_nodes)
    moment = images.cut_power(names)
    begin = time.monotonic()
    for name in names:
        group.restart(name)
    e2e.await_that("an acknowledgement", e2e.LEADER_TIMEOUT, lambda: prober.times and prober.times[-1] > begin)
    first = next(at for at in prober.times if at > begin)
    group.await_ready()
    return moment, first - begin


def judge_loss(checks, group, prober, cuts):
    """Checks how many acknowledged messages of a sender are lost, and how old they were when the power was cut."""
    received = e2e.consume_all(group, prober.topic, 4, group.addresses()[0])
    content = {(queue_id, offset): key for key, queue_id, offset in received}
    ages = []
    for (key, queue_id, offset), at in zip(prober.acks, prober.times):
        if content.get((queue_id, offset)) != key:
            cut = (moment for moment in cuts if moment + NOTED >= at)
            ages.append(min((max(0, moment - at) for moment in cut), default=float("inf")))
    print(f"ASYNC_FLUSH: {len(ages)} of {len(prober.acks)} acknowledged messages are gone after {len(cuts)} cuts")
    if ages:
        print(f"ASYNC_FLUSH: the oldest was acknowledged {1000 * max(ages):.0f} ms before the power went")
    checks.check(
        max(ages, default=0) < LOSS_MAX, f"ASYNC_FLUSH: nothing older than {LOSS_MAX} s was lost", f"{max(ages, default=0):.2f} s"
    )


if __name__ == "__main__":
    e2e.main(run)

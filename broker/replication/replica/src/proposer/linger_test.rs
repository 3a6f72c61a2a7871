//! Clients of different habits against a model of a group. All numbers of time are microseconds of the model.

use std::collections::VecDeque;

use super::*;

const STEP: usize = 10;
const RUN: usize = 3_000_000;
/// How long an entry takes on fast local disks, and in a cloud.
const COMMIT_TIMES: [usize; 2] = [600, 3_000];

struct Run {
    entries: usize,
    /// How long each command waited for its entry, in ascending order.
    waits: Vec<usize>,
}

/// Lets commands arrive at the given times. With a `round_trip`, each answer is followed by a new command.
fn run(commit: usize, arrivals: impl Iterator<Item = usize>, round_trip: Option<usize>) -> Run {
    let (mut linger, begin) = (Linger::default(), Instant::now());
    let mut arrivals: VecDeque<usize> = arrivals.collect();
    let mut in_flight: VecDeque<(usize, usize)> = VecDeque::new();
    let mut answering: VecDeque<(usize, usize)> = VecDeque::new();
    let (mut waiting, mut waits, mut entries) = (Vec::new(), Vec::new(), 0);
    for time in (0..RUN).step_by(STEP) {
        let now = begin + Duration::from_micros(time as u64);
        if let Some(&(_, commands)) = in_flight.front().filter(|(due, _)| *due <= time) {
            in_flight.pop_front();
            linger.answered(commands, Duration::from_micros(commit as u64), now);
            if let Some(round_trip) = round_trip {
                let first = arrivals.back().copied().unwrap_or(0).max(time + round_trip);
                // The worker first reads the requests that it has already received.
                linger.worker_began(commands);
                answering.push_back((first, commands));
                arrivals.extend((1..=commands).map(|number| first + 2 * STEP * number));
            }
        }
        if let Some(&(_, commands)) = answering.front().filter(|(due, _)| *due <= time) {
            answering.pop_front();
            linger.worker_caught_up(commands);
        }
        if arrivals.front().is_some_and(|due| *due <= time) {
            arrivals.pop_front();
            linger.arrived(1, 100);
            waiting.push(time);
        }
        if !waiting.is_empty() && linger.until(now).is_none() {
            linger.left(waiting.len(), 100 * waiting.len(), now);
            in_flight.push_back((time + commit, waiting.len()));
            waits.extend(waiting.drain(..).map(|arrived| time - arrived));
            entries += 1;
        }
    }
    waits.sort_unstable();
    assert!(*waits.last().unwrap() as u128 <= 2 * WAIT_MAX.as_micros());
    Run { entries, waits }
}

#[test]
fn a_few_clients_never_wait() {
    for clients in 1..COMMANDS_MIN {
        assert_eq!(run(600, 0..clients, Some(100)).waits.last(), Some(&0));
    }
}

#[test]
fn clients_that_wait_for_their_answers_share_entries() {
    for (commit, clients, shared) in [
        (600, 8, 7),
        (600, 64, 60),
        (600, 512, 150),
        (3_000, 64, 30),
        (8_000, 64, 30),
    ] {
        let Run { entries, waits } = run(commit, 0..clients, Some(100));
        let mean = waits.len() / entries;
        assert!(mean >= shared, "{mean} of {clients}, {commit} µs");
    }
}

#[test]
fn clients_at_their_own_pace_wait_only_for_the_entry_before() {
    for commit in COMMIT_TIMES {
        for (burst, period) in [(1, 1_000), (1, 200), (1, 30), (20, 1_000), (20, 7_000)] {
            let arrivals = (0..RUN).step_by(period).flat_map(|time| vec![time; burst]);
            let waits = run(commit, arrivals, None).waits;
            let usual = waits[waits.len() * 9 / 10];
            assert!(
                usual <= commit,
                "{usual} of {commit} µs, {burst} in {period} µs"
            );
        }
    }
}

#[test]
fn a_burst_after_a_silence_does_not_wait_for_clients() {
    let arrivals = (0..RUN).step_by(200_000).flat_map(|time| [time; 30]);
    assert!(run(600, arrivals, None).waits.last() <= Some(&600));
}

#[test]
fn a_full_entry_does_not_wait() {
    let (mut linger, now) = (Linger::default(), Instant::now());
    (0..10).for_each(|_| linger.arrived(1, 100));
    linger.left(9, 900, now);
    assert!(linger.until(now).is_some());
    linger.arrived(1, ENTRY_BYTES);
    assert_eq!(linger.until(now), None);
    linger.withdrawn(1, ENTRY_BYTES);
    assert!(linger.until(now).is_some());
}

//! Clients of different habits against a model of a group. All numbers of time are microseconds of the model.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
    net::SocketAddr,
};

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

use super::*;

const STEP: usize = 10;
const RUN: usize = 2_000_000;
/// How long an entry takes on fast local disks, and in a cloud.
const COMMIT_TIMES: [usize; 2] = [600, 3_000];
/// From an answer to the next command of a client that waits for it.
const ROUND_TRIP: usize = 100;

/// A command that arrives at a time, on a connection. If `repeats`, its answer is followed by another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Command {
    time: usize,
    connection: u16,
    repeats: bool,
}

impl Command {
    fn source(self) -> Source {
        Source::Client(SocketAddr::from(([10, 0, 0, 1], self.connection)).into())
    }
}

/// Threads that wait for each answer, on each of these connections.
fn waiting(connections: u16, threads: usize) -> Vec<Command> {
    let of = |connection| Command {
        time: 0,
        connection,
        repeats: true,
    };
    let all = (0..connections).flat_map(|connection| vec![of(connection); threads]);
    all.collect()
}

/// Commands at random times, spread over these connections.
fn at_own_pace(connections: u16, rate: usize) -> Vec<Command> {
    let mut chance = SmallRng::seed_from_u64(1);
    let one = |_| Command {
        time: chance.random_range(0..RUN),
        connection: 1_000 + chance.random_range(0..connections),
        repeats: false,
    };
    (0..rate * RUN / 1_000_000).map(one).collect()
}

struct Run {
    entries: usize,
    /// Answers to the threads that wait for them.
    rounds: usize,
    /// How long each command waited for its entry, in ascending order.
    waits: Vec<usize>,
    known_clients: usize,
}

fn run(commit: usize, commands: Vec<Command>) -> Run {
    let (mut linger, begin) = (Linger::default(), Instant::now());
    let mut arrivals = BinaryHeap::from_iter(commands.into_iter().map(Reverse));
    let mut in_flight: VecDeque<(usize, Vec<Command>)> = VecDeque::new();
    let (mut queued, mut waits, mut entries, mut rounds) = (Vec::new(), Vec::new(), 0, 0);
    let mut answering: VecDeque<(usize, usize)> = VecDeque::new();
    for time in (0..RUN).step_by(STEP) {
        let now = begin + Duration::from_micros(time as u64);
        if let Some((_, entry)) = in_flight.pop_front_if(|(due, _)| *due <= time) {
            let sources = Vec::from_iter(entry.iter().map(|command| (command.source(), 1)));
            linger.answered(&sources, Duration::from_micros(commit as u64), now);
            if entry.len() >= COMMANDS_LARGE {
                // The worker first reads the requests that it has already received.
                let received = arrivals.iter().filter(|next| next.0.time <= time).count();
                linger.worker_began(entry.len());
                answering.push_back((time + STEP * received, entry.len()));
            }
            for (position, command) in entry.into_iter().filter(|one| one.repeats).enumerate() {
                let time = time + ROUND_TRIP + STEP * position;
                arrivals.push(Reverse(Command { time, ..command }));
                rounds += 1;
            }
        }
        if let Some((_, commands)) = answering.pop_front_if(|(due, _)| *due <= time) {
            linger.worker_caught_up(commands);
        }
        if let Some(&Reverse(command)) = arrivals.peek().filter(|next| next.0.time <= time) {
            arrivals.pop();
            linger.arrived(command.source(), 1, 100, now);
            queued.push(Command { time, ..command });
        }
        if !queued.is_empty() && linger.until(now).is_none() {
            linger.left(queued.len(), 100 * queued.len(), now);
            waits.extend(queued.iter().map(|command| time - command.time));
            in_flight.push_back((time + commit, std::mem::take(&mut queued)));
            entries += 1;
        }
    }
    waits.sort_unstable();
    assert!(*waits.last().unwrap() as u128 <= 2 * WAIT_MAX.as_micros());
    Run {
        entries,
        rounds,
        waits,
        known_clients: linger.paces.known(),
    }
}

#[test]
fn a_client_that_is_alone_never_waits() {
    assert_eq!(run(600, waiting(1, 1)).waits.last(), Some(&0));
    let mut every_other = waiting(2, 1).repeat(500);
    for (number, command) in every_other.iter_mut().enumerate() {
        (command.time, command.repeats) = (700 * number, false);
    }
    assert_eq!(run(600, every_other).waits.last(), Some(&0));
}

#[test]
fn clients_that_wait_for_their_answers_keep_their_rate() {
    for commit in COMMIT_TIMES {
        for (connections, threads) in [(1, 1), (2, 1), (1, 3), (1, 8), (8, 1), (64, 1)] {
            let all = usize::from(connections) * threads;
            let most = all * RUN / (commit + ROUND_TRIP + STEP * all);
            // Among others they share entries less neatly, and may wait for half of the one before.
            for (others, percent) in [(Vec::new(), 85), (at_own_pace(8, 1_000), 60)] {
                let rounds = run(commit, [waiting(connections, threads), others].concat()).rounds;
                assert!(
                    rounds >= most * percent / 100,
                    "{rounds} of {most}: {connections} x {threads}, {commit} µs"
                );
            }
        }
    }
}

#[test]
fn clients_that_wait_for_their_answers_share_entries() {
    for (commit, connections, threads, shared) in [
        (600, 8, 1, 7),
        (600, 1, 8, 7),
        (600, 64, 1, 60),
        (600, 64, 8, 150),
        (3_000, 64, 1, 30),
        (8_000, 64, 1, 30),
    ] {
        let Run { entries, waits, .. } = run(commit, waiting(connections, threads));
        let mean = waits.len() / entries;
        assert!(
            mean >= shared,
            "{mean}: {connections} x {threads}, {commit} µs"
        );
    }
}

#[test]
fn clients_at_their_own_pace_share_entries_and_wait_for_one_spacing() {
    let spacing = SPACING.as_micros() as usize;
    for (connections, rate) in [
        (1, 1_000),
        (8, 1_000),
        (500, 1_000),
        (1, 10_000),
        (8, 10_000),
    ] {
        let Run { entries, waits, .. } = run(600, at_own_pace(connections, rate));
        let case = format!("{connections} connections, {rate} a second");
        // A busy connection looks as if it were in lockstep now and then, but its entries are large anyway.
        let most = (RUN / spacing * 12 / 10).max(waits.len() / 10);
        assert!(entries <= most, "{entries}: {case}");
        assert!(waits[waits.len() * 99 / 100] <= spacing, "{case}");
    }
}

#[test]
fn among_other_traffic_nobody_waits_for_a_client_to_return() {
    let (mut linger, mut now) = (Linger::default(), Instant::now());
    let clients = Vec::from_iter(waiting(4, 1).iter().map(|one| (one.source(), 1)));
    for others in [0, 4] {
        for _ in 0..8 {
            now += Duration::from_micros(500);
            let all = [clients.clone(), vec![(Source::Urgent(None), 1); others]].concat();
            all.iter()
                .for_each(|(source, _)| linger.arrived(*source, 1, 100, now));
            linger.left(all.len(), 100 * all.len(), now);
            linger.answered(&all, Duration::ZERO, now);
        }
        linger.arrived(Source::Urgent(None), 0, 0, now);
        assert_eq!(linger.until(now).is_some(), others == 0);
    }
}

#[test]
fn an_urgent_command_takes_the_waiting_ones_along() {
    let (mut linger, now) = (Linger::default(), Instant::now());
    let source = waiting(1, 1)[0].source();
    linger.arrived(source, 1, 100, now);
    linger.left(1, 100, now);
    linger.arrived(source, 1, 100, now);
    assert_eq!(linger.until(now), Some(now + SPACING));
    linger.arrived(Source::Urgent(None), 1, 100, now);
    assert_eq!(linger.until(now), None);
}

#[test]
fn a_pop_in_the_entry_of_its_message_is_no_overlap() {
    let (mut linger, now) = (Linger::default(), Instant::now());
    let source = waiting(1, 1)[0].source();
    linger.arrived(source, 1, 100, now);
    linger.arrived(Source::Reserved, 1, 100, now);
    linger.left(2, 200, now);
    linger.answered(&[(source, 1), (Source::Reserved, 1)], Duration::ZERO, now);
    linger.arrived(source, 1, 100, now);
    assert_eq!(linger.until(now), None);
}

#[test]
fn a_deferred_command_leaves_with_the_next_or_after_a_while() {
    let (mut linger, now) = (Linger::default(), Instant::now());
    linger.left(0, 0, now);
    linger.arrived(Source::Deferred, 1, 100, now);
    linger.arrived(Source::Deferred, 2, 100, now + SPACING);
    assert_eq!(linger.until(now + SPACING), Some(now + DEFERRAL));
    assert_eq!(linger.until(now + DEFERRAL), None);
    linger.arrived(waiting(1, 1)[0].source(), 1, 100, now);
    assert_eq!(linger.until(now), None, "it is not even spaced");
}

#[test]
fn silent_clients_are_forgotten() {
    let known = run(600, at_own_pace(50_000, 1_000)).known_clients;
    assert!((1..300).contains(&known), "{known}");
}

#[test]
fn a_full_entry_does_not_wait() {
    let (mut linger, now) = (Linger::default(), Instant::now());
    (0..10).for_each(|_| linger.arrived(Source::Urgent(None), 1, 100, now));
    linger.left(9, 900, now);
    assert!(linger.until(now).is_some());
    linger.arrived(Source::Urgent(None), 1, ENTRY_BYTES, now);
    assert_eq!(linger.until(now), None);
    linger.withdrawn(1, ENTRY_BYTES);
    assert!(linger.until(now).is_some());
}

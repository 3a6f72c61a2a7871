//! Hand-offs between the broker's tasks and threads, in many interleavings: at each access to shared state, a seed
//! decides which thread continues. The tested code is the broker's own, with shuttle's atomics in place of the standard
//! library's. Each test also runs with planted mistakes that must be detected. The hand-offs of the store are in
//! `broker/storage/store/src/interleavings_tests.rs`.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a test program: whatever is not as expected ends it"
)]

#[path = "../broker/replication/replica/src/checkpoint/jobs.rs"]
mod jobs;

/// The synchronization primitives that `jobs` uses.
use shuttle::sync;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize as Count, Ordering};

use shuttle::{future::block_on, thread};

use jobs::{Inbox, Jobs, Pending};

/// Interleavings per program.
const ORDERS: usize = 3_000;
const SEED: u64 = 1;
/// Jobs that are submitted; those that find no room are dropped.
const JOBS: usize = 7;
/// The work of this job ends half way.
const FAILING: usize = 2;

/// The replaceable parts of the hand-off, in which mistakes are planted.
#[derive(Clone, Copy)]
struct Parts {
    is_idle: fn(&Jobs<usize>) -> bool,
    /// Carries out one job with the given work, which returns whether it succeeded.
    carry_out: fn(Pending, &dyn Fn() -> bool),
}

/// The parts as the checkpoint writer uses them.
const REAL: Parts = Parts {
    is_idle: |jobs| jobs.is_idle(),
    carry_out: |pending, work| {
        work();
        drop(pending);
    },
};

/// Counters kept outside of the code under test.
#[derive(Default)]
struct Seen {
    under_way: Count,
    done: Count,
}

/// Carries out jobs, which must arrive in order; returns their number.
fn write(parts: Parts, mut inbox: Inbox<usize>, seen: &Seen) -> usize {
    block_on(async {
        let mut last = None;
        while let Some((job, pending)) = inbox.next().await {
            assert!(last < Some(job), "in their order, each once");
            last = Some(job);
            (parts.carry_out)(pending, &|| {
                let others = seen.under_way.fetch_add(1, Ordering::SeqCst);
                assert_eq!(others, 0, "one at a time");
                // The work runs on another thread, like that of a checkpoint.
                thread::spawn(thread::yield_now).join().unwrap();
                seen.under_way.fetch_sub(1, Ordering::SeqCst);
                seen.done.fetch_add(1, Ordering::SeqCst);
                job != FAILING
            });
        }
        seen.done.load(Ordering::SeqCst)
    })
}

fn program(parts: Parts) {
    let seen = Arc::new(Seen::default());
    let (jobs, inbox) = jobs::jobs();
    let by = Arc::clone(&seen);
    let writing = thread::spawn(move || write(parts, inbox, &by));
    let mut submitted = 0;
    for job in 0..JOBS {
        if jobs.has_room() {
            jobs.submit(job).expect("there is room");
            submitted += 1;
        }
        thread::yield_now();
        // No other thread submits jobs, so an idle queue stays idle.
        if (parts.is_idle)(&jobs) {
            assert_eq!(
                seen.done.load(Ordering::SeqCst),
                submitted,
                "told too early"
            );
        }
    }
    // The end of the last job must be reported, or this loop would never finish.
    let mut looks = 0;
    while !(parts.is_idle)(&jobs) {
        looks += 1;
        assert!(looks < 1_000, "the end of a job is never told");
        thread::yield_now();
    }
    drop(jobs);
    assert_eq!(writing.join().unwrap(), submitted, "each is done");
}

fn try_orders(parts: Parts) {
    shuttle::check_random_with_seed(move || program(parts), SEED, ORDERS);
}

/// Checks that some interleaving reveals the mistake.
fn is_refuted(mistake: &str, parts: Parts) {
    let run = catch_unwind(AssertUnwindSafe(|| try_orders(parts)));
    assert!(run.is_err(), "{mistake}: no order shows it");
}

#[test]
fn one_checkpoint_is_written_at_a_time_and_its_end_is_always_told() {
    try_orders(REAL);
}

#[test]
fn a_writer_that_is_gone_gives_jobs_back_and_nothing_is_pending() {
    let gone = || {
        let (jobs, inbox) = jobs::jobs();
        let ends = thread::spawn(move || drop(inbox));
        let given = (0..3).filter(|job| jobs.submit(*job).is_err()).count();
        ends.join().unwrap();
        assert_eq!(jobs.submit(3), Err(3));
        // A job that was accepted and never carried out stays counted; one that was returned does not.
        assert_eq!(jobs.is_idle(), given == 3);
    };
    shuttle::check_random_with_seed(gone, SEED, ORDERS);
}

#[test]
fn mistakes_are_refuted() {
    let waiting = Parts {
        is_idle: |jobs| jobs.queue.capacity() == jobs.queue.max_capacity(),
        ..REAL
    };
    is_refuted("what is under way does not count", waiting);
    let early = Parts {
        carry_out: |pending, work| {
            drop(pending);
            work();
        },
        ..REAL
    };
    is_refuted("told before it is written", early);
    let silent = Parts {
        carry_out: |pending, work| match work() {
            true => drop(pending),
            false => {
                Box::leak(Box::new(pending));
            }
        },
        ..REAL
    };
    is_refuted("told only when it went well", silent);
}

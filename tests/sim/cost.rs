//! Detects expensive work in simulated time, in which computing takes no time. Work in proportion to data shows in the
//! memory it allocates: an allocator reports it ([`note`]), and one turn of a task may not allocate more than
//! [`TURN_BYTES_MAX`]. Disk operations are reported where they happen ([`disk`]). Both are allowed on broker threads
//! that may block, which the broker announces with `Simulation::aside`.
//!
//! A turn is one poll of a task, or several between which it did not yield: [`watched`] runs when it does. A turn
//! also ends where a real process would wait for a thread that may block ([`end_turn`]). Equal runs have equal turns.

use std::{
    backtrace::Backtrace,
    cell::{Cell, RefCell},
    collections::BTreeMap,
    future::poll_fn,
    path::Path,
    pin::pin,
    task::Waker,
};

use tokio::task::{Id, try_id};

use super::faults::Operation;

/// Maximum memory that one turn of a task may allocate, freed or not. Filling more takes a few ms, a noticeable part of
/// a heartbeat interval. Unit: bytes.
pub const TURN_BYTES_MAX: usize = 12 << 20;
/// Granularity at which allocations are attributed to a task; looking up the current task for less is not worth it.
/// Unit: bytes.
const GRAIN_BYTES: usize = 64 << 10;
/// Code locations that a finding names, innermost first.
const FRAMES: usize = 6;
/// Parts of the paths that count as such locations.
const PLACES: [&str; 2] = ["broker/", "openraft-"];

/// Exceptions: a code location and the reason why it is allowed. The dev profile has line tables for their crates.
const ALLOWED: [(&str, &str); 2] = [
    (
        "store/src/tail.rs",
        "the ring of what was appended last doubles, once for each size: 10 MB moved",
    ),
    (
        "store/src/flush_queue.rs",
        "the same of the queue before the flusher, behind a slow disk",
    ),
];

thread_local! {
    /// Wakes [`watched`].
    static WATCHER: RefCell<Option<Waker>> = const { RefCell::new(None) };
    static NOW: Now = const { Now::new() };
    /// First finding of each kind, and the number of its occurrences.
    static FOUND: RefCell<BTreeMap<String, (String, u64)>> = const { RefCell::new(BTreeMap::new()) };
}

/// State of the current thread. It has no destructor, so an allocator can use it.
struct Now {
    in_process: Cell<bool>,
    aside: Cell<u32>,
    /// Whether this module is working itself, which is not counted.
    is_counting: Cell<bool>,
    /// Bytes allocated since the last attribution to a task.
    taken: Cell<usize>,
    task: Cell<Option<Id>>,
    of_turn: Cell<usize>,
    /// Whether the current turn has an exception.
    is_excused: Cell<bool>,
    /// Largest turn so far.
    most: Cell<usize>,
}

impl Now {
    const fn new() -> Self {
        Self {
            in_process: Cell::new(false),
            aside: Cell::new(0),
            is_counting: Cell::new(false),
            taken: Cell::new(0),
            task: Cell::new(None),
            of_turn: Cell::new(0),
            is_excused: Cell::new(false),
            most: Cell::new(0),
        }
    }

    fn counts(&self) -> bool {
        self.in_process.get() && self.aside.get() == 0 && !self.is_counting.get()
    }

    fn take(&self, bytes: usize) {
        let taken = self.taken.get() + bytes;
        self.taken.set(taken);
        if taken < GRAIN_BYTES {
            return;
        }
        self.taken.set(0);
        self.is_counting.set(true);
        let task = try_id();
        let before = match self.task.replace(task) == task {
            true => self.of_turn.get(),
            false => {
                self.is_excused.set(false);
                0
            }
        };
        let sum = before + taken;
        self.of_turn.set(sum);
        if before <= TURN_BYTES_MAX && sum > TURN_BYTES_MAX {
            // The code that exceeds the limit is most likely what allocated the memory.
            let by = frames();
            let allowed = ALLOWED.iter().any(|(place, _)| by.contains(place));
            self.is_excused.set(allowed);
            if !allowed {
                find(by.clone(), || {
                    format!(
                        "V10: one turn of a task takes more than {TURN_BYTES_MAX} bytes, {taken} of them last: {by}"
                    )
                });
            }
        }
        if !self.is_excused.get() {
            self.most.set(self.most.get().max(sum));
        }
        WATCHER.with_borrow(|watcher| {
            if let Some(watcher) = watcher {
                watcher.wake_by_ref();
            }
        });
        self.is_counting.set(false);
    }
}

/// Marks a running process until it is dropped.
#[derive(Debug)]
pub struct Step(());

/// Starts a step of a process. Its work is checked until the result is dropped.
pub fn step() -> Step {
    NOW.with(|now| {
        now.in_process.set(true);
        now.taken.set(0);
        now.of_turn.set(0);
    });
    Step(())
}

impl Drop for Step {
    fn drop(&mut self) {
        NOW.with(|now| now.in_process.set(false));
        WATCHER.take();
    }
}

/// Wraps the main future of a process. An allocating task wakes it, so it is polled before that task is polled again,
/// which starts a new turn.
pub async fn watched<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    poll_fn(|context| {
        NOW.with(|now| {
            now.is_counting.set(true);
            WATCHER.set(Some(context.waker().clone()));
            now.is_counting.set(false);
        });
        end_turn();
        future.as_mut().poll(context)
    })
    .await
}

/// Counts further allocations of the current task as a new turn.
pub fn end_turn() {
    NOW.with(|now| {
        now.task.set(None);
        now.taken.set(0);
    });
}

/// Marks the beginning or end of work that is done on a thread that may block, or outside of the process.
pub fn aside(begins: bool) {
    NOW.with(|now| match begins {
        true => now.aside.set(now.aside.get() + 1),
        false => now.aside.set(now.aside.get() - 1),
    });
}

/// Ends such work when dropped.
#[derive(Debug)]
pub struct Aside(());

impl Drop for Aside {
    fn drop(&mut self) {
        aside(false);
    }
}

/// Reports an allocation.
pub fn note(bytes: usize) {
    // A thread that ends still allocates after this value is gone.
    let _ = NOW.try_with(|now| {
        if now.counts() {
            now.take(bytes);
        }
    });
}

/// Reports a disk operation. The simulation's own cost of it is not counted.
pub(super) fn disk(operation: Operation, path: &Path) -> Aside {
    NOW.with(|now| {
        if now.counts() && try_id().is_some() {
            now.is_counting.set(true);
            let by = frames();
            if !ALLOWED.iter().any(|(place, _)| by.contains(place)) {
                let path = path.display();
                let kind = format!("{operation:?} {by}");
                find(kind, || {
                    format!("V10: disk work on an async thread: {operation:?} of {path}: {by}")
                });
            }
            now.is_counting.set(false);
        }
    });
    aside(true);
    Aside(())
}

fn find(kind: String, text: impl FnOnce() -> String) {
    FOUND.with_borrow_mut(|found| found.entry(kind).or_insert_with(|| (text(), 0)).1 += 1);
}

/// Returns the places of the broker and openraft on the stack, innermost first.
fn frames() -> String {
    places(&Backtrace::force_capture().to_string())
}

/// Names a frame by its file and line, or by its function if its crate has no line tables.
fn places(trace: &str) -> String {
    let mut lines = trace.lines().map(str::trim).peekable();
    let mut ours = Vec::new();
    while let Some(function) = lines.next() {
        ours.extend(match lines.next_if(|line| line.starts_with("at ")) {
            Some(file) => (PLACES.iter()).find_map(|part| Some(&file[file.find(part)?..])),
            None => (function.split_once(": ").map(|(_, name)| name))
                .filter(|name| name.contains("raftmq") && !name.contains(env!("CARGO_CRATE_NAME"))),
        });
    }
    ours.dedup();
    ours.truncate(FRAMES);
    ours.join(" < ")
}

/// Returns the findings, and the size of the largest turn.
pub fn take_found() -> (Vec<String>, usize) {
    let found = FOUND.take().into_values();
    let found = found.map(|(text, times)| format!("{text} ({times} times)"));
    (found.collect(), NOW.with(|now| now.most.take()))
}

#[cfg(test)]
mod tests {
    use raftmq_store::Disk;

    use super::*;
    use crate::disk::SimDisk;

    /// Returns the findings when a task does `work`.
    fn found_of(work: impl Future<Output = ()> + Send + 'static) -> (Vec<String>, usize) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let _step = step();
        runtime.block_on(watched(async { tokio::spawn(work).await.unwrap() }));
        take_found()
    }

    #[test]
    fn a_frame_without_a_line_is_named_by_its_function() {
        let trace = "0: raftmq_simulated_disk::cost::note
                     1: alloc::vec::Vec::push
                          at /rustc/library/alloc/src/vec.rs:1:1
                     2: raftmq_store::tail::Tail::push
                          at ./broker/storage/store/src/tail.rs:7:9
                     3: raftmq_produce::sending::send
                     4: tokio::runtime::task::poll";
        let named = "broker/storage/store/src/tail.rs:7:9 < raftmq_produce::sending::send";
        assert_eq!(places(trace), named);
    }

    #[test]
    fn disk_work_of_a_task_is_found_and_of_a_thread_is_not() {
        let write = || {
            let file = SimDisk::default().create(Path::new("/a")).unwrap();
            file.write_all_at(b"1", 0).unwrap();
        };
        let (found, _) = found_of(async move { write() });
        assert!(
            found.iter().any(|text| text.contains("Write of /a")),
            "{found:?}"
        );
        let (found, _) = found_of(async move {
            aside(true);
            write();
            aside(false);
        });
        assert_eq!(found, Vec::<String>::new());
        write();
        assert_eq!(take_found().0, Vec::<String>::new(), "no process runs");
    }

    #[test]
    fn a_turn_that_takes_much_memory_is_found_and_many_that_take_little_are_not() {
        let (found, most) = found_of(async { note(TURN_BYTES_MAX + GRAIN_BYTES) });
        assert_eq!((found.len(), most), (1, TURN_BYTES_MAX + GRAIN_BYTES));
        let in_parts = async { (0..100).for_each(|_| note(TURN_BYTES_MAX / 64)) };
        assert_eq!(found_of(in_parts).0.len(), 1);
        let aside_of_it = async {
            aside(true);
            note(2 * TURN_BYTES_MAX);
            aside(false);
        };
        assert_eq!(found_of(aside_of_it), (Vec::new(), 0));
        let others = async {
            for _ in 0..100 {
                note(TURN_BYTES_MAX / 2);
                tokio::task::yield_now().await;
            }
        };
        assert_eq!(found_of(others), (Vec::new(), TURN_BYTES_MAX / 2));
        let between_reads = async {
            for _ in 0..100 {
                note(TURN_BYTES_MAX / 2);
                end_turn();
            }
        };
        assert_eq!(found_of(between_reads), (Vec::new(), TURN_BYTES_MAX / 2));
    }
}

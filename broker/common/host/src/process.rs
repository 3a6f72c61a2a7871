//! Threads, random numbers, memory and the exit of a process. A simulation replaces all of them;
//! many processes then share one thread, and one seed determines everything.

use std::{
    any::Any,
    cell::RefCell,
    hash::{BuildHasher, RandomState},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use raftmq_store::{EntryKind, LogId};
use tokio::{
    task::{JoinError, JoinHandle, spawn_blocking},
    time::sleep,
};

use crate::{bucket::Bucket, log_output, memory};

/// Replaces the operating system of a simulated process.
pub trait Simulation {
    /// Returns the next random number.
    fn number(&self) -> u64;

    /// Returns how long the disk takes for the current operation.
    fn disk_pause(&self) -> Duration;

    /// Reports that work begins or ends that has a thread of its own outside of a simulation.
    fn aside(&self, begins: bool);

    /// Reports that the current task yields here outside of a simulation.
    fn end_turn(&self);

    /// Ends the process. Nothing that it does from now on may have an effect.
    fn end_process(&self, reason: &str);

    /// Returns the size of the parts in which a snapshot is sent, unless it is the default. Unit: bytes.
    fn snapshot_part_bytes(&self) -> Option<usize>;

    /// Reports that the process has applied an entry.
    fn applied(&self, entry: AppliedEntry<'_>);

    /// Reports that entries of one leader, from the first to the last id, are stored as an
    /// acknowledgement requires: the process may acknowledge them from now on.
    fn acknowledgeable(&self, first: LogId, last: LogId);

    /// Returns the bucket that every URL of an archive leads to.
    fn bucket(&self) -> Option<Arc<dyn Bucket>>;
}

/// An entry as applied by the state machine.
#[derive(Debug, Clone, Copy)]
pub struct AppliedEntry<'a> {
    /// Index in the log.
    pub index: u64,
    /// Term of the leader that appended it.
    pub term: u64,
    pub kind: EntryKind,
    /// Commands, or the membership as JSON; empty in a blank entry.
    pub payload: &'a [u8],
    /// Address of the payload in the log; 0 when the state machine does not get it.
    pub physical_offset: u64,
}

/// Memory that a simulated process may use. Unit: bytes.
const SIMULATED_MEMORY_BYTES: u64 = 4 << 30;

thread_local! {
    static SIMULATION: RefCell<Option<Rc<dyn Simulation>>> = const { RefCell::new(None) };
}

/// Runs `work` as part of a simulated process; its tasks must stay on this thread.
pub fn simulate<T>(simulation: Rc<dyn Simulation>, work: impl FnOnce() -> T) -> T {
    struct Restore(Option<Rc<dyn Simulation>>);
    impl Drop for Restore {
        fn drop(&mut self) {
            SIMULATION.set(self.0.take());
        }
    }
    let _restore = Restore(SIMULATION.replace(Some(simulation)));
    work()
}

/// Calls `ask` with the simulation that this thread runs, if there is one.
pub fn simulated<T>(ask: impl FnOnce(&dyn Simulation) -> T) -> Option<T> {
    let simulation = SIMULATION.with_borrow(Option::clone)?;
    Some(ask(&*simulation))
}

/// Returns whether this thread runs a simulation. It is then the only thread.
pub fn is_simulated() -> bool {
    SIMULATION.with_borrow(Option::is_some)
}

/// Runs work that blocks on the disk on a thread for blocking work.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    match simulated(|simulation| simulation.disk_pause()) {
        None => {
            let work = move || -> Box<dyn Any + Send> { Box::new(work()) };
            let done = spawn_work(Box::new(work)).await?;
            Ok(*done.downcast::<T>().expect("the work gives what it says"))
        }
        Some(pause) => {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            simulated(|simulation| simulation.end_turn());
            Ok(aside(work))
        }
    }
}

/// Work with its type erased: spawning a task takes dozens of functions, which would be compiled for each type.
type Work = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

fn spawn_work(work: Work) -> JoinHandle<Box<dyn Any + Send>> {
    spawn_blocking(work)
}

/// Runs work that stands for a thread of its own, and may therefore block and compute for long.
pub fn aside<T>(work: impl FnOnce() -> T) -> T {
    struct End;
    impl Drop for End {
        fn drop(&mut self) {
            simulated(|simulation| simulation.aside(false));
        }
    }
    simulated(|simulation| simulation.aside(true));
    let _end = End;
    work()
}

/// Returns the memory that this process may use. Unit: bytes.
pub fn memory_bytes() -> u64 {
    // A simulation must not depend on the machine that runs it.
    simulated(|_| SIMULATED_MEMORY_BYTES).unwrap_or_else(memory::of_this_machine)
}

/// Returns the memory that another process of this machine may use. Unit: bytes.
pub fn memory_bytes_of(pid: u32) -> u64 {
    memory::of_process(pid)
}

/// Returns a number that cannot be guessed. The standard library seeds its hashes with random
/// numbers of the system, so that a crate such as `getrandom` would add nothing.
pub fn random_number() -> u64 {
    simulated(|simulation| simulation.number()).unwrap_or_else(|| RandomState::new().hash_one(0_u8))
}

/// Returns 128 random bits as hexadecimal digits, unique in practice.
#[must_use]
pub fn random_id() -> String {
    format!("{:016x}{:016x}", random_number(), random_number())
}

/// Ends the process at once: what it has in memory must not reach the disk or the network any more.
pub fn end_process(reason: &str) {
    if simulated(|simulation| simulation.end_process(reason)).is_none() {
        log_output::flush();
        std::process::abort();
    }
}

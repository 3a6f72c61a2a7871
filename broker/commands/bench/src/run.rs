//! One run: the clock and counters that all threads share, the threads with their connections, the progress lines, and
//! the end.

use std::cell::RefCell;
use std::io::Write as _;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::{LocalBoxFuture, join_all};
use tokio::sync::oneshot;
use tokio::task::LocalSet;

use super::BenchError;
use super::args::{CommonArgs, WatchedProcess};
use super::process::Usage;
use super::report::ProcessUse;
use super::schedule::{Schedule, nanos};
use super::stamp;
use super::stats::{Failure, Live, Tally};
use raftmq_cli::refusal_advice;
use raftmq_client::{ClientError, Connection, Connector, Place};
use raftmq_host::clock::SystemClock;
use raftmq_host::terminal;
use raftmq_remoting::{RemotingCommand, ResponseCode};

/// Minimum pause before retrying after a failure, so that a broker that refuses everything is not asked in a busy loop.
/// Short compared with an election.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(10);

/// What each connection adds to the pause: together they try at most 1000 times a second, and leave the processor to
/// the brokers that elect a leader.
const RETRY_PAUSE_STEP: Duration = Duration::from_millis(1);

/// How often the progress bar is redrawn.
const BAR_PAUSE: Duration = Duration::from_millis(250);

/// How often a connection checks for timed-out requests and for the end of the run.
pub(crate) const TICK: Duration = Duration::from_millis(50);

/// State shared by all connections of a run.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) connector: Connector,
    pub clock: SystemClock,
    pub live: Live,
    /// Requests that started before this moment are not measured. Unit: ns since the start.
    pub(crate) measured_from_ns: u64,
    /// Pause of a connection before it retries after a failure.
    pub(crate) retry_pause: Duration,
    /// Those that had a leader at the start. A broker that was named by its address has an empty name.
    pub(crate) broker_names: Vec<String>,
    /// Why the brokers did not let the run begin.
    denial: OnceLock<String>,
    started: Instant,
    /// The same moment. Unit: µs since 1970.
    started_us: u64,
    /// End of the run by time. Unit: ns since the start.
    end_ns: u64,
    stop: Arc<AtomicBool>,
}

impl Run {
    pub(crate) fn start(connector: Connector, common: &CommonArgs, places: &[Place]) -> Self {
        Self {
            connector,
            broker_names: Vec::from_iter(places.iter().map(|place| place.broker_name.clone())),
            denial: OnceLock::new(),
            clock: SystemClock,
            live: Live::default(),
            measured_from_ns: nanos(common.warmup()),
            retry_pause: RETRY_PAUSE_MIN.max(RETRY_PAUSE_STEP * common.connections),
            started: Instant::now(),
            started_us: SystemClock.now_us(),
            end_ns: common.duration().map_or(u64::MAX, nanos),
            stop: Arc::new(AtomicBool::new(false)),
        }
    }

    /// Returns the time since the start. Unit: ns.
    pub(crate) fn now_ns(&self) -> u64 {
        nanos(self.started.elapsed())
    }

    /// Converts a time since the start to µs since 1970.
    pub(crate) fn wall_us(&self, since_start_ns: u64) -> u64 {
        self.started_us + since_start_ns / 1000
    }

    /// Records and returns the age of a message that arrives now, if it has a stamp and the warm-up is over. Unit: ns.
    pub(crate) fn note_arrival(&self, body: &[u8], tally: &mut Tally) -> Option<u64> {
        let due_us = stamp::read(body)?;
        let at_ns = self.now_ns().checked_sub(self.measured_from_ns)?;
        let age_ns = self
            .clock
            .now_us()
            .saturating_sub(due_us)
            .saturating_mul(1000);
        tally.record_age(at_ns, age_ns);
        Some(age_ns)
    }

    /// Whether new requests may no longer be started.
    pub(crate) fn is_over(&self, now_ns: u64) -> bool {
        now_ns >= self.end_ns || self.stop.load(Ordering::Relaxed)
    }

    /// Ends the run: no new request is started, those in flight may finish.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Ends a run that has had no success, and cannot have any with its credentials or its TLS settings.
    pub(crate) fn note_error(&self, error: &ClientError) {
        let advice = refusal_advice(error);
        if error.is_mismatch() || !advice.is_empty() {
            self.deny(format!("{error}{advice}"));
        }
    }

    /// Ends the run with this error, unless it has had a success.
    pub(crate) fn deny(&self, why: String) {
        if self.live.counts().0 == 0 {
            self.denial.get_or_init(|| why);
            self.stop();
        }
    }

    /// Like [`Self::note_error`], for any answer.
    pub(crate) fn note_answer(&self, answer: &RemotingCommand) {
        let code = ResponseCode(answer.code);
        if code == ResponseCode::NO_PERMISSION {
            self.note_error(&ClientError::Answer {
                address: "the broker".to_owned(),
                code,
                remark: answer.remark.clone().unwrap_or_default(),
            });
        }
    }

    /// Fails if [`Self::note_error`] has ended the run.
    pub(crate) fn check_admitted(&self) -> Result<(), BenchError> {
        self.denial
            .get()
            .map_or(Ok(()), |why| Err(BenchError::Denied(why.clone())))
    }

    /// Counts a request that has failed.
    pub(crate) fn fail(&self, failure: Failure, tally: &mut Tally) {
        self.live.fail();
        tally.fail(failure);
        tally.last_failure_ns = self.now_ns().min(self.end_ns);
    }

    /// Counts an attempt to connect that has failed.
    pub(crate) fn note_vain_attempt(&self, error: &ClientError, tally: &mut Tally) {
        self.note_error(error);
        tally.vain_attempts += 1;
        tally.last_failure_ns = self.now_ns().min(self.end_ns);
    }

    /// Returns the broker name of a connection. It does not depend on which names have a leader now.
    pub(crate) fn broker_name(&self, connection: usize) -> &str {
        &self.broker_names[connection % self.broker_names.len()]
    }

    /// Connects to the leader that was found. Without one, counts the failed attempt and pauses before returning.
    pub(crate) async fn reach(
        &self,
        found: Result<Place, ClientError>,
        tally: &RefCell<Tally>,
    ) -> Option<(Place, Connection)> {
        let reached = async {
            let place = found?;
            let connection = self.connector.open(&place.address).await?;
            Ok::<_, ClientError>((place, connection))
        };
        match reached.await {
            Ok(reached) => return Some(reached),
            Err(error) => self.note_vain_attempt(&error, &mut tally.borrow_mut()),
        }
        tokio::time::sleep(self.retry_pause).await;
        None
    }

    /// Returns how many messages of an open-loop run `connection` should have sent by now, or by the end.
    pub(crate) fn due_share(&self, schedule: Schedule, connection: usize) -> u64 {
        let due = schedule.due_before(self.now_ns().min(self.end_ns));
        let before = connection as u64;
        due.saturating_sub(before).div_ceil(schedule.connections)
    }

    /// Starts the thread that wakes the connections of an open-loop run.
    pub(crate) fn start_pacer(
        &self,
        schedule: Schedule,
        wakers: Vec<Arc<tokio::sync::Notify>>,
    ) -> Result<(), BenchError> {
        let (started, stop) = (self.started, self.stop.clone());
        let pacer = move || super::schedule::pace(schedule, started, &wakers, &stop);
        spawn("bench-pacer", pacer)
    }
}

/// Returns the connections of one thread, by their number in the run.
pub(crate) fn connections_of(thread: u32, threads: u32, connections: u32) -> Vec<usize> {
    (thread..connections)
        .step_by(threads as usize)
        .map(|index| index as usize)
        .collect()
}

/// Runs connections on a thread with its own runtime; the receiver gets their counts. `connections` is called on that
/// thread, so the futures it creates need not be `Send`.
pub(crate) fn on_thread(
    connections: impl FnOnce(Rc<RefCell<Tally>>) -> Vec<LocalBoxFuture<'static, ()>> + Send + 'static,
) -> Result<oneshot::Receiver<Tally>, BenchError> {
    let (sender, receiver) = oneshot::channel();
    let thread = move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.expect("a runtime needs no more than a few file descriptors");
        let local = LocalSet::new();
        let tally = Rc::new(RefCell::new(Tally::new()));
        let tasks = connections(tally.clone()).into_iter();
        let tasks: Vec<_> = tasks.map(|task| local.spawn_local(task)).collect();
        local.block_on(&runtime, join_all(tasks));
        // The receiver is gone only when the run was abandoned.
        let _ = sender.send(tally.replace(Tally::new()));
    };
    spawn("bench", thread)?;
    Ok(receiver)
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), BenchError> {
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(work).map(drop).map_err(BenchError::Thread)
}

/// The measurements of a run.
#[derive(Debug)]
pub(crate) struct Measured {
    pub tally: Tally,
    /// From the end of the warm-up to the last success or failure. Unit: seconds.
    pub seconds: f64,
    /// Whether every connection was done before the time was up or Ctrl-C; `None` if `--messages` has ended the run.
    pub is_complete: Option<bool>,
    pub processes: Vec<ProcessUse>,
}

/// Waits for all threads; prints progress, samples processes, ends the run on Ctrl-C.
pub(crate) async fn observe(
    run: &Run,
    common: &CommonArgs,
    threads: Vec<oneshot::Receiver<Tally>>,
) -> Result<Measured, BenchError> {
    let mut watched = vec![WatchedProcess {
        name: "generator".to_owned(),
        pid: std::process::id(),
    }];
    watched.extend(common.pid.iter().cloned());
    let sample = || {
        watched
            .iter()
            .map(|process| Usage::of(process.pid))
            .collect::<Vec<_>>()
    };
    let merged = async {
        let mut merged = Tally::new();
        for thread in threads {
            merged.merge(&thread.await.map_err(|_| BenchError::ThreadDied)?);
        }
        Ok::<_, BenchError>(merged)
    };
    tokio::pin!(merged);
    let mut before = sample();
    let warmup = tokio::time::sleep(common.warmup());
    tokio::pin!(warmup);
    let mut warming_up = !common.warmup().is_zero();
    let mut progress = Progress::new(common);
    let tally = loop {
        tokio::select! { biased;
            tally = &mut merged => break tally?,
            () = &mut warmup, if warming_up => {
                before = sample();
                warming_up = false;
            }
            () = progress.wait() => progress.print(run),
            () = progress.wait_for_bar() => progress.move_bar(run),
            interrupted = tokio::signal::ctrl_c() => {
                interrupted.map_err(BenchError::Signal)?;
                run.stop();
            }
        }
    };
    let has_enough = (common.messages).is_some_and(|wanted| run.live.counts().0 >= wanted);
    let is_complete = (!has_enough).then(|| !run.is_over(run.now_ns()));
    run.stop();
    let after = sample();
    let from_ns = run.measured_from_ns;
    let used_seconds = run.now_ns().saturating_sub(from_ns) as f64 / 1e9;
    let uses = watched.iter().zip(before).zip(after);
    let processes = uses
        .map(|((process, before), after)| {
            ProcessUse::between(&process.name, process.pid, before, after, used_seconds)
        })
        .collect();
    let until_ns = tally.last_success_ns.max(tally.last_failure_ns);
    Ok(Measured {
        seconds: until_ns.saturating_sub(from_ns) as f64 / 1e9,
        is_complete,
        tally,
        processes,
    })
}

/// The progress lines on standard error, with a bar below them on a terminal.
struct Progress {
    interval: Option<Duration>,
    printed: tokio::time::Instant,
    messages: u64,
    bar: terminal::Progress,
    moved: tokio::time::Instant,
    /// Length of the run, by time and by messages; whichever is reached first ends it.
    length: (Option<Duration>, Option<u64>),
}

impl Progress {
    fn new(common: &CommonArgs) -> Self {
        let seconds = common.interval;
        let now = tokio::time::Instant::now();
        Self {
            interval: (seconds > 0).then(|| Duration::from_secs(seconds)),
            printed: now,
            messages: 0,
            bar: terminal::Progress::new(seconds > 0),
            moved: now,
            length: (common.duration(), common.messages),
        }
    }

    async fn wait(&self) {
        match self.interval {
            Some(interval) => tokio::time::sleep_until(self.printed + interval).await,
            None => std::future::pending().await,
        }
    }

    async fn wait_for_bar(&self) {
        if !self.bar.is_possible() {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep_until(self.moved + BAR_PAUSE).await;
    }

    fn print(&mut self, run: &Run) {
        let (messages, failures) = run.live.counts();
        let seconds = self.printed.elapsed().as_secs_f64();
        let rate = (messages - self.messages) as f64 / seconds;
        self.bar.clear();
        let _ = writeln!(
            std::io::stderr(),
            "{:>6.0} s  {rate:>9.0} messages/s  {messages} in all, {failures} failed",
            run.now_ns() as f64 / 1e9
        );
        self.printed = tokio::time::Instant::now();
        self.messages = messages;
    }

    fn move_bar(&mut self, run: &Run) {
        self.moved = tokio::time::Instant::now();
        let (messages, _) = run.live.counts();
        let passed = Duration::from_nanos(run.now_ns());
        let part = part_done(self.length, passed, messages);
        self.bar.show(part, || format!("{messages} messages"));
    }
}

/// Returns the completed fraction of a run, from 0 to 1.
fn part_done(length: (Option<Duration>, Option<u64>), passed: Duration, messages: u64) -> f64 {
    let by_time = length.0.map(|all| passed.as_secs_f64() / all.as_secs_f64());
    let by_count = length.1.map(|all| messages as f64 / all as f64);
    by_time.unwrap_or(0.0).max(by_count.unwrap_or(0.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_ends_a_run_tells_how_far_it_is() {
        let second = Duration::from_secs(1);
        assert_eq!(part_done((Some(4 * second), None), second, 7), 0.25);
        assert_eq!(part_done((None, Some(14)), second, 7), 0.5);
        assert_eq!(part_done((Some(4 * second), Some(14)), second, 7), 0.5);
    }
}

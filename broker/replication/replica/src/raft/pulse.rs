//! When something was last alive: Raft itself, probed by a task, or the leader, by its heartbeats.
//! Any thread may read how long ago that was. Also measures how late the timers of Raft's thread
//! are: a node that is delayed itself cannot tell that a leader is silent.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    runtime::Handle,
    time::{Instant, sleep, sleep_until},
};

use super::election_pace::ElectionPace;
use crate::config::RaftConfig;

/// Time since the newest beat.
#[derive(Clone, Debug)]
pub(crate) struct Pulse {
    origin: Instant,
    /// When the newest beat was. Unit: ms since `origin`.
    beat_ms: Arc<AtomicU64>,
}

impl Pulse {
    /// Creates a pulse without a probe; it counts from now.
    pub(crate) fn new() -> Self {
        Self {
            origin: Instant::now(),
            beat_ms: Arc::default(),
        }
    }

    /// Calls `probe` on `runtime`, and again `pause` after each answer, until one is false. While a
    /// probe or a thread of the runtime hangs, the age grows.
    pub(crate) fn start<F, A>(runtime: &Handle, pause: Duration, probe: F) -> Self
    where
        F: Fn() -> A + Send + 'static,
        A: Future<Output = bool> + Send,
    {
        let pulse = Self::new();
        let beating = pulse.clone();
        runtime.spawn(async move {
            while probe().await {
                beating.beat();
                sleep(pause).await;
            }
        });
        pulse
    }

    /// Returns the time since the newest beat, or since the start.
    pub(crate) fn age(&self) -> Duration {
        let beat = Duration::from_millis(self.beat_ms.load(Ordering::Relaxed));
        self.origin.elapsed().saturating_sub(beat)
    }

    pub(crate) fn beat(&self) {
        let since = u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.beat_ms.store(since.max(1), Ordering::Relaxed);
    }

    /// Returns whether there was a beat at all.
    pub(super) fn has_beaten(&self) -> bool {
        self.beat_ms.load(Ordering::Relaxed) > 0
    }
}

/// Pause between two measurements of how late a timer is.
const LATENESS_LOOK: Duration = Duration::from_millis(100);
/// How long a late timer counts: at least this, at most twice.
const LATENESS_KEPT: Duration = Duration::from_secs(5);
/// Lateness that is normal on a healthy machine: timers have a resolution of a millisecond.
const LATENESS_CALM: Duration = Duration::from_millis(30);
/// How often the lateness is added to the tolerated silence of a leader. A heartbeat waits several
/// times in a row: at the leader's timer, core and stream, and at this node's stream and core.
const LATENESS_FACTOR: u32 = 8;
/// Longest silence that is tolerated, however late the timers are.
const TOLERATED_SILENCE_MAX: Duration = Duration::from_secs(2);
/// Pause before a silence is believed, so that messages that have arrived are processed first.
const RECEIVE_GRACE: Duration = Duration::from_millis(10);

/// How late timers of Raft's thread were in the last seconds. Everything else on that thread was as late.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lateness {
    /// The worst lateness of the last seconds. Unit: ms.
    worst_ms: Arc<AtomicU64>,
}

impl Lateness {
    /// Measures it on `runtime` from now on, for as long as that runs.
    pub(crate) fn watch(runtime: &Handle) -> Self {
        let lateness = Self::default();
        let watched = lateness.clone();
        runtime.spawn(async move {
            let mut before = 0;
            loop {
                let mut now = 0;
                let begin = Instant::now();
                while begin.elapsed() < LATENESS_KEPT {
                    let due = Instant::now() + LATENESS_LOOK;
                    sleep_until(due).await;
                    let late = u64::try_from(due.elapsed().as_millis()).unwrap_or(u64::MAX);
                    now = late.max(now);
                    watched.worst_ms.store(before.max(now), Ordering::Relaxed);
                }
                before = now;
            }
        });
        lateness
    }

    pub(crate) fn worst(&self) -> Duration {
        Duration::from_millis(self.worst_ms.load(Ordering::Relaxed))
    }
}

/// Decides whether the leader is silent, or this node was too late to hear it.
#[derive(Clone, Debug)]
pub(crate) struct Patience {
    pub heard: Pulse,
    pub(crate) lateness: Lateness,
    pub pace: ElectionPace,
    /// Maximum silence after which an election starts on a healthy machine.
    pub election_timeout: Duration,
}

impl Patience {
    /// Judges by the timers of `runtime` and by the heartbeats that `heard` records.
    pub(crate) fn new(runtime: &Handle, heard: &Pulse, raft: &RaftConfig) -> Self {
        Self {
            heard: heard.clone(),
            lateness: Lateness::watch(runtime),
            pace: ElectionPace::new(Duration::from_millis(raft.election_max_ms)),
            election_timeout: Duration::from_millis(2 * raft.election_max_ms),
        }
    }

    /// Returns how long a leader may be silent before this node stands for election; zero = as long
    /// as Raft says.
    fn borne(&self) -> Duration {
        let late = self.lateness.worst();
        // At the start everything is late, and there is no leader to wait for.
        if late < LATENESS_CALM || !self.heard.has_beaten() {
            return Duration::ZERO;
        }
        let borne = self.election_timeout + late * LATENESS_FACTOR;
        borne.min(TOLERATED_SILENCE_MAX)
    }

    /// Returns whether this node has waited long enough, when Raft is about to start an election.
    pub(crate) async fn is_over(&self) -> bool {
        if self.pace.may_be_won() {
            return false;
        }
        if self.borne().is_zero() {
            return true;
        }
        sleep(RECEIVE_GRACE).await;
        self.heard.age() >= self.borne()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::watch;

    use super::*;

    const PAUSE: Duration = Duration::from_millis(1);
    /// Age at which the tests call it stuck; far above the pause.
    const STUCK: Duration = Duration::from_millis(300);
    /// Longest wait for anything in these tests.
    const PATIENCE: Duration = Duration::from_secs(20);

    fn await_that(condition: impl Fn() -> bool) {
        let end = Instant::now() + PATIENCE;
        while !condition() {
            assert!(Instant::now() < end, "gave up waiting");
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_blocked_thread_ages_the_pulse_until_it_goes_on() {
        let (runtime, _stop) = crate::raft::start_runtime().unwrap();
        let pulse = Pulse::start(&runtime, PAUSE, || async { true });
        let (release, released) = mpsc::channel::<()>();
        runtime.spawn(async move { released.recv() });
        await_that(|| pulse.age() > STUCK);
        release.send(()).unwrap();
        await_that(|| pulse.age() < STUCK);
    }

    #[test]
    fn a_probe_without_an_answer_ages_the_pulse() {
        let (runtime, _stop) = crate::raft::start_runtime().unwrap();
        let hangs = watch::Sender::new(false);
        let watched = hangs.clone();
        let pulse = Pulse::start(&runtime, PAUSE, move || {
            let mut hangs = watched.subscribe();
            async move { hangs.wait_for(|hangs| !hangs).await.is_ok() }
        });
        hangs.send_replace(true);
        await_that(|| pulse.age() > STUCK);
        hangs.send_replace(false);
        await_that(|| pulse.age() < STUCK);
    }

    fn patience(lateness: Lateness) -> Patience {
        Patience {
            heard: Pulse::new(),
            lateness,
            pace: ElectionPace::default(),
            election_timeout: Duration::from_millis(750),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn on_a_machine_that_is_well_nobody_is_more_patient_than_raft() {
        let patience = patience(Lateness::watch(&Handle::current()));
        for _ in 0..100 {
            sleep(Duration::from_millis(33)).await;
            let begin = Instant::now();
            assert!(patience.is_over().await);
            assert!(begin.elapsed().is_zero());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_is_late_itself_bears_a_longer_silence_and_no_longer_than_two_seconds() {
        let patience = patience(Lateness::watch(&Handle::current()));
        sleep(Duration::from_secs(1)).await;
        // Nothing on this thread ran for that long.
        tokio::time::advance(Duration::from_millis(180)).await;
        sleep(LATENESS_LOOK).await;
        assert!(patience.lateness.worst() >= Duration::from_millis(80));
        patience.heard.beat();
        sleep(Duration::from_millis(800)).await;
        assert!(!patience.is_over().await, "it may have been late to hear");
        sleep(Duration::from_millis(1200)).await;
        assert!(patience.is_over().await);
        tokio::time::advance(Duration::from_secs(60)).await;
        sleep(LATENESS_LOOK).await;
        patience.heard.beat();
        sleep(TOLERATED_SILENCE_MAX).await;
        assert!(patience.is_over().await);
        // And back when all is well again.
        sleep(3 * LATENESS_KEPT).await;
        patience.heard.beat();
        assert!(patience.is_over().await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_that_waits_to_be_taken_in_ends_the_silence() {
        let patience = patience(Lateness::default());
        patience.lateness.worst_ms.store(100, Ordering::Relaxed);
        assert!(
            patience.is_over().await,
            "no leader was heard since the start"
        );
        patience.heard.beat();
        sleep(TOLERATED_SILENCE_MAX).await;
        let heard = patience.heard.clone();
        tokio::spawn(async move {
            sleep(RECEIVE_GRACE / 2).await;
            heard.beat();
        });
        assert!(!patience.is_over().await);
    }
}

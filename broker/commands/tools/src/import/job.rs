//! One run of the command for one broker name. Of two runs, the one that has locked the data folder copies, and the other
//! asks it to rehearse and to finish.

use raftmq_state::level::LEVEL_FLOOR;
use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::{join_all, try_join_all};
use raftmq_cli::Moment;
use raftmq_config::BrokerConfig;
use raftmq_host::process::{blocking, random_id};
use raftmq_import::{Import, ImportError, Inventory, Options, Report, Step, Target};
use raftmq_replica::restore::Destination;
use raftmq_store::{RealDisk, Restoring, StoreError};
use tokio::time::sleep;

use super::{
    ImportArgs, claim,
    error::CommandError,
    feed::{self, Feed},
    link,
    output::{logged, say, shown},
    rocketmq::OldBrokers,
    takeover::{Phase, Seal, Takeover, Task},
};

/// Pause between two looks at a log that is followed.
const POLL: Duration = Duration::from_millis(50);
/// Pause between two looks while sends pause.
pub(super) const HURRIED_POLL: Duration = Duration::from_millis(10);
/// Pause before an old master is called again that has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A round that takes longer has left much behind.
const SHORT_ROUND: Duration = Duration::from_secs(1);
/// Pause between two lines that say how far it has come.
const REPORT_PAUSE: Duration = Duration::from_secs(30);

type Progress<'a> = &'a mut dyn FnMut(Step, u64, u64);

pub(super) struct Job<'a> {
    pub(super) args: &'a ImportArgs,
    pub(super) config: &'a BrokerConfig,
    pub(super) options: Options,
    pub(super) old: OldBrokers,
    target: Target,
    receivers: &'a [String],
    /// Those of them that still wait for the log.
    feeds: Vec<Feed>,
    /// Their Raft addresses by node id, if there are several.
    members: BTreeMap<u64, String>,
    /// Present while this process has the lock.
    import: Option<Import>,
    /// Since when the old master fails, and when that was said.
    failing: Option<(Instant, Instant)>,
    /// Since when the copy is behind, without having said so.
    behind: Instant,
}

impl<'a> Job<'a> {
    /// Returns `None` if this import has already started the brokers of `--to`, which are the `receivers`.
    pub(super) async fn prepare(
        args: &'a ImportArgs,
        config: &'a BrokerConfig,
        receivers: &'a [String],
    ) -> Result<Option<Self>, CommandError> {
        let takeover = Takeover::read(&config.store_root)?;
        if takeover
            .as_ref()
            .is_some_and(|begun| begun.is_sent == receivers.is_empty())
        {
            let text = "all runs of one import need --to, or none; to change that, empty the new data folder";
            return Err(CommandError::refused(text));
        }
        let mut job = Self {
            args,
            config,
            options: args.options(config),
            old: OldBrokers::of_import(args, config)?,
            target: Target {
                disk: Arc::new(RealDisk),
                destination: Destination::of(config),
                store_host: config.addresses.leader().parse().ok(),
            },
            receivers,
            feeds: Vec::new(),
            members: BTreeMap::new(),
            import: None,
            failing: None,
            behind: Instant::now(),
        };
        let takeover = takeover.unwrap_or_default();
        if receivers.is_empty() {
            let is_enough = config.raft.feature_level_max >= LEVEL_FLOOR;
            return is_enough.then_some(Some(job)).ok_or(CommandError::Level);
        }
        if takeover.phase == Phase::Imported {
            for address in receivers {
                let mut feed = Feed::connect(args, address).await?;
                if !feed.has_started().await? {
                    job.target.store_host = feed.status().await?.store_host.parse().ok();
                    if job.is_remote() {
                        feed.expect_whole_log();
                    }
                    job.feeds.push(feed);
                }
            }
            return Ok((!job.feeds.is_empty()).then_some(job));
        }
        let opened = feed::open_all(args, &config.broker_name, receivers).await?;
        (job.feeds, job.members, job.target.store_host) = opened;
        if job.is_remote() {
            let config = async { job.old.config(&job.old.master().await?).await };
            match config.await {
                Ok(config) => job.options.delays_ms = config.delays_ms()?,
                // They may be stopped, and nothing more is read.
                Err(_) if takeover.seal == Seal::Done => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Some(job))
    }

    /// Whether RocketMQ is read over the network.
    pub(super) fn is_remote(&self) -> bool {
        self.args.from.is_some()
    }

    /// Whether an earlier run has started one of the new brokers.
    pub(super) fn has_started_some(&self) -> bool {
        self.feeds.len() < self.receivers.len()
    }

    pub(super) fn takeover(&self) -> Result<Takeover, CommandError> {
        Ok(Takeover::read(&self.config.store_root)?.unwrap_or_default())
    }

    pub(super) fn note<T>(
        &self,
        change: impl FnOnce(&mut Takeover) -> T,
    ) -> Result<T, CommandError> {
        Takeover::change(&self.config.store_root, change)
    }

    /// Says something, with the broker name if there may be several.
    fn say(&self, line: impl std::fmt::Display) {
        match self.is_remote() {
            true => say(format_args!("{}: {line}", self.config.broker_name)),
            false => say(line),
        }
    }

    /// Locks the data folder, unless this process has.
    async fn begin(&mut self) -> Result<(), CommandError> {
        if self.import.is_some() {
            return Ok(());
        }
        let (options, target) = (self.options.clone(), self.target.clone());
        self.import = Some(match self.is_remote() {
            true => {
                let master = link::master(&self.old, self.args.bytes_per_second());
                Import::begin_from(master, options, target)?
            }
            false => Import::begin(options, target)?,
        });
        self.note(|takeover| {
            takeover.is_sent = !self.receivers.is_empty();
            takeover.broker_name.clone_from(&self.config.broker_name);
            takeover.receivers = self.receivers.to_vec();
            takeover.request = None;
            // The broker of --to may still get the call that starts it.
            if takeover.phase != Phase::Imported {
                takeover.phase = Phase::Copying;
            }
        })?;
        if self.receivers.is_empty() {
            claim::announce(&self.old, self.config).await;
        }
        Ok(())
    }

    /// Like [`Self::begin`]; returns false if another import has the lock.
    async fn try_begin(&mut self) -> Result<bool, CommandError> {
        match self.begin().await {
            Err(CommandError::Import(ImportError::Store(StoreError::Locked(_))))
                if Takeover::read(&self.config.store_root)?.is_some() =>
            {
                Ok(false)
            }
            begun => begun.map(|()| true),
        }
    }

    /// Takes a step in a thread of its own, and sends what it has written to the new brokers.
    async fn step<T: Send + 'static>(
        &mut self,
        step: impl FnOnce(&mut Import, Progress<'_>) -> Result<T, ImportError> + Send + 'static,
    ) -> Result<T, CommandError> {
        let mut import = self.import.take().ok_or(StoreError::Closed)?;
        let name = self.is_remote().then(|| self.config.broker_name.clone());
        let work = move || {
            let done = match name {
                Some(name) => step(&mut import, &mut logged(&name)),
                None => step(&mut import, &mut shown()),
            };
            (import, done)
        };
        let (mut import, done) = blocking(work).await.map_err(io::Error::other)?;
        for notice in import.take_notices() {
            self.say(format_args!("warning: {notice}"));
            self.feeds.iter_mut().for_each(Feed::allow_discarding);
        }
        let import = &*self.import.insert(import);
        let done = done?;
        try_join_all(self.feeds.iter_mut().map(|feed| feed.catch_up(import))).await?;
        Ok(done)
    }

    /// Copies what is new. Returns the store time that it has reached, if that is about the present. Otherwise it says
    /// that time now and then.
    async fn copy_round(&mut self) -> Result<Option<u64>, CommandError> {
        let begun = Instant::now();
        match self.step(Import::follow).await {
            Ok(reached) => {
                self.failing = None;
                let is_current = begun.elapsed() < SHORT_ROUND;
                if is_current || self.behind.elapsed() >= REPORT_PAUSE {
                    self.behind = Instant::now();
                    if !is_current {
                        self.say(format_args!(
                            "copied up to {}; catching up",
                            Moment(reached)
                        ));
                    }
                }
                Ok(is_current.then_some(reached))
            }
            Err(error) => self.await_master(error).await.map(|()| None),
        }
    }

    /// Makes a pause if the old master has failed, as during an election. Only `--follow` tries for ever.
    async fn await_master(&mut self, error: CommandError) -> Result<(), CommandError> {
        let name = Path::new(&self.config.broker_name);
        let is_masters =
            matches!(&error, CommandError::Import(ImportError::File { path, .. }) if path == name);
        let is_late = self
            .failing
            .is_some_and(|(since, _)| since.elapsed() >= self.args.timeout);
        if !is_masters || !self.is_remote() || is_late && !self.args.follow {
            return Err(error);
        }
        let now = Instant::now();
        if self
            .failing
            .is_none_or(|(_, said)| said.elapsed() >= REPORT_PAUSE)
        {
            say(format_args!("warning: {error}; trying again"));
            self.failing = Some((self.failing.map_or(now, |(since, _)| since), now));
        }
        sleep(RETRY_PAUSE).await;
        Ok(())
    }

    /// Copies until another process asks for the end, and then finishes.
    pub(super) async fn follow(&mut self) -> Result<Report, CommandError> {
        self.begin().await?;
        let mut reported = None::<Instant>;
        while !Restoring::is_promoted(&RealDisk, &self.config.store_root)? {
            let takeover = self.takeover()?;
            if self.is_remote() && takeover.phase == Phase::Imported {
                break;
            } else if let Some((id, task)) = takeover.request {
                let outcome = self
                    .carry_out(task)
                    .await
                    .map_err(|error| error.to_string());
                self.note(|takeover| {
                    takeover.request.take_if(|(own, _)| *own == id);
                    takeover.answer = Some((id, outcome));
                })?;
            } else if takeover.seal != Seal::Open {
                sleep(HURRIED_POLL).await;
            } else {
                let reached = self.copy_round().await?;
                let is_due = reported.is_none_or(|at| at.elapsed() >= REPORT_PAUSE);
                if let Some(time_ms) = reached.filter(|_| is_due) {
                    if reported.replace(Instant::now()).is_none() {
                        self.note(|takeover| takeover.phase = Phase::CaughtUp)?;
                    }
                    self.say(format_args!(
                        "caught up to {}; ready for --cut-over",
                        Moment(time_ms)
                    ));
                }
                sleep(POLL).await;
            }
        }
        self.conclude().await
    }

    /// Returns when this process, or one that follows, has all but the last moments of the log.
    pub(super) async fn catch_up(&mut self) -> Result<(), CommandError> {
        loop {
            let is_current = match self.try_begin().await? {
                true => self.copy_round().await?.is_some(),
                false => self.takeover()?.phase == Phase::CaughtUp,
            };
            if is_current {
                return Ok(());
            }
            sleep(POLL).await;
        }
    }

    /// Carries out a task, or has the process do that which follows.
    pub(super) async fn perform(&mut self, task: Task) -> Result<Inventory, CommandError> {
        if self.import.is_some() {
            return self.carry_out(task).await;
        }
        let id = random_id();
        self.note(|takeover| takeover.request = Some((id.clone(), task)))?;
        loop {
            if let Some((_, outcome)) = self.takeover()?.answer.filter(|(own, _)| *own == id) {
                self.note(|takeover| takeover.answer = None)?;
                return outcome.map_err(CommandError::Refused);
            }
            // Clients must not wait while this process reads the whole log.
            if self.try_begin().await? {
                return Err(CommandError::refused(
                    "the run with --follow has ended; repeat this command",
                ));
            }
            sleep(HURRIED_POLL).await;
        }
    }

    async fn carry_out(&mut self, task: Task) -> Result<Inventory, CommandError> {
        let told = self.takeover()?.told;
        let inventory = self.step(move |import, progress| match task {
            Task::Rehearse => import.rehearse(&told, progress),
            Task::Seal => import.seal(&told, progress),
        });
        let inventory = inventory.await?;
        // Also those that have had nothing to get.
        try_join_all(self.feeds.iter_mut().map(Feed::status)).await?;
        Ok(inventory)
    }

    /// Checks that the brokers whose folders are read have stopped.
    pub(super) async fn check_stopped(&self) -> Result<(), CommandError> {
        self.options.check_stopped()?;
        self.old.check_unregistered(None).await
    }

    /// Finishes the import of stopped brokers. Returns `None` if a process that followed them has done that.
    pub(super) async fn finish(&mut self) -> Result<Option<Report>, CommandError> {
        if !self.is_remote() {
            self.check_stopped().await?;
        }
        let (root, mut has_lock) = (&self.config.store_root, self.try_begin().await?);
        // If the other process fails, this one goes on.
        while !has_lock {
            // It forgets a request from before it began to write.
            if self.takeover()?.phase != Phase::Imported
                && !Restoring::is_promoted(&RealDisk, root)?
            {
                Restoring::promote(&RealDisk, root)?;
            }
            sleep(HURRIED_POLL).await;
            let begun = self.try_begin().await;
            if self.is_finished().await? {
                return Ok(None);
            }
            has_lock = begun?;
        }
        self.conclude().await.map(Some)
    }

    /// Also drops the new brokers that another process has started.
    async fn is_finished(&mut self) -> Result<bool, CommandError> {
        if self.takeover()?.phase != Phase::Imported {
            return Ok(false);
        }
        if self.receivers.is_empty() {
            return Ok(Restoring::read(&RealDisk, &self.config.store_root)?.is_none());
        }
        let started = try_join_all(self.feeds.iter_mut().map(Feed::has_started)).await?;
        let mut started = started.into_iter();
        self.feeds.retain(|_| started.next() == Some(false));
        Ok(self.feeds.is_empty())
    }

    async fn conclude(&mut self) -> Result<Report, CommandError> {
        let Takeover { told, settings, .. } = self.takeover()?;
        let report = self.step(move |import, progress| {
            settings
                .into_iter()
                .for_each(|settings| import.use_settings(settings));
            import.complete(&told, progress)
        });
        let (report, is_remote) = (report.await?, self.is_remote());
        if !is_remote {
            // Somebody may have started one meanwhile.
            self.options.check_stopped()?;
        }
        // First, so that nobody goes back while the new broker may serve.
        let group = self.note(|takeover| {
            if is_remote && takeover.seal != Seal::Done {
                return Err(CommandError::refused("another run has lifted the fence"));
            }
            if std::mem::replace(&mut takeover.phase, Phase::Imported) != Phase::Imported {
                takeover.group = (self.members.clone(), random_id());
            }
            Ok(takeover.group.clone())
        })??;
        let import = self.import.take().ok_or(StoreError::Closed)?;
        if self.receivers.is_empty() {
            return Ok(import.form_group(random_id).map(|()| report)?);
        }
        // One that fails does not hold up the others.
        let finished = join_all(
            self.feeds
                .iter_mut()
                .map(|feed| feed.finish(&import, &group)),
        )
        .await;
        finished
            .into_iter()
            .collect::<Result<(), _>>()
            .map(|()| report)
    }
}

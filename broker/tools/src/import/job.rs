//! One run of the command. Of two runs, the one that has locked the data folder copies, and the other asks it to finish.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use raftmq_cli::Moment;
use raftmq_config::BrokerConfig;
use raftmq_host::process::random_id;
use raftmq_import::{Import, ImportError, LEVEL, Options, Report, Target};
use raftmq_replica::restore::Destination;
use raftmq_store::{RealDisk, Restoring, StoreError};
use tokio::time::sleep;

use super::{
    ImportArgs,
    error::CommandError,
    feed::Feed,
    output::{say, shown},
    rocketmq::OldBrokers,
    takeover::{Phase, Takeover},
};

/// Pause between two looks at a log that is followed.
const POLL: Duration = Duration::from_millis(50);
/// Pause between two looks while sends pause.
pub(super) const HURRIED_POLL: Duration = Duration::from_millis(10);
/// A round that takes longer has left much behind.
const SHORT_ROUND: Duration = Duration::from_secs(1);
/// Pause between two lines that say how far it has come.
const REPORT_PAUSE: Duration = Duration::from_secs(30);

pub(super) struct Job<'a> {
    pub(super) config: &'a BrokerConfig,
    pub(super) options: Options,
    pub(super) old: OldBrokers,
    target: Target,
    feed: Option<Feed>,
    /// Present while this process has the lock.
    import: Option<Import>,
}

impl<'a> Job<'a> {
    /// Returns `None` if this import has already started the broker of `--to`.
    pub(super) async fn prepare(
        args: &ImportArgs,
        config: &'a BrokerConfig,
        options: Options,
    ) -> Result<Option<Self>, CommandError> {
        let takeover = Takeover::read(&config.store_root)?;
        if takeover
            .as_ref()
            .is_some_and(|begun| begun.is_sent != args.to.is_some())
        {
            let text = "all runs of one import need --to, or none; to change that, empty the new data folder";
            return Err(CommandError::refused(text));
        }
        let mut target = Target {
            disk: Arc::new(RealDisk),
            destination: Destination::of(config),
            store_host: config.addresses.leader().parse().ok(),
        };
        let (mut feed, mut level) = (None, config.raft.feature_level_max.into());
        if let Some(address) = &args.to {
            let opened = feed.insert(Feed::connect(args, address).await?);
            let is_imported = takeover.is_some_and(|begun| begun.phase == Phase::Imported);
            if is_imported && opened.has_started().await? {
                return Ok(None);
            }
            let status = opened.open(&config.broker_name).await?;
            (target.store_host, level) = (status.store_host.parse().ok(), status.feature_level_max);
        }
        if level < u32::from(LEVEL) {
            return Err(CommandError::Level);
        }
        Ok(Some(Self {
            config,
            options,
            old: OldBrokers::of(config)?,
            target,
            feed,
            import: None,
        }))
    }

    fn note(&self, change: impl FnOnce(&mut Takeover)) -> Result<(), CommandError> {
        Takeover::change(&self.config.store_root, change)
    }

    /// Locks the data folder, unless this process has.
    fn begin(&mut self) -> Result<(), CommandError> {
        if self.import.is_none() {
            self.import = Some(Import::begin(self.options.clone(), self.target.clone())?);
            self.note(|takeover| {
                takeover.is_sent = self.feed.is_some();
                // The broker of --to may still get the call that starts it.
                if takeover.phase != Phase::Imported {
                    takeover.phase = Phase::Copying;
                }
            })?;
        }
        Ok(())
    }

    /// Like [`Self::begin`]; returns false if another import has the lock.
    fn try_begin(&mut self) -> Result<bool, CommandError> {
        match self.begin() {
            Err(CommandError::Import(ImportError::Store(StoreError::Locked(_))))
                if Takeover::read(&self.config.store_root)?.is_some() =>
            {
                Ok(false)
            }
            begun => begun.map(|()| true),
        }
    }

    /// Copies what is new. Returns the store time that it has reached, if that is about the present.
    async fn copy_round(&mut self) -> Result<Option<u64>, CommandError> {
        let (begun, import) = (
            Instant::now(),
            self.import.as_mut().ok_or(StoreError::Closed)?,
        );
        let reached = import.follow(&mut shown())?;
        if let Some(feed) = &mut self.feed {
            feed.catch_up(import).await?;
        }
        Ok((begun.elapsed() < SHORT_ROUND).then_some(reached))
    }

    /// Copies until another process asks for the end, and then finishes.
    pub(super) async fn follow(&mut self) -> Result<Report, CommandError> {
        self.begin()?;
        let mut reported = None::<Instant>;
        while !Restoring::is_promoted(&RealDisk, &self.config.store_root)? {
            let reached = self.copy_round().await?;
            if let Some(time_ms) =
                reached.filter(|_| reported.is_none_or(|at| at.elapsed() >= REPORT_PAUSE))
            {
                if reported.replace(Instant::now()).is_none() {
                    self.note(|takeover| takeover.phase = Phase::CaughtUp)?;
                }
                say(format_args!(
                    "caught up to {}; ready for --cut-over",
                    Moment(time_ms)
                ));
            }
            sleep(POLL).await;
        }
        self.conclude().await
    }

    /// Returns when this process, or one that follows, has all but the last moments of the log.
    pub(super) async fn catch_up(&mut self) -> Result<(), CommandError> {
        loop {
            let is_current = match self.try_begin()? {
                true => self.copy_round().await?.is_some(),
                false => self.phase()? == Some(Phase::CaughtUp),
            };
            if is_current {
                return Ok(());
            }
            sleep(POLL).await;
        }
    }

    fn phase(&self) -> Result<Option<Phase>, CommandError> {
        Ok(Takeover::read(&self.config.store_root)?.map(|takeover| takeover.phase))
    }

    /// Finishes the import of stopped brokers. Returns `None` if a process that followed them has done that.
    pub(super) async fn finish(&mut self) -> Result<Option<Report>, CommandError> {
        self.options.check_stopped()?;
        self.old.check_unregistered(None).await?;
        let (root, mut has_lock) = (&self.config.store_root, self.try_begin()?);
        // If the other process fails, this one goes on.
        while !has_lock {
            // It forgets a request from before it began to write.
            if self.phase()? != Some(Phase::Imported) && !Restoring::is_promoted(&RealDisk, root)? {
                Restoring::promote(&RealDisk, root)?;
            }
            sleep(HURRIED_POLL).await;
            let begun = self.try_begin();
            if self.is_finished().await? {
                return Ok(None);
            }
            has_lock = begun?;
        }
        self.conclude().await.map(Some)
    }

    async fn is_finished(&mut self) -> Result<bool, CommandError> {
        if self.phase()? != Some(Phase::Imported) {
            return Ok(false);
        }
        match &mut self.feed {
            Some(feed) => feed.has_started().await,
            None => Ok(Restoring::read(&RealDisk, &self.config.store_root)?.is_none()),
        }
    }

    async fn conclude(&mut self) -> Result<Report, CommandError> {
        let mut import = self.import.take().ok_or(StoreError::Closed)?;
        let told = Takeover::read(&self.config.store_root)?
            .unwrap_or_default()
            .told;
        let report = import.complete(&told, &mut shown())?;
        if let Some(feed) = &mut self.feed {
            feed.catch_up(&import).await?;
        }
        // Somebody may have started one meanwhile.
        self.options.check_stopped()?;
        // First, so that nobody goes back while the new broker may serve.
        self.note(|takeover| takeover.phase = Phase::Imported)?;
        match &mut self.feed {
            Some(feed) => feed.finish(&import).await?,
            None => import.form_group(random_id)?,
        }
        Ok(report)
    }
}

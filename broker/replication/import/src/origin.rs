//! Where an import reads: the folders of a broker name, or its running master.

use std::{sync::Arc, thread::sleep, time::Duration};

use parking_lot::Mutex;

use crate::{
    error::ImportError,
    java::{
        group::Source,
        queues::Queues,
        tables::{Settings, Tables},
    },
    records::Records,
    remote::{Broker, QueueEnds, RemoteLog, Spool, Switches},
    session::{Options, Progress, Step},
    survey::Survey,
};

/// How often, and at which interval, a master is asked whether its writes have ended.
const REST_LOOKS: usize = 250;
const REST_POLL: Duration = Duration::from_millis(20);

/// How much is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Look {
    /// What a running broker has committed of its log.
    Log,
    /// Also its tables.
    Running,
    /// Everything, of brokers that are stopped or take no more writes.
    Last,
}

/// What the brokers have at one moment.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) log: Box<dyn Records>,
    pub(crate) end: u64,
    pub(crate) tables: Tables,
    pub(crate) queues: Queues,
    /// Where the log and the tables come from.
    pub(crate) names: [String; 2],
    pub(crate) warnings: Vec<String>,
    /// What cannot be carried over.
    pub(crate) losses: Vec<String>,
    /// Whether it was read over the network.
    pub(crate) is_remote: bool,
}

#[derive(Debug)]
pub(crate) enum Origin {
    /// With the settings that the leader had last, if it was asked.
    Folders(Option<Settings>),
    Master(Master),
}

#[derive(Debug)]
pub(crate) struct Master {
    broker: Arc<Broker>,
    spool: Arc<Mutex<Spool>>,
    ends: QueueEnds,
    /// 0 until the broker has told it.
    file_bytes: u64,
}

impl Snapshot {
    fn new(log: impl Records + 'static, end: u64, names: [String; 2]) -> Self {
        Self {
            log: Box::new(log),
            end,
            tables: Tables::default(),
            queues: Queues::default(),
            names,
            warnings: Vec::new(),
            losses: Vec::new(),
            is_remote: false,
        }
    }

    fn of_folders(source: Source) -> Self {
        let names = [&source.owner, &source.keeper].map(|one| one.root.display().to_string());
        Self::new(source.log, source.end, names)
    }
}

impl Origin {
    pub(crate) fn of(broker: Broker) -> Self {
        Self::Master(Master {
            broker: Arc::new(broker),
            spool: Arc::default(),
            ends: QueueEnds::default(),
            file_bytes: 0,
        })
    }

    /// Returns the master that is read over the network.
    pub(crate) fn broker(&self) -> Option<Arc<Broker>> {
        match self {
            Self::Folders(_) => None,
            Self::Master(master) => Some(Arc::clone(&master.broker)),
        }
    }

    /// Takes a snapshot, and brings the survey to its end. Begins that again if it does not continue.
    pub(crate) fn read(
        &mut self,
        (options, look): (&Options, Look),
        survey: &mut Survey,
        progress: Progress<'_>,
    ) -> Result<Snapshot, ImportError> {
        loop {
            let mut snapshot = match self {
                Self::Folders(told) if look == Look::Last => {
                    stopped(options, told.as_ref(), survey)?
                }
                Self::Folders(_) => running(options, look, survey)?,
                Self::Master(master) => master.snapshot(look, survey)?,
            };
            let (log, end) = (&*snapshot.log, snapshot.end);
            let from = survey.at.unwrap_or(log.start()).address;
            if from < log.start().address {
                self.forget(survey);
                continue;
            }
            let mut reached = |at: u64| progress(Step::Read, at - from, end - from);
            match survey.advance(log, end, &mut reached) {
                Err(_) if self.has_expired(options, look, log) => continue,
                advanced => advanced?,
            }
            if let (Self::Master(master), true) = (&mut *self, look != Look::Log) {
                snapshot.queues = master.broker.queues(&mut master.ends, survey)?;
            }
            return Ok(snapshot);
        }
    }

    /// Drops all that was learnt of the log.
    pub(crate) fn forget(&mut self, survey: &mut Survey) {
        survey.clear();
        if let Self::Master(master) = self {
            master.forget();
        }
    }

    /// Whether RocketMQ has deleted files since it listed this log.
    pub(crate) fn has_expired(&self, options: &Options, look: Look, log: &dyn Records) -> bool {
        let start = match self {
            Self::Folders(_) if look == Look::Last => return false,
            Self::Folders(_) => options.first().and_then(|first| Ok(first.log()?.start())),
            Self::Master(master) => master.log().map(|log| log.start()),
        };
        start.is_ok_and(|start| start.address > log.start().address)
    }
}

/// Refuses a member that has given up its consume queues in files. Only they tell where an expired queue ends.
fn check_queues(source: &Source, queues: &Queues) -> Result<(), ImportError> {
    let last_file = source.log.file_of(source.end.saturating_sub(1));
    if queues.is_in_rocksdb && queues.indexed <= last_file.start {
        let text = "this broker keeps its consume queues in RocksDB (storeType, combineCQLoadingCQTypes), whose files cannot \
                    be imported; use --from while it runs";
        return Err(ImportError::file(&source.keeper.root, text));
    }
    Ok(())
}

fn running(options: &Options, look: Look, survey: &Survey) -> Result<Snapshot, ImportError> {
    let first = options.first()?;
    let (tables, queues) = match look {
        Look::Log => Default::default(),
        _ => (Tables::read(&first.root)?, Queues::read(&first.root)?),
    };
    let source = Source::running(first, survey.at, queues.indexed)?;
    check_queues(&source, &queues)?;
    Ok(Snapshot {
        tables,
        queues,
        ..Snapshot::of_folders(source)
    })
}

fn stopped(
    options: &Options,
    told: Option<&Settings>,
    survey: &Survey,
) -> Result<Snapshot, ImportError> {
    let mut source = Source::stopped(
        &options.folders,
        (options.group_size, options.accepts_loss),
        survey.at,
    )?;
    let mut tables = Tables::read(&source.keeper.root)?;
    let (queues, mut warnings) = (
        Queues::read(&source.keeper.root)?,
        std::mem::take(&mut source.damaged),
    );
    check_queues(&source, &queues)?;
    if let Some(told) = told {
        tables.settings = told.clone();
    } else if source.is_keeper_behind {
        tables
            .settings
            .add(Tables::read(&source.owner.root)?.settings);
        let (keeper, owner) = (source.keeper.root.display(), source.owner.root.display());
        warnings.push(format!(
            "{keeper} has less of the log than {owner}. If it is an old copy, its consumer offsets are old too"
        ));
    }
    if queues.indexed > source.end {
        let from = source.log.ends(survey.at, u64::MAX)?[1];
        let why = source.log.read(from, u64::MAX, |_, _| Ok(())).err();
        let why = why.map(|error| error.to_string()).unwrap_or_default();
        let text = format!("{why}. The consume queues reach to {}", queues.indexed);
        if !options.accepts_loss {
            return Err(ImportError::Refused(format!(
                "{text}; --accept-loss imports what is before the damage"
            )));
        }
        warnings.push(text);
    }
    if !source.has_led {
        let text = "the folder of the last leader is not among these, so consumers may repeat more messages, and deleted ones may return";
        warnings.push(text.to_owned());
    }
    Ok(Snapshot {
        tables,
        queues,
        warnings,
        ..Snapshot::of_folders(source)
    })
}

impl Master {
    fn log(&self) -> Result<RemoteLog, ImportError> {
        RemoteLog::open(&self.broker, &self.spool, self.file_bytes)
    }

    fn forget(&mut self) {
        self.spool = Arc::default();
        self.ends = QueueEnds::default();
    }

    fn snapshot(&mut self, look: Look, survey: &mut Survey) -> Result<Snapshot, ImportError> {
        let address = self.broker.connect()?;
        let (mut tables, mut switches) = (Tables::default(), Switches::default());
        if look != Look::Log {
            switches = self.check_config(look)?;
            tables = self
                .broker
                .tables(&address, &mut self.ends, look == Look::Last)?;
            switches.correct(&mut tables);
        }
        let log = self.log()?;
        if let Some(newest) = survey
            .newest
            .filter(|one| one.address >= log.start().address)
        {
            if log.end <= newest.address {
                let text = format!("the master at {address} has less of the log than was copied");
                return Err(self.broker.failed(text));
            }
            // A master that has lost its end, or a slave that has replaced it, writes other messages there.
            if !newest.is(&log.view(newest.address)?.unwrap_or_default()) {
                survey.clear();
                self.forget();
                return self.snapshot(look, survey);
            }
        }
        let end = log.end;
        Ok(Snapshot {
            tables,
            warnings: switches.warnings(),
            losses: switches.losses(),
            is_remote: true,
            ..Snapshot::new(log, end, [address.clone(), address])
        })
    }

    /// Reads the master's configuration. For the last look, waits until the master is at rest.
    fn check_config(&mut self, look: Look) -> Result<Switches, ImportError> {
        let config = self.broker.config()?;
        let file_bytes = config.text("mappedFileSizeCommitLog").parse().ok();
        let unknown = || {
            self.broker
                .failed("it does not tell its mappedFileSizeCommitLog")
        };
        self.file_bytes = file_bytes.filter(|bytes| *bytes > 0).ok_or_else(unknown)?;
        if look == Look::Last {
            self.await_rest(config.text("enableDLegerCommitLog") == "true")?;
        }
        Switches::of(config)
    }

    fn await_rest(&self, is_dledger: bool) -> Result<(), ImportError> {
        let log = self.log()?;
        for _ in 0..REST_LOOKS {
            if log.is_at_rest(is_dledger)? {
                return Ok(());
            }
            sleep(REST_POLL);
        }
        Err(self
            .broker
            .failed("writes that it may still acknowledge do not end"))
    }
}

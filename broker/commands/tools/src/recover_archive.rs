//! Compares the log of a survivor with the archive of its group, which may have what the lost brokers acknowledged.

use std::{error::Error, time::Duration};

use raftmq_archive::Source;
use raftmq_cli::Moment;
use raftmq_config::{BrokerConfig, RestoreConfig};
use raftmq_replica::survivor::Survivor;
use tokio::time::timeout;

use crate::config_args::ConfigArgs;

/// A recovery must not depend on the bucket.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(10);

/// How the archive compares to a log.
#[derive(Debug)]
pub(crate) enum Comparison {
    NoArchive,
    Contained,
    /// It could not be read, for this reason.
    Unknown(String),
    HasMore(Surplus),
}

/// What a timeline has beyond a log.
#[derive(Debug)]
pub(crate) struct Surplus {
    timeline: String,
    /// By how much it is longer. That is 0 if the log ends with entries that were never committed.
    bytes: u64,
    until: Moment,
}

pub(crate) async fn compare(config: &BrokerConfig, survivor: &Survivor) -> Comparison {
    if config.archive.location.url.is_none() {
        return Comparison::NoArchive;
    }
    match timeout(BUCKET_TIMEOUT, surplus(config, survivor)).await {
        Ok(Ok(None)) => Comparison::Contained,
        Ok(Ok(Some(surplus))) => Comparison::HasMore(surplus),
        Ok(Err(error)) => Comparison::Unknown(error.to_string()),
        Err(_) => Comparison::Unknown("the bucket does not answer".to_owned()),
    }
}

async fn surplus(
    config: &BrokerConfig,
    survivor: &Survivor,
) -> Result<Option<Surplus>, Box<dyn Error>> {
    // The `restore` keys may name the archive of another group.
    let mut own = config.clone();
    own.restore = RestoreConfig::default();
    let mut outlines = Source::of(&own)?.archive.outlines().await?;
    let log = survivor.remains();
    let formation = log.formation.as_ref();
    outlines.retain(|one| formation.is_none_or(|own| *own == one.timeline.formation));
    if outlines.is_empty() {
        return Err("it has no timeline of this log".into());
    }
    outlines.sort_by_key(|outline| std::cmp::Reverse(outline.end()));
    for outline in outlines {
        if let Some(end) = outline.last_boundary()
            && !survivor.reaches(end)?
        {
            return Ok(Some(Surplus {
                bytes: end.physical.saturating_sub(log.end.physical),
                until: Moment(outline.end().1),
                timeline: outline.timeline.id,
            }));
        }
    }
    Ok(None)
}

impl Surplus {
    /// Says how much the archive has, and the two ways to get it.
    pub(crate) fn advice(&self, config: &BrokerConfig, args: &ConfigArgs) -> String {
        let Self {
            timeline,
            bytes,
            until,
        } = self;
        let amount = match bytes {
            0 => "entries that are not in this log".to_owned(),
            _ => format!("{bytes} bytes more than this log"),
        };
        let (root, log) = (&config.store_root, &config.store_commitlog);
        let folders = match log.starts_with(root) {
            true => root.display().to_string(),
            false => format!("{} and {}", root.display(), log.display()),
        };
        let options = args.as_typed();
        format!(
            "archive: timeline {timeline} has {amount}, up to {until}; the group has committed all of that\n  \
             to keep it, do not recover this broker. Move {folders} aside, and run:\n    \
             raftmq restore {options} --timeline {timeline}\n  \
             after a recovery, this still brings back the messages of one topic:\n    \
             raftmq restore {options} --timeline {timeline} --append --topic TOPIC"
        )
    }
}

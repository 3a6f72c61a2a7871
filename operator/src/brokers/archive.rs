//! What brokers report about their archive, and the calls for backups and restores.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use raftmq_api::admin::{self, admin_client::AdminClient};

use super::{BrokerError, Target, Transport, ask_within};

/// Longest wait for a call that uses the bucket. Longer than the broker's own limit.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(30);

/// Lag from which an archive counts as behind. A healthy one has at most 10 s.
pub(crate) const LAG_MAX: Duration = Duration::from_mins(1);

/// The restorable window moves all the time. It is news only when one of its ends passes a multiple of this. Unit:
/// seconds.
const WINDOW_STEP: i64 = 300;

/// The moments to which a restore can go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Window {
    pub(crate) from: Timestamp,
    pub(crate) until: Timestamp,
}

impl Window {
    /// Returns a value that is equal for windows whose difference is no news.
    pub(crate) fn coarse(self) -> [i64; 2] {
        [self.from, self.until].map(|end| end.as_second() / WINDOW_STEP)
    }
}

/// What a node knows about the archive of its group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ArchiveView {
    /// Empty while it is not known.
    pub(crate) timeline: String,
    /// `None` while nothing can be restored.
    pub(crate) window: Option<Window>,
    /// Whether the lag exceeds [`LAG_MAX`].
    pub(crate) is_behind: bool,
    /// Number of parts of the log that were deleted before they were uploaded.
    pub(crate) gaps: u32,
    /// Why the last use of the bucket failed; empty if it did not.
    pub(crate) problem: String,
}

impl ArchiveView {
    /// Returns what is news when it changes. The words of a problem may differ with each attempt.
    pub(super) fn gist(&self) -> impl PartialEq + use<> {
        let window = self.window.map(Window::coarse);
        let faults = (self.is_behind, self.gaps, self.problem.is_empty());
        (self.timeline.clone(), window, faults)
    }
}

impl From<admin::ArchiveStatus> for ArchiveView {
    fn from(status: admin::ArchiveStatus) -> Self {
        let ends = moment(status.restorable_from_ms).zip(moment(status.restorable_until_ms));
        Self {
            timeline: status.timeline,
            window: ends.map(|(from, until)| Window { from, until }),
            is_behind: Duration::from_millis(status.lag_ms) > LAG_MAX,
            gaps: status.gaps,
            problem: status.problem,
        }
    }
}

/// Converts ms since 1970, where 0 stands for none.
fn moment(ms: u64) -> Option<Timestamp> {
    let ms = i64::try_from(ms).ok().filter(|ms| *ms > 0)?;
    Timestamp::from_millisecond(ms).ok()
}

/// What a restore would get from the archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Restorable {
    pub(crate) timeline: String,
    /// The moment whose state is restored.
    pub(crate) time: Option<Timestamp>,
    /// Size of the download.
    pub(crate) bytes: u64,
}

/// Asks a broker what it would restore with its configuration, and for all groups that the archive has of the cluster. `None`
/// means that the bucket answers, and has nothing of its group.
///
/// # Errors
/// Fails when the broker or the bucket cannot be reached, or the archive cannot be restored as configured.
pub(crate) async fn survey_archive(
    broker: Target,
) -> Result<(Option<Restorable>, Vec<String>), BrokerError> {
    let request = admin::PlanRestoreRequest {};
    let call = async |mut client: AdminClient<Transport>| client.plan_restore(request).await;
    let answer = ask_within(BUCKET_TIMEOUT, broker, call).await?;
    let found = answer.found.then(|| Restorable {
        timeline: answer.timeline,
        time: moment(answer.restored_ms),
        bytes: answer.bytes,
    });
    Ok((found, answer.broker_names))
}

/// The backup of one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GroupBackup {
    pub(crate) created: Option<Timestamp>,
    /// `None` if it is kept for ever.
    pub(crate) expires: Option<Timestamp>,
}

/// Asks a leader for a backup that is kept for `keep`, or for ever if that is zero. Returns the existing one if the
/// name is known.
///
/// # Errors
/// Fails when the broker or the bucket cannot be reached, or the group has no archive.
pub(crate) async fn create_backup(
    leader: Target,
    name: &str,
    keep: Duration,
) -> Result<GroupBackup, BrokerError> {
    let request = admin::CreateBackupRequest {
        name: name.to_owned(),
        keep_ms: u64::try_from(keep.as_millis()).unwrap_or(u64::MAX),
    };
    let call = async |mut client: AdminClient<Transport>| client.create_backup(request).await;
    let answer = ask_within(BUCKET_TIMEOUT, leader, call).await?;
    let backup = answer.backup.unwrap_or_default();
    Ok(GroupBackup {
        created: moment(backup.created_ms),
        expires: moment(backup.expires_ms),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::brokers::NodeView;

    #[test]
    fn an_archive_that_keeps_up_is_news_every_five_minutes() {
        let at = |seconds: u64, lag_ms, problem: &str| {
            let archive = admin::ArchiveStatus {
                restorable_from_ms: 1,
                restorable_until_ms: seconds * 1_000,
                lag_ms,
                lag_bytes: lag_ms,
                problem: problem.to_owned(),
                ..admin::ArchiveStatus::default()
            };
            NodeView::from(admin::NodeStatus {
                archive: Some(archive),
                ..admin::NodeStatus::default()
            })
        };
        let first = at(300, 0, "");
        assert!(!at(599, 9_000, "").differs_beyond_progress(&first));
        for news in [at(600, 0, ""), at(300, 61_000, ""), at(300, 0, "denied")] {
            assert!(news.differs_beyond_progress(&first), "{news:?}");
        }
        assert!(!at(300, 0, "try 2").differs_beyond_progress(&at(300, 0, "try 1")));
    }
}

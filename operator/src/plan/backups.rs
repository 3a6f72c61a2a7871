//! Decides when a `RaftBackup` is due, what the backup is called, and what the status says. Pure.
//!
//! A backup is named after the time at which it was due, so an operator that repeats the request gets the same one. Of
//! several missed times only the last is made up for.

use std::time::Duration;

use chrono::{DateTime, Utc};
use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt as _;

use super::conditions::{INVALID, merge, readiness};
use super::declared::{ClusterFacts, Problem, blocker, elapsed, joined};
use crate::brokers::archive::GroupBackup;
use crate::crd::{CompletedBackup, RaftBackup, RaftBackupStatus};

/// Largest number of backups in a status.
const LISTED_MAX: usize = 100;

/// Bounds of the pause before a failed backup is tried again.
const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// The times of a resource, as seen at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Times {
    /// The last time at which a backup was due.
    due: Timestamp,
    next: Option<Timestamp>,
}

fn times(resource: &RaftBackup, now: Timestamp) -> Result<Times, Problem> {
    let created = resource.creation_timestamp().map_or(now, |time| time.0);
    let Some(schedule) = &resource.spec.schedule else {
        return Ok(Times {
            due: created,
            next: None,
        });
    };
    let invalid = |why: String| {
        let why = why.trim_end_matches('.');
        let message = format!(
            "spec.schedule: {why}; it takes minute, hour, day, month and weekday, such as '30 2 * * *'"
        );
        Problem::new(INVALID, message)
    };
    let parser = CronParser::builder()
        .seconds(Seconds::Disallowed)
        .year(Year::Disallowed)
        // CronJobs take `0/15` too.
        .sloppy_ranges(true)
        .build();
    let cron: Cron = parser
        .parse(schedule)
        .map_err(|error| invalid(error.to_string()))?;
    let now = DateTime::from_timestamp(now.as_second(), 0).unwrap_or_default();
    let back = |time: DateTime<Utc>| Timestamp::from_second(time.timestamp()).ok();
    let next = cron.find_next_occurrence(&now, false).ok().and_then(back);
    let last = cron.find_previous_occurrence(&now, true).ok();
    Ok(Times {
        due: last
            .and_then(back)
            .map_or(created, |last| last.max(created)),
        next: Some(next.ok_or_else(|| invalid("this time never comes".to_owned()))?),
    })
}

/// Whether the backup of this time, or a later one, is complete.
fn is_made(resource: &RaftBackup, due: Timestamp) -> bool {
    let status = resource.status.as_ref();
    let last = status.and_then(|status| status.last_schedule_time.as_ref());
    last.is_some_and(|last| last.0 >= due)
}

fn name(resource: &RaftBackup, due: Timestamp) -> String {
    format!("{}-{}", resource.name_any(), due.strftime("%Y%m%d-%H%M%S"))
}

/// Returns the name of the backup that every group is to be asked for now, if there is one.
///
/// # Errors
/// Fails when the schedule is invalid, or a backup is due and the cluster cannot make it.
pub(crate) fn due(
    resource: &RaftBackup,
    cluster: Option<&ClusterFacts>,
    now: Timestamp,
) -> Result<Option<String>, Problem> {
    let due = times(resource, now)?.due;
    if resource.spec.suspend || is_made(resource, due) {
        return Ok(None);
    }
    let cluster_name = &resource.spec.cluster_ref.name;
    if let Some(problem) = blocker(cluster_name, cluster) {
        return Err(problem);
    }
    if cluster.is_some_and(|cluster| !cluster.has_archive) {
        let message = format!("RaftCluster {cluster_name} has no archive: set its spec.backup");
        return Err(Problem::new("NoArchive", message));
    }
    Ok(Some(name(resource, due)))
}

/// Returns the status after a pass at `now`. `answers` has that of each group if a backup was due, or the problem that
/// kept them from being asked.
pub(crate) fn status(
    resource: &RaftBackup,
    answers: &[Result<GroupBackup, Problem>],
    now: Timestamp,
) -> RaftBackupStatus {
    let mut status = resource.status.clone().unwrap_or_default();
    let times = times(resource, now).ok();
    let problems: Vec<&Problem> = answers
        .iter()
        .filter_map(|one| one.as_ref().err())
        .collect();
    if let Some(times) = times.filter(|_| problems.is_empty() && !answers.is_empty()) {
        let made = answers.iter().flatten();
        let created = made.clone().filter_map(|one| one.created).min();
        let backup = CompletedBackup {
            name: name(resource, times.due),
            time: whole_seconds(created.unwrap_or(now)),
            expires: made.filter_map(|one| one.expires).min().map(whole_seconds),
        };
        status.backups.insert(0, backup);
        status.last_schedule_time = Some(Time(times.due));
    }
    let is_kept = |backup: &CompletedBackup| backup.expires.as_ref().is_none_or(|end| end.0 > now);
    status.backups.retain(is_kept);
    status.backups.truncate(LISTED_MAX);
    let next = times.and_then(|times| times.next);
    status.next_schedule_time = next.filter(|_| !resource.spec.suspend).map(Time);
    let verdict = match (problems.first(), status.backups.first()) {
        (Some(first), _) => readiness(false, first.reason, joined(&problems)),
        _ if resource.spec.suspend => readiness(true, "Suspended", "spec.suspend is true"),
        (None, Some(newest)) => {
            let message = format!("every group has the backup {}", newest.name);
            readiness(true, "Completed", message)
        }
        (None, None) => readiness(true, "Expired", "spec.keepHours is over for every backup"),
    };
    status.observed_generation = resource.metadata.generation;
    status.conditions = merge(&status.conditions, verdict, status.observed_generation, now);
    status
}

/// The API server stores no fractions, and a status must read back as it was written.
fn whole_seconds(time: Timestamp) -> Time {
    Time(Timestamp::from_second(time.as_second()).unwrap_or(time))
}

/// Returns the time until the next pass: at most `resync`, and less after a failure or for the next backup.
pub(crate) fn again(status: &RaftBackupStatus, resync: Duration, now: Timestamp) -> Duration {
    let failed = status.ready().filter(|ready| ready.status != "True");
    let retry = failed.map(|ready| elapsed(ready.last_transition_time.0, now));
    let retry = retry.map(|failing_for| failing_for.clamp(RETRY_MIN, RETRY_MAX));
    let next = status.next_schedule_time.as_ref();
    let next = next.map(|next| elapsed(now, next.0));
    retry.into_iter().chain(next).fold(resync, Duration::min)
}

#[cfg(test)]
#[path = "backups_tests.rs"]
mod tests;

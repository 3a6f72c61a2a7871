//! State of the whole group: the reports of all members, gathered at most once a second for all open pages.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use raftmq_monitoring::report::{Election, Question, Report, Sample};
use raftmq_telemetry::status::{Member, RaftStatus};
use tokio::{
    sync::Mutex,
    time::{Instant, timeout},
};

use crate::{
    access::Access,
    text::{node_name, percent},
};

/// Maximum age of an overview shared between pages and their refreshes.
pub(crate) const FRESH: Duration = Duration::from_millis(900);
/// Timeout for a member's response. It is shorter for a member that has been silent, so that not
/// every page waits for it.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
const SILENT_TIMEOUT: Duration = Duration::from_millis(60);
/// Missed responses after which a member counts as silent. On every multiple of it the member gets
/// the full timeout again, since it may be reachable but slow.
const MISSES_MAX: u32 = 4;
/// Busiest topics requested from each member. Some may be the broker's own, which are not shown.
const BUSIEST_TOPICS: usize = 24;
/// Lag that is normal under load. Unit: entries.
const NORMAL_LAG_MAX: u64 = 50;
/// Lag from which a follower is reported as behind. Unit: entries.
const BEHIND_MIN: u64 = 1_000;

/// Whether the group accepts messages, and if not, why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Health {
    /// This member leads with a quorum.
    Led { leader: u64 },
    /// Enough members respond, but none leads yet.
    Electing,
    /// Too few members respond to elect a leader.
    NoQuorum { answering: usize, voters: usize },
    /// The group has not been formed yet.
    Unformed,
}

/// A member of the group.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct MemberRow {
    pub id: u64,
    pub name: String,
    pub(crate) is_voter: bool,
    /// Whether it serves this page.
    pub is_here: bool,
    pub raft_address: String,
    /// Its report; `None` if it did not respond.
    pub report: Option<Report>,
    /// Its lag behind the leader, if known. Unit: entries.
    pub behind: Option<u64>,
}

impl MemberRow {
    /// Describes its role in a few words.
    pub(crate) fn role(&self) -> &'static str {
        match &self.report {
            None => "does not answer",
            Some(report) => match report.role.as_str() {
                "LEADER" if report.has_quorum => "leader",
                "LEADER" => "leader without a quorum",
                "CANDIDATE" => "candidate",
                "LEARNER" => "learner",
                _ => "follower",
            },
        }
    }

    /// Returns its lag, if that is more than normal under load.
    pub(crate) fn lag(&self) -> Option<u64> {
        self.behind.filter(|behind| *behind >= NORMAL_LAG_MAX)
    }

    /// Whether it is far behind the leader.
    pub(crate) fn is_behind(&self) -> bool {
        self.behind.is_some_and(|behind| behind >= BEHIND_MIN)
    }

    /// Returns the used part of its disk. Unit: percent.
    pub(crate) fn disk_percent(&self) -> Option<u64> {
        let report = self.report.as_ref()?;
        let used = report.disk_bytes.saturating_sub(report.disk_free_bytes);
        (report.disk_bytes > 0).then(|| percent(used, report.disk_bytes))
    }

    /// Returns the URL of its console.
    pub(crate) fn console(&self) -> Option<String> {
        self.report.as_ref()?.console()
    }
}

/// The group at one point in time.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Overview {
    pub health: Health,
    pub term: u64,
    /// Whether a change of the voters is in progress.
    pub is_joint: bool,
    pub members: Vec<MemberRow>,
    /// Total activity of all members, by interval.
    pub(crate) samples: BTreeMap<u64, Sample>,
    /// Oldest first.
    pub elections: Vec<Election>,
}

impl Overview {
    /// Returns the leader.
    pub(crate) fn leader(&self) -> Option<&MemberRow> {
        let Health::Led { leader } = self.health else {
            return None;
        };
        self.members.iter().find(|member| member.id == leader)
    }
}

/// Gathers overviews and caches the newest.
#[derive(Debug, Default)]
pub(crate) struct Overviews {
    gathered: Mutex<Gathered>,
}

#[derive(Debug, Default)]
struct Gathered {
    newest: Option<(Instant, Arc<Overview>)>,
    /// Samples by member, including former members.
    samples: BTreeMap<u64, BTreeMap<u64, Sample>>,
    elections: BTreeMap<u64, Election>,
    /// Responses that each member has missed since its last one.
    misses: BTreeMap<u64, u32>,
}

/// Returns the timeout for a member that has missed this many responses.
fn patience(misses: u32) -> Duration {
    match misses < MISSES_MAX || misses.is_multiple_of(MISSES_MAX) {
        true => ANSWER_TIMEOUT,
        false => SILENT_TIMEOUT,
    }
}

impl Overviews {
    /// Returns a recent overview. Safe to cancel, but a request in progress is lost.
    pub(crate) async fn get(&self, access: &Access) -> Arc<Overview> {
        let status = Arc::clone(&access.status().borrow());
        let mut gathered = self.gathered.lock().await;
        if let Some((at, newest)) = &gathered.newest
            && at.elapsed() < FRESH
            && is_same(newest, &status)
        {
            return Arc::clone(newest);
        }
        let members: Vec<(bool, &Member)> = members_of(&status).collect();
        let now_ms = access.now_ms();
        let questions = members.iter().map(|(_, member)| {
            let question = Question {
                samples_after: gathered.newest_sample(member.id, now_ms),
                busiest_topics: BUSIEST_TOPICS,
                ..Question::default()
            };
            let limit = patience(gathered.misses.get(&member.id).copied().unwrap_or(0));
            async move { timeout(limit, access.ask(member.id, question)).await.ok()? }
        });
        let reports: Vec<Option<Report>> = join_all(questions).await;
        let overview = Arc::new(gathered.put(&status, &members, reports, access.now_ms()));
        gathered.newest = Some((Instant::now(), Arc::clone(&overview)));
        overview
    }
}

/// Returns the voters, then the learners, with whether each votes.
fn members_of(status: &RaftStatus) -> impl Iterator<Item = (bool, &Member)> {
    let voters = status.voters.iter().map(|member| (true, member));
    voters.chain(status.learners.iter().map(|member| (false, member)))
}

/// Whether the overview still has the leader and members that this node knows.
fn is_same(overview: &Overview, status: &RaftStatus) -> bool {
    let known = overview.members.iter();
    let known = known.map(|member| (member.is_voter, member.id));
    overview.term == status.term
        && overview.is_joint == status.joint
        && known.eq(members_of(status).map(|(votes, member)| (votes, member.id)))
        && match overview.health {
            Health::Led { leader } => status.leader_id == Some(leader),
            _ => status.leader_id.is_none(),
        }
}

impl Gathered {
    /// Returns the newest interval for which a member has sent a sample. Ignores intervals in the future, which stem
    /// from a clock that was set back since: otherwise the member would send nothing until that time comes again.
    fn newest_sample(&self, member: u64, now_ms: u64) -> u64 {
        let known = self.samples.get(&member);
        let newest =
            known.and_then(|samples| samples.range(..=now_ms / Sample::SPAN_MS).next_back());
        newest.map_or(0, |(at, _)| *at)
    }

    /// Merges the reports of one round.
    fn put(
        &mut self,
        status: &RaftStatus,
        members: &[(bool, &Member)],
        reports: Vec<Option<Report>>,
        now_ms: u64,
    ) -> Overview {
        // The upper bound keeps samples of a member whose clock is days ahead from accumulating.
        let shown = Sample::shown_at(now_ms);
        for report in reports.iter().flatten() {
            let samples = self.samples.entry(report.node).or_default();
            samples.extend(report.samples.iter().map(|sample| (sample.at, *sample)));
            for election in &report.elections {
                // Members learn of a leader at different times: keep the earliest.
                let known = self.elections.entry(election.term).or_insert(*election);
                known.at_ms = known.at_ms.min(election.at_ms);
            }
        }
        self.samples.retain(|_, samples| {
            samples.retain(|at, _| shown.contains(at));
            !samples.is_empty()
        });
        while self.elections.len() > Election::KEPT {
            self.elections.pop_first();
        }
        let silent = members.iter().zip(&reports);
        let silent = silent.filter(|(_, report)| report.is_none());
        self.misses = silent
            .map(|((_, member), _)| {
                let before = self.misses.get(&member.id).copied().unwrap_or(0);
                (member.id, before.saturating_add(1))
            })
            .collect();
        let health = health(status, members, &reports);
        let leader = reports
            .iter()
            .flatten()
            .find(|report| matches!(health, Health::Led { leader } if leader == report.node));
        let lags = leader.map(|report| report.lags.clone()).unwrap_or_default();
        let behind = |id: u64| match health {
            Health::Led { leader } if leader == id => Some(0),
            _ => lags
                .iter()
                .find(|lag| lag.node == id)
                .map(|lag| lag.entries),
        };
        let row = |((votes, member), report): (&(bool, &Member), Option<Report>)| MemberRow {
            id: member.id,
            name: node_name(member.id),
            is_voter: *votes,
            is_here: member.id == status.node_id,
            raft_address: member.address.clone(),
            // The lag of a silent member is unknown, whatever was last reported.
            behind: report.as_ref().and_then(|_| behind(member.id)),
            report,
        };
        Overview {
            term: status.term,
            is_joint: status.joint,
            samples: self.together(),
            elections: self.elections.values().copied().collect(),
            members: members.iter().zip(reports).map(row).collect(),
            health,
        }
    }

    /// Sums up the activity of all members by interval. Latencies are those of the member that stored most messages.
    fn together(&self) -> BTreeMap<u64, Sample> {
        let mut together: BTreeMap<u64, (u64, Sample)> = BTreeMap::new();
        for sample in self.samples.values().flat_map(BTreeMap::values) {
            let (most, sum) = together.entry(sample.at).or_default();
            sum.at = sample.at;
            sum.stored += sample.stored;
            sum.pulled += sample.pulled;
            if sample.stored > *most {
                *most = sample.stored;
                (sum.p50_us, sum.p99_us) = (sample.p50_us, sample.p99_us);
            }
        }
        let sums = together.into_iter();
        sums.map(|(at, (_, sample))| (at, sample)).collect()
    }
}

fn health(status: &RaftStatus, members: &[(bool, &Member)], reports: &[Option<Report>]) -> Health {
    if !status.initialized {
        return Health::Unformed;
    }
    // A former leader may not know yet that it was replaced.
    let leaders = reports.iter().flatten().filter(|report| report.has_quorum);
    if let Some(leader) = leaders.max_by_key(|report| report.term) {
        return Health::Led {
            leader: leader.node,
        };
    }
    let voters = members.iter().zip(reports).filter(|((votes, _), _)| *votes);
    let answering = voters
        .clone()
        .filter(|(_, report)| report.is_some())
        .count();
    let voters = voters.count();
    // A leader that was too slow to report still leads as long as this node follows it. If the
    // leader has died, this node may not notice at once, but soon stops being ready.
    let is_silent = |id: &u64| {
        let mut each = members.iter().zip(reports);
        each.any(|((_, member), report)| member.id == *id && report.is_none())
    };
    if let Some(leader) = status.leader_id.filter(is_silent)
        && (answering > voters / 2 || status.ready)
    {
        return Health::Led { leader };
    }
    if answering > voters / 2 {
        Health::Electing
    } else {
        Health::NoQuorum { answering, voters }
    }
}

#[cfg(test)]
mod tests {
    use raftmq_monitoring::report::Lag;

    use super::*;

    fn status() -> RaftStatus {
        let mut status = raftmq_telemetry::status::sample::leader();
        status.leader_id = None;
        status
    }

    fn report(node: u64, term: u64, has_quorum: bool) -> Option<Report> {
        Some(Report {
            node,
            term,
            has_quorum,
            role: if has_quorum { "LEADER" } else { "FOLLOWER" }.to_owned(),
            ..Report::default()
        })
    }

    fn put(gathered: &mut Gathered, reports: Vec<Option<Report>>) -> Overview {
        let status = status();
        let members: Vec<_> = status.voters.iter().map(|member| (true, member)).collect();
        gathered.put(&status, &members, reports, 1_000_000)
    }

    #[test]
    fn a_group_is_led_is_electing_or_has_no_quorum() {
        let health = |reports| put(&mut Gathered::default(), reports).health;
        // A former leader that still believes it has a quorum.
        let two_leaders = vec![report(1, 7, true), report(2, 8, true), None];
        assert_eq!(health(two_leaders), Health::Led { leader: 2 });
        let electing = vec![report(1, 7, false), report(2, 7, false), None];
        assert_eq!(health(electing), Health::Electing);
        let lost = Health::NoQuorum {
            answering: 1,
            voters: 3,
        };
        assert_eq!(health(vec![None, report(2, 7, false), None]), lost);
    }

    #[test]
    fn a_leader_that_is_slow_to_answer_still_leads() {
        let status = status();
        let members: Vec<_> = status.voters.iter().map(|member| (true, member)).collect();
        let slow = vec![report(1, 7, false), None, report(3, 7, false)];
        assert_eq!(health(&status, &members, &slow), Health::Electing);
        let heard = RaftStatus {
            leader_id: Some(2),
            ..status.clone()
        };
        assert_eq!(health(&heard, &members, &slow), Health::Led { leader: 2 });
        // A leader that responds, but reports no quorum, does not count.
        let alone = vec![None, report(2, 7, false), None];
        let lost = Health::NoQuorum {
            answering: 1,
            voters: 3,
        };
        assert_eq!(health(&heard, &members, &alone), lost);
        let gone = vec![report(1, 7, false), None, None];
        assert_eq!(health(&heard, &members, &gone), Health::Led { leader: 2 });
        let late = RaftStatus {
            ready: false,
            ..heard
        };
        assert_eq!(health(&late, &members, &gone), lost);
    }

    #[test]
    fn an_overview_is_old_when_somebody_joins_votes_or_leads() {
        let reports = vec![report(1, 7, true), report(2, 7, false), None];
        let overview = put(&mut Gathered::default(), reports);
        let status = RaftStatus {
            leader_id: Some(1),
            ..status()
        };
        assert!(is_same(&overview, &status));
        let mut joined = status.clone();
        joined.learners = vec![Member {
            id: 4,
            ..status.voters[0].clone()
        }];
        let mut votes = joined.clone();
        votes.voters.append(&mut votes.learners);
        let led = RaftStatus {
            leader_id: Some(2),
            ..status
        };
        for newer in [joined, votes, led] {
            assert!(!is_same(&overview, &newer), "{newer:?}");
        }
    }

    #[test]
    fn one_missed_answer_does_not_make_a_member_silent() {
        let mut gathered = Gathered::default();
        let mut limits = Vec::new();
        for _ in 0..9 {
            limits.push(patience(gathered.misses.get(&3).copied().unwrap_or(0)));
            put(
                &mut gathered,
                vec![report(1, 7, true), report(2, 7, false), None],
            );
        }
        let whole: Vec<bool> = limits
            .iter()
            .map(|limit| *limit == ANSWER_TIMEOUT)
            .collect();
        let expected = [true, true, true, true, true, false, false, false, true];
        assert_eq!(whole, expected);
        put(
            &mut gathered,
            vec![report(1, 7, true), None, report(3, 7, false)],
        );
        assert_eq!(gathered.misses, [(2, 1)].into());
    }

    #[test]
    fn what_a_dead_leader_did_stays_on_the_charts() {
        let sample = |at, stored, p99_us| Sample {
            at,
            stored,
            pulled: 1,
            p50_us: 0,
            p99_us,
        };
        let mut gathered = Gathered::default();
        let mut leader = report(1, 7, true);
        if let Some(leader) = &mut leader {
            // The first one is older than charts show.
            leader.samples = vec![sample(1, 9, 9), sample(498, 100, 800), sample(499, 50, 900)];
            leader.lags = vec![Lag {
                node: 2,
                entries: 5_000,
            }];
        }
        let before = put(&mut gathered, vec![leader, report(2, 7, false), None]);
        assert!(before.members[1].is_behind() && !before.members[0].is_behind());
        assert_eq!(before.members[2].behind, None);
        let mut next = report(2, 8, true);
        if let Some(next) = &mut next {
            next.samples = vec![sample(499, 60, 100)];
        }
        let after = put(&mut gathered, vec![None, next, report(3, 8, false)]);
        let sums: Vec<_> = after
            .samples
            .values()
            .map(|sum| (sum.at, sum.stored))
            .collect();
        assert_eq!(sums, [(498, 100), (499, 110)]);
        assert_eq!(after.samples[&499].p99_us, 100);
        assert_eq!(after.members[0].role(), "does not answer");
    }

    #[test]
    fn charts_go_on_after_a_clock_was_set_back() {
        let mut gathered = Gathered::default();
        let mut ahead = report(1, 7, true);
        if let Some(ahead) = &mut ahead {
            ahead.samples = [499, 2_299]
                .map(|at| Sample {
                    at,
                    ..Sample::default()
                })
                .to_vec();
        }
        put(&mut gathered, vec![ahead, None, None]);
        // By this broker's clock, the current interval is 500.
        assert_eq!(gathered.newest_sample(1, 1_000_000), 499);
        assert_eq!(gathered.newest_sample(2, 1_000_000), 0);
        assert_eq!(gathered.samples[&1].len(), 1);
    }
}

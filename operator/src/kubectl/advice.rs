//! The one thing that the user should do next, with the command for it. Pure.

use raftmq_telemetry::{health::Verdict, problem::Problem};

use super::args::PlaceArgs;
use super::report::{GroupReport, Lead, MemberReport, Report};
use super::seen::Operator;
use crate::crd::DrainPhase;

/// Reasons of conditions that need a decision by the user. The message explains the choice.
const DECISIONS: [&str; 16] = [
    "AuthModeNeeded",
    "AwaitingImport",
    "DiskLost",
    "FormerMember",
    "LaterLeaderAway",
    "LossNotAccepted",
    "MembersDiffer",
    "NameTaken",
    "NothingToRestore",
    "OnlyCopy",
    "RestoreRefused",
    "SecretMissing",
    "SignInRefused",
    "VolumeTooSmall",
    "WatchFailing",
    "WriteRefused",
];

/// Reasons of conditions that point to a mistake in the specification.
const MISTAKES: [&str; 3] = ["ConfigRefused", "InvalidSpec", "RollStopped"];

/// Reasons of conditions when brokers cannot use their bucket.
const BUCKET_FAULTS: [&str; 2] = ["ArchiveFailing", "ArchiveUnreachable"];

/// The advice when nothing can or need be done.
pub(super) const NOTHING: &str = "nothing";

struct Advisor<'a> {
    report: &'a Report,
    place: &'a PlaceArgs,
    /// Flags of `kubectl` for the namespace of the cluster, each with a leading blank.
    flags: String,
}

/// Returns the most urgent advice: first groups that take no messages, then a missing operator, then pending decisions.
pub(super) fn to_do(report: &Report, place: &PlaceArgs) -> String {
    let advisor = Advisor {
        report,
        place,
        flags: flags(place, &report.namespace),
    };
    advisor
        .restore()
        .or_else(|| advisor.make_room())
        .or_else(|| advisor.unblock())
        .or_else(|| advisor.operate())
        .or_else(|| advisor.publish())
        .or_else(|| advisor.decide())
        .or_else(|| advisor.mend())
        .or_else(|| advisor.wake())
        .or_else(|| advisor.look_after())
        .or_else(|| advisor.attend())
        .or_else(|| advisor.remove())
        .unwrap_or_else(|| NOTHING.to_owned())
}

fn flags(place: &PlaceArgs, namespace: &str) -> String {
    let flags = place.flags(namespace).into_iter();
    flags.map(|flag| format!(" {flag}")).collect()
}

impl Advisor<'_> {
    fn members(&self) -> impl Iterator<Item = &MemberReport> {
        self.report.groups.iter().flat_map(|group| &group.members)
    }

    /// Whether a condition has this status.
    fn is(&self, kind: &str, status: &str) -> bool {
        let mut conditions = self.report.conditions.iter();
        conditions.any(|condition| condition.type_ == kind && condition.status == status)
    }

    /// A pod that Kubernetes cannot run.
    fn bring_back(&self, member: &MemberReport) -> String {
        let (pod, flags) = (&member.pod, &self.flags);
        if member.pod_status.is_none() {
            return format!(
                "bring {pod} back; `kubectl get events{flags}` says why it is not created"
            );
        }
        format!("bring {pod} back; `kubectl describe pod {pod}{flags}` says why it does not run")
    }

    /// A group without a leader.
    fn restore(&self) -> Option<String> {
        // The group has no leader on purpose.
        let mut conditions = self.report.conditions.iter();
        if conditions.any(|one| ["Hibernating", "Hibernated"].contains(&one.reason.as_str())) {
            return None;
        }
        let is_idle = |lead| [Lead::Nobody, Lead::NoQuorum].contains(&lead);
        let mut groups = self.report.groups.iter();
        let group = groups.find(|group| is_idle(group.lead))?;
        if let Some(decision) = self.choose_what_to_keep() {
            return Some(decision);
        }
        if has_lost_most_disks(group) {
            return Some(format!(
                "decide what to save: most disks of group {} are lost. See \"On Kubernetes\" in \
                 broker/docs/recovery.md",
                group.name
            ));
        }
        if let Some(member) = group.members.iter().find(|member| member.is_stuck) {
            return Some(self.bring_back(member));
        }
        let (cluster, name, flags) = (&self.report.name, &group.name, &self.flags);
        Some(format!(
            "wait a moment, an election takes less than a second; if there is still no leader then, \
             `kubectl raft logs {cluster} {name} --all{flags}` says why"
        ))
    }

    /// A group that, according to the operator, gets no leader without a decision by the user.
    fn choose_what_to_keep(&self) -> Option<String> {
        let mut conditions = self.report.conditions.iter();
        let reason = &conditions.find(|one| one.type_ == "Available")?.reason;
        match reason.as_str() {
            "MasterDown" => Some(
                "bring the master back, or let a slave take its place: MasterDown above has the command, and \
                 says what may be lost"
                    .to_owned(),
            ),
            "VolumesCopied" => Some("make this copy independent: VolumesCopied above has the command".to_owned()),
            "QuorumLost" => Some(
                "bring the lost volumes back, or continue with what is left: QuorumLost above has \
                 the command, and says what may be lost"
                    .to_owned(),
            ),
            _ => None,
        }
    }

    /// A disk that takes no messages.
    fn make_room(&self) -> Option<String> {
        let member = self.members().find(|member| member.disk_full)?;
        Some(format!(
            "make room on {}, whose disk is full: raise spec.storage.size with \
             `kubectl edit raft {}{}`",
            member.pod, self.report.name, self.flags
        ))
    }

    /// A leader that refuses sends or withholds messages.
    fn unblock(&self) -> Option<String> {
        self.report.groups.iter().find_map(|group| {
            let problem = group.leader_problem(|one| one.refuses_sends || one.stops_deliveries)?;
            Some(mend(group.leader.as_ref()?, problem))
        })
    }

    /// Any other problem that a broker reports.
    fn mend(&self) -> Option<String> {
        self.members()
            .find_map(|member| Some(mend(&member.pod, member.problems.first()?)))
    }

    /// An operator that is not working.
    fn operate(&self) -> Option<String> {
        match &self.report.operator {
            Operator::Works | Operator::Unknown { .. } => None,
            Operator::Missing => Some(format!(
                "install the operator, or let it watch namespace {}",
                self.report.namespace
            )),
            Operator::Away { .. } => {
                let (namespace, _) = self.report.lease.as_deref()?.split_once('/')?;
                Some(format!(
                    "bring the operator back; `kubectl get deployments,pods -l \
                     app.kubernetes.io/name=raftmq-operator{}` shows it",
                    flags(self.place, namespace)
                ))
            }
        }
    }

    /// A leader that is not published to clients, unless a refused write explains that.
    fn publish(&self) -> Option<String> {
        let mut conditions = self.report.conditions.iter();
        if !self.report.is_unpublished() || conditions.any(|one| one.reason == "WriteRefused") {
            return None;
        }
        let (namespace, _) = self.report.lease.as_deref()?.split_once('/')?;
        Some(format!(
            "wait a moment, a new leader is published at once; if LeaderNotPublished stays, `kubectl logs \
             -l app.kubernetes.io/name=raftmq-operator --tail 100{}` says why",
            flags(self.place, namespace)
        ))
    }

    /// Decisions that the operator does not make by itself.
    fn decide(&self) -> Option<String> {
        let (name, flags) = (&self.report.name, &self.flags);
        // Only a group that has a leader can replace a member.
        let groups = self.report.groups.iter();
        let groups = groups.filter(|group| group.lead == Lead::Serves);
        let mut members = groups.flat_map(|group| &group.members);
        if let Some(member) = members.find(|member| has_lost_disk(member)) {
            let pod = &member.pod;
            return Some(format!(
                "give {pod} its old volume back, or let a new member take its place with \
                 `kubectl raft replace {pod}{flags}`"
            ));
        }
        if self.is("Paused", "True") {
            return Some(format!(
                "`kubectl raft resume {name}{flags}` when your work on it is done"
            ));
        }
        let reasons = self.report.conditions.iter().filter(|condition| {
            // These need attention when they are false, the others when they are true.
            let is_right =
                ["Ready", "ConfigApplied", "Archiving"].contains(&condition.type_.as_str());
            condition.status == if is_right { "False" } else { "True" }
        });
        let reasons: Vec<&str> = reasons.map(|one| one.reason.as_str()).collect();
        let has = |reason: &&&str| reasons.contains(*reason);
        if let Some(reason) = MISTAKES.iter().find(has) {
            return Some(format!(
                "correct the specification with `kubectl edit raft {name}{flags}`; {reason} above \
                 says what is wrong with it"
            ));
        }
        if let Some(reason) = DECISIONS.iter().find(has) {
            return Some(format!("do what {reason} above says"));
        }
        let reason = BUCKET_FAULTS.iter().find(has)?;
        Some(format!(
            "let the brokers reach the bucket, with valid credentials; {reason} above has the error"
        ))
    }

    /// Brokers that are stopped because the cluster hibernates.
    fn wake(&self) -> Option<String> {
        let (name, flags) = (&self.report.name, &self.flags);
        self.report.is_hibernated().then(|| {
            format!(
                "{NOTHING}; it wakes when spec.hibernate is false: `kubectl edit raft {name}{flags}`"
            )
        })
    }

    /// A broker that is down while the others serve.
    fn look_after(&self) -> Option<String> {
        let is_changing = self.is("Progressing", "True");
        // A pod that is being recreated is missing for a moment.
        let is_stuck = |member: &&MemberReport| {
            member.is_stuck && (member.pod_status.is_some() || !is_changing)
        };
        if let Some(member) = self.members().find(is_stuck) {
            return Some(self.bring_back(member));
        }
        if is_changing {
            return Some(format!("{NOTHING}; the operator is working on it"));
        }
        let member = self.members().find(|member| member.trouble.is_some())?;
        let (pod, flags) = (&member.pod, &self.flags);
        Some(format!(
            "{NOTHING} if {pod} is back soon; else `kubectl raft logs {pod}{flags}` says why"
        ))
    }

    /// A problem of the view that no pod explains, such as a consumer group that is stuck.
    fn attend(&self) -> Option<String> {
        let mut problems = self.report.problems.iter();
        let problem = problems.find(|one| one.severity == Verdict::Degraded)?;
        Some(match problem.group {
            Some(_) => format!("see {} above: {}", problem.reason, problem.advice),
            None => format!(
                "see {} above, and its section in broker/docs/monitoring.md",
                problem.reason
            ),
        })
    }

    /// A group that can be removed. The first group has the name servers and must stay.
    fn remove(&self) -> Option<String> {
        let mut others = self.report.groups.iter().skip(1);
        let group = others.find(|group| group.drain == Some(DrainPhase::Drained))?;
        let (cluster, name, flags) = (&self.report.name, &group.name, &self.flags);
        Some(format!(
            "{NOTHING}; {name} is drained, and you may remove it from spec.groups: `kubectl edit \
             raft {cluster}{flags}`"
        ))
    }
}

fn mend(pod: &str, problem: &Problem) -> String {
    format!("do what {} of {pod} above says", problem.reason)
}

fn has_lost_disk(member: &MemberReport) -> bool {
    member.role.as_deref() == Some("DiskLost")
}

fn has_lost_most_disks(group: &GroupReport) -> bool {
    let members = group.members.iter();
    let lost = members.filter(|member| has_lost_disk(member)).count();
    lost > 0 && lost * 2 > group.members.len()
}

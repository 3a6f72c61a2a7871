//! Judges one broker name: who belongs to it, who leads, and what is wrong with each member.

use serde::Serialize;

use super::{
    Cause, Contact, Finding, NameSurvey, Peer, Scope, Verdict, Vitals, node_name, settings,
};
use crate::problem::{Problem, Reason};

/// `brokerId` under which the name servers list a leader.
const LEADER_ID: i64 = 0;
/// Lag above which a follower no longer counts as a copy. Unit: entries.
const LAG_MAX: u64 = 1_000;
/// The steps that give data up begin with checks that no program can make, so advice names their page.
const IF_LOST: &str = "see \"A broker or the quorum is lost\" in the manual";

/// Who can confirm that a broker is down. Without a second witness, it is only out of the asker's reach.
#[derive(Debug, Clone, Copy)]
pub(super) struct Witnesses {
    /// Whether the name servers have told what they list.
    pub(crate) has_listing: bool,
    /// Whether the asker shares its machine, and so its network, with a broker of this name.
    pub(crate) is_console: bool,
    /// Whether the asker is a broker that reaches nobody else.
    pub is_alone: bool,
}

/// A broker name. The JSON names are part of the interface of `raftmq health`.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct NameView {
    pub cluster: String,
    pub broker: String,
    /// The worst of its findings.
    pub verdict: Verdict,
    /// The name of the member that leads with a quorum.
    pub leader: Option<String>,
    pub is_draining: bool,
    /// Empty if the name servers list none.
    pub members: Vec<MemberView>,
}

/// A broker.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberView {
    /// Such as `n0`. A broker that has not told its name is called by its address.
    pub name: String,
    /// `leader`, `leader without a quorum`, `follower`, `candidate`, `learner`, `unreachable` or `down`.
    pub role: &'static str,
    /// Its address for clients, if known.
    pub address: Option<String>,
    /// Entries of the leader that it lacks.
    pub lag_entries: Option<u64>,
    pub disk_used_percent: Option<u8>,
    pub version: Option<String>,
    /// What it has told.
    #[serde(skip)]
    pub vitals: Option<Vitals>,
}

impl MemberView {
    const DOWN: &'static str = "down";
    const UNREACHABLE: &'static str = "unreachable";

    #[must_use]
    pub fn is_up(&self) -> bool {
        ![Self::DOWN, Self::UNREACHABLE].contains(&self.role)
    }

    fn down(name: String) -> Self {
        Self {
            name,
            role: Self::DOWN,
            ..Self::default()
        }
    }

    fn of(name: String, contact: &Contact, vitals: &Vitals) -> Self {
        Self {
            name,
            role: match vitals.role.as_str() {
                "LEADER" if vitals.has_quorum => "leader",
                "LEADER" => "leader without a quorum",
                "CANDIDATE" => "candidate",
                "LEARNER" => "learner",
                _ => "follower",
            },
            address: (vitals.address.clone())
                .or_else(|| contact.broker_id.map(|_| contact.address.clone())),
            lag_entries: vitals.has_quorum.then_some(0),
            disk_used_percent: vitals.disk_used_percent,
            version: vitals.version.clone(),
            vitals: Some(vitals.clone()),
        }
    }
}

impl NameView {
    /// Counts the members that are up.
    #[must_use]
    pub fn up(&self) -> usize {
        self.members.iter().filter(|member| member.is_up()).count()
    }

    /// Returns what the members have told.
    pub fn vitals(&self) -> impl Iterator<Item = &Vitals> {
        self.members.iter().flat_map(|member| &member.vitals)
    }

    /// Returns what the leader has told.
    #[must_use]
    pub fn leader_vitals(&self) -> Option<&Vitals> {
        let mut members = self.members.iter();
        let leader = members.find(|member| Some(&member.name) == self.leader.as_ref())?;
        leader.vitals.as_ref()
    }

    /// Returns the messages per second that it stores, and that its members deliver.
    #[must_use]
    pub fn rates(&self) -> (f64, f64) {
        let put = self.leader_vitals().map(|one| one.load.put_per_second);
        let get = self.vitals().map(|one| one.load.get_per_second);
        (put.unwrap_or(0.0), get.fold(0.0, |sum, one| sum + one))
    }

    /// Returns the used part of its fullest disk. Unit: percent.
    #[must_use]
    pub fn disk_used_percent(&self) -> Option<u8> {
        self.vitals().filter_map(|one| one.disk_used_percent).max()
    }

    /// Returns the address of a console, that of the leader if there is one.
    #[must_use]
    pub fn console(&self) -> Option<&str> {
        let mut all = self.leader_vitals().into_iter().chain(self.vitals());
        all.find_map(|one| one.console.as_deref())
    }
}

/// A contact that has answered.
type Voice<'a> = (&'a Contact, &'a Vitals);

struct Judge<'a> {
    survey: &'a NameSurvey,
    witnesses: Witnesses,
    voices: Vec<Voice<'a>>,
    /// The one with a quorum. A former leader may not know yet that it was replaced.
    leader: Option<&'a Vitals>,
    members: Vec<MemberView>,
    findings: Vec<Finding>,
}

/// Returns the view of a broker name, and its findings.
pub(super) fn judge(survey: &NameSurvey, witnesses: Witnesses) -> (NameView, Vec<Finding>) {
    let contacts = survey.contacts.iter();
    let voices = Vec::from_iter(contacts.filter_map(|one| Some((one, one.vitals.as_ref()?))));
    let all = || voices.iter().map(|(_, vitals)| *vitals);
    let leader = all()
        .filter(|one| one.has_quorum)
        .max_by_key(|one| rank(one));
    let newest = all()
        .filter(|one| !one.voters.is_empty())
        .max_by_key(|one| rank(one));
    let is_draining = all().any(|one| one.is_draining);
    let mut judge = Judge {
        survey,
        witnesses,
        voices,
        leader,
        members: Vec::new(),
        findings: Vec::new(),
    };
    match newest {
        Some(newest) => judge.of_group(newest),
        None => judge.of_listing(),
    }
    judge.check_leader();
    judge.check_certificates();
    judge.check_each();
    judge.check_room_of_quorum();
    judge
        .findings
        .extend(settings::findings(&survey.name, &judge.members));
    judge
        .findings
        .extend(super::entrances::findings(&survey.name, &judge.members));
    let Judge {
        members,
        mut findings,
        ..
    } = judge;
    for finding in findings.iter_mut().filter(|one| !one.is_of_cluster()) {
        finding.broker = Some(survey.name.clone());
        finding.hosts = newest.map_or_else(Vec::new, |newest| hosts(newest, &finding.members));
    }
    let leads = |member: &&MemberView| leader.is_some() && member.vitals.as_ref() == leader;
    let view = NameView {
        cluster: survey.cluster.clone(),
        broker: survey.name.clone(),
        verdict: Verdict::worst(findings.iter().filter(|one| one.broker.is_some())),
        leader: members.iter().find(leads).map(|one| one.name.clone()),
        is_draining,
        members,
    };
    (view, findings)
}

/// Returns the machines of these members, by their addresses in the group.
fn hosts(newest: &Vitals, members: &[String]) -> Vec<String> {
    let seats = newest.voters.iter().chain(&newest.learners);
    let named = seats.filter(|seat| members.contains(&node_name(seat.id)));
    let mut hosts =
        Vec::from_iter(named.filter_map(|seat| Some(seat.address.rsplit_once(':')?.0.to_owned())));
    hosts.dedup();
    hosts
}

/// Orders answers by how much they count. A member's own answer says more than one that another has fetched.
fn rank(vitals: &Vitals) -> impl Ord + use<> {
    let is_whole = (vitals.group_troubles.is_some(), !vitals.voters.is_empty());
    (vitals.has_quorum, vitals.term, is_whole, vitals.last_index)
}

impl<'a> Judge<'a> {
    fn add(&mut self, cause: Cause, message: impl Into<String>, advice: impl Into<String>) {
        self.findings.push(Finding::new(cause, message, advice));
    }

    /// Adds a finding about a member, together with the members that have the same.
    fn add_for(&mut self, member: &str, mut finding: Finding) {
        let is_same = |known: &&mut Finding| {
            (&known.reason, &known.message) == (&finding.reason, &finding.message)
        };
        if finding.is_of_cluster() {
            return self.findings.push(finding);
        }
        match self.findings.iter_mut().find(is_same) {
            Some(known) => {
                known.severity = known.severity.max(finding.severity);
                known.members.push(member.to_owned());
            }
            None => {
                finding.members = vec![member.to_owned()];
                self.findings.push(finding);
            }
        }
    }

    fn voice(&self, id: u64) -> Option<Voice<'a>> {
        let own = self.voices.iter().filter(|(_, one)| one.node_id == id);
        own.max_by_key(|(_, one)| rank(one)).copied()
    }

    /// Takes the members from the answer that knows best.
    fn of_group(&mut self, newest: &Vitals) {
        let seats = || newest.voters.iter().chain(&newest.learners);
        for seat in seats() {
            let member = self.member(seat.id);
            self.members.push(member);
        }
        if self.leader.is_none() {
            self.explain_no_leader(newest);
        }
        let listed = self
            .voices
            .iter()
            .filter(|(contact, _)| contact.broker_id.is_some());
        let others = listed.filter(|(_, one)| seats().all(|seat| seat.id != one.node_id));
        for (_, stranger) in Vec::from_iter(others.copied()) {
            let advice = "stop it if it was removed, or add it with `raftmq admin add`";
            let finding = Finding::new(Cause::NotMember, "runs, but is no member", advice);
            self.add_for(&node_name(stranger.node_id), finding);
        }
    }

    fn member(&mut self, id: u64) -> MemberView {
        let (name, voice) = (node_name(id), self.voice(id));
        let mut peers = self.leader.iter().flat_map(|leader| &leader.peers);
        let peer = peers.find(|peer| peer.id == id);
        let mut view = match voice {
            Some((contact, vitals)) => MemberView::of(name.clone(), contact, vitals),
            None => MemberView::down(name.clone()),
        };
        let finding = match (voice, peer) {
            (Some(_), Some(peer)) if !peer.answers => {
                let advice = "check the network between the brokers, and its log output";
                Finding::new(
                    Cause::MemberLost,
                    "runs, but does not answer its leader",
                    advice,
                )
            }
            (None, Some(peer)) if peer.answers => {
                (view.role, view.lag_entries) = ("follower", Some(peer.lag_entries));
                let message = "answers its leader, but has not told how it is";
                Finding::new(
                    Cause::Unreachable,
                    message,
                    "try again, and then see its log output",
                )
            }
            (None, _) => {
                let advice = format!("start it. If its disk is lost, {IF_LOST}");
                Finding::new(Cause::MemberLost, "does not answer", advice)
            }
            (Some(_), Some(peer)) if peer.lag_entries > LAG_MAX => {
                view.lag_entries = Some(peer.lag_entries);
                let message = format!("lacks {} entries of the log", peer.lag_entries);
                let advice =
                    "wait if it has just started; otherwise check its disk and its network";
                Finding::new(Cause::UnderReplicated, message, advice)
            }
            (Some((_, vitals)), _) => {
                view.lag_entries = view.lag_entries.or(peer.map(|peer| peer.lag_entries));
                if vitals.ready || self.leader.is_none() || !vitals.problems.is_empty() {
                    return view;
                }
                let why = vitals
                    .not_ready_reason
                    .as_deref()
                    .unwrap_or("it does not say why");
                let advice = "wait if it has just started; otherwise see its log output";
                Finding::new(Cause::NotReady, format!("is not ready: {why}"), advice)
            }
        };
        self.add_for(&name, finding);
        view
    }

    /// Takes back that the silent members are down, since nobody else misses them.
    fn doubt_silence(&mut self) {
        self.findings.retain(|one| !one.is(Cause::MemberLost));
        for member in self.members.iter_mut().filter(|member| !member.is_up()) {
            member.role = MemberView::UNREACHABLE;
        }
    }

    fn explain_no_leader(&mut self, newest: &Vitals) {
        let mut contacts = self.survey.contacts.iter();
        let has_other =
            contacts.any(|one| one.broker_id == Some(LEADER_ID) && one.vitals.is_none());
        let misses_some = self.members.iter().any(|member| !member.is_up());
        if self.witnesses.is_console && misses_some && (has_other || self.witnesses.is_alone) {
            self.doubt_silence();
            let message =
                "has no leader that this broker can reach, but may have one for its clients";
            let advice =
                "run `raftmq health` on another machine, and check the network of this one";
            return self.add(Cause::Unreachable, message, advice);
        }
        let all = || self.voices.iter().map(|(_, vitals)| *vitals);
        // A follower stays ready for a few seconds after its leader's last word, and a slave needs no leader for that. Its
        // word counts only if it was not asked to fetch the leader's answer, and has not failed to.
        let was_asked = self.survey.contacts.iter().any(|one| one.is_detour);
        let heard = all().filter(|one| one.ready && !one.has_master && !was_asked);
        if let Some(id) = heard
            .filter_map(|one| one.leader)
            .find(|id| self.voice(*id).is_none())
        {
            let name = node_name(id);
            self.findings.retain_mut(|one| {
                one.members.retain(|member| *member != name);
                !one.members.is_empty()
            });
            let message = "leads according to its followers, but has not answered";
            let advice = "try again, and then check the network between here and there";
            return self.add_for(&name, Finding::new(Cause::Unreachable, message, advice));
        }
        let cause = match all().any(|one| one.role == "LEADER") {
            true => Cause::NoQuorum,
            false => Cause::NoLeader,
        };
        let voters = newest.voters.iter();
        let answering = voters.filter(|seat| self.voice(seat.id).is_some()).count();
        let (voters, needed) = (newest.voters.len(), newest.voters.len() / 2 + 1);
        if newest.has_master && voters == 1 {
            let advice = "start the master. If it is lost, see \"The master of a slave is lost\" in the manual";
            self.add(cause, "has lost its master, so nothing can be sent", advice);
        } else if answering < needed {
            let message = format!(
                "has lost its quorum, so nothing can be sent: {answering} of {voters} voters answer, and {needed} are needed"
            );
            let advice = format!("start the missing brokers. If they are lost, {IF_LOST}");
            self.add(cause, message, advice);
        } else {
            let advice = "an election takes about a second. If this lasts, check the network between the brokers, and their log output";
            self.add(cause, "has no leader with a quorum, so sends wait", advice);
        }
    }

    /// Takes the members from the contacts, because nobody has told who belongs to the group.
    fn of_listing(&mut self) {
        let mut silent = Vec::new();
        for contact in &self.survey.contacts {
            let name = match contact.vitals.as_ref().map(|one| one.node_id) {
                None | Some(0) => contact.address.clone(),
                Some(id) => node_name(id),
            };
            if self.members.iter().any(|member| member.name == name) {
                continue;
            }
            match &contact.vitals {
                Some(vitals) => self.members.push(MemberView::of(name, contact, vitals)),
                None if contact.is_detour => {}
                None => {
                    self.members.push(MemberView::down(name.clone()));
                    silent.push(name);
                }
            }
        }
        if self.voices.is_empty() {
            return self.explain_silence();
        }
        if self
            .voices
            .iter()
            .all(|(_, one)| one.node_id > 0 && !one.initialized)
        {
            let advice = "start the other brokers of dLegerPeers. With raftFormGroup=admin, add it with `raftmq admin add`";
            return self.add(
                Cause::NotFormed,
                "waits for its peers to form the group",
                advice,
            );
        }
        for name in silent {
            self.add_for(
                &name,
                Finding::new(Cause::MemberLost, "does not answer", "start it"),
            );
        }
        if self.leader.is_none() {
            let advice = "start the missing brokers";
            self.add(
                Cause::NoLeader,
                "has no leader, so nothing can be sent",
                advice,
            );
        }
    }

    fn explain_silence(&mut self) {
        let contacts = &self.survey.contacts;
        if contacts.iter().any(|contact| contact.has_expired) {
            return self.doubt_silence();
        }
        if let Some(refused) = contacts.iter().find(|contact| contact.is_refused) {
            self.doubt_silence();
            let message = format!("could not be asked: {}", refused.error);
            let advice = "check your rights and your TLS settings, and try again";
            return self.add(Cause::NotChecked, message, advice);
        }
        let failed = contacts.iter().find(|contact| !contact.error.is_empty());
        let why = failed.map_or_else(String::new, |first| format!(" ({})", first.error));
        // The name servers drop a broker that they no longer hear from.
        if self.witnesses.is_alone || contacts.iter().any(|contact| contact.broker_id.is_some()) {
            self.doubt_silence();
            let message = format!("cannot be reached from here, but may be running{why}");
            let advice = "try again in a moment. If this lasts, check its brokers, their certificates, and the network between here and there";
            return self.add(Cause::Unreachable, message, advice);
        }
        let message = match failed {
            Some(_) => format!("is down: none of its brokers answers{why}"),
            None => "is down, so its messages cannot be consumed".to_owned(),
        };
        let advice = "start its brokers. If it is gone for good, see \"A broker name is down\" in the manual";
        self.add(Cause::BrokerNameDown, message, advice);
    }

    /// Reports the brokers that the asker has refused for their certificates, as clients do.
    fn check_certificates(&mut self) {
        let expired = || {
            self.survey
                .contacts
                .iter()
                .filter(|one| one.has_expired && !one.is_detour)
        };
        let addresses = Vec::from_iter(expired().map(|one| one.address.as_str()));
        if addresses.is_empty() {
            return;
        }
        let stops_all =
            self.leader.is_none() || expired().any(|one| one.broker_id == Some(LEADER_ID));
        let severity = if stops_all {
            Verdict::Critical
        } else {
            Verdict::Degraded
        };
        self.findings
            .insert(0, self::expired(&addresses.join(", "), severity));
    }

    fn has_one_address_for_all(&self) -> bool {
        let listed = self
            .survey
            .contacts
            .iter()
            .filter(|one| one.broker_id.is_some());
        let addresses = Vec::from_iter(listed.map(|one| &one.address));
        let has_others = self.survey.contacts.iter().any(|one| one.is_detour);
        has_others && addresses.len() > 1 && addresses.iter().all(|one| *one == addresses[0])
    }

    /// Returns the finding about members that share one address. Through an external listener it is only a note, provided
    /// that the leader has told everything, and reports every member up and caught up.
    fn partly_checked(&self, leader: &Vitals) -> Finding {
        let message =
            "has one address for all its brokers, so some of them were checked only in part";
        if self.survey.contacts.iter().any(|one| one.is_access_port) {
            let advice =
                "run this with the name servers' own addresses, and not through the access port";
            return Finding::new(Cause::NotChecked, message, advice);
        }
        let advice = "to compare their settings and certificates too, run this with the name servers' own addresses";
        let mut finding = Finding::new(Cause::NotChecked, message, advice);
        let is_caught_up = |peer: &Peer| peer.answers && peer.lag_entries <= LAG_MAX;
        if leader.group_troubles.is_some() && leader.peers.iter().all(is_caught_up) {
            finding.severity = Verdict::Healthy;
        }
        finding
    }

    /// Checks that clients find the leader, and that it has looked at everything.
    fn check_leader(&mut self) {
        let Some(leader) = self.leader else {
            return;
        };
        let contacts = self.survey.contacts.iter();
        let listed = Vec::from_iter(contacts.filter(|one| one.broker_id == Some(LEADER_ID)));
        if self.witnesses.has_listing && listed.is_empty() {
            let advice = "wait a moment after an election. If this lasts, check that the leader reaches the name servers";
            self.add(
                Cause::NotListed,
                "has a leader, but the name servers do not list it",
                advice,
            );
        } else if let Some(silent) = listed
            .first()
            .filter(|_| listed.iter().all(|one| one.vitals.is_none()))
        {
            let message = format!(
                "has a leader, but not at the address that clients are given ({})",
                silent.error
            );
            let advice =
                "try again after an election. If this lasts, check brokerIP1 and the network";
            self.add(Cause::Unreachable, message, advice);
        } else if self.has_one_address_for_all() {
            self.findings.push(self.partly_checked(leader));
        } else if leader.group_troubles.is_none() {
            let message = "has not reported on its consumer groups";
            let advice = "try again if its leader is new. RocketMQ reports less";
            self.findings.push(Finding {
                scope: Scope::Applications,
                ..Finding::new(Cause::NotChecked, message, advice)
            });
        }
    }

    /// Adds what the members report about themselves.
    fn check_each(&mut self) {
        for member in self.members.clone() {
            let Some(vitals) = &member.vitals else {
                continue;
            };
            // The findings about the backlogs say more.
            let is_told = |one: &Problem| {
                one.reason == Reason::UnreadAtRisk.name() && !vitals.backlog_troubles.is_empty()
            };
            let problems = vitals
                .problems
                .iter()
                .filter(|one| !is_told(one))
                .map(|one| of_problem(one, vitals.has_quorum));
            for finding in problems.chain(vitals.findings.iter().cloned()) {
                self.add_for(&member.name, finding);
            }
        }
    }

    /// A leader with room refuses sends too, if its running followers are full and it has no quorum without them.
    fn check_room_of_quorum(&mut self) {
        let is_full = |vitals: &Vitals| {
            let mut problems = vitals.problems.iter();
            problems.any(|problem| problem.reason == Reason::DiskFull.name())
        };
        let Some(leader) = self.leader.filter(|leader| !is_full(leader)) else {
            return;
        };
        let votes = |peer: &&Peer| leader.voters.iter().any(|seat| seat.id == peer.id);
        let running = leader
            .peers
            .iter()
            .filter(|peer| peer.answers)
            .filter(votes);
        let (full, roomy): (Vec<&Peer>, Vec<&Peer>) =
            running.partition(|peer| self.voice(peer.id).is_some_and(|(_, one)| is_full(one)));
        if full.is_empty() || 2 * (roomy.len() + 1) > leader.voters.len() {
            return;
        }
        let message = "has no quorum without its full brokers, so nothing can be sent";
        let advice = "enlarge their volumes or free some space, and start any broker that is down";
        self.findings.push(Finding {
            reason: Reason::DiskFull.name().to_owned(),
            severity: Verdict::Critical,
            message: message.to_owned(),
            advice: advice.to_owned(),
            ..Finding::default()
        });
    }
}

/// Returns the finding about the servers at these addresses, whose certificates have expired.
pub(super) fn expired(addresses: &str, severity: Verdict) -> Finding {
    let message = format!(
        "the certificate of {addresses} has expired, so clients and brokers that verify it cannot connect"
    );
    let advice = "renew it with `raftmq tls issue NAME --like OLD.crt`, and replace the files; no restart is needed";
    Finding {
        severity,
        ..Finding::new(Cause::CertificateExpired, message, advice)
    }
}

fn of_problem(problem: &Problem, leads: bool) -> Finding {
    let text = &problem.message;
    let (message, advice) = text.split_once("; ").unwrap_or((text, ""));
    let is_felt = leads && (problem.refuses_sends || problem.stops_deliveries);
    Finding {
        reason: problem.reason.clone(),
        severity: if is_felt {
            Verdict::Critical
        } else {
            Verdict::Degraded
        },
        message: message.to_owned(),
        advice: advice.to_owned(),
        ..Finding::default()
    }
}

//! Plans membership changes: what each would do to the group, shown for confirmation. Makes no
//! changes itself; the leader checks again when it makes one.

use std::collections::BTreeSet;

use raftmq_maintenance::membership::MemberChange;
use raftmq_monitoring::report::Report;
use serde::Deserialize;

use crate::{
    overview::{MemberRow, Overview},
    text::{Count, Size, node_name},
};

const NO_LEADER: &str = "The group has no leader now, and a change of its members is an entry of its log. \
                         The cluster page says what is missing.";
const HALF_DONE: &str = "Another change of the voters is under way.";
const MASTER_ALONE: &str = "Only the master votes here, and its slaves join by themselves.";

/// What to do with a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Step {
    /// Make it the leader.
    Lead,
    /// Make it a voter.
    Vote,
    /// Remove it from the group.
    Leave,
}

impl Step {
    /// Returns its name in URLs and forms.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Lead => "lead",
            Self::Vote => "vote",
            Self::Leave => "leave",
        }
    }
}

/// A requested change, not confirmed yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub step: Step,
    /// Node id.
    pub id: u64,
    /// The voter to be replaced by this one.
    pub(crate) instead_of: Option<u64>,
}

/// The consequences of a change, for confirmation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    pub question: String,
    /// Label of the button that confirms it.
    pub button: String,
    /// The consequences, a sentence or two each.
    pub effects: Vec<String>,
    /// Consequences that are easily overlooked.
    pub warnings: Vec<String>,
    /// Arguments of `raftmq admin` for the same change.
    pub command: String,
    /// The change, or why it cannot be made now.
    pub change: Result<MemberChange, String>,
}

/// Plans a change; `None` if there is no such member. `is_raft_group` is false for a master with its slaves.
pub(crate) fn plan(overview: &Overview, wanted: Wanted, is_raft_group: bool) -> Option<Plan> {
    let mut members = overview.members.iter();
    let member = members.find(|member| member.id == wanted.id)?;
    match wanted.step {
        Step::Lead => Some(lead(overview, member)),
        Step::Vote => vote(overview, member, wanted.instead_of, is_raft_group),
        Step::Leave => Some(leave(overview, member, is_raft_group)),
    }
}

/// Returns the ids of the voters. A form contains them to detect changes since it was shown.
pub(crate) fn voters_text(overview: &Overview) -> String {
    ids(&voters(overview))
}

/// Describes how many voters must respond, and how many do.
pub(crate) fn quorum_text(overview: &Overview, is_raft_group: bool) -> String {
    let quorum = Quorum::of(overview, &voters(overview));
    match quorum.names.len() {
        0 => "This broker is waiting for the list of members.".to_owned(),
        1 if !is_raft_group => {
            "One member votes, the master. Slaves copy what it stores.".to_owned()
        }
        1 => "One member votes: messages are acknowledged from its disk alone.".to_owned(),
        voters => format!(
            "{} of {voters} voters answer. A message is acknowledged once {} of them have it.",
            quorum.answering,
            quorum.needed()
        ),
    }
}

fn lead(overview: &Overview, member: &MemberRow) -> Plan {
    let name = &member.name;
    let leader = overview.leader();
    let refusal = match leader {
        None => Some(NO_LEADER.to_owned()),
        Some(leader) if leader.id == member.id => Some(format!("{name} already leads.")),
        Some(_) if !member.is_voter => {
            Some(format!("{name} does not vote, and only a voter can lead."))
        }
        Some(_) if member.report.is_none() => Some(format!("{name} does not answer.")),
        Some(_) => None,
    };
    let before = leader.map_or("the present leader", |leader| leader.name.as_str());
    let behind = member.behind.filter(|_| member.is_behind());
    let behind = behind.map(|behind| {
        format!(
            "{name} is {} entries behind. It receives them first; if that takes too long, {before} keeps leading.",
            Count(behind)
        )
    });
    Plan {
        question: format!("Make {name} the leader?"),
        button: format!("Make {name} the leader"),
        effects: vec![
            format!("{name} takes over from {before}, which stays in the group and follows."),
            "Sends wait a few milliseconds, and none fails. Clients need no change.".to_owned(),
        ],
        warnings: behind.into_iter().collect(),
        command: format!("transfer --to {name}"),
        change: refusal.map_or(Ok(MemberChange::Transfer { to: member.id }), Err),
    }
}

/// Returns `None` if the member to be replaced is not a voter.
fn vote(
    overview: &Overview,
    member: &MemberRow,
    instead_of: Option<u64>,
    is_raft_group: bool,
) -> Option<Plan> {
    let name = &member.name;
    let replaced = match instead_of {
        Some(id) => {
            let mut members = overview.members.iter();
            Some(members.find(|member| member.id == id && member.is_voter)?)
        }
        None => None,
    };
    let before = voters(overview);
    let mut after = before.clone();
    after.insert(member.id);
    if let Some(replaced) = replaced {
        after.remove(&replaced.id);
    }
    let quorum = Quorum::of(overview, &after);
    let refusal = obstacle(overview)
        .or_else(|| master_alone(is_raft_group))
        .or_else(|| member.is_voter.then(|| format!("{name} votes already.")))
        .or_else(|| lacks_entries(member))
        .or_else(|| replaced.and_then(|replaced| leads(overview, replaced)))
        .or_else(|| quorum.refusal());
    let place = replaced.map_or_else(String::new, |replaced| {
        format!(" in the place of {}", replaced.name)
    });
    let left = replaced.map(|replaced| {
        let name = &replaced.name;
        format!("{name} leaves the group, whether it runs or not.")
    });
    Some(Plan {
        question: format!("Let {name} vote{place}?"),
        button: format!("Let {name} vote{place}"),
        effects: left.into_iter().chain([quorum.effect()]).collect(),
        warnings: quorum.warnings(before.len()),
        command: format!(
            "change-voters {} --expect {}",
            names(&after),
            names(&before)
        ),
        change: refusal.map_or_else(|| Ok(change_voters(after, before)), Err),
    })
}

fn leave(overview: &Overview, member: &MemberRow, is_raft_group: bool) -> Plan {
    let name = &member.name;
    let mut refusal = obstacle(overview).or_else(|| leads(overview, member));
    let (mut effects, mut warnings) = (Vec::new(), Vec::new());
    let change = if member.is_voter {
        let before = voters(overview);
        let mut after = before.clone();
        after.remove(&member.id);
        let quorum = Quorum::of(overview, &after);
        refusal = refusal.or_else(|| quorum.refusal());
        effects.push(quorum.effect());
        warnings.extend(quorum.warnings(before.len()));
        change_voters(after, before)
    } else {
        effects.push(format!(
            "{name} no longer receives the log. It does not vote, so the quorum stays the same."
        ));
        MemberChange::RemoveLearner { id: member.id }
    };
    let runs = member.report.is_some();
    effects.push(match runs && is_raft_group {
        true => format!("The data of {name} stays on its disk. Stop its process afterwards."),
        false => format!("The data of {name} stays on its disk."),
    });
    if runs && !is_raft_group {
        warnings.push(format!(
            "{name} joins again by itself while it runs: stop it first."
        ));
    }
    if member.is_here {
        warnings.push(format!(
            "{name} serves this page: continue in the console of another member."
        ));
    }
    Plan {
        question: format!("Remove {name} from the group?"),
        button: format!("Remove {name}"),
        effects,
        warnings,
        command: format!("remove {name}"),
        change: refusal.map_or(Ok(change), Err),
    }
}

/// Plans the addition of the broker that sent this report.
pub(crate) fn take_in(overview: &Overview, newcomer: &Report, is_raft_group: bool) -> Plan {
    let name = node_name(newcomer.node);
    let leader = overview.leader().and_then(|leader| leader.report.as_ref());
    let log_bytes = leader.map_or(0, |leader| leader.log_bytes);
    let mut warnings = Vec::new();
    if newcomer.disk_free_bytes < log_bytes {
        let free = Size(newcomer.disk_free_bytes);
        warnings.push(format!("The disk of {name} has only {free} left."));
    }
    if let Some(leader) = leader.filter(|leader| leader.version != newcomer.version) {
        warnings.push(format!(
            "{name} runs release {}, and the leader {}.",
            newcomer.version, leader.version
        ));
    }
    let console = newcomer.console().unwrap_or_default();
    let change = MemberChange::AddLearner {
        id: newcomer.node,
        address: newcomer.raft_address.clone(),
        incarnation: newcomer.incarnation.clone(),
    };
    let refusal = obstacle(overview)
        .or_else(|| is_no_newcomer(overview, newcomer))
        .or_else(|| master_alone(is_raft_group));
    Plan {
        question: format!("Add {name} at {}?", newcomer.raft_address),
        button: format!("Add {name}"),
        effects: vec![
            format!(
                "{name} receives the log of the leader: {}.",
                Size(log_bytes)
            ),
            "It does not vote yet, so the quorum stays the same. Let it vote once it has the log."
                .to_owned(),
        ],
        warnings,
        command: format!("add-learner {}", console.trim_start_matches("http://")),
        change: refusal.map_or(Ok(change), Err),
    }
}

/// Returns why a broker can never be added.
fn is_no_newcomer(overview: &Overview, newcomer: &Report) -> Option<String> {
    let name = node_name(newcomer.node);
    let mut members = overview.members.iter();
    if members.any(|member| member.id == newcomer.node) {
        return Some(format!(
            "{name} is a member already. A broker that comes back without its data needs a number in \
             dLegerSelfId that the group has never had."
        ));
    }
    let is_mute = newcomer.raft_address.is_empty() || newcomer.incarnation.is_empty();
    is_mute.then(|| format!("{name} does not report which disk it has: its release is too old."))
}

/// Returns why the members cannot be changed at present.
fn obstacle(overview: &Overview) -> Option<String> {
    match overview.leader() {
        None => Some(NO_LEADER.to_owned()),
        Some(_) => overview.is_joint.then(|| HALF_DONE.to_owned()),
    }
}

/// Returns why a master has no other voters: it stores messages without asking them.
fn master_alone(is_raft_group: bool) -> Option<String> {
    (!is_raft_group).then(|| MASTER_ALONE.to_owned())
}

/// Returns why a member cannot leave, if it is the leader.
fn leads(overview: &Overview, member: &MemberRow) -> Option<String> {
    let leader = overview.leader()?;
    let name = &member.name;
    (leader.id == member.id).then(|| format!("{name} leads: make another member the leader first."))
}

/// Returns why a member would not help as a voter.
fn lacks_entries(member: &MemberRow) -> Option<String> {
    let name = &member.name;
    match (&member.report, member.behind) {
        (None, _) => Some(format!("{name} does not answer.")),
        (Some(_), None) => Some(format!(
            "It is not known yet how much of the log {name} has. Load this page again in a moment."
        )),
        (Some(_), Some(behind)) => member.is_behind().then(|| {
            format!(
                "{name} has {} entries still to receive. Let it vote once it has them.",
                Count(behind)
            )
        }),
    }
}

fn voters(overview: &Overview) -> BTreeSet<u64> {
    let voters = overview.members.iter().filter(|member| member.is_voter);
    voters.map(|member| member.id).collect()
}

fn change_voters(voters: BTreeSet<u64>, expected: BTreeSet<u64>) -> MemberChange {
    MemberChange::ChangeVoters { voters, expected }
}

/// Formats members as arguments of `raftmq admin`.
fn names(ids: &BTreeSet<u64>) -> String {
    Vec::from_iter(ids.iter().map(node_name)).join(",")
}

fn ids(ids: &BTreeSet<u64>) -> String {
    let ids: Vec<String> = ids.iter().map(u64::to_string).collect();
    ids.join(",")
}

/// The present or future voters of a group.
struct Quorum<'a> {
    names: Vec<&'a str>,
    /// How many of them respond.
    answering: usize,
}

impl<'a> Quorum<'a> {
    fn of(overview: &'a Overview, ids: &BTreeSet<u64>) -> Self {
        let members = overview.members.iter();
        let voters: Vec<&MemberRow> = members.filter(|member| ids.contains(&member.id)).collect();
        let answering = voters.iter().filter(|member| member.report.is_some());
        Self {
            answering: answering.count(),
            names: voters.iter().map(|member| member.name.as_str()).collect(),
        }
    }

    fn needed(&self) -> usize {
        self.names.len() / 2 + 1
    }

    /// Returns why the group could no longer store messages.
    fn refusal(&self) -> Option<String> {
        (self.answering < self.needed()).then(|| {
            format!(
                "The group would have {} voters, of which {} answer and {} are needed: it could no longer store \
                anything. Start the missing ones first.",
                self.names.len(),
                self.answering,
                self.needed()
            )
        })
    }

    fn effect(&self) -> String {
        match &self.names[..] {
            [only] => format!(
                "The group then has one voter, {only}: messages are acknowledged from its disk alone."
            ),
            names => format!(
                "The group then has {} voters, {}. A message is acknowledged once {} of them have it.",
                names.len(),
                listed(names),
                self.needed()
            ),
        }
    }

    /// Warns about how many failures the group could tolerate. `before`: its present number of voters.
    fn warnings(&self, before: usize) -> Vec<String> {
        let voters = self.names.len();
        let mut warnings = Vec::new();
        if voters == 1 {
            warnings.push("If that disk is lost, so are the messages.".to_owned());
        } else if self.answering <= self.needed() {
            let text = "No more of them may fail then, or the group stops accepting messages.";
            warnings.push(text.to_owned());
        }
        if voters > before && voters > 2 && voters.is_multiple_of(2) {
            let fewer = voters - 1;
            warnings.push(format!(
                "{voters} voters tolerate no more failures than {fewer}: add one more broker, or remove one."
            ));
        }
        warnings
    }
}

/// Formats names as `n0, n1 and n2`.
fn listed(names: &[&str]) -> String {
    match names {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => names.concat(),
    }
}

#[cfg(test)]
mod tests;

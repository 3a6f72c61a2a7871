//! What was asked and answered, and the judgement of it.

use serde::Serialize;

use super::{Cause, Finding, NameView, Verdict, Vitals, counted, groups, members};

/// One attempt to ask a broker.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Contact {
    /// The `brokerId` under which the name servers list the address, if they do.
    pub broker_id: Option<i64>,
    pub address: String,
    /// Whether it went through another broker, so that the address is not that of a member of its own.
    pub is_detour: bool,
    pub vitals: Option<Vitals>,
    /// Why there are none.
    pub error: String,
    /// Whether the question was refused, which says nothing about the broker.
    pub is_refused: bool,
}

/// The attempts to ask the brokers of one name. Without any, no broker of the name is known to run.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct NameSurvey {
    pub cluster: String,
    pub name: String,
    pub contacts: Vec<Contact>,
}

impl NameSurvey {
    #[must_use]
    pub fn new(cluster: &str, name: &str, contacts: Vec<Contact>) -> Self {
        Self {
            cluster: cluster.to_owned(),
            name: name.to_owned(),
            contacts,
        }
    }
}

/// Whether the name servers have told which brokers there are.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Listing {
    Known,
    /// The brokers are known in another way.
    #[default]
    NotAsked,
    /// None has answered, for this reason.
    Silent(String),
}

/// All that was asked about a cluster.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Survey {
    pub listing: Listing,
    pub names: Vec<NameSurvey>,
}

impl Survey {
    #[must_use]
    pub fn new(listing: Listing, names: Vec<NameSurvey>) -> Self {
        Self { listing, names }
    }

    /// Adds the broker names that other names remember, and that the name servers no longer list.
    pub fn add_missing_names(&mut self) {
        if self.listing != Listing::Known {
            return;
        }
        for known in self.names.clone() {
            let told = known.contacts.iter().flat_map(|contact| &contact.vitals);
            for name in told.flat_map(|vitals| &vitals.other_names) {
                if self.names.iter().all(|one| one.name != *name) {
                    self.names
                        .push(NameSurvey::new(&known.cluster, name, Vec::new()));
                }
            }
        }
    }

    /// Removes the names of groups and topics that the reader may not see. What is wrong with them still counts.
    pub fn hide(&mut self, shows_group: impl Fn(&str) -> bool, shows_topic: impl Fn(&str) -> bool) {
        let contacts = self.names.iter_mut().flat_map(|name| &mut name.contacts);
        let told = contacts.flat_map(|contact| &mut contact.vitals);
        for trouble in told.flat_map(|vitals| &mut vitals.group_troubles).flatten() {
            if !shows_group(&trouble.group) {
                trouble.group.clear();
            }
            if !shows_topic(&trouble.topic) {
                trouble.topic.clear();
            }
        }
    }
}

/// The health of a cluster. The JSON names are part of the interface of `raftmq health`.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct View {
    pub verdict: Verdict,
    /// The worst first.
    pub problems: Vec<Finding>,
    /// Sorted by cluster and name.
    pub brokers: Vec<NameView>,
}

impl View {
    /// Says how many problems there are, and how many brokers are up.
    #[must_use]
    pub fn summary(&self) -> String {
        let problems = match self.problems.len() {
            0 => "no problems".to_owned(),
            count => counted(count as u64, "problem"),
        };
        let names = || self.brokers.iter();
        let up: usize = names().map(NameView::up).sum();
        let all: usize = names().map(|name| name.members.len()).sum();
        let running = names().filter(|name| name.up() > 0).count();
        match self.brokers.len() {
            0 => problems,
            1 if all > 0 => format!("{problems}; {up} of {} up", counted(all as u64, "broker")),
            count if running == count => {
                format!("{problems}; {up} of {all} brokers up, under {count} broker names")
            }
            count => format!(
                "{problems}; {running} of {} up",
                counted(count as u64, "broker name")
            ),
        }
    }
}

/// Judges a cluster. What is not known is never healthy.
#[must_use]
pub fn judge(survey: &Survey) -> View {
    let (mut brokers, mut problems) = (Vec::new(), Vec::<Finding>::new());
    for name in &survey.names {
        let (view, findings) = members::judge(name, survey.listing == Listing::Known);
        brokers.push(view);
        for finding in findings {
            if !problems.contains(&finding) {
                problems.push(finding);
            }
        }
    }
    brokers.sort_by(|one, other| (&one.cluster, &one.broker).cmp(&(&other.cluster, &other.broker)));
    let leaders = brokers.iter().filter_map(NameView::leader_vitals);
    let troubles = leaders.flat_map(|leader| &leader.group_troubles).flatten();
    problems.extend(groups::findings(troubles));
    if let Listing::Silent(error) = &survey.listing {
        let message =
            format!("no name server answers, so the broker names are not known ({error})");
        let advice = "check the addresses of the name servers, and start them";
        problems.push(Finding {
            severity: Verdict::Unknown,
            ..Finding::new(Cause::NameServerDown, message, advice)
        });
    } else if brokers.is_empty() {
        let advice = "start the brokers, and check their namesrvAddr. The first broker of a new group waits for its peers";
        problems.push(Finding::new(
            Cause::BrokerNameDown,
            "the name servers list no broker",
            advice,
        ));
    }
    problems.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    View {
        verdict: Verdict::worst(problems.iter()),
        problems,
        brokers,
    }
}

//! What was asked and answered, and the judgement of it.

use std::cmp::Reverse;

use serde::Serialize;

use super::{
    Cause, Finding, NameView, Scope, Verdict, Vitals, backlogs, counted, groups,
    members::{self, Witnesses},
    quotas, transactions,
};

/// One attempt to ask a broker.
#[derive(Debug, Clone, Default, PartialEq)]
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
    /// Whether it has shown a certificate that has expired.
    pub has_expired: bool,
    /// Whether the address is that of an access port.
    pub is_access_port: bool,
}

/// The attempts to ask the brokers of one name. Without any, no broker of the name is known to run.
#[derive(Debug, Clone, Default, PartialEq)]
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
pub enum Listing {
    Known,
    /// The brokers are known in another way.
    #[default]
    NotAsked,
    /// None has answered, for this reason.
    Silent(String),
    /// They list brokers, but none of those that were asked for, as this text says.
    Others(String),
    /// None could be asked, because this one shows a certificate that has expired.
    Expired(String),
}

/// All that was asked about a cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Survey {
    pub listing: Listing,
    pub names: Vec<NameSurvey>,
    /// The address of each name server, with the broker names whose leader it lists if it has answered.
    pub name_servers: Vec<(String, Option<Vec<String>>)>,
    /// The broker name and the node id of the asker, if it is the console of a broker.
    pub asker: Option<(String, u64)>,
}

impl Survey {
    #[must_use]
    pub fn new(listing: Listing, names: Vec<NameSurvey>) -> Self {
        Self {
            listing,
            names,
            ..Self::default()
        }
    }

    /// Whether the asker is a broker that may be cut off from all others. The few name servers that it reaches may then
    /// be cut off with it.
    fn is_asked_alone(&self) -> bool {
        let Some((own, node_id)) = &self.asker else {
            return false;
        };
        let is_other = |name: &NameSurvey| {
            let mut told = name.contacts.iter().flat_map(|contact| &contact.vitals);
            told.any(|vitals| name.name != *own || vitals.node_id != *node_id)
        };
        let answering = self
            .name_servers
            .iter()
            .filter(|(_, names)| names.is_some());
        !self.names.iter().any(is_other) && 2 * answering.count() <= self.name_servers.len()
    }

    /// Reports the name servers that lack the leader of a broker name, although others list it.
    fn missing_routes(&self, name: &NameView) -> Option<Finding> {
        let answers = self.name_servers.iter();
        let answers =
            answers.filter_map(|(address, names)| Some((address.as_str(), names.as_ref()?)));
        let (listing, lacking): (Vec<_>, Vec<_>) =
            answers.partition(|(_, names)| names.contains(&name.broker));
        if name.leader.is_none() || listing.is_empty() || lacking.is_empty() {
            return None;
        }
        let message = format!(
            "its leader is missing at name server {}, so clients that ask there do not find it",
            Vec::from_iter(lacking.into_iter().map(|(address, _)| address)).join(" and ")
        );
        let advice = "wait a moment after a restart. If this lasts, give all brokers the same namesrvAddr, and check the network";
        Some(Finding {
            broker: Some(name.broker.clone()),
            ..Finding::new(Cause::RouteMissing, message, advice)
        })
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
        for vitals in contacts.flat_map(|contact| &mut contact.vitals) {
            let troubles = vitals.group_troubles.iter_mut().flatten();
            for trouble in troubles.chain(&mut vitals.group_notes) {
                if !shows_group(&trouble.group) || !shows_topic(&trouble.topic) {
                    trouble.filters.clear();
                }
                if !shows_group(&trouble.group) {
                    trouble.group.clear();
                    trouble.consumers.clear();
                }
                if !shows_topic(&trouble.topic) {
                    trouble.topic.clear();
                }
            }
            for trouble in &mut vitals.transaction_troubles {
                if !shows_topic(&trouble.topic) {
                    trouble.topic.clear();
                    trouble.producer_group.clear();
                }
            }
            for trouble in &mut vitals.backlog_troubles {
                if !shows_group(&trouble.group) {
                    trouble.group.clear();
                }
                if !shows_topic(&trouble.topic) {
                    trouble.topic.clear();
                }
            }
            for trouble in &mut vitals.quota_troubles {
                if trouble.key.ends_with("PerTopic") && !shows_topic(&trouble.name) {
                    trouble.name.clear();
                }
            }
        }
    }
}

/// The health of a cluster. The JSON names are part of the interface of `raftmq health`.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct View {
    pub verdict: Verdict,
    /// The worst first.
    pub problems: Vec<Finding>,
    /// What is worth knowing, but is no problem: the findings whose severity is [`Verdict::Healthy`].
    pub notes: Vec<Finding>,
    /// Sorted by cluster and name.
    pub brokers: Vec<NameView>,
}

impl View {
    /// Keeps the problems of these scopes, and judges by them alone.
    pub fn keep_only(&mut self, scopes: &[Scope]) {
        // A leader that has not looked at its groups has not looked at its archive either.
        let is_doubt =
            |problem: &Finding| problem.is(Cause::NotChecked) && scopes.contains(&Scope::Upkeep);
        self.problems
            .retain(|problem| scopes.contains(&problem.scope) || is_doubt(problem));
        self.notes.retain(|note| scopes.contains(&note.scope));
        self.conclude();
        for name in &mut self.brokers {
            let is_own = |problem: &&Finding| problem.broker.as_ref() == Some(&name.broker);
            name.verdict = Verdict::worst(self.problems.iter().filter(is_own));
        }
    }

    /// Puts the worst problem first, and takes the verdict from it. A broker name of which no broker answers may serve no
    /// client, so it ranks between the critical problems and the degraded ones.
    fn conclude(&mut self) {
        let silent = self.brokers.iter().filter(|name| name.up() == 0);
        let silent = Vec::from_iter(silent.map(|name| &name.broker));
        self.problems.sort_by_key(|problem| {
            let is_silence = problem.is(Cause::Unreachable)
                && (problem.broker.as_ref()).is_some_and(|name| silent.contains(&name));
            let is_critical = problem.severity == Verdict::Critical;
            Reverse((is_critical, is_silence, problem.severity, problem.harm()))
        });
        self.verdict = Verdict::worst(self.problems.iter().take(1));
    }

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
    let is_alone = survey.is_asked_alone();
    for name in &survey.names {
        let witnesses = Witnesses {
            has_listing: survey.listing == Listing::Known,
            is_console: survey
                .asker
                .as_ref()
                .is_some_and(|(own, _)| *own == name.name),
            is_alone,
        };
        let (mut view, mut findings) = members::judge(name, witnesses);
        if let Some(finding) = survey.missing_routes(&view) {
            view.verdict = view.verdict.max(finding.severity);
            findings.push(finding);
        }
        brokers.push(view);
        for finding in findings {
            if !problems.contains(&finding) {
                problems.push(finding);
            }
        }
    }
    brokers.sort_by(|one, other| (&one.cluster, &one.broker).cmp(&(&other.cluster, &other.broker)));
    let leaders = brokers.iter().filter_map(NameView::leader_vitals);
    let hanging = leaders.clone().flat_map(|one| &one.transaction_troubles);
    let hanging = transactions::findings(hanging);
    let troubles = leaders.flat_map(|leader| {
        let troubles = leader.group_troubles.iter().flatten();
        troubles.chain(&leader.group_notes)
    });
    problems.extend(groups::findings(troubles));
    problems.extend(hanging.into_iter().chain(backlogs::of_names(&brokers)));
    problems.extend(super::entrances::of_names(&brokers));
    let told = brokers.iter().flat_map(NameView::vitals);
    problems.extend(quotas::findings(told.flat_map(|one| &one.quota_troubles)));
    // The problems of a node, and the findings of earlier releases, come without a scope.
    for problem in &mut problems {
        problem.scope = Scope::of(&problem.reason).unwrap_or(problem.scope);
    }
    if let Listing::Expired(address) = &survey.listing {
        problems.push(members::expired(address, Verdict::Critical));
    } else if let Listing::Others(text) = &survey.listing {
        let advice = "check its spelling. If that is right, start its brokers";
        problems.push(Finding::new(Cause::NotChecked, text, advice));
    } else if let Listing::Silent(error) = &survey.listing {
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
    let is_note = |finding: &Finding| finding.severity == Verdict::Healthy;
    let (notes, problems) = problems.into_iter().partition(is_note);
    let mut view = View {
        verdict: Verdict::Unknown,
        problems,
        notes,
        brokers,
    };
    view.conclude();
    view
}

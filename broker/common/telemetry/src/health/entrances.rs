//! Compares what the members of a broker name offer to the clients that reach its leader by one address. Whichever member
//! leads must have the access port, and that address in its certificate.
//!
//! If no member has one of them, that may be intended, as behind a balancer that ends TLS. Then it is only a note.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Cause, Finding, MemberView, NameView, Verdict};
use crate::advice::shell_word;

/// What one broker offers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Entrance {
    /// Its `remotingListenPort`.
    pub access_port: Option<u16>,
    /// Whether it has a `remotingAccessAddr`.
    pub has_access_address: bool,
    /// That address with its port, if it is in use.
    pub access_address: Option<String>,
    /// For each host that leads to the leader, whether its certificate names that host. Empty without TLS.
    pub certified: BTreeMap<String, bool>,
}

/// A member of an earlier release tells nothing, and is left out.
pub(super) fn findings(broker: &str, members: &[MemberView]) -> Vec<Finding> {
    let told = members.iter().filter_map(|member| {
        Some((
            member.name.as_str(),
            member.vitals.as_ref()?.entrance.as_ref()?,
        ))
    });
    let told = Vec::from_iter(told);
    let hosts = BTreeSet::from_iter(told.iter().flat_map(|(_, one)| one.certified.keys()));
    let of_hosts = hosts.into_iter().filter_map(|host| of_host(host, &told));
    of_port(broker, &told).into_iter().chain(of_hosts).collect()
}

/// Compares the access addresses of the broker names, because a remoting client needs one for each name that has its topic.
/// These are only notes: a name may be meant for inside clients, and gRPC clients reach all names through any address.
pub(super) fn of_names(names: &[NameView]) -> Vec<Finding> {
    let mut found = Vec::new();
    for name in names {
        let Some(own) = address_of(name) else {
            continue;
        };
        let others = names
            .iter()
            .filter(|one| one.cluster == name.cluster && one.broker != name.broker);
        let mut others = others.filter_map(|one| Some((&one.broker, address_of(one)??)));
        let advice = "give it a port of its own at the load balancer, and set that as its remotingAccessAddr";
        let finding = match own {
            Some(own) => others.find(|(_, address)| *address == own).map(|(other, _)| {
                let message = format!("has the same remotingAccessAddr as {other}, so remoting clients get the own addresses of both");
                Finding::new(Cause::AccessAddressShared, message, advice)
            }),
            None => others.next().map(|(other, _)| {
                let message = format!(
                    "has no remotingAccessAddr, unlike {other}, so outside remoting consumers do not get its messages"
                );
                Finding::new(Cause::AccessAddressMissing, message, advice)
            }),
        };
        found.extend(finding.map(|finding| Finding {
            broker: Some(name.broker.clone()),
            severity: Verdict::Healthy,
            ..finding
        }));
    }
    found
}

/// Returns the access address of the leader; `None` if that does not tell whether it has one.
fn address_of(name: &NameView) -> Option<Option<&str>> {
    Some(
        name.leader_vitals()?
            .entrance
            .as_ref()?
            .access_address
            .as_deref(),
    )
}

/// Returns the names of the members that have something, and of those that lack it.
fn split(told: &[(&str, &Entrance)], has: impl Fn(&Entrance) -> Option<bool>) -> [Vec<String>; 2] {
    [true, false].map(|wanted| {
        let members = told.iter().filter(|(_, one)| has(one) == Some(wanted));
        members.map(|(name, _)| (*name).to_owned()).collect()
    })
}

fn of_port(broker: &str, told: &[(&str, &Entrance)]) -> Option<Finding> {
    let [having, lacking] = split(told, |one| Some(one.access_port.is_some()));
    let has_address = told.iter().any(|(_, one)| one.has_access_address);
    let port = told.iter().find_map(|(_, one)| one.access_port);
    let message = match (port, has_address) {
        _ if lacking.is_empty() => return None,
        (None, false) => return None,
        (None, true) => "has a remotingAccessAddr, but no access port".to_owned(),
        (Some(_), false) => format!("has no access port, unlike {}", having.join(", ")),
        (Some(_), true) => format!(
            "has no access port, unlike {}, so outside clients are cut off when it leads",
            having.join(", ")
        ),
    };
    let advice = format!(
        "open it with `raftmq cluster config {} --set remotingListenPort={}`",
        shell_word(broker),
        port.map_or("PORT".to_owned(), |port| port.to_string())
    );
    let mut finding = Finding::new(Cause::AccessPortMissing, message, advice);
    // Without an address, the port is for tunnels, which end at a chosen broker. The operator opens it pod by pod.
    if port.is_none() || !has_address {
        finding.severity = Verdict::Healthy;
    }
    finding.members = lacking;
    Some(finding)
}

fn of_host(host: &str, told: &[(&str, &Entrance)]) -> Option<Finding> {
    let [having, lacking] = split(told, |one| one.certified.get(host).copied());
    let message = match having.join(", ") {
        _ if lacking.is_empty() => return None,
        none if none.is_empty() => format!(
            "has a certificate without {host}, so clients that check that name cannot connect"
        ),
        others => format!(
            "has a certificate without {host}, unlike {others}, so clients that check that name are cut off when it leads"
        ),
    };
    let advice = format!(
        "renew it with `raftmq tls issue NAME --like OLD.crt --host {}`, and replace the files",
        shell_word(host)
    );
    let mut finding = Finding::new(Cause::CertificateLacksHost, message, advice);
    if having.is_empty() {
        finding.severity = Verdict::Healthy;
    }
    finding.members = lacking;
    Some(finding)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the severity and the members of a finding about n0 and n1.
    fn judged(
        of: impl Fn(&[(&str, &Entrance)]) -> Option<Finding>,
        [first, second]: [Entrance; 2],
    ) -> Option<(Verdict, String)> {
        let finding = of(&[("n0", &first), ("n1", &second)])?;
        Some((finding.severity, finding.members.join(" ")))
    }

    #[test]
    fn a_missing_port_is_a_problem_if_others_have_it_and_an_address_leads_there() {
        let found = |ports: [Option<u16>; 2], has_access_address| {
            let entrance = |access_port| Entrance {
                access_port,
                has_access_address,
                ..Entrance::default()
            };
            judged(|told| of_port("a", told), ports.map(entrance))
        };
        assert_eq!(
            found([Some(1), None], true),
            Some((Verdict::Degraded, "n1".to_owned()))
        );
        assert_eq!(
            found([Some(1), None], false),
            Some((Verdict::Healthy, "n1".to_owned()))
        );
        assert_eq!(
            found([None, None], true),
            Some((Verdict::Healthy, "n0 n1".to_owned()))
        );
        assert_eq!(found([None, None], false), None);
        assert_eq!(found([Some(1), Some(2)], true), None);
    }

    #[test]
    fn a_missing_host_is_a_problem_if_others_have_it() {
        let found = |certified: [Option<bool>; 2]| {
            let entrance = |is: Option<bool>| Entrance {
                certified: is.map(|is| ("mq".to_owned(), is)).into_iter().collect(),
                ..Entrance::default()
            };
            judged(|told| of_host("mq", told), certified.map(entrance))
        };
        assert_eq!(
            found([Some(false), Some(true)]),
            Some((Verdict::Degraded, "n0".to_owned()))
        );
        assert_eq!(
            found([Some(false), Some(false)]),
            Some((Verdict::Healthy, "n0 n1".to_owned()))
        );
        assert_eq!(found([Some(true), None]), None);
    }
}

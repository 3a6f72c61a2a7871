//! The load of a broker name, from the view of the cluster.

use raftmq_telemetry::health::{NameView, Vitals};
use serde::Serialize;

use crate::output::or_nothing;

/// A broker name with all of its replicas.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BrokerLoad {
    pub(super) cluster: String,
    pub(super) broker: String,
    /// Address of the leader; null when no replica answers as leader.
    pub(super) leader: Option<String>,
    /// Whether the leader has a quorum; null if unknown.
    has_quorum: Option<bool>,
    /// Members of its group.
    replicas: usize,
    /// Replicas that answer.
    answering: usize,
    /// Messages sent to the leader, averaged over the last ten seconds.
    pub(super) put_per_second: f64,
    /// Messages consumed from all replicas.
    pub(super) get_per_second: f64,
    /// 99th percentile of the send latency. Unit: ms.
    put_latency99_ms: Option<f64>,
    /// Used fraction of the fullest disk, from 0 to 1.
    disk_used: Option<f64>,
    raft_term: Option<u64>,
    /// Lag of the slowest follower. Unit: bytes.
    behind: Option<u64>,
}

impl BrokerLoad {
    pub(crate) const HEADING: [&'static str; 9] = [
        "BROKER", "LEADER", "REPLICAS", "IN/S", "OUT/S", "P99 MS", "DISK", "TERM", "BEHIND",
    ];

    /// `address` is the one at which clients find its leader.
    pub(super) fn of(name: &NameView, address: Option<String>) -> Self {
        let alone = || name.vitals().find(|vitals| vitals.role == "LEADER");
        let leader = name.leader_vitals().or_else(alone);
        let end = |vitals: &Vitals| vitals.load.log_end;
        // The members were asked at slightly different times, so only the leader knows who lacks nothing.
        let followers = name
            .members
            .iter()
            .filter(|member| Some(&member.name) != name.leader.as_ref());
        let behind = followers.filter_map(|member| match member.lag_entries {
            Some(0) => Some(0),
            _ => Some(end(leader?)?.saturating_sub(end(member.vitals.as_ref()?)?)),
        });
        Self {
            cluster: name.cluster.clone(),
            broker: name.broker.clone(),
            leader: leader.and_then(|leader| address.or_else(|| leader.address.clone())),
            has_quorum: leader
                .filter(|leader| leader.term > 0)
                .map(|leader| leader.has_quorum),
            replicas: name.members.len(),
            answering: name.up(),
            put_per_second: name.rates().0,
            get_per_second: name.rates().1,
            put_latency99_ms: leader.and_then(|leader| leader.load.put_latency99_ms),
            disk_used: name.disk_used_percent().map(|used| f64::from(used) / 100.0),
            raft_term: leader.map(|leader| leader.term).filter(|term| *term > 0),
            behind: behind.max(),
        }
    }

    pub(crate) fn cells(&self) -> [String; 9] {
        let leader = match (&self.leader, self.has_quorum) {
            (Some(leader), Some(false)) => format!("{leader} (no quorum)"),
            (leader, _) => or_nothing(leader.as_ref()),
        };
        let disk = self.disk_used.map(|used| format!("{:.0}%", used * 100.0));
        [
            self.broker.clone(),
            leader,
            format!("{}/{}", self.answering, self.replicas),
            format!("{:.1}", self.put_per_second),
            format!("{:.1}", self.get_per_second),
            or_nothing(self.put_latency99_ms.map(|ms| format!("{ms:.1}"))),
            or_nothing(disk),
            or_nothing(self.raft_term),
            or_nothing(self.behind),
        ]
    }
}

#[cfg(test)]
mod tests {
    use raftmq_telemetry::health::{Contact, Listing, NameSurvey, Survey, judge};

    use super::*;

    #[test]
    fn a_broker_is_its_leader_with_the_worst_of_its_followers() {
        let told = |id: u64, load: &str| {
            let text = format!(
                r#"{{"nodeId":{id},"role":"{}","hasQuorum":{},"term":7,"ready":true,"diskUsedPercent":{id}0,"load":{load},
                    "voters":[{{"id":1}},{{"id":2}},{{"id":3}}],"peers":[{{"id":2,"lagEntries":1}},{{"id":3,"answers":false}}]}}"#,
                if id == 1 { "LEADER" } else { "FOLLOWER" },
                id == 1
            );
            Contact {
                vitals: Some(serde_json::from_str(&text).unwrap()),
                ..Contact::default()
            }
        };
        let contacts = vec![
            told(1, r#"{"putPerSecond":10,"getPerSecond":3,"logEnd":1000}"#),
            told(2, r#"{"putPerSecond":10,"getPerSecond":2,"logEnd":900}"#),
        ];
        let view = judge(&Survey::new(
            Listing::NotAsked,
            vec![NameSurvey::new("C", "b", contacts)],
        ));
        let load = BrokerLoad::of(&view.brokers[0], Some("h:0".to_owned()));
        assert_eq!(
            load.cells(),
            ["b", "h:0", "2/3", "10.0", "5.0", "-", "20%", "7", "100"]
        );
    }
}

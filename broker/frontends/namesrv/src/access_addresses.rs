//! Routes for the clients of an access port, in which each broker name has one address.
//!
//! Brokers register their `remotingAccessAddr`, and RaftMQ's name servers add those of all broker names to an answer if
//! the request asks for them. The broker with the access port puts them into the route. So its own broker name works with
//! RocketMQ's name servers too.

use std::collections::BTreeMap;

use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{self, BrokerData, ClusterInfo, TopicRouteData},
};

use super::{Routes, requests::reads_standard_json, zones::ALL_ZONES};

/// A broker registers its access address as that of an external listener with this name, which no real one can have.
/// It sorts last, so a name server that cuts the list keeps the real ones.
pub const ACCESS_LISTENER: &str = "~access";
/// Field of an answer, `BROKER_NAME=HOST:PORT;...`, and of the request that asks for it.
pub(super) const FIELD: &str = "accessAddrs";

/// The answer to a lookup at an access port.
#[derive(Debug)]
pub struct AccessAnswer {
    pub response: RemotingCommand,
    /// The broker names that keep their ordinary addresses, because each claims the same access address as another.
    pub conflicting: Vec<String>,
}

impl Routes {
    /// Looks up a route or the brokers of the cluster for a client. `own` has this broker name, and the address by which
    /// that client reaches it. Returns `None` if no name server answers.
    pub async fn for_access_port(
        &self,
        lookup: &RemotingCommand,
        own: (&str, Option<&str>),
    ) -> Option<AccessAnswer> {
        let answer = self
            .ask_in_turn(&lookup.clone().with_ext(FIELD, true))
            .await?;
        let (addresses, conflicting) = unique(answer.ext_fields.text(FIELD), own);
        let mut response = RemotingCommand::response_to(lookup, ResponseCode(answer.code));
        response.remark.clone_from(&answer.remark);
        for field in [body::LAYOUT_FIELD, ALL_ZONES] {
            if let Some(value) = answer.ext_fields.get(field) {
                response = response.with_ext(field, value);
            }
        }
        let readdress = |broker: &mut BrokerData| readdress(broker, &addresses);
        response.body = if answer.code != ResponseCode::SUCCESS.0 || addresses.is_empty() {
            answer.body.clone()
        } else if lookup.code == RequestCode::GET_BROKER_CLUSTER_INFO.0 {
            let mut cluster: ClusterInfo = body::decode(&answer.body).ok()?;
            cluster.broker_addr_table.values_mut().for_each(readdress);
            body::encode(&cluster)
        } else {
            let mut route: TopicRouteData = body::decode(&answer.body).ok()?;
            route.broker_datas.iter_mut().for_each(readdress);
            match reads_standard_json(lookup).ok()? {
                true => body::encode(&route),
                false => body::encode_with_bare_keys(&route),
            }
        };
        Some(AccessAnswer {
            response,
            conflicting,
        })
    }
}

/// Returns the access addresses by broker name, and apart from them the names whose address is not theirs alone.
fn unique<'a>(
    field: &'a str,
    (own_name, own_address): (&'a str, Option<&'a str>),
) -> (BTreeMap<&'a str, &'a str>, Vec<String>) {
    let mut addresses =
        BTreeMap::from_iter(field.split(';').filter_map(|pair| pair.rsplit_once('=')));
    addresses.extend(own_address.map(|address| (own_name, address)));
    let mut claims = BTreeMap::<_, Vec<_>>::new();
    for (name, address) in &addresses {
        claims
            .entry(address.to_lowercase())
            .or_default()
            .push((*name).to_owned());
    }
    let conflicting = Vec::from_iter(
        claims
            .into_values()
            .filter(|names| names.len() > 1)
            .flatten(),
    );
    for name in &conflicting {
        addresses.remove(name.as_str());
    }
    (addresses, conflicting)
}

fn readdress(broker: &mut BrokerData, addresses: &BTreeMap<&str, &str>) {
    let of_follower = broker
        .broker_name
        .rsplit_once('@')
        .filter(|_| broker.is_send_only());
    let name = of_follower.map_or(&*broker.broker_name, |(name, _)| name);
    let Some((host, port)) = addresses.get(name).and_then(|one| one.rsplit_once(':')) else {
        return;
    };
    for address in broker.broker_addrs.values_mut() {
        // Leading zeros make some clients connect anew after a failover (`reconnect.rs`).
        let spelled = address.rsplit(':').next().unwrap_or_default();
        let zeros = String::from_iter(spelled.chars().take_while(|digit| *digit == '0'));
        *address = format!("{host}:{zeros}{port}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_names_that_claim_one_address_get_none() {
        let (addresses, conflicting) = unique("a=old:1;b=MQ:2;c=mq:3", ("a", Some("mq:2")));
        assert_eq!(addresses, [("c", "mq:3")].into());
        assert_eq!(conflicting, ["a", "b"]);
        assert_eq!(unique("", ("a", None)), ([].into(), vec![]));
    }

    #[test]
    fn every_id_gets_the_address_with_the_spelling_of_its_port() {
        let after = |name: &str, send_only| {
            let mut broker = BrokerData {
                broker_name: name.to_owned(),
                broker_addrs: [(0, "leader:00911".into()), (2, "[::1]:911".into())].into(),
                send_only,
                ..BrokerData::default()
            };
            readdress(&mut broker, &[("a", "mq:80")].into());
            Vec::from_iter(broker.broker_addrs.into_values())
        };
        assert_eq!(after("a", false), ["mq:0080", "mq:80"]);
        assert_eq!(after("a@n1", true), ["mq:0080", "mq:80"]);
        assert_eq!(after("a@b", false), ["leader:00911", "[::1]:911"]);
    }
}

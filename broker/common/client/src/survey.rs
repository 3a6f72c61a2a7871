//! Asks all brokers of a cluster how they are, at the same time, so that it takes seconds whatever is down.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::{BoxFuture, join_all};
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{self, ClusterInfo, KvTable},
};
use raftmq_telemetry::health::{Contact, NameSurvey, Vitals};
use tokio::time::timeout;

use crate::{ClientError, Connector, MASTER_ID, Mismatch};

/// Time for a server to accept a connection and to answer from its memory.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends single requests, without retries and with a short timeout.
pub trait Asker: Sync {
    /// Returns the response, whatever its code, or why there is none.
    fn ask<'a>(
        &'a self,
        address: &'a str,
        request: RemotingCommand,
    ) -> BoxFuture<'a, Result<RemotingCommand, ClientError>>;
}

impl Asker for Connector {
    fn ask<'a>(
        &'a self,
        address: &'a str,
        request: RemotingCommand,
    ) -> BoxFuture<'a, Result<RemotingCommand, ClientError>> {
        Box::pin(async move {
            let call = async {
                self.open(address)
                    .await?
                    .call(&request, ANSWER_TIMEOUT)
                    .await
            };
            let late = |_| ClientError::NoAnswer {
                address: address.to_owned(),
                code: request.code,
                millis: ANSWER_TIMEOUT.as_millis(),
            };
            Ok(timeout(ANSWER_TIMEOUT, call).await.map_err(late)??.command)
        })
    }
}

/// Returns the brokers that any of the name servers lists, as contacts that were not asked yet.
#[must_use]
pub fn listed_brokers(tables: impl IntoIterator<Item = ClusterInfo>) -> Vec<NameSurvey> {
    let mut names: BTreeMap<(String, String), BTreeSet<(i64, String)>> = BTreeMap::new();
    for (name, broker) in tables.into_iter().flat_map(|table| table.broker_addr_table) {
        if !broker.is_send_only() {
            names
                .entry((broker.cluster, name))
                .or_default()
                .extend(broker.broker_addrs);
        }
    }
    let contact = |(id, address)| {
        let mut contact = Contact::default();
        (contact.broker_id, contact.address) = (Some(id), address);
        contact
    };
    let names = names.into_iter().map(|((cluster, name), addresses)| {
        NameSurvey::new(
            &cluster,
            &name,
            addresses.into_iter().map(contact).collect(),
        )
    });
    names.collect()
}

/// Returns the broker names whose leader each name server lists, as a survey has them.
#[must_use]
pub fn names_by_server(
    tables: &[(String, Option<ClusterInfo>)],
) -> Vec<(String, Option<Vec<String>>)> {
    let names = |table: &ClusterInfo| {
        let led = table
            .broker_addr_table
            .iter()
            .filter(|(_, broker)| broker.broker_addrs.contains_key(&MASTER_ID));
        Vec::from_iter(led.map(|(name, _)| name.clone()))
    };
    let each = tables.iter();
    each.map(|(address, table)| (address.clone(), table.as_ref().map(names)))
        .collect()
}

/// Asks all contacts. A member that none of them has turned out to be is then asked through one that has answered.
pub async fn survey(asker: &dyn Asker, names: &mut [NameSurvey]) {
    join_all(names.iter_mut().map(|name| survey_name(asker, name))).await;
}

async fn survey_name(asker: &dyn Asker, name: &mut NameSurvey) {
    join_all(
        name.contacts
            .iter_mut()
            .map(|contact| ask(asker, contact, None)),
    )
    .await;
    let told = || {
        name.contacts
            .iter()
            .filter_map(|one| Some((&one.address, one.vitals.as_ref()?)))
    };
    let newest = told().filter(|(_, vitals)| vitals.version.is_some());
    let Some((address, known)) = newest.max_by_key(|(_, vitals)| (vitals.has_quorum, vitals.term))
    else {
        return;
    };
    let ids = known
        .voters
        .iter()
        .chain(&known.learners)
        .map(|seat| seat.id);
    let unheard = ids.filter(|id| {
        told().all(|(_, vitals)| vitals.node_id != *id)
            && known
                .peers
                .iter()
                .all(|peer| peer.id != *id || peer.answers)
    });
    let detours = unheard.map(|id| async move {
        let mut contact = Contact::default();
        (contact.address, contact.is_detour) = (address.clone(), true);
        ask(asker, &mut contact, Some(id)).await;
        contact
    });
    let detours = join_all(detours).await;
    name.contacts.extend(detours);
}

async fn ask(asker: &dyn Asker, contact: &mut Contact, member: Option<u64>) {
    match vitals(asker, contact, member).await {
        Ok(vitals) => contact.vitals = Some(vitals),
        Err(error) => {
            (contact.error, contact.is_refused) = (error.to_string(), error.is_denied());
            contact.has_expired = matches!(Mismatch::of(&error), Some(Mismatch::Expired));
        }
    }
}

async fn vitals(
    asker: &dyn Asker,
    contact: &mut Contact,
    member: Option<u64>,
) -> Result<Vitals, ClientError> {
    let (address, mut request) = (
        &contact.address,
        RemotingCommand::request(RequestCode::RAFTMQ_GET_VITALS),
    );
    if let Some(member) = member {
        request = request.with_ext("member", member);
    }
    let answered = |command| crate::Answered {
        address: address.clone(),
        command,
    };
    let answer = answered(asker.ask(address, request).await?);
    // RocketMQ denies requests that it does not know.
    let is_unknown = [
        ResponseCode::REQUEST_CODE_NOT_SUPPORTED,
        ResponseCode::NO_PERMISSION,
    ];
    if member.is_some() || !is_unknown.contains(&answer.code()) {
        let answer = answer.success()?;
        let vitals: Vitals = answer.body()?;
        contact.is_access_port = answer.command.ext_fields.contains("accessPort");
        return Ok(vitals);
    }
    let info = asker.ask(
        address,
        RemotingCommand::request(RequestCode::GET_BROKER_RUNTIME_INFO),
    );
    let info: KvTable = answered(info.await?).success()?.body()?;
    Ok(of_runtime_info(
        &info.table,
        contact.broker_id == Some(MASTER_ID),
    ))
}

/// Converts what RocketMQ's brokers tell.
fn of_runtime_info(table: &BTreeMap<String, String>, is_listed_as_leader: bool) -> Vitals {
    // A text may have several rates. The first is that of the last ten seconds.
    let number = |name: &str| table.get(name)?.split(' ').next()?.parse::<f64>().ok();
    let mut vitals = Vitals::default();
    vitals.has_quorum = is_listed_as_leader;
    vitals.role = if vitals.has_quorum {
        "LEADER"
    } else {
        "FOLLOWER"
    }
    .to_owned();
    (vitals.ready, vitals.initialized) = (true, true);
    vitals.disk_used_percent =
        number("commitLogDiskRatio").map(|used| (used * 100.0).round() as u8);
    let load = &mut vitals.load;
    load.put_per_second = number("putTps").unwrap_or(0.0);
    // Brokers before 5.0 spell it differently.
    load.get_per_second =
        (number("getTransferredTps").or_else(|| number("getTransferedTps"))).unwrap_or(0.0);
    load.put_latency99_ms = number("putLatency99").filter(|ms| *ms > 0.0);
    load.log_end = number("commitLogMaxOffset").map(|end| end as u64);
    load.protocol = table.get("brokerVersionDesc").cloned();
    vitals
}

/// Returns each name server with its table if it answers, all asked at the same time.
///
/// # Errors
/// When none does, or one refuses.
pub(crate) async fn tables(
    connector: &Connector,
    addresses: &[String],
) -> Result<Vec<(String, Option<ClusterInfo>)>, ClientError> {
    let asked = addresses.iter().map(|address| async move {
        let request = RemotingCommand::request(RequestCode::GET_BROKER_CLUSTER_INFO);
        let (address, command) = (address.clone(), connector.ask(address, request).await?);
        let answer = crate::Answered { address, command }.success()?;
        body::decode(&answer.command.body)
            .map_err(|error| ClientError::bad_answer(&answer.address, &error))
    });
    let (mut tables, mut errors) = (Vec::new(), Vec::new());
    for (address, answer) in addresses.iter().zip(join_all(asked).await) {
        tables.push((
            address.clone(),
            answer.map_err(|error| errors.push(error)).ok(),
        ));
    }
    if errors.len() < tables.len() {
        return Ok(tables);
    }
    let reasons = Vec::from_iter(errors.iter().map(ClientError::to_string));
    let denial = errors.into_iter().find(ClientError::is_denied);
    Err(denial.unwrap_or_else(|| ClientError::NoNameServer(reasons.join("; "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_rocketmq_tells_is_understood() {
        let vitals = |rows: &[(&str, &str)]| {
            let rows = rows
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            of_runtime_info(&rows.collect(), true)
        };
        let java = vitals(&[
            ("brokerVersionDesc", "V4_9_8"),
            ("putTps", "12.50 3.0 1.0"),
            ("getTransferedTps", "7.0 1.0 1.0"),
            ("commitLogDiskRatio", "0.42"),
        ]);
        assert_eq!(
            (java.load.put_per_second, java.load.get_per_second),
            (12.5, 7.0)
        );
        assert_eq!((java.disk_used_percent, java.has_quorum), (Some(42), true));
        assert_eq!(vitals(&[("putTps", "?")]).load.put_per_second, 0.0);
    }

    #[test]
    fn followers_under_names_of_their_own_are_left_out() {
        let table = |name: &str, cluster: &str, id| {
            let broker = body::BrokerData {
                cluster: cluster.to_owned(),
                broker_addrs: [(id, format!("{name}:{id}"))].into(),
                ..body::BrokerData::default()
            };
            ClusterInfo {
                broker_addr_table: [(name.to_owned(), broker)].into(),
                ..ClusterInfo::default()
            }
        };
        let names = listed_brokers([
            table("a", "c", 0),
            table("a@2", "c@followers", 0),
            table("a", "c", 2),
            table("a", "c", 0),
        ]);
        assert_eq!((names.len(), names[0].contacts.len()), (1, 2));
    }
}

//! Calls to the running brokers and name servers of RocketMQ, with the credentials of the configuration.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::{join_all, try_join_all};
use raftmq_auth::{
    Invalid, User,
    wire::{AclInfo, UserInfo, subject_of},
};
use raftmq_client::{Answered, ClientError, Connector, MASTER_ID, NameServers};
use raftmq_config::BrokerConfig;
use raftmq_host::net::{Net as _, TcpNet};
use raftmq_import::LeaderState;
use raftmq_remoting::{
    RemotingCommand, RequestCode,
    body::{ConsumerOffsetSerializeWrapper, KvTable},
};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::{error::CommandError, output::say};
use crate::sign_in::tls_of;

/// Timeout for a name server, or for connecting to a broker that should be gone. Sends pause meanwhile.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Until this time a broker refuses sends, with a code that producers retry. `brokerPermission` would not stop them.
const FENCE_KEY: &str = "startAcceptSendRequestTimeStamp";
/// The year 2200. Unit: ms since 1970.
const FENCE_MS: u64 = 7_258_118_400_000;

pub(super) struct OldBrokers {
    broker_name: String,
    connector: Connector,
    name_servers: NameServers,
}

impl OldBrokers {
    pub(super) fn of(config: &BrokerConfig) -> Result<Self, CommandError> {
        config.auth.reload()?;
        let mut connector =
            Connector::new(Arc::new(TcpNet)).with_credentials(config.auth.credentials());
        if let Some(tls) = tls_of(config) {
            connector = connector
                .with_tls(&tls)
                .map_err(|error| CommandError::Refused(error.to_string()))?;
        }
        Ok(Self {
            broker_name: config.broker_name.clone(),
            name_servers: NameServers::with_connector(
                connector.clone(),
                config.namesrv_addrs.clone(),
            ),
            connector,
        })
    }

    async fn registered(&self) -> Result<BTreeMap<i64, String>, ClientError> {
        let mut brokers = self.name_servers.cluster().await?.broker_addr_table;
        Ok(brokers
            .remove(&self.broker_name)
            .unwrap_or_default()
            .broker_addrs)
    }

    /// Returns the addresses that take connections.
    pub(super) async fn listening(&self, addresses: &[String]) -> Vec<String> {
        let probe = async |address: &String| {
            let connected = timeout(PROBE_TIMEOUT, TcpNet.connect(address)).await;
            matches!(connected, Ok(Ok(_))).then(|| address.clone())
        };
        join_all(addresses.iter().map(probe))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Returns the addresses of the members that run, the leader's first.
    pub(super) async fn running_members(&self) -> Result<Vec<String>, CommandError> {
        if self.name_servers.addresses().is_empty() {
            return Err(CommandError::refused(
                "set namesrvAddr: the old brokers are found by their name servers",
            ));
        }
        let registered = self.registered().await;
        let registered =
            registered.map_err(|error| CommandError::Call("find the old brokers", error))?;
        let running = self
            .listening(&registered.values().cloned().collect::<Vec<_>>())
            .await;
        if running.is_empty() || running.first() != registered.get(&MASTER_ID) {
            return Err(CommandError::Refused(format!(
                "the name servers know no running master of {}; is brokerName that of the old brokers?",
                self.broker_name
            )));
        }
        Ok(running)
    }

    /// Refuses while a registered member other than `own` serves. Its folder may not be given, or be given as a copy.
    pub(super) async fn check_unregistered(&self, own: Option<&str>) -> Result<(), CommandError> {
        if self.name_servers.addresses().is_empty() {
            return Ok(());
        }
        let Ok(Ok(registered)) = timeout(PROBE_TIMEOUT, self.registered()).await else {
            say(
                "warning: the name servers do not say whether an old member still serves; make sure that none does",
            );
            return Ok(());
        };
        let others = registered
            .into_values()
            .filter(|address| Some(address.as_str()) != own);
        match self.listening(&others.collect::<Vec<_>>()).await.pop() {
            Some(address) => Err(CommandError::StillServes(self.broker_name.clone(), address)),
            None => Ok(()),
        }
    }

    /// Makes a call that must succeed.
    pub(super) async fn call(
        &self,
        address: &str,
        request: RemotingCommand,
    ) -> Result<Answered, ClientError> {
        self.exchange(address, request).await?.success()
    }

    /// Returns the answer, whatever its code.
    pub(super) async fn exchange(
        &self,
        address: &str,
        request: RemotingCommand,
    ) -> Result<Answered, ClientError> {
        let opened = timeout(CALL_TIMEOUT, self.connector.open(address)).await;
        let mut connection = opened.map_err(|late| ClientError::Connection {
            address: address.to_owned(),
            source: late.into(),
        })??;
        connection.call(&request, CALL_TIMEOUT).await
    }

    async fn accept_sends_from(&self, address: &str, time_ms: u64) -> Result<(), ClientError> {
        let request = RemotingCommand::request(RequestCode::UPDATE_BROKER_CONFIG);
        let request = request.with_body(format!("{FENCE_KEY}={time_ms}\n").into_bytes());
        self.call(address, request).await.map(drop)
    }

    /// Makes the members refuse sends.
    pub(super) async fn fence(&self, members: &[String]) -> Result<(), CommandError> {
        // The leader last, so that sends pause briefly.
        for member in members.iter().rev() {
            let fenced = self.accept_sends_from(member, FENCE_MS).await;
            fenced
                .map_err(|error| CommandError::Call("stop the sends of the old brokers", error))?;
        }
        Ok(())
    }

    /// Returns the progress of the consumers, and of the log. `members` begins with the leader.
    pub(super) async fn progress(&self, members: &[String]) -> Result<LeaderState, CommandError> {
        let failed = |error| CommandError::Call("read the progress of the old brokers", error);
        let request = RemotingCommand::request(RequestCode::GET_ALL_CONSUMER_OFFSET);
        let answer = self.call(&members[0], request).await;
        let offsets: ConsumerOffsetSerializeWrapper =
            answer.and_then(|answer| answer.body()).map_err(failed)?;
        // Afterwards, so that the log has the pops that have moved these offsets.
        let ends = try_join_all(members.iter().map(|member| self.log_end(member))).await;
        Ok(LeaderState {
            offsets: Some(offsets.offset_table),
            log_end: ends.map_err(failed)?.into_iter().max().unwrap_or(0),
            ..LeaderState::default()
        })
    }

    pub(super) async fn unfence(&self, member: &str) -> Result<(), CommandError> {
        let done = self.accept_sends_from(member, 0).await;
        done.map_err(|error| CommandError::Call("make an old broker accept sends", error))
    }

    async fn log_end(&self, address: &str) -> Result<u64, ClientError> {
        let request = RemotingCommand::request(RequestCode::GET_BROKER_RUNTIME_INFO);
        let info: KvTable = self.call(address, request).await?.body()?;
        let end = info
            .table
            .get("commitLogMaxOffset")
            .and_then(|text| text.parse().ok());
        end.ok_or_else(|| ClientError::bad_answer(address, &"it has no commitLogMaxOffset"))
    }

    async fn list<T: DeserializeOwned>(
        &self,
        address: &str,
        code: RequestCode,
    ) -> Result<Vec<T>, CommandError> {
        let listed = self.call(address, RemotingCommand::request(code)).await;
        let listed = listed.and_then(|answer| match answer.command.body.is_empty() {
            true => Ok(Vec::new()),
            false => answer.body(),
        });
        listed.map_err(|error| CommandError::Call("read the users of the old leader", error))
    }

    /// Returns the users of ACL 2.0 with their secrets and policies, by name, as the log stores them.
    pub(super) async fn users(
        &self,
        leader: &str,
    ) -> Result<BTreeMap<String, String>, CommandError> {
        let infos: Vec<UserInfo> = self.list(leader, RequestCode::AUTH_LIST_USER).await?;
        let acls: Vec<AclInfo> = self.list(leader, RequestCode::AUTH_LIST_ACL).await?;
        let acls: BTreeMap<&str, &AclInfo> = acls.iter().map(|acl| (&*acl.subject, acl)).collect();
        let record = |info: &UserInfo| {
            let name = info.username.escape_debug();
            let user = user_of(info, acls.get(&*subject_of(&info.username)).copied());
            let user = user.map_err(|Invalid(why)| {
                CommandError::Refused(format!(
                    "the user {name} cannot be imported: {why}; change or delete it"
                ))
            })?;
            Ok((
                info.username.clone(),
                String::from_utf8_lossy(&user.to_record()).into_owned(),
            ))
        };
        infos.iter().map(record).collect()
    }
}

fn user_of(info: &UserInfo, acl: Option<&AclInfo>) -> Result<User, Invalid> {
    let mut user = User {
        name: info.username.clone(),
        entries: acl.map(AclInfo::entries).transpose()?.unwrap_or_default(),
        ..User::default()
    };
    info.apply_to(&mut user)?;
    user.check().map(|()| user)
}

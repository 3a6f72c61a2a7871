//! Calls to the running brokers and name servers of RocketMQ, with the credentials of the configuration.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::try_join_all;
use raftmq_auth::{
    Invalid, User,
    wire::{AclInfo, UserInfo, subject_of},
};
use raftmq_client::{Answered, ClientError, Connection, Connector, MASTER_ID, NameServers};
use raftmq_config::BrokerConfig;
use raftmq_host::net::TcpNet;
use raftmq_import::LeaderState;
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{ClusterInfo, ConsumerConnection, ConsumerOffsetSerializeWrapper, KvTable},
    config_text,
};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::error::CommandError;
use crate::sign_in::tls_of;

pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Each call holds one of the 16 threads that RocketMQ has for admin requests, which may wait for a consumer.
pub(super) const ADMIN_CALLS_AT_A_TIME: usize = 8;

/// Until this time a broker refuses sends, with a code that producers retry. `brokerPermission` would not stop them.
const FENCE_KEY: &str = "startAcceptSendRequestTimeStamp";
/// The year 2200. Unit: ms since 1970.
const FENCE_MS: &str = "7258118400000";
/// Without any, a broker refuses pulls, pops and messages that consumers send back.
const PERMISSION_KEY: &str = "brokerPermission";
const NO_PERMISSION: &str = "0";
const DEFAULT_PERMISSION: &str = "6";

/// The configuration that an old broker has reported.
#[derive(Debug)]
pub(super) struct OldConfig {
    values: BTreeMap<String, String>,
    /// Differs after each change and each start.
    pub(super) version: String,
}

impl OldConfig {
    pub(super) fn get(&self, key: &str) -> &str {
        self.values.get(key).map_or("", |value| value.trim())
    }

    /// Returns the DLedger addresses of its group by member id.
    pub(super) fn peers(&self) -> BTreeMap<String, String> {
        let is_dledger = self.get("enableDLegerCommitLog") == "true";
        let peers = self.get("dLegerPeers").split(';').filter(|_| is_dledger);
        let peers = peers.filter_map(|peer| peer.trim().split_once('-'));
        (peers.map(|(id, address)| (id.to_owned(), address.to_owned()))).collect()
    }

    pub(super) fn has_users(&self) -> bool {
        ["authenticationEnabled", "authorizationEnabled"]
            .map(|key| self.get(key))
            .contains(&"true")
    }

    pub(super) fn permission(&self) -> &str {
        self.get(PERMISSION_KEY)
    }

    /// Whether a fence keeps it from taking writes, and from being read.
    pub(super) fn is_closed(&self) -> bool {
        self.get(FENCE_KEY) == FENCE_MS && self.permission() == NO_PERMISSION
    }

    pub(super) fn delays_ms(&self) -> Result<Vec<u64>, CommandError> {
        let line = format!("messageDelayLevel={}", self.get("messageDelayLevel"));
        Ok(BrokerConfig::parse(&line, "the old master")?
            .0
            .message_delay_levels)
    }
}

#[derive(Clone)]
pub(super) struct OldBrokers {
    pub(super) broker_name: String,
    connector: Connector,
    pub(super) name_servers: Arc<NameServers>,
}

impl OldBrokers {
    /// For the machine of the new broker, which must have all its files before it takes over.
    pub(super) fn of(config: &BrokerConfig) -> Result<Self, CommandError> {
        config.auth.reload()?;
        Self::new(config, config.auth.credentials(), tls_of(config))
    }

    /// For any machine: uses those of the new broker's files that can be read here.
    pub(super) fn of_copy(config: &BrokerConfig) -> Result<Self, CommandError> {
        let tls = tls_of(config).map(raftmq_cli::usable_tls);
        Self::new(config, config.auth.readable_credentials(), tls)
    }

    /// With `--to`, the new brokers are on other machines.
    pub(super) fn of_import(
        args: &super::ImportArgs,
        config: &BrokerConfig,
    ) -> Result<Self, CommandError> {
        match args.to.is_empty() {
            true => Self::of(config),
            false => Self::of_copy(config),
        }
    }

    fn new(
        config: &BrokerConfig,
        credentials: Option<raftmq_auth::Credentials>,
        tls: Option<raftmq_tls::ClientOptions>,
    ) -> Result<Self, CommandError> {
        let mut connector = Connector::new(Arc::new(TcpNet)).with_credentials(credentials);
        if let Some(tls) = tls {
            connector = connector
                .with_tls(&tls)
                .map_err(|error| CommandError::Refused(error.to_string()))?;
        }
        Ok(Self {
            broker_name: config.broker_name.clone(),
            name_servers: Arc::new(NameServers::new(
                connector.clone(),
                config.namesrv_addrs.clone(),
            )),
            connector,
        })
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.connector.uses_tls()
    }

    async fn cluster(&self) -> Result<ClusterInfo, CommandError> {
        if self.name_servers.addresses().is_empty() {
            return Err(CommandError::refused(
                "set namesrvAddr: the old brokers are found by their name servers",
            ));
        }
        let cluster = self.name_servers.cluster().await;
        cluster.map_err(|error| CommandError::Call("find the old brokers", error))
    }

    /// Returns all broker names.
    pub(super) async fn names(&self) -> Result<BTreeSet<String>, CommandError> {
        Ok(self
            .cluster()
            .await?
            .broker_addr_table
            .into_keys()
            .collect())
    }

    /// Returns the addresses of the members by broker id.
    pub(super) async fn registered(&self) -> Result<BTreeMap<i64, String>, CommandError> {
        let own = self
            .cluster()
            .await?
            .broker_addr_table
            .remove(&self.broker_name);
        Ok(own.unwrap_or_default().broker_addrs)
    }

    pub(super) async fn master(&self) -> Result<String, CommandError> {
        let master = self.registered().await?.remove(&MASTER_ID);
        master.ok_or_else(|| self.no_master())
    }

    pub(super) fn no_master(&self) -> CommandError {
        CommandError::Refused(format!(
            "the name servers know no running master of {}; is brokerName that of the old brokers?",
            self.broker_name
        ))
    }

    pub(super) async fn config(&self, address: &str) -> Result<OldConfig, CommandError> {
        let request = RemotingCommand::request(RequestCode::GET_BROKER_CONFIG);
        let answer = self.call(address, request).await;
        let answer = answer.map_err(|error| {
            CommandError::Call("read the configuration of an old broker", error)
        })?;
        Ok(OldConfig {
            values: config_text::entries(&answer.command.body),
            version: answer.command.ext_fields.text("version").to_owned(),
        })
    }

    /// Returns the consumers of a group that are connected to a broker; `None` if there are none.
    pub(super) async fn consumers_of(
        &self,
        address: &str,
        group: &str,
    ) -> Result<Option<ConsumerConnection>, ClientError> {
        let request = RemotingCommand::request(RequestCode::GET_CONSUMER_CONNECTION_LIST)
            .with_ext("consumerGroup", group);
        let answer = self.exchange(address, request).await?;
        if answer.code() == ResponseCode::CONSUMER_NOT_ONLINE {
            return Ok(None);
        }
        answer.success()?.body().map(Some)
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
        self.open(address).await?.call(&request, CALL_TIMEOUT).await
    }

    pub(super) async fn open(&self, address: &str) -> Result<Connection, ClientError> {
        let opened = timeout(CALL_TIMEOUT, self.connector.open(address)).await;
        opened.map_err(|late| ClientError::Connection {
            address: address.to_owned(),
            source: late.into(),
        })?
    }

    async fn accept_sends_from(
        &self,
        address: &str,
        time_ms: &str,
        permission: Option<&str>,
    ) -> Result<(), ClientError> {
        let permission = permission.map(|value| format!("{PERMISSION_KEY}={value}\n"));
        let lines = format!("{FENCE_KEY}={time_ms}\n{}", permission.unwrap_or_default());
        let request = RemotingCommand::request(RequestCode::UPDATE_BROKER_CONFIG);
        self.call(address, request.with_body(lines.into_bytes()))
            .await
            .map(drop)
    }

    /// Makes the members refuse sends, and with `closes` also their consumers.
    pub(super) async fn fence(&self, members: &[String], closes: bool) -> Result<(), CommandError> {
        // The leader last, so that sends pause briefly.
        for member in members.iter().rev() {
            let fenced = self.accept_sends_from(member, FENCE_MS, closes.then_some(NO_PERMISSION));
            (fenced.await)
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
        Ok(LeaderState {
            offsets: Some(offsets.offset_table),
            log_end: self.log_end(members).await?,
            ..LeaderState::default()
        })
    }

    /// `permission` is the one that it had before its fence.
    pub(super) async fn unfence(
        &self,
        member: &str,
        permission: Option<&String>,
    ) -> Result<(), CommandError> {
        let permission = permission.map_or(DEFAULT_PERMISSION, String::as_str);
        let is_closed = self.config(member).await?.is_closed();
        let done = self.accept_sends_from(member, "0", is_closed.then_some(permission));
        (done.await).map_err(|error| CommandError::Call("make an old broker accept sends", error))
    }

    /// Returns how far any of the members knows the log to be committed.
    pub(super) async fn log_end(&self, members: &[String]) -> Result<u64, CommandError> {
        let ends = try_join_all(members.iter().map(|member| self.log_end_of(member))).await;
        let failed = |error| CommandError::Call("read the progress of the old brokers", error);
        Ok(ends.map_err(failed)?.into_iter().max().unwrap_or(0))
    }

    async fn log_end_of(&self, address: &str) -> Result<u64, ClientError> {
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
    pub(super) async fn users_if(
        &self,
        are_wanted: bool,
        leader: &str,
    ) -> Result<Option<BTreeMap<String, String>>, CommandError> {
        if !are_wanted {
            return Ok(None);
        }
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
        infos.iter().map(record).collect::<Result<_, _>>().map(Some)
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

//! The other brokers of a broker name, as the name servers know them. An empty registration is an answer; silent name
//! servers are not.

use std::{
    fmt::{self, Debug, Display, Formatter},
    io,
    time::Duration,
};

use futures::future::BoxFuture;
use raftmq_config::BrokerConfig;
use raftmq_replica::raft::{Consensus, Seen};
use tokio::time::sleep;

use super::{Candidate, Reasons, TurnResponse};

/// Interval at which silent name servers are asked again.
pub const ASK_PAUSE: Duration = Duration::from_secs(1);

/// None of these name servers answers, so the other brokers are unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Silence(pub Vec<String>);

impl Display for Silence {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "no name server answers at {}", self.0.join(" or "))
    }
}

/// Another broker of the same name that runs, or that the name servers have not forgotten yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Other {
    /// `host:port` for clients.
    pub address: String,
    /// Whether it is the master.
    pub is_master: bool,
    /// End of its log. Unit: physical offset.
    pub log_end: u64,
    /// Whether it is a slave that hears its master.
    pub hears_master: bool,
    /// Whether it does not answer. The other fields are then unknown.
    pub is_silent: bool,
    /// Set if it runs, but refuses to tell its state: a sentence that says why. It counts as silent too.
    pub refusal: Option<String>,
}

/// Another broker that is registered as the master of the name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Master {
    /// `host:port` for clients.
    pub address: String,
    /// Its replication address; `None` if it does not answer or does not lead.
    pub replicates: Option<String>,
    /// Store time of its newest message. Unit: ms since 1970; 0 if it has none or does not say.
    pub newest_message_ms: u64,
    /// Set if it runs, but refuses to tell its state: a sentence that says why.
    pub refusal: Option<String>,
}

/// Asks the name servers and the brokers that they know. It works before this broker serves.
pub trait Discovery: Debug + Send + Sync {
    /// Returns the other brokers with this broker's name.
    fn others<'a>(&'a self, config: &'a BrokerConfig)
    -> BoxFuture<'a, Result<Vec<Other>, Silence>>;

    /// Returns the other masters of this broker's name that the name servers know.
    fn masters<'a>(
        &'a self,
        config: &'a BrokerConfig,
    ) -> BoxFuture<'a, Result<Vec<Master>, Silence>>;

    /// Asks the node at a Raft address for the identity of its log.
    fn look_at<'a>(
        &'a self,
        config: &'a BrokerConfig,
        address: &'a str,
    ) -> BoxFuture<'a, io::Result<Seen>>;

    /// Puts a master's question about the turn to the slave at a Raft address. `None` if that does not tell.
    fn turn_at<'a>(
        &'a self,
        consensus: &'a Consensus,
        address: &'a str,
        question: &'a Candidate,
        limit: Duration,
    ) -> BoxFuture<'a, Option<TurnResponse>>;
}

/// Like [`Discovery::others`], but waits until a name server answers. `why` completes the log line about the wait.
pub async fn await_others(
    config: &BrokerConfig,
    discovery: &dyn Discovery,
    why: &str,
) -> Vec<Other> {
    let mut reasons = Reasons::default();
    loop {
        match discovery.others(config).await {
            Ok(others) => return others,
            Err(silence) => {
                let reason = format!("{silence}: {why}");
                if reasons.is_due(&reason) {
                    tracing::warn!("{reason}");
                }
            }
        }
        sleep(ASK_PAUSE).await;
    }
}

/// Like [`Discovery::others`], for callers that can do without the answer: returns an empty list if no name server
/// answers.
pub async fn others_if_known(config: &BrokerConfig, discovery: &dyn Discovery) -> Vec<Other> {
    let others = discovery.others(config).await;
    others.unwrap_or_else(|silence| {
        tracing::warn!("{silence}: continuing without the other brokers of this name");
        Vec::new()
    })
}

/// Returns the replication addresses of the masters of this broker's name: `haMasterAddress`, or the
/// addresses that the registered masters report.
///
/// # Errors
/// The reason why none is known, as part of a sentence.
pub async fn where_masters_replicate(
    config: &BrokerConfig,
    discovery: &dyn Discovery,
) -> Result<Vec<String>, String> {
    if let Some(address) = &config.ha.master_address {
        return Ok(vec![address.clone()]);
    }
    let (name, cluster) = (&config.broker_name, &config.cluster_name);
    let masters = discovery.masters(config).await;
    let masters = masters.map_err(|silence| format!("looks for its master: {silence}"))?;
    if masters.is_empty() {
        return Err(format!(
            "looks for its master: no name server knows a master of {name} in cluster {cluster}"
        ));
    }
    let replicate = masters
        .iter()
        .filter_map(|master| master.replicates.clone());
    let replicate: Vec<String> = replicate.collect();
    if replicate.is_empty() {
        if let Some(refusal) = masters.iter().find_map(|master| master.refusal.as_ref()) {
            return Err(format!("looks for its master: {refusal}"));
        }
        let addresses = masters.iter().map(|master| master.address.as_str());
        return Err(format!(
            "looks for its master: the master of {name} at {} does not answer",
            addresses.collect::<Vec<_>>().join(" and ")
        ));
    }
    Ok(replicate)
}

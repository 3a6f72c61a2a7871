//! Makes the members of a group prove their secret where users are enforced, so that the Raft port is no way around those.
//!
//! Members prove a secret whenever they have one. They demand it only once their leader has recorded that all of them share
//! it, so neither an upgrade nor a roll that introduces users splits a group. The data folder notes that record, because peers
//! are served before the log is applied.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use raftmq_config::{AuthConfig, AuthMode, BrokerConfig, Port, TlsMode};
use raftmq_host::{
    net::{Net, PeerAdmission, with_peer_admission},
    process::blocking,
};
use raftmq_node::{Node, local::findings::Finding};
use raftmq_state::{Command, level::LEVEL_SECRET};
use raftmq_store::{Disk, read_secret_agreed, write_secret_agreed};
use tokio::time::sleep;

use super::RunError;

/// Interval between checks, and that while the group has yet to agree on the secret that this node has.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_WHILE_OPEN: Duration = Duration::from_millis(100);

const NO_SECRET: &str = "clients need a user or a certificate, but any broker could join this one and read everything: give \
    all brokers of the group the same innerClientAuthenticationCredentials, or set raftTlsMode=enforcing";

/// Admits peers by the keys of this broker, some of which change while it runs.
#[derive(Debug)]
pub(super) struct PeerSecret {
    auth: AuthConfig,
    has_secret: AtomicBool,
    /// Whether clients need a user or a certificate, while peers may come without TLS.
    is_wanted: AtomicBool,
    has_only_tls: AtomicBool,
    /// Whether a stranger could join, although it could not be a client, and nothing could keep it out.
    is_defenceless: AtomicBool,
    is_agreed: AtomicBool,
}

impl PeerAdmission for PeerSecret {
    fn signatures(&self, text: &[u8]) -> Vec<String> {
        match self.auth.mode() {
            AuthMode::Open => Vec::new(),
            AuthMode::Audit | AuthMode::Enforce => self.auth.accounts().peer_signatures(text),
        }
    }

    fn needs_proof(&self) -> bool {
        let can_tell = self.has_secret.load(Relaxed) || self.is_defenceless.load(Relaxed);
        self.is_agreed.load(Relaxed) && self.is_wanted.load(Relaxed) && can_tell
    }

    fn refusal(&self, address: IpAddr) -> Option<String> {
        let refusal = self.auth.nearness.refusal(Port::Other, address);
        refusal.filter(|_| !self.has_only_tls.load(Relaxed))
    }

    fn why_no_newcomers(&self) -> Option<String> {
        (self.is_defenceless.load(Relaxed)).then(|| NO_SECRET.to_owned())
    }
}

impl PeerSecret {
    /// Makes `net` admit peers as the configuration and the data folder say.
    pub(super) async fn install(
        config: &BrokerConfig,
        disk: &Arc<dyn Disk>,
        net: &mut Arc<dyn Net>,
    ) -> Result<Arc<Self>, RunError> {
        let (disk, root) = (Arc::clone(disk), config.store_root.clone());
        let noted = blocking(move || read_secret_agreed(&*disk, &root)).await;
        let noted = noted.map_err(|error| RunError::Serve(std::io::Error::other(error)))?;
        let is_agreed = noted.map_err(|source| RunError::Store {
            path: config.store_root.clone(),
            source,
        })?;
        let this = Arc::new(Self {
            auth: config.auth.clone(),
            has_secret: AtomicBool::default(),
            is_wanted: AtomicBool::default(),
            has_only_tls: AtomicBool::default(),
            is_defenceless: AtomicBool::default(),
            is_agreed: is_agreed.into(),
        });
        this.apply(config);
        *net = with_peer_admission(Arc::clone(net), Arc::<Self>::clone(&this));
        Ok(this)
    }

    fn apply(&self, config: &BrokerConfig) {
        let is_guarded =
            config.auth.mode() == AuthMode::Enforce || config.tls.requires_certificates();
        let (has_secret, tls) = (!self.signatures(&[]).is_empty(), config.raft_tls.mode);
        let is_reachable = !config.raft.bind_address.is_loopback();
        let is_defenceless = is_guarded && is_reachable && !has_secret && tls == TlsMode::Disabled;
        self.has_secret.store(has_secret, Relaxed);
        self.has_only_tls.store(tls == TlsMode::Enforcing, Relaxed);
        (self.is_wanted).store(is_guarded && tls != TlsMode::Enforcing, Relaxed);
        self.is_defenceless.store(is_defenceless, Relaxed);
    }

    /// Follows the keys and the log for as long as the broker runs, and as the leader records the agreement.
    pub(super) async fn run(self: Arc<Self>, node: Arc<Node>, disk: Arc<dyn Disk>) {
        let mut is_new = node.machine.is_new();
        let (mut noted, mut changes) = (self.is_agreed.load(Relaxed), node.live_config.changes());
        loop {
            self.apply(&node.config());
            // A node that gets its log from another has not founded the group.
            is_new &= node.leading_term().is_some() || node.machine.is_new();
            if node.is_serving() {
                self.record(&node, is_new).await;
            }
            let recorded = node.machine.state().is_secret_agreed();
            is_new &= recorded.is_none();
            // Until the log is applied, the state may have a record that a later one has replaced.
            let is_current = node.is_serving() || node.consensus.status().borrow().ready;
            if let Some(is_agreed) = recorded.filter(|is_agreed| *is_agreed || is_current) {
                self.is_agreed.store(is_agreed, Relaxed);
                if noted != is_agreed && note(&node, &disk, is_agreed).await {
                    noted = is_agreed;
                }
            }
            node.findings
                .set(Finding::RaftPortOpen, self.is_open(&node));
            let may_agree = self.has_secret.load(Relaxed)
                && (node.machine.is_new() || node.machine.level() >= LEVEL_SECRET);
            let pause = match may_agree && !noted {
                true => INTERVAL_WHILE_OPEN,
                false => node.until_tick(INTERVAL),
            };
            tokio::select! {
                biased;
                Ok(()) = changes.changed() => {}
                () = sleep(pause) => {}
            }
        }
    }

    /// A new group waits for no member that is away, because none can be of an earlier release or depend on another secret.
    async fn record(&self, node: &Node, is_new: bool) {
        let consensus = &node.consensus;
        let is_recorded = node.machine.state().is_secret_agreed() == Some(true);
        let is_agreed = if self.has_secret.load(Relaxed) {
            let are_all_here = is_new || consensus.common_level().is_some();
            is_recorded || are_all_here && consensus.are_connected_members_proven()
        } else {
            let is_alone = node.other_members().is_empty();
            self.is_defenceless.load(Relaxed) && (is_recorded || is_alone)
        };
        if is_agreed != is_recorded && node.machine.level() >= LEVEL_SECRET {
            match node.propose(Command::put_secret_agreed(is_agreed)).await {
                Ok(_) => tracing::info!(is_agreed, "recorded whether all members share a secret"),
                Err(error) => tracing::debug!(%error, "failed to record the secret's agreement"),
            }
        }
    }

    /// Only the leader reports an open port, and not during a roll from an earlier release, which waits for a healthy group.
    fn is_open(&self, node: &Node) -> bool {
        let level = node.consensus.common_level();
        let (allowed, reached) = (node.config().raft.feature_level_max, node.machine.level());
        let is_rolling = level.is_none_or(|level| level < LEVEL_SECRET)
            || reached < LEVEL_SECRET && allowed >= LEVEL_SECRET;
        node.is_serving()
            && !is_rolling
            && !node.config().raft.bind_address.is_loopback()
            && self.is_wanted.load(Relaxed)
            && !self.needs_proof()
    }
}

/// Returns whether the data folder has the note. After a failure, the next check tries again.
async fn note(node: &Node, disk: &Arc<dyn Disk>, is_agreed: bool) -> bool {
    let (disk, root) = (Arc::clone(disk), node.config().store_root.clone());
    let written = blocking(move || write_secret_agreed(&*disk, &root, is_agreed)).await;
    matches!(written, Ok(Ok(())))
}

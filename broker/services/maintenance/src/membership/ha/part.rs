//! The role of a broker without `dLegerPeers`: master of its broker name, or slave.
//!
//! The log determines the master: it is the only voter. The configuration decides for an empty data folder,
//! and when `brokerRole` or `brokerId` have changed since the last start. So an edited file takes effect,
//! while the result of `raftmq admin promote` persists until then. The file `part` in the data folder has the
//! values for this comparison.

use std::{
    fmt::{self, Display, Formatter},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use raftmq_config::{BrokerConfig, BrokerRole, slave_of_node};
use raftmq_host::process::blocking;
use raftmq_store::{Disk, Recovery, SavedRole, StoreError, begin_to_set_aside};
use raftmq_telemetry::status::RaftStatus;
use tokio::{sync::watch, time::Instant};

use super::{RoleError, find::Discovery};

/// How long a slave has the turn: longer than a restart as the master should take. After that another slave
/// may have the turn, see [`HaRole::read_note`].
pub(super) const TURN_TIME: Duration = Duration::from_secs(60);
/// Used instead of a master's node id, which is at least 1, while it is unknown.
pub(crate) const UNKNOWN: u64 = 0;

/// A role in master-slave mode: `brokerRole` and `brokerId`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HaRole {
    pub role: BrokerRole,
    pub broker_id: u64,
}

impl Display for HaRole {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.role.name(), self.broker_id)
    }
}

impl HaRole {
    pub fn of(config: &BrokerConfig) -> Self {
        Self {
            role: config.ha.role,
            broker_id: config.ha.broker_id,
        }
    }

    /// Reads the role saved in the data folder of a broker that starts at `now_ms`. A promotion requested too
    /// long ago is dropped, because another slave may have been promoted since and be silent now. One that
    /// has begun is completed.
    pub fn read_note(
        disk: &dyn Disk,
        root: &Path,
        now_ms: u64,
    ) -> Result<Option<SavedRole>, StoreError> {
        let mut note = SavedRole::read(disk, root)?;
        if let Some(note) = &mut note
            && note.wanted.is_some()
            && note.wanted_until_ms <= now_ms
            && Recovery::read(disk, root)?.is_none()
        {
            tracing::error!(
                "this slave was promoted, but restarted too late to replace its master. It stays a slave: promote it \
                 again if there is no master"
            );
            note.wanted = None;
        }
        Ok(note)
    }

    /// Returns the role of the broker in its saved note.
    pub fn of_note(note: &SavedRole) -> Option<Self> {
        Self::parse(&note.part)
    }

    /// Parses the output of `Display`.
    fn parse(text: &str) -> Option<Self> {
        let (role, id) = text.split_once(' ')?;
        Some(Self {
            role: BrokerRole::of_name(role)?,
            broker_id: id.parse().ok()?,
        })
    }

    /// Returns the role that follows from this one when node `master` is the only voter. `told` is the
    /// previous `brokerRole` of the master, if known.
    fn under(self, configured: Self, (own, master): (u64, u64), told: Option<BrokerRole>) -> Self {
        if own == master {
            let roles = [Some(self.role), Some(configured.role), told];
            let mut roles = roles.into_iter().flatten();
            // The safer default: it waits for a slave only while there is one, so it refuses no message.
            let role = roles.find(|role| *role != BrokerRole::Slave);
            return Self {
                role: role.unwrap_or(BrokerRole::SyncMaster),
                broker_id: 0,
            };
        }
        Self {
            role: BrokerRole::Slave,
            broker_id: configured.number_under((own, master)).unwrap_or(1),
        }
    }

    /// Returns the `brokerId` of a broker with this role that follows node `master`, if there is one for it.
    /// No other code implements this rule.
    fn number_under(self, (own, master): (u64, u64)) -> Option<u64> {
        match self.broker_id {
            // The id in its node id. A broker that never was a slave takes the one that its master had as a
            // slave.
            0 => slave_of_node(own).or_else(|| slave_of_node(master)),
            id => Some(id),
        }
    }
}

/// The slave that is to become the master, and until when it has the turn. Owns its lock, which is held only
/// briefly.
#[derive(Debug, Default)]
pub(crate) struct Turn(Mutex<Option<(u64, Instant)>>);

impl Turn {
    /// Gives the turn to a node.
    ///
    /// # Errors
    /// The node that has the turn already.
    pub(super) fn take(&self, node: u64, now: Instant) -> Result<(), u64> {
        let mut held = self.0.lock();
        let holder = *held;
        match holder {
            Some((other, until)) if other != node && now < until => Err(other),
            _ => {
                *held = Some((node, now + TURN_TIME));
                Ok(())
            }
        }
    }

    /// Returns the node that has the turn.
    pub(super) fn holder(&self, now: Instant) -> Option<u64> {
        let held = *self.0.lock();
        held.filter(|(_, until)| now < *until).map(|(node, _)| node)
    }

    /// Ends the turn of a node, if it has it.
    pub(super) fn end(&self, node: u64) {
        let mut held = self.0.lock();
        if matches!(*held, Some((holder, _)) if holder == node) {
            *held = None;
        }
    }
}

/// Maintains the role of a broker in its configuration and its data folder, and notifies tasks that depend on
/// it. Owns its lock, which is held only briefly.
#[derive(Debug)]
pub struct RoleKeeper {
    disk: Arc<dyn Disk>,
    /// Folder of the log.
    log: PathBuf,
    /// Finds the other brokers of the name.
    pub discovery: Arc<dyn Discovery>,
    root: PathBuf,
    /// Role in the configuration at the start.
    configured: HaRole,
    /// Role saved in the data folder, if the configuration is the same as at the previous start.
    noted: Option<HaRole>,
    /// Role that a promotion without the old master has requested.
    wanted: Option<HaRole>,
    /// `brokerRole` of this slave's master, as reported by the master.
    told: Mutex<Option<BrokerRole>>,
    /// Why this broker has to restart.
    pub(super) restart: watch::Sender<Option<String>>,
    /// The slave that replaces a master that does not answer.
    pub(crate) turn: Turn,
    /// Held by a master while it adds a slave.
    pub(crate) joining: tokio::sync::Mutex<()>,
}

impl RoleKeeper {
    /// Creates the keeper for a start with this configuration, and `note` from the data folder.
    pub fn new(
        config: &BrokerConfig,
        disk: &Arc<dyn Disk>,
        discovery: Arc<dyn Discovery>,
        note: Option<&SavedRole>,
    ) -> Self {
        let configured = HaRole::of(config);
        let same = note.filter(|note| HaRole::parse(&note.configured) == Some(configured));
        let wanted = same.and_then(|note| note.wanted.as_deref());
        Self {
            disk: Arc::clone(disk),
            log: config.store_commitlog.clone(),
            discovery,
            root: config.store_root.clone(),
            configured,
            noted: same.and_then(HaRole::of_note),
            wanted: wanted.and_then(HaRole::parse),
            told: Mutex::default(),
            restart: watch::Sender::new(None),
            turn: Turn::default(),
            joining: tokio::sync::Mutex::default(),
        }
    }

    /// Returns the configured role.
    pub fn configured(&self) -> HaRole {
        self.configured
    }

    /// Returns the role at the last start, if the configuration has not changed since.
    pub fn noted(&self) -> Option<HaRole> {
        self.noted
    }

    /// Returns the role that a promotion has requested, even if the old master may have more data.
    pub fn wanted(&self) -> Option<HaRole> {
        self.wanted
    }

    /// Returns the role of this broker when node `master` is the only voter.
    pub fn role_under(&self, config: &BrokerConfig, master: u64) -> HaRole {
        let told = *self.told.lock();
        let nodes = (config.raft.self_id, master);
        HaRole::of(config).under(self.configured, nodes, told)
    }

    /// Returns the broker id to register while `leader` leads. In a group of `dLegerPeers` it is the node id.
    /// After a promotion this broker's role is updated a moment later, when another slave may already have
    /// its former id.
    pub fn follower_id(&self, config: &BrokerConfig, leader: Option<u64>) -> u64 {
        let own = config.raft.self_id;
        if config.enable_dledger_commit_log {
            return own;
        }
        let configured = leader.and_then(|leader| self.configured.number_under((own, leader)));
        let present = || HaRole::of(config).number_under((own, leader.unwrap_or(UNKNOWN)));
        configured.or_else(present).unwrap_or(own)
    }

    /// Records the `brokerRole` of this slave's master. A leader of several voters may have none.
    pub(crate) fn hear(&self, role: &str) {
        let role = BrokerRole::of_name(role).filter(|role| *role != BrokerRole::Slave);
        if let Some(role) = role {
            *self.told.lock() = Some(role);
        }
    }

    /// Stops this broker, to restart at once.
    pub(crate) fn start_again(&self, reason: String) {
        self.restart.send_replace(Some(reason));
    }

    /// Saves the role in the data folder. `wanted` is the role for the next start, if that comes before the given
    /// time (ms since 1970).
    pub async fn note(&self, part: HaRole, wanted: Option<(HaRole, u64)>) -> Result<(), RoleError> {
        let (wanted, until_ms) = wanted.unzip();
        let note = SavedRole {
            configured: self.configured.to_string(),
            part: part.to_string(),
            wanted: wanted.map(|wanted| wanted.to_string()),
            wanted_until_ms: until_ms.unwrap_or(0),
            refusal: None,
        };
        self.in_folder(move |disk, root| note.write(disk, root))
            .await
    }

    /// Makes the next start move the data of this broker aside and copy another broker's log as `part`.
    /// Returns the error that causes the restart.
    pub(crate) async fn begin_anew(&self, part: HaRole, reason: String) -> RoleError {
        // In this order: a master whose data was moved aside would begin a log of its own.
        let noted = self.note(part, None).await;
        let begun = match noted {
            Ok(()) => {
                let log = self.log.clone();
                self.in_folder(move |disk, root| begin_to_set_aside(disk, root, &log).map(drop))
                    .await
            }
            refused => refused,
        };
        begun.err().unwrap_or(RoleError::Restart(reason))
    }

    /// Runs `work` on the data folder, on a blocking thread.
    async fn in_folder(
        &self,
        work: impl FnOnce(&dyn Disk, &Path) -> Result<(), StoreError> + Send + 'static,
    ) -> Result<(), RoleError> {
        let (disk, root) = (Arc::clone(&self.disk), self.root.clone());
        let done = blocking(move || work(&*disk, &root)).await;
        done.map_err(io::Error::other)?
            .map_err(|source| RoleError::Store {
                path: self.root.clone(),
                source,
            })
    }
}

/// Returns the master, unless there are several voters.
pub(crate) fn only_voter(status: &RaftStatus) -> Option<u64> {
    match &status.voters[..] {
        [only] if !status.joint => Some(only.id),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use raftmq_telemetry::status::sample;

    use super::*;

    fn part(text: &str) -> HaRole {
        HaRole::parse(text).unwrap()
    }

    #[test]
    fn the_only_voter_is_the_master_and_the_others_are_its_slaves() {
        let under = |now: &str, configured: &str, nodes, told| {
            let told = BrokerRole::of_name(told);
            let becomes = part(now).under(part(configured), nodes, told);
            becomes.to_string()
        };
        let (master, slave, other) = (1, 10_042, 20_017);
        let (sync, first) = ("SYNC_MASTER 0", "SLAVE 1");
        // Nothing has changed.
        assert_eq!(under(sync, sync, (master, master), ""), sync);
        assert_eq!(under(first, first, (slave, master), ""), first);
        // The slave was promoted: it takes its master's role, and the old master takes its id.
        let becomes = under(first, first, (slave, slave), "ASYNC_MASTER");
        assert_eq!(becomes, "ASYNC_MASTER 0");
        assert_eq!(under(first, first, (slave, slave), ""), sync);
        assert_eq!(under(sync, sync, (master, slave), ""), first);
        // Another promotion: each slave still has an id of its own.
        assert_eq!(under(first, sync, (master, other), ""), "SLAVE 2");
        assert_eq!(under(sync, first, (slave, other), ""), first);
        // Also when the file of the first slave says master by now.
        assert_eq!(under(sync, sync, (slave, other), ""), first);
        assert_eq!(under(sync, sync, (master, UNKNOWN), ""), first);
        // And the first one again, whose id is in its file.
        let becomes = under("SLAVE 2", "ASYNC_MASTER 0", (master, master), "SYNC_MASTER");
        assert_eq!(becomes, "ASYNC_MASTER 0");
    }

    #[test]
    fn nobody_is_the_master_while_several_vote() {
        let mut status = sample::leader();
        assert_eq!(only_voter(&status), None);
        status.voters.truncate(1);
        assert_eq!(only_voter(&status), Some(1));
        status.joint = true;
        assert_eq!(only_voter(&status), None);
    }

    #[test]
    fn only_what_is_a_part_is_read_as_one() {
        for text in ["", "SLAVE", "SLAVE x", "MASTER 0", "SLAVE  1"] {
            assert_eq!(HaRole::parse(text), None, "{text}");
        }
        assert_eq!(part("SLAVE 12").to_string(), "SLAVE 12");
    }
}

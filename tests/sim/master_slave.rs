//! Operator actions on a master and its slaves. Each starts in a healthy cluster, which must soon be healthy again
//! afterwards.
//!
//! There are no elections in this mode, so each action changes which broker is the master, or removes a disk. Faults
//! that happen by themselves are in `nemesis.rs`.

use std::{collections::BTreeSet, sync::Arc};

use raftmq_config::BrokerRole;
use raftmq_http::{Admin, AdminError};
use raftmq_maintenance::membership::Promotion;
use raftmq_telemetry::status::{Member, RaftRole};

use super::{
    client::Client,
    cluster::{CLIENTS, Cluster},
    image::Crash,
    net::{HostId, Way},
    node::{End, Node, lock},
    oracle,
    random::Random,
    workload::Workload,
};

/// Time without a master after which clients have given up waiting for one: they wait for 3 s. Unit: ms.
const SILENCE_MS: u64 = 4_000;
/// Time limit for a broker to say what its promotion would cost, and to be promoted. It asks its master and the other
/// brokers first, which may not answer. Unit: ms.
const LOOK_MS: u64 = 10_000;
/// See [`LOOK_MS`].
const PROMOTION_MS: u64 = 40_000;
/// Time limit until a broker that restarts as the master leads. Unit: ms.
const LEAD_MS: u64 = 60_000;
/// Time limit until the others are its slaves, which copy its log from the beginning. Unit: ms.
const FOLLOW_MS: u64 = 90_000;
/// Time limit for an election among brokers that vote. Unit: ms.
const ELECTION_MS: u64 = 15_000;
/// Maximum attempts to create the topic again.
const TRIES: u32 = 20;
/// Latency of messages from a returning broker, so that it learns late about the others. Unit: ms.
const LATE_MS: (u64, u64) = (40, 60);

/// An operator action; see the module documentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// A slave replaces a master that answers.
    Promotion,
    /// The master is dead, and a slave is promoted without it. Then the old master returns with its old configuration.
    DeadMaster,
    /// The same with a master that is running, but cut off.
    LostMaster,
    /// The master is dead, and a slave becomes the master through its configuration file.
    ByFile,
    /// All brokers vote for a while and elect another leader when theirs dies. Then one becomes the master again.
    Group,
    /// A slave loses its disk.
    NewDisk,
}

impl Scenario {
    /// All of them.
    pub const ALL: [Self; 6] = [
        Self::Promotion,
        Self::DeadMaster,
        Self::LostMaster,
        Self::ByFile,
        Self::Group,
        Self::NewDisk,
    ];
}

/// Returns the position of the broker that leads in the newest term.
pub fn master(cluster: &Cluster) -> Option<usize> {
    let leads = |(at, node): (usize, &Node)| {
        let status = node.status()?;
        (status.role == RaftRole::Leader).then_some((status.term, at))
    };
    let leaders = cluster.nodes.iter().enumerate().filter_map(leads);
    leaders.max().map(|(_, at)| at)
}

/// Whether one broker votes and all others are its slaves, according to each of them.
pub fn is_complete(cluster: &Cluster) -> bool {
    let Some(status) = master(cluster).and_then(|at| cluster.nodes[at].status()) else {
        return false;
    };
    let is_alone = !status.joint && status.voters.iter().all(|voter| voter.id == status.node_id);
    let slaves: BTreeSet<u64> = status.learners.iter().map(|slave| slave.id).collect();
    let others = cluster.nodes.iter().map(Node::status);
    let follow = others.filter(|other| {
        other.as_ref().is_some_and(|other| {
            other.role == RaftRole::Learner
                && other.leader_id == Some(status.node_id)
                && slaves.contains(&other.node_id)
        })
    });
    is_alone && slaves.len() + 1 == cluster.nodes.len() && follow.count() == slaves.len()
}

/// What a scenario works with.
pub(super) struct Stage<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) workload: &'a Arc<Workload>,
    pub(super) random: &'a mut Random,
    /// `brokerRole` of the master. A `SYNC_MASTER` acknowledges what a slave has too.
    pub(super) role: BrokerRole,
}

impl Stage<'_> {
    /// Plays a scenario; returns false when it is not applicable now.
    ///
    /// # Errors
    /// The condition that did not hold.
    pub(super) fn play(&mut self, scenario: Scenario) -> Result<bool, String> {
        tracing::info!(?scenario, "begins");
        let master = master(self.cluster).ok_or("there is no master")?;
        match scenario {
            Scenario::Promotion => {
                let slave = self.slave_of(master);
                self.promote(slave, false)?;
                self.until_master(slave)?;
            }
            Scenario::DeadMaster => {
                self.end(master);
                let slave = self.replace(master)?;
                self.slow(master);
                self.cluster.restart_later(master);
                self.until_master(slave)?;
                self.cluster.free_ways();
            }
            Scenario::LostMaster => {
                self.cut_off(master);
                let slave = self.replace(master)?;
                // Until they have met the new master, the old one accepts messages, also through a slave of its own.
                self.until_followed(slave, master)?;
                self.reach_others(master);
                self.until_master(slave)?;
                self.cluster.free_ways();
            }
            Scenario::ByFile => self.by_file(master)?,
            Scenario::Group => self.group(master)?,
            Scenario::NewDisk => return self.new_disk(master),
        }
        Ok(true)
    }

    /// Returns a random slave.
    fn slave_of(&mut self, master: usize) -> usize {
        let all = self.cluster.nodes.len();
        (master + 1 + self.random.below(all as u64 - 1) as usize) % all
    }

    /// Ends a process, which stays down until it is started explicitly.
    fn end(&mut self, at: usize) {
        let end = match self.random.once_in(2) {
            true => End::Killed,
            false => End::PowerCut(Crash::Lost),
        };
        self.cluster.nodes[at].kill(end);
    }

    /// Sets the links between a broker and these hosts.
    fn set_ways(&self, at: usize, others: impl IntoIterator<Item = HostId>, way: Way) {
        let own = self.cluster.nodes[at].id;
        for other in others.into_iter().filter(|other| *other != own) {
            self.cluster.network.set_way(own, other, way);
            self.cluster.network.set_way(other, own, way);
        }
    }

    fn brokers(&self) -> Vec<HostId> {
        self.cluster.nodes.iter().map(|node| node.id).collect()
    }

    fn cut_off(&self, at: usize) {
        let way = Way {
            cut: true,
            ..Way::default()
        };
        let all = self.brokers().into_iter().chain([CLIENTS]);
        self.set_ways(at, all, way);
    }

    /// Reconnects a broker to the others, but not to clients.
    fn reach_others(&self, at: usize) {
        self.set_ways(at, self.brokers(), Way::default());
    }

    fn slow(&self, at: usize) {
        let way = Way {
            latency_ms: LATE_MS,
            ..Way::default()
        };
        self.set_ways(at, self.brokers(), way);
    }

    /// Promotes a slave without the master, which does not answer: the one with the longest log, as the documentation
    /// recommends.
    fn replace(&mut self, master: usize) -> Result<usize, String> {
        let slave = self.name_loss(master)?;
        self.promote(slave, true)?;
        self.until_leads(slave)?;
        Ok(slave)
    }

    /// Asks the slaves what would be lost by promoting them without their master; returns the best one.
    fn name_loss(&mut self, master: usize) -> Result<usize, String> {
        self.cluster.step_until(SILENCE_MS, |_| false);
        let mut best: Option<(usize, Promotion)> = None;
        for at in (0..self.cluster.nodes.len()).filter(|at| *at != master) {
            let look = |admin: Arc<Admin>| async move { admin.promotion().await };
            let told = answered(
                "what a promotion costs",
                self.cluster.ask(at, LOOK_MS, look),
            )?;
            if told.hands_over {
                return Err(format!(
                    "a master that does not answer hands over: {told:?}"
                ));
            }
            let is_best = best
                .as_ref()
                .is_none_or(|(_, best)| told.log_end > best.log_end);
            if is_best {
                best = Some((at, told));
            }
        }
        let (slave, told) = best.ok_or("there is no slave")?;
        let node = &self.cluster.nodes[slave];
        let status = node.status().ok_or("a slave has ended")?;
        let next = status.last_index.map_or(0, |last| last + 1);
        let both = (node.id, self.cluster.nodes[master].id);
        lock(&self.cluster.ledger).continue_alone(both, next, told.log_end);
        // Check the promises made so far before the lost part is removed from the history.
        let mut history = self.workload.history();
        let mut problems = oracle::judge(&history);
        let keeps = self.role == BrokerRole::SyncMaster;
        let lost = history.go_on_from(told.log_end, keeps);
        drop(history);
        tracing::info!(slave, log_end = told.log_end, ?lost, "goes on alone");
        if keeps && !lost.is_empty() {
            problems.push(format!(
                "V11: a SYNC_MASTER has acknowledged {lost:?}, and no slave has them"
            ));
        }
        match problems.is_empty() {
            true => Ok(slave),
            false => Err(problems.join("; ")),
        }
    }

    fn promote(&mut self, slave: usize, without_master: bool) -> Result<(), String> {
        let promote = move |admin: Arc<Admin>| async move { admin.promote(without_master).await };
        let done = self.cluster.ask(slave, PROMOTION_MS, promote);
        let starts_again = answered("a promotion", done)?;
        if starts_again == without_master {
            return Ok(());
        }
        Err(format!(
            "a promotion without the master ({without_master}) makes its broker start again ({starts_again})"
        ))
    }

    /// Waits until a broker leads, and restores the topic, whose last change may be lost.
    fn until_leads(&mut self, at: usize) -> Result<(), String> {
        let leads = |cluster: &mut Cluster| master(cluster) == Some(at);
        if !self.cluster.step_until(LEAD_MS, leads) {
            return Err(self.unlike(format!("n{} leads", self.cluster.nodes[at].id), LEAD_MS));
        }
        let target = self.cluster.nodes[at].client_address();
        for _ in 0..TRIES {
            let queues = self.workload.queues();
            let (net, target) = (Arc::clone(&self.cluster.clients_net), target.clone());
            let make = async move { Client::new(net).create_topic(&target, queues as u32).await };
            let is_made = self.cluster.await_client(SILENCE_MS, make) == Some(true);
            // A client may have extended the topic at that moment.
            self.cluster.step_until(500, |_| false);
            if is_made && self.workload.queues() == queues {
                return Ok(());
            }
        }
        Err("the new master does not make the topic".to_owned())
    }

    /// Waits until all brokers except its former master follow a broker.
    fn until_followed(&mut self, at: usize, former: usize) -> Result<(), String> {
        let own = self.cluster.nodes[at].status().map(|status| status.node_id);
        let follow = |cluster: &mut Cluster| {
            let mut others = cluster.nodes.iter().enumerate();
            others.all(|(other, node)| {
                let leader = || node.status().and_then(|status| status.leader_id);
                [at, former].contains(&other) || leader() == own
            })
        };
        if self.cluster.step_until(FOLLOW_MS, follow) {
            return Ok(());
        }
        let wanted = format!("slaves follow n{}", self.cluster.nodes[at].id);
        Err(self.unlike(wanted, FOLLOW_MS))
    }

    /// Waits until a broker is the master of all others.
    fn until_master(&mut self, at: usize) -> Result<(), String> {
        let is_done = |cluster: &mut Cluster| is_complete(cluster) && master(cluster) == Some(at);
        if self.cluster.step_until(FOLLOW_MS, is_done) {
            return Ok(());
        }
        let wanted = format!("the others are slaves of n{}", self.cluster.nodes[at].id);
        Err(self.unlike(wanted, FOLLOW_MS))
    }

    /// Describes the actual state, for the error of a wait that timed out.
    fn unlike(&self, wanted: String, ms: u64) -> String {
        let states = self.cluster.nodes.iter().map(|node| match node.status() {
            None => format!("n{} serves nothing (up: {})", node.id, node.is_up()),
            Some(status) => format!(
                "n{} is node {} {:?} of {:?} in term {}, voters {:?}, others {:?}",
                node.id,
                status.node_id,
                status.role,
                status.leader_id,
                status.term,
                ids(&status.voters),
                ids(&status.learners),
            ),
        });
        let states: Vec<String> = states.collect();
        let ends: Vec<_> = self.cluster.ends.iter().rev().take(3).collect();
        format!(
            "after {ms} ms it is not so that {wanted}: {}; last ends: {ends:?}",
            states.join("; ")
        )
    }

    /// Changes the master in the traditional way: by editing the configuration files and restarting.
    fn by_file(&mut self, master: usize) -> Result<(), String> {
        self.end(master);
        let slave = self.name_loss(master)?;
        let mut free = self.free_number();
        let is_said = self.cluster.nodes[slave].file;
        if is_said.is_some_and(|(role, _)| role != BrokerRole::Slave) {
            // A broker only acts on what has changed in its file since the last start.
            self.start_as_slave(slave, free)?;
            free += 1;
        }
        for (at, node) in self.cluster.nodes.iter_mut().enumerate() {
            if at == slave {
                node.file = Some((self.role, 0));
            } else if node.file.is_some_and(|(role, _)| role != BrokerRole::Slave) {
                node.file = Some((BrokerRole::Slave, free));
                free += 1;
            }
        }
        self.cluster.nodes[slave].ask_to_stop();
        self.until_leads(slave)?;
        self.cluster.restart_later(master);
        self.until_master(slave)
    }

    /// Starts a slave whose file says that it is the master with a file that says it is a slave.
    fn start_as_slave(&mut self, at: usize, number: u64) -> Result<(), String> {
        let node = &mut self.cluster.nodes[at];
        node.file = Some((BrokerRole::Slave, number));
        node.ask_to_stop();
        let is_down = |cluster: &mut Cluster| !cluster.nodes[at].is_up();
        let serves = |cluster: &mut Cluster| cluster.nodes[at].status().is_some();
        if self.cluster.step_until(LEAD_MS, is_down) && self.cluster.step_until(LEAD_MS, serves) {
            return Ok(());
        }
        let wanted = format!("n{} serves as a slave again", self.cluster.nodes[at].id);
        Err(self.unlike(wanted, LEAD_MS))
    }

    /// Returns a `brokerId` that no slave has in its file or on its disk.
    fn free_number(&self) -> u64 {
        let taken = self.cluster.nodes.iter().map(|node| {
            let by_file = node.file.map_or(0, |(_, number)| number);
            let by_disk = node.status().map_or(0, |status| status.node_id / 10_000);
            by_file.max(by_disk)
        });
        taken.max().unwrap_or(0) + 1
    }

    /// Lets all brokers vote; the master is one of them.
    fn group(&mut self, master: usize) -> Result<(), String> {
        let all = self.cluster.nodes.iter().filter_map(Node::status);
        let all: BTreeSet<u64> = all.map(|status| status.node_id).collect();
        let change =
            move |admin: Arc<Admin>| async move { admin.change_membership(all, None, false).await };
        let changed = self.cluster.ask(master, PROMOTION_MS, change);
        answered("a change of who votes", changed)?;
        self.run_for(1_000, 5_000);
        self.end(master);
        let is_replaced =
            |cluster: &mut Cluster| self::master(cluster).is_some_and(|now| now != master);
        if !self.cluster.step_until(ELECTION_MS, is_replaced) {
            return Err(self.unlike("another voter leads".to_owned(), ELECTION_MS));
        }
        self.run_for(1_000, 5_000);
        self.cluster.restart_later(master);
        if !self.cluster.step_until(LEAD_MS, all_have_all) {
            return Err(self.unlike("all voters have all".to_owned(), LEAD_MS));
        }
        let chosen = self.random.below(self.cluster.nodes.len() as u64) as usize;
        self.promote(chosen, false)?;
        self.until_master(chosen)
    }

    /// Gives a slave an empty disk. Not one whose file says that it is the master: it would start a new log.
    fn new_disk(&mut self, master: usize) -> Result<bool, String> {
        let slave = self.slave_of(master);
        let file = self.cluster.nodes[slave].file;
        if file.is_none_or(|(role, _)| role != BrokerRole::Slave) {
            return Ok(false);
        }
        self.end(slave);
        self.cluster.nodes[slave].restore(Vec::new());
        self.cluster.restart_later(slave);
        self.until_master(master)?;
        Ok(true)
    }

    fn run_for(&mut self, least_ms: u64, most_ms: u64) {
        let ms = least_ms + self.random.below(most_ms - least_ms);
        self.cluster.step_until(ms, |_| false);
    }
}

fn ids(members: &[Member]) -> Vec<u64> {
    members.iter().map(|member| member.id).collect()
}

/// Whether every node has applied what the leader has committed.
fn all_have_all(cluster: &mut Cluster) -> bool {
    let Some(leader) = master(cluster).and_then(|at| cluster.nodes[at].status()) else {
        return false;
    };
    let mut statuses = cluster.nodes.iter().map(Node::status);
    statuses.all(|status| {
        let has_all = |applied: Option<u64>| applied.is_some() && applied >= leader.committed_index;
        status.is_some_and(|status| has_all(status.applied_index))
    })
}

/// Returns the answer to an administrative request, or an error that names the question.
fn answered<T>(question: &str, answer: Option<Result<T, AdminError>>) -> Result<T, String> {
    match answer {
        Some(Ok(told)) => Ok(told),
        Some(Err(error)) => Err(format!("{question}: {error}")),
        None => Err(format!("{question}: no answer")),
    }
}

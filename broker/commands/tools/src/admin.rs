//! `raftmq admin`: shows a Raft group and changes its members through any of its brokers, for
//! example to replace a lost one by hand. Also takes a broker name out of service.

use std::{collections::BTreeSet, time::Duration};

use clap::{Args, Subcommand};
use futures::future::join_all;
use raftmq_api::admin::{
    AddLearnerRequest, ChangeMembershipRequest, NodeStatus, RemoveLearnerRequest, SetDrainRequest,
    TransferLeaderRequest,
};
use raftmq_client::Connector;
use raftmq_telemetry::health::node_name;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    admin_client::{self, ADDRESS_DEFAULT, Admin, AdminClientError, get_status, leads, refused},
    promote::{self, PromoteArgs},
    sign_in::SignInArgs,
    status::{self, StatusArgs},
    take_in::{self, AddArgs, ReplaceArgs},
    terminal::print,
};

/// Largest distance between the HTTP ports of brokers on one machine: `raftmq local` runs up to nine.
const PORTS_APART_MAX: u16 = 8;
/// Timeout for a response from such a port, which may belong to another program.
const NEAR_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait after a change until the broker knows a leader, and the interval at which it is asked.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
const LEADER_POLL: Duration = Duration::from_millis(20);

/// `raftmq admin`.
#[derive(Debug, Subcommand)]
pub enum AdminCommand {
    /// Show what a broker knows about its group.
    Status(StatusArgs),
    /// Add a new or moved broker: it receives the log, and votes once it has it.
    Add(AddArgs),
    /// Replace a lost broker with a new one. In a cluster from `raftmq init`, begin with `raftmq init --replace`.
    Replace(ReplaceArgs),
    /// Add a new broker, which receives the log but does not vote yet.
    AddLearner(AddLearnerArgs),
    /// Set the voters of the group. Voters that are not named leave the group.
    ChangeVoters(ChangeVotersArgs),
    /// Remove a member from the group, whether it votes or not.
    Remove(RemoveArgs),
    /// Make another voter the leader.
    Transfer(TransferArgs),
    /// Take a broker name out of service: producers send elsewhere, consumers finish what it has.
    Drain(DrainArgs),
    /// Make a slave the master of its broker name, whether the old master still runs or not.
    Promote(PromoteArgs),
}

/// Selects the group by one of its brokers.
#[derive(Debug, Args)]
pub(crate) struct GroupArgs {
    /// HTTP port of a broker of the group. If another one leads, the request goes there: to the same
    /// port, or to one near it.
    #[arg(long, value_name = "HOST:PORT", default_value = ADDRESS_DEFAULT)]
    address: String,
    #[command(flatten)]
    sign_in: SignInArgs,
}

impl GroupArgs {
    /// Connects to the leader.
    pub(crate) async fn leader(&self) -> Result<Admin, AdminClientError> {
        let connector = self.sign_in.connector(&self.address)?;
        Ok(leader(&connector, &self.address).await?.0)
    }

    /// Returns what signs in at brokers that are found through a name server.
    pub(crate) fn connector(&self, name_server: &str) -> Result<Connector, AdminClientError> {
        self.sign_in.connector(name_server)
    }
}

/// `raftmq admin add-learner`.
#[derive(Debug, Args)]
pub struct AddLearnerArgs {
    #[command(flatten)]
    group: GroupArgs,
    /// HTTP port of the new broker. It runs with raftFormGroup=admin, an empty data folder and a node
    /// id that the group has never had.
    #[arg(value_name = "HOST:PORT")]
    node: String,
}

/// `raftmq admin change-voters`.
#[derive(Debug, Args)]
pub struct ChangeVotersArgs {
    #[command(flatten)]
    group: GroupArgs,
    /// Node ids of the new voters, or their names, such as n2.
    #[arg(value_name = "ID", value_delimiter = ',', required = true, value_parser = node_id)]
    voters: Vec<u64>,
    /// Node ids of the current voters. The change is refused if the group has others.
    #[arg(long, value_name = "ID", value_delimiter = ',', value_parser = node_id)]
    expect: Vec<u64>,
    #[command(flatten)]
    force: ForceArgs,
}

/// Whether to override safety checks of a voter change.
#[derive(Debug, Args)]
pub(crate) struct ForceArgs {
    /// Do it even if no majority of the new voters answers. The group then takes no messages until
    /// enough of them do. Also gives up the unconsumed messages that only the leaving voters have, or
    /// that the new ones have no room for.
    #[arg(long)]
    pub(super) force: bool,
}

/// `raftmq admin remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    #[command(flatten)]
    group: GroupArgs,
    /// Its name, such as n2, or its node id, which is one more.
    #[arg(value_parser = node_id)]
    id: u64,
    #[command(flatten)]
    force: ForceArgs,
}

/// `raftmq admin transfer`.
#[derive(Debug, Args)]
pub struct TransferArgs {
    #[command(flatten)]
    group: GroupArgs,
    /// Node id of the new leader, or its name, such as n2; by default the voter with the most complete log.
    #[arg(long, value_name = "ID", value_parser = node_id)]
    to: Option<u64>,
}

/// `raftmq admin drain`.
#[derive(Debug, Args)]
pub struct DrainArgs {
    #[command(flatten)]
    group: GroupArgs,
    /// Take it back into service.
    #[arg(long, conflicts_with = "notice")]
    cancel: bool,
    /// Time for producers to learn of it; after that, their messages are refused. Clients update their routes
    /// every 30 s.
    #[arg(long, value_name = "DURATION", default_value = "40s", value_parser = admin_client::duration)]
    notice: Duration,
}

/// Parses a node id or the name shown by `dLegerSelfId` and the console: `n2` has id 3.
pub(super) fn node_id(text: &str) -> Result<u64, String> {
    let id = match text.strip_prefix('n') {
        Some(number) => {
            let number = number.parse::<u64>().ok();
            number.and_then(|number| number.checked_add(1))
        }
        None => text.parse().ok(),
    };
    id.ok_or_else(|| "must be a node id such as 3, or a name such as n2".to_owned())
}

/// Runs one command and prints the resulting state of the group.
pub(crate) async fn run(command: &AdminCommand) -> Result<(), AdminClientError> {
    match command {
        AdminCommand::Status(args) => status::run(args).await,
        AdminCommand::Promote(args) => promote::run(args).await,
        AdminCommand::Add(AddArgs { group, node }) => {
            change(group, async |via| {
                take_in::run(via, &group.address, node, None, false).await
            })
            .await
        }
        AdminCommand::Replace(ReplaceArgs {
            group,
            lost,
            node,
            force,
        }) => {
            change(group, async |via| {
                take_in::run(via, &group.address, node, Some(*lost), force.force).await
            })
            .await
        }
        AdminCommand::AddLearner(args) => {
            change(&args.group, async |via| {
                let new = admin_client::identify(via, &args.node).await?;
                let (mut leader, _) = leader(via, &args.group.address).await?;
                add_learner(&mut leader, new).await?;
                Ok(leader)
            })
            .await
        }
        AdminCommand::ChangeVoters(args) => {
            change(&args.group, async |via| change_voters(via, args).await).await
        }
        AdminCommand::Remove(args) => {
            change(&args.group, async |via| remove(via, args).await).await
        }
        AdminCommand::Transfer(args) => {
            change(&args.group, async |via| transfer(via, args).await).await
        }
        AdminCommand::Drain(args) => change(&args.group, async |via| drain(via, args).await).await,
    }
}

/// Makes a change, which returns its connection to the leader, and prints what has changed and the status afterwards.
async fn change(
    group: &GroupArgs,
    make: impl AsyncFnOnce(&Connector) -> Result<Admin, AdminClientError>,
) -> Result<(), AdminClientError> {
    let connector = &group.sign_in.connector(&group.address)?;
    let (_, before) = leader(connector, &group.address).await?;
    let mut leader = make(connector).await?;
    // After a transfer the old leader may not respond. The broker named on the command line knows as much.
    let mut status = match get_status(&mut leader).await {
        Ok(status) => status,
        Err(_) => {
            leader = admin_client::connect(connector, &group.address).await?;
            get_status(&mut leader).await?
        }
    };
    // A transfer returns once the old leader has voted for its successor, which may not have announced itself yet.
    let deadline = Instant::now() + LEADER_TIMEOUT;
    let was_transferred = status.term > before.term;
    while was_transferred && status.leader_id.is_none() && Instant::now() < deadline {
        sleep(LEADER_POLL).await;
        status = get_status(&mut leader).await.unwrap_or(status);
    }
    for change in status::changes(&before, &status) {
        print(change)?;
    }
    print(status::text(&status))?;
    Ok(())
}

/// Has the leader add the broker with this status as a learner.
pub(super) async fn add_learner(
    leader: &mut Admin,
    new: NodeStatus,
) -> Result<(), AdminClientError> {
    let request = AddLearnerRequest {
        id: new.node_id,
        address: new.addresses.unwrap_or_default().raft,
        incarnation: new.incarnation,
    };
    let added = leader.add_learner(request).await;
    added.map_err(|error| refused("add learner", &error))?;
    Ok(())
}

async fn change_voters(
    connector: &Connector,
    args: &ChangeVotersArgs,
) -> Result<Admin, AdminClientError> {
    let (mut leader, _) = leader(connector, &args.group.address).await?;
    let request = ChangeMembershipRequest {
        voters: args.voters.clone(),
        expected_voters: args.expect.clone(),
        force: args.force.force,
    };
    let changed = leader.change_membership(request).await;
    changed.map_err(|error| refused("change voters", &error))?;
    Ok(leader)
}

async fn remove(connector: &Connector, args: &RemoveArgs) -> Result<Admin, AdminClientError> {
    let (mut leader, status) = leader(connector, &args.group.address).await?;
    let voters: BTreeSet<u64> = status.voters.iter().map(|member| member.id).collect();
    if !voters.contains(&args.id) {
        if status.learners.iter().all(|member| member.id != args.id) {
            print(format!("{} is no member", node_name(args.id)))?;
        }
        let removed = leader.remove_learner(RemoveLearnerRequest { id: args.id });
        let removed = removed.await;
        removed.map_err(|error| refused("remove learner", &error))?;
        return Ok(leader);
    }
    let others = voters.iter().copied().filter(|voter| *voter != args.id);
    let request = ChangeMembershipRequest {
        voters: others.collect(),
        expected_voters: voters.iter().copied().collect(),
        force: args.force.force,
    };
    let removed = leader.change_membership(request).await;
    removed.map_err(|error| refused("remove voter", &error))?;
    Ok(leader)
}

async fn transfer(connector: &Connector, args: &TransferArgs) -> Result<Admin, AdminClientError> {
    let (mut leader, _) = leader(connector, &args.group.address).await?;
    let request = TransferLeaderRequest {
        to: args.to.unwrap_or(0),
    };
    let moved = leader.transfer_leader(request).await;
    moved.map_err(|error| refused("transfer", &error))?;
    Ok(leader)
}

async fn drain(connector: &Connector, args: &DrainArgs) -> Result<Admin, AdminClientError> {
    let (mut leader, _) = leader(connector, &args.group.address).await?;
    let notice_ms = u32::try_from(args.notice.as_millis()).unwrap_or(u32::MAX);
    let request = SetDrainRequest {
        drain: !args.cancel,
        // 0 would mean the default.
        notice_ms: notice_ms.max(1),
    };
    let set = leader.set_drain(request).await;
    set.map_err(|error| refused("drain", &error))?;
    Ok(leader)
}

/// Finds the leader of the group that the broker at `address` belongs to, with its status.
pub(super) async fn leader(
    connector: &Connector,
    address: &str,
) -> Result<(Admin, NodeStatus), AdminClientError> {
    let mut client = admin_client::connect(connector, address).await?;
    let status = get_status(&mut client).await?;
    if leads(&status) {
        return Ok((client, status));
    }
    let Some(leader) = status.leader_id else {
        let reason = format!("{} does not know a leader", node_name(status.node_id));
        return Err(AdminClientError::Refused("find the leader", reason));
    };
    let elsewhere = leader_address(&status, address).unwrap_or_default();
    let reason = match leader_at(connector, &elsewhere, &status).await {
        Ok(found) => return Ok(found),
        Err(reason) => reason,
    };
    // Those ports may belong to other programs, which must not be handed a secret.
    let may_guess = connector.credentials().is_none() || connector.checks_servers();
    let near = if may_guess {
        neighbours(&elsewhere)
    } else {
        Vec::new()
    };
    let asked = near.iter().map(|address| {
        let asked = leader_at(connector, address, &status);
        async { timeout(NEAR_TIMEOUT, asked).await.ok()?.ok() }
    });
    let found = join_all(asked).await.into_iter().flatten().next();
    found.ok_or_else(|| {
        let reason = format!(
            "{leader} leads; give its HTTP port with --address ({reason})",
            leader = node_name(leader)
        );
        AdminClientError::Refused("find the leader", reason)
    })
}

/// Connects to an HTTP port and returns the node there with its status, if it is the leader that `member` names.
async fn leader_at(
    connector: &Connector,
    address: &str,
    member: &NodeStatus,
) -> Result<(Admin, NodeStatus), String> {
    let connected = admin_client::connect(connector, address).await;
    let mut client = connected.map_err(|error| error.to_string())?;
    let asked = get_status(&mut client).await;
    let status = asked.map_err(|error| error.to_string())?;
    let is_of_group = status.cluster == member.cluster && status.group == member.group;
    if !is_of_group || !leads(&status) || status.leader_id != member.leader_id {
        let (group, node) = (status.group, status.node_id);
        return Err(format!(
            "at {address} is {node} of {group}",
            node = node_name(node)
        ));
    }
    Ok((client, status))
}

/// Guesses the leader's HTTP address: its Raft host, with the port that was used for the first broker.
fn leader_address(status: &NodeStatus, asked: &str) -> Option<String> {
    let mut members = status.voters.iter().chain(&status.learners);
    let leader = members.find(|member| Some(member.id) == status.leader_id)?;
    let (host, _) = leader.address.rsplit_once(':')?;
    let (_, port) = asked.rsplit_once(':')?;
    Some(format!("{host}:{port}"))
}

/// Returns addresses with neighbouring ports, which other brokers on the same machine may use.
fn neighbours(address: &str) -> Vec<String> {
    let Some((host, port)) = address.rsplit_once(':') else {
        return Vec::new();
    };
    let Ok(port) = port.parse::<u16>() else {
        return Vec::new();
    };
    let range = port.saturating_sub(PORTS_APART_MAX)..=port.saturating_add(PORTS_APART_MAX);
    let others = range.filter(|other| *other != port && *other != 0);
    others.map(|port| format!("{host}:{port}")).collect()
}

#[cfg(test)]
mod tests {
    use raftmq_api::admin::Member;

    use super::*;

    #[test]
    fn the_leader_is_looked_for_at_its_raft_host() {
        let member = |id: u64| Member {
            id,
            address: format!("broker-{id}.peers:40911"),
            incarnation: String::new(),
        };
        let mut status = NodeStatus {
            voters: vec![member(1), member(2)],
            leader_id: Some(2),
            ..NodeStatus::default()
        };
        let found = leader_address(&status, "127.0.0.1:5557");
        assert_eq!(found.as_deref(), Some("broker-2.peers:5557"));
        status.leader_id = Some(3);
        assert_eq!(leader_address(&status, "127.0.0.1:5557"), None);
    }

    #[test]
    fn a_leader_on_the_same_machine_has_a_port_near_the_asked_one() {
        let near = neighbours("127.0.0.1:5557");
        assert_eq!((near.len(), near[0].as_str()), (16, "127.0.0.1:5549"));
        assert!(near.iter().any(|address| address == "127.0.0.1:5558"));
        assert!(!near.iter().any(|address| address == "127.0.0.1:5557"));
        assert_eq!(neighbours("[::1]:65535").len(), 8);
        assert!(neighbours("").is_empty());
    }

    #[test]
    fn a_node_has_a_number_and_a_name() {
        assert_eq!((node_id("3"), node_id("n2")), (Ok(3), Ok(3)));
        for wrong in ["", "n", "two", "n-1", "n18446744073709551615"] {
            assert!(node_id(wrong).is_err(), "{wrong}");
        }
    }
}

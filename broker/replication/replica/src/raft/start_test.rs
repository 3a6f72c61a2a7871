//! The first start of a node with `raftFormGroup=peers`: real Raft on its own thread, over an in-memory network.

use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};

use futures::future::{self, BoxFuture};
use openraft::{
    network::{RPCOption, RaftNetworkV2},
    raft::VoteRequest,
};
use raftmq_host::budget::Account;
use raftmq_remoting::RemotingCommand;
use raftmq_simulated_disk::disk::SimDisk;
use raftmq_state::State;
use raftmq_store::{CommitLog, Disk, LogConfig, index::QueueIndex};
use tokio::time::Instant;

use super::{
    Consensus, ConsensusParts, ForwardHandler, ForwardOutcome,
    long_poll_test::run_flusher,
    peer::Local,
    runtime::spawned_tasks,
    transport::Transport,
    types::{LogId, PeerNode, Vote},
};
use crate::{
    checkpoint::{Checkpoints, MembershipRecord},
    config::{GroupFormation, RaftConfig, RaftPeer},
    disk_guard::RoomLimits,
    machine::Machine,
    metrics::Metrics,
    net::{Listener, Net, memory::MemoryNet},
    status::NodeAddresses,
};

struct NeverLeads;

impl ForwardHandler for NeverLeads {
    fn handle(
        &self,
        _: RemotingCommand,
        _: SocketAddr,
        _: Instant,
    ) -> BoxFuture<'static, ForwardOutcome> {
        Box::pin(future::ready(ForwardOutcome::NotLeader))
    }

    fn account(&self) -> Option<Arc<Account>> {
        None
    }

    fn may_wait(&self, _: &RemotingCommand) -> bool {
        false
    }

    fn runtime(&self) -> Option<tokio::runtime::Handle> {
        None
    }
}

fn address(id: u64) -> String {
    format!("127.0.0.1:700{id}")
}

async fn listen(net: &MemoryNet, id: u64) -> Box<dyn Listener> {
    net.bind(address(id).parse().unwrap()).await.unwrap()
}

/// Returns the parts of node 1 of three, with an empty disk.
async fn new_node(net: &MemoryNet) -> ConsensusParts {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::default());
    let config = LogConfig {
        preallocate_bytes: 0,
        ..LogConfig::new("/log")
    };
    let (log, flusher, ..) = CommitLog::open(Arc::clone(&disk), config, None).unwrap();
    run_flusher(flusher);
    let queues = QueueIndex::open(Arc::clone(&disk), Path::new("/queue"), None).unwrap();
    let peers = [1, 2, 3].map(|id| RaftPeer {
        id,
        name: format!("n{}", id - 1),
        address: address(id),
    });
    let names = Local::of_test(1);
    ConsensusParts {
        cluster: names.cluster,
        raft: RaftConfig {
            group: names.group,
            peers: peers.into(),
            formation: GroupFormation::Peers,
            ..RaftConfig::default()
        },
        incarnation: names.incarnation,
        formation: None,
        note_formation: Arc::new(|_| Ok(())),
        addresses: NodeAddresses::default(),
        net: Arc::new(net.clone()),
        listener: listen(net, 1).await,
        room: RoomLimits::of_segment(log.config().segment_bytes),
        machine: Arc::new(Machine::new(
            State::new(),
            Arc::new(queues),
            log,
            Arc::default(),
            0,
        )),
        checkpoints: Arc::new(Checkpoints::open(disk, Path::new("/checkpoint")).unwrap()),
        applied: None,
        membership: MembershipRecord::default(),
        checkpoint_physical: 0,
        forwards: Arc::new(NeverLeads),
        metrics: Arc::new(Metrics::new()),
    }
}

/// Asks node 1 to vote for node 2, which has the first entry. Returns whether it did, or why it did not answer.
async fn ask_for_vote(net: &MemoryNet) -> Result<bool, String> {
    let node = PeerNode {
        address: address(1),
        ..PeerNode::default()
    };
    let mut client = Transport::on(net.clone(), Local::of_test(2)).control_client(1, &node);
    let request = VoteRequest::new(Vote::new(7, 2), Some(LogId::new_term_index(0, 0)));
    let answer = client
        .vote(request, RPCOption::new(Duration::from_secs(10)))
        .await;
    answer
        .map(|answer| answer.vote_granted)
        .map_err(|error| error.to_string())
}

#[tokio::test]
async fn a_new_node_votes_only_after_it_has_the_first_entry() {
    let net = MemoryNet::default();
    // Node 1 asks node 3 whether it has a log, and waits for as long as this port is open and silent.
    let silent = listen(&net, 3).await;
    let parts = new_node(&net).await;
    let log = Arc::clone(parts.machine.log());
    let started = tokio::spawn(Consensus::start(parts));

    let early = ask_for_vote(&net).await;
    assert!(
        early
            .as_ref()
            .is_err_and(|why| why.contains("looking for its group")),
        "{early:?}"
    );
    assert_eq!((log.last_id(), log.read_vote()), (None, None));

    drop(silent);
    let _node = started.await.unwrap().unwrap();
    assert_eq!(log.last_id().map(|id| id.index), Some(0));
    assert_eq!(ask_for_vote(&net).await, Ok(true));
}

/// They are recognized by the paths of their types, which a new openraft may change.
#[tokio::test]
async fn the_tasks_that_openraft_starts_with_are_recognized() {
    let net = MemoryNet::default();
    let node = Consensus::start(new_node(&net).await).await.unwrap();
    let tasks = node
        .runtime()
        .spawn(async { spawned_tasks() })
        .await
        .unwrap();
    for task in ["core", "apply", "tick"] {
        assert!(tasks.contains(task), "{task} is not among {tasks:?}");
    }
}

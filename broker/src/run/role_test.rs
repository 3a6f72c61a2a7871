//! Files, folders and other brokers in all their combinations, on real files and a network in memory.

use bytes::{Bytes, BytesMut};
use raftmq_config::GroupFormation;
use raftmq_host::net::memory::MemoryNet;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, frame};
use raftmq_replica::raft::group_of;
use raftmq_store::{EntryKind, LogId, NewEntry, RealDisk, Recovery};
use raftmq_telemetry::status::Member;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{advance, timeout},
};

use super::*;
use crate::run::{
    store::{adopt_folder_id, open_store},
    survivor::runs_without,
};

const MASTER: &str = "127.0.0.1:2";
/// When brokers start here. Unit: ms since 1970.
const NOW_MS: u64 = 1_700_000_000_000;

async fn settle(
    config: &mut BrokerConfig,
    disk: &Arc<dyn Disk>,
    net: &Arc<dyn Net>,
) -> Result<RoleKeeper, RunError> {
    super::settle(config, disk, net, Arc::clone(net), NOW_MS).await
}

fn disk() -> Arc<dyn Disk> {
    Arc::new(RealDisk)
}

fn net() -> Arc<dyn Net> {
    Arc::new(MemoryNet::default())
}

fn config(root: &std::path::Path, text: &str) -> BrokerConfig {
    let text = format!(
        "brokerName=a\nstorePathRootDir={}\ncommitLogPreallocateBytes=0\n{text}",
        root.display()
    );
    BrokerConfig::parse(&text, "broker.conf").unwrap().0
}

fn slave(root: &std::path::Path) -> BrokerConfig {
    config(root, "brokerRole=SLAVE\nbrokerId=2\n")
}

/// Opens the folder as a start does, and lets the log say that `voter` is the master.
fn store_log(config: &BrokerConfig, voter: Member) {
    store_membership(config, group_of(&voter).unwrap());
}

fn store_membership(config: &BrokerConfig, payload: Bytes) {
    let opened = open_store(config, disk()).unwrap();
    let entry = NewEntry {
        id: LogId {
            term: 1,
            node: 0,
            index: 0,
        },
        kind: EntryKind::Membership,
        count: 1,
        payload,
    };
    opened.log.append(vec![entry], Box::new(|_| ())).unwrap();
    opened.log.flush().unwrap();
}

fn member(id: u64) -> Member {
    Member {
        id,
        address: MASTER.to_owned(),
        incarnation: String::new(),
    }
}

/// What the folder of slave 2 says of its broker.
fn note_part(root: &std::path::Path, part: &str, wanted: Option<&str>) {
    let note = SavedRole {
        configured: "SLAVE 2".to_owned(),
        part: part.to_owned(),
        wanted: wanted.map(str::to_owned),
        wanted_until_ms: NOW_MS + 1,
        refusal: None,
    };
    note.write(&RealDisk, root).unwrap();
}

async fn refusal(config: &mut BrokerConfig, net: &Arc<dyn Net>) -> String {
    settle(config, &disk(), net).await.unwrap_err().to_string()
}

#[tokio::test]
async fn a_slave_keeps_the_node_id_of_its_disk_and_another_disk_gets_another() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = slave(dir.path());
    settle(&mut first, &disk(), &net()).await.unwrap();
    assert_eq!(slave_of_node(first.raft.self_id), Some(2));
    store_log(&first, member(1));
    let mut again = slave(dir.path());
    settle(&mut again, &disk(), &net()).await.unwrap();
    assert_eq!(again.raft.self_id, first.raft.self_id);
    std::fs::remove_dir_all(dir.path().join("commitlog")).unwrap();
    let reason = refusal(&mut slave(dir.path()), &net()).await;
    assert!(reason.contains("its log is missing"), "{reason}");
    // What a first start has left before it had a log is put aside.
    raftmq_store::forget_formation(&RealDisk, dir.path()).unwrap();
    settle(&mut slave(dir.path()), &disk(), &net())
        .await
        .unwrap();
    assert!(dir.path().join("before-joining-1/identity").exists());
    assert!(!dir.path().join("identity").exists());
}

#[tokio::test]
async fn a_slave_whose_file_says_master_is_promoted_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut before = slave(dir.path());
    settle(&mut before, &disk(), &net()).await.unwrap();
    store_log(&before, member(1));
    for _ in 0..2 {
        let mut promoted = config(dir.path(), "brokerRole=ASYNC_MASTER\n");
        settle(&mut promoted, &disk(), &net()).await.unwrap();
        let survivor = open_survivor(&mut promoted, &disk()).await.unwrap();
        let remains = survivor.remains();
        let voters: Vec<u64> = remains.voters.iter().map(|voter| voter.id).collect();
        assert_eq!(voters, [before.raft.self_id]);
        // The first promotion wrote two entries behind the one that was there, and there was no second.
        assert_eq!(remains.end.last.unwrap().index, 2);
    }
}

#[tokio::test]
async fn a_slave_that_shall_be_the_master_is_promoted_by_its_next_start() {
    let dir = tempfile::tempdir().unwrap();
    let mut before = slave(dir.path());
    settle(&mut before, &disk(), &net()).await.unwrap();
    store_log(&before, member(1));
    note_part(dir.path(), "SLAVE 2", Some("SYNC_MASTER 0"));
    let mut promoted = slave(dir.path());
    settle(&mut promoted, &disk(), &net()).await.unwrap();
    assert_eq!(HaRole::of(&promoted).to_string(), "SYNC_MASTER 0");
    let survivor = open_survivor(&mut promoted, &disk()).await.unwrap();
    let voters = survivor.remains().voters.iter().map(|voter| voter.id);
    assert_eq!(voters.collect::<Vec<_>>(), [before.raft.self_id]);
}

#[tokio::test]
async fn a_slave_whose_start_comes_late_leaves_the_place_to_who_has_it_by_now() {
    let dir = tempfile::tempdir().unwrap();
    let mut before = slave(dir.path());
    settle(&mut before, &disk(), &net()).await.unwrap();
    store_log(&before, member(1));
    note_part(dir.path(), "SLAVE 2", Some("SYNC_MASTER 0"));
    let mut late = slave(dir.path());
    let settled = super::settle(&mut late, &disk(), &net(), net(), NOW_MS + 1).await;
    assert_eq!(settled.unwrap().wanted(), None);
    assert_eq!(HaRole::of(&late).to_string(), "SLAVE 2");
    // No broker starts with files that are half written.
    let begun = Recovery {
        incarnation: "new".to_owned(),
        formation: "new".to_owned(),
        saved: "before-recovery-1".to_owned(),
    };
    begun.begin(&RealDisk, dir.path()).unwrap();
    let settled = super::settle(&mut late, &disk(), &net(), net(), NOW_MS + 1).await;
    settled.unwrap();
    assert_eq!(HaRole::of(&late).to_string(), "SYNC_MASTER 0");
}

#[tokio::test]
async fn what_a_broker_has_become_holds_until_its_file_changes() {
    let dir = tempfile::tempdir().unwrap();
    let mut before = slave(dir.path());
    settle(&mut before, &disk(), &net()).await.unwrap();
    store_log(&before, member(1));
    note_part(dir.path(), "SYNC_MASTER 0", None);
    let mut unchanged = slave(dir.path());
    settle(&mut unchanged, &disk(), &net()).await.unwrap();
    assert_eq!(HaRole::of(&unchanged).to_string(), "SYNC_MASTER 0");
    let mut changed = config(dir.path(), "brokerRole=SLAVE\nbrokerId=3\n");
    settle(&mut changed, &disk(), &net()).await.unwrap();
    assert_eq!(HaRole::of(&changed).to_string(), "SLAVE 3");
}

#[tokio::test]
async fn a_master_that_became_a_slave_waits_for_a_log_whatever_its_file_says() {
    let dir = tempfile::tempdir().unwrap();
    let note = SavedRole {
        configured: "ASYNC_MASTER 0".to_owned(),
        part: "SLAVE 1".to_owned(),
        wanted: None,
        wanted_until_ms: 0,
        refusal: None,
    };
    note.write(&RealDisk, dir.path()).unwrap();
    let mut returned = config(dir.path(), "");
    settle(&mut returned, &disk(), &net()).await.unwrap();
    assert!(returned.is_slave());
    assert_eq!(returned.raft.formation, GroupFormation::Admin);
    assert_eq!(slave_of_node(returned.raft.self_id), None);
}

/// A network where a node with data folder `x` answers at the master's Raft address. It has no log, or does not tell.
async fn net_with_a_node() -> Arc<dyn Net> {
    net_where_a_node_says(r#"{"incarnation":"x","refusal":""}"#).await
}

async fn net_where_a_node_says(answer: &'static str) -> Arc<dyn Net> {
    let memory = MemoryNet::default();
    let mut listener = memory.bind(MASTER.parse().unwrap()).await.unwrap();
    tokio::spawn(async move {
        while let Ok(mut accepted) = listener.accept().await {
            let mut hello = [0; 5];
            accepted.stream.read_exact(&mut hello).await.unwrap();
            let length = u32::try_from(answer.len() + 1).unwrap();
            let frame = [&length.to_be_bytes()[..], &[2], answer.as_bytes()].concat();
            accepted.stream.write_all(&frame).await.unwrap();
        }
    });
    Arc::new(memory)
}

#[tokio::test]
async fn a_slave_is_not_promoted_while_its_master_runs() {
    let (dir, net) = (tempfile::tempdir().unwrap(), net_with_a_node().await);
    let mut before = slave(dir.path());
    settle(&mut before, &disk(), &net).await.unwrap();
    store_log(&before, member(1));
    let mut promoted = config(dir.path(), "");
    let reason = refusal(&mut promoted, &net).await;
    assert!(
        reason.contains("the master of a is running, n0 at 127.0.0.1:2"),
        "{reason}"
    );
    // Who has asked for it while the slave ran has no file to correct: it goes on as it was.
    note_part(dir.path(), "SLAVE 2", Some("SYNC_MASTER 0"));
    let mut asked = slave(dir.path());
    settle(&mut asked, &disk(), &net).await.unwrap();
    assert_eq!(HaRole::of(&asked).to_string(), "SLAVE 2");
    let noted = SavedRole::read(&RealDisk, dir.path()).unwrap().unwrap();
    assert_eq!((noted.part.as_str(), noted.wanted), ("SLAVE 2", None));
    // Nothing was changed: it is a slave still.
    let mut again = slave(dir.path());
    adopt_folder_id(&mut again, &disk()).await.unwrap();
    let survivor = open_survivor(&mut again, &disk()).await.unwrap();
    assert_eq!(survivor.remains().end.last.unwrap().index, 0);
}

#[tokio::test]
async fn a_slave_is_no_survivor_while_its_master_runs() {
    const MASTER_SAYS: &str = r#"{"incarnation":"x","formation":"begin","refusal":""}"#;
    let dir = tempfile::tempdir().unwrap();
    let mut stopped = slave(dir.path());
    settle(&mut stopped, &disk(), &net()).await.unwrap();
    store_log(&stopped, member(1));
    let survivor = open_survivor(&mut stopped, &disk()).await.unwrap();
    let runs = async |net: Arc<dyn Net>| runs_without(&stopped, &net, survivor.remains()).await;
    assert!(runs(net_where_a_node_says(MASTER_SAYS).await).await);
    assert!(!runs(net()).await, "nobody is there");
    assert!(!runs(net_with_a_node().await).await, "it has no log");
}

#[tokio::test]
async fn a_slave_is_promoted_when_its_master_has_come_back_without_its_disk() {
    let (dir, net) = (tempfile::tempdir().unwrap(), net_with_a_node().await);
    let mut before = slave(dir.path());
    settle(&mut before, &disk(), &net).await.unwrap();
    let lost = Member {
        incarnation: "lost".to_owned(),
        ..member(1)
    };
    store_log(&before, lost);
    note_part(dir.path(), "SLAVE 2", Some("SYNC_MASTER 0"));
    let mut promoted = slave(dir.path());
    settle(&mut promoted, &disk(), &net).await.unwrap();
    assert_eq!(HaRole::of(&promoted).to_string(), "SYNC_MASTER 0");
}

#[test]
fn there_is_one_master_and_it_does_not_begin_anew_while_a_slave_has_its_log() {
    let other = |is_master, log_end| Other {
        address: "b:1".to_owned(),
        is_master,
        log_end,
        hears_master: false,
        is_silent: false,
        refusal: None,
    };
    let refused = |others: &[Other]| check_begun("a", others).map_err(|error| error.to_string());
    assert_eq!(refused(&[]), Ok(()));
    assert_eq!(refused(&[other(false, 0)]), Ok(()), "a slave that waits");
    assert!(
        refused(&[other(true, 0)])
            .unwrap_err()
            .contains("a already has a master, at b:1")
    );
    let begun = refused(&[other(false, 0), other(false, 7)]).unwrap_err();
    assert!(begun.contains("has the log of a"), "{begun}");
}

#[test]
fn the_file_must_fit_the_vote_that_the_log_gives() {
    let root = std::path::Path::new("/x");
    let check = |config: &BrokerConfig, voters: &[u64]| {
        let voters: Vec<Member> = voters.iter().map(|id| member(*id)).collect();
        check_vote(config, &voters).map_err(|error| error.to_string())
    };
    let (master, mut slave) = (config(root, ""), slave(root));
    slave.raft.adopt_id(20_001);
    assert_eq!(check(&master, &[]), Ok(()), "a new group");
    assert_eq!(check(&master, &[1]), Ok(()));
    assert_eq!(check(&master, &[1, 20_001, 30_001]), Ok(()));
    assert_eq!(check(&slave, &[1]), Ok(()));
    assert_eq!(check(&slave, &[1, 20_001, 30_001]), Ok(()));
    assert!(check(&master, &[20_001]).unwrap_err().contains("is n20000"));
    let own_master = check(&slave, &[20_001]).unwrap_err();
    assert!(own_master.contains("says brokerRole=SLAVE"), "{own_master}");
}

#[tokio::test]
async fn data_that_was_being_put_aside_goes_before_anything_else() {
    let dir = tempfile::tempdir().unwrap();
    let mut before = slave(dir.path());
    settle(&mut before, &disk(), &net()).await.unwrap();
    store_log(&before, member(1));
    std::fs::write(dir.path().join("set-aside"), "before-joining-1").unwrap();
    let mut master = config(dir.path(), "");
    settle(&mut master, &disk(), &net()).await.unwrap();
    assert!(dir.path().join("before-joining-1/identity").exists());
    store_log(&master, member(1));
}

/// What a name server says that knows a broker of `a`, and what one says that knows nobody.
const ONE_BROKER: &str =
    r#"{"brokerAddrTable":{"a":{"cluster":"DefaultCluster","brokerAddrs":{0:"127.0.0.1:2"}}}}"#;
const NOBODY: &str = r#"{"brokerAddrTable":{}}"#;

/// How a master, and a slave with that much of the log, answer 907.
const MASTER_STATUS: &str = r#"{"master":true}"#;
const SLAVE_STATUS: &str = r#"{"master":false,"masterCommitLogMaxOffset":700}"#;

/// Adds a name server that says `known`, and the broker that it may know, at one address. `status`: how that broker
/// answers 907.
async fn serve_names(memory: &MemoryNet, known: &'static str, status: &'static str) {
    serve_names_at(MASTER, memory, known, status).await;
}

async fn serve_names_at(
    address: &str,
    memory: &MemoryNet,
    known: &'static str,
    status: &'static str,
) {
    let mut listener = memory.bind(address.parse().unwrap()).await.unwrap();
    tokio::spawn(async move {
        while let Ok(mut accepted) = listener.accept().await {
            let mut bytes = BytesMut::new();
            let request = loop {
                accepted.stream.read_buf(&mut bytes).await.unwrap();
                if let Some(request) = frame::decode(&mut bytes).unwrap() {
                    break request;
                }
            };
            let body = match RequestCode(request.code) {
                RequestCode::GET_BROKER_CLUSTER_INFO => known,
                RequestCode::GET_BROKER_CONFIG => "brokerName=a\n",
                _ => status,
            };
            let answer = RemotingCommand::response_to(&request, ResponseCode::SUCCESS);
            bytes.clear();
            frame::encode(&answer.with_body(body.as_bytes()), &mut bytes);
            accepted.stream.write_all(&bytes).await.unwrap();
        }
    });
}

/// As [`serve_names`], in a network of its own.
async fn net_with(known: &'static str, status: &'static str) -> Arc<dyn Net> {
    let memory = MemoryNet::default();
    serve_names(&memory, known, status).await;
    Arc::new(memory)
}

#[tokio::test]
async fn a_slave_that_never_joined_is_no_second_master_either() {
    let dir = tempfile::tempdir().unwrap();
    let mut before = slave(dir.path());
    settle(&mut before, &disk(), &net()).await.unwrap();
    drop(open_store(&before, disk()).unwrap());
    let file = format!("namesrvAddr={MASTER}\n");
    let there = net_with(ONE_BROKER, MASTER_STATUS).await;
    let reason = refusal(&mut config(dir.path(), &file), &there).await;
    assert!(
        reason.contains("a already has a master, at 127.0.0.1:2"),
        "{reason}"
    );
    // The master is gone, and it begins a log.
    let mut alone = config(dir.path(), &file);
    let gone = net_with(NOBODY, MASTER_STATUS).await;
    settle(&mut alone, &disk(), &gone).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_empty_master_waits_for_a_name_server_before_it_begins_a_log() {
    let dir = tempfile::tempdir().unwrap();
    let memory = MemoryNet::default();
    let net: Arc<dyn Net> = Arc::new(memory.clone());
    let mut first = config(dir.path(), &format!("namesrvAddr={MASTER}\n"));
    let disk = disk();
    let mut start = Box::pin(settle(&mut first, &disk, &net));
    let waited = timeout(Duration::from_secs(600), &mut start).await;
    assert!(waited.is_err(), "nobody has said that there is no log");
    serve_names(&memory, NOBODY, MASTER_STATUS).await;
    start.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_empty_master_waits_for_a_slave_that_is_slow_to_say_what_it_has() {
    const SLAVE: &str = "127.0.0.1:3";
    const KNOWN: &str =
        r#"{"brokerAddrTable":{"a":{"cluster":"DefaultCluster","brokerAddrs":{1:"127.0.0.1:3"}}}}"#;
    let dir = tempfile::tempdir().unwrap();
    let memory = MemoryNet::default();
    serve_names(&memory, KNOWN, MASTER_STATUS).await;
    let net: Arc<dyn Net> = Arc::new(memory.clone());
    let mut first = config(dir.path(), &format!("namesrvAddr={MASTER}\n"));
    let disk = disk();
    let mut start = Box::pin(settle(&mut first, &disk, &net));
    let waited = timeout(Duration::from_secs(60), &mut start).await;
    assert!(
        waited.is_err(),
        "it has begun a log beside that of its slave"
    );
    serve_names_at(SLAVE, &memory, NOBODY, SLAVE_STATUS).await;
    let refused = start.await.unwrap_err().to_string();
    assert!(refused.contains("has the log of a"), "{refused}");
}

#[tokio::test]
async fn the_slave_that_has_most_of_the_log_goes_on_without_the_master() {
    let dir = tempfile::tempdir().unwrap();
    let there = net_with(ONE_BROKER, SLAVE_STATUS).await;
    let config = config(dir.path(), &format!("namesrvAddr={MASTER}\n"));
    let discovery = NetDiscovery::new(&there);
    let others = discovery.others(&config).await.unwrap();
    let check = async |end| {
        let claim = Claim {
            voters: Vec::new(),
            formation: None,
            end,
        };
        let checked = check_promotion(&config, &discovery, &claim, &others).await;
        checked.map_err(|error| error.to_string())
    };
    assert_eq!(check(700).await, Ok(()));
    let refused = check(699).await.unwrap_err();
    assert!(
        refused.contains("up to physical offset 700 instead of 699"),
        "{refused}"
    );
}

#[tokio::test(start_paused = true)]
async fn no_file_makes_a_slave_the_master_while_another_slave_hears_one() {
    const HEARS: &str = r#"{"master":false,"haClientRuntimeInfo":{"activated":true}}"#;
    let root = std::path::Path::new("/x");
    let config = config(root, &format!("namesrvAddr={MASTER}\n"));
    let hears = net_with(ONE_BROKER, HEARS).await;
    let refused = rivals::await_others(&config, &NetDiscovery::new(&hears))
        .await
        .unwrap_err();
    let refused = refused.to_string();
    assert!(
        refused.contains("at 127.0.0.1:2 hears from it"),
        "{refused}"
    );
    let silent = net_with(ONE_BROKER, SLAVE_STATUS).await;
    rivals::await_others(&config, &NetDiscovery::new(&silent))
        .await
        .unwrap();
}

#[tokio::test]
async fn a_master_that_was_refused_beside_another_one_starts_when_it_shall_ask_nobody() {
    const ROLE: &str = "brokerRole=ASYNC_MASTER\n";
    let dir = tempfile::tempdir().unwrap();
    let mut before = slave(dir.path());
    settle(&mut before, &disk(), &net()).await.unwrap();
    store_log(&before, member(1));
    let mut promoted = config(dir.path(), ROLE);
    settle(&mut promoted, &disk(), &net()).await.unwrap();
    let note = SavedRole {
        configured: "ASYNC_MASTER 0".to_owned(),
        part: "ASYNC_MASTER 0".to_owned(),
        refusal: Some("two logs".to_owned()),
        ..SavedRole::default()
    };
    note.write(&RealDisk, dir.path()).unwrap();
    // The other one does not run at this moment.
    let there = net_with(NOBODY, MASTER_STATUS).await;
    for (more, is_refused) in [
        (format!("namesrvAddr={MASTER}\n"), true),
        (String::new(), false),
        // Somebody has chosen its log by that.
        (format!("namesrvAddr={MASTER}\n"), false),
    ] {
        let mut again = config(dir.path(), &format!("{ROLE}{more}"));
        let begun = begin(&mut again, &disk(), &there, Arc::clone(&there), NOW_MS).await;
        assert_eq!(begun.is_err(), is_refused, "{more}");
    }
}

#[test]
fn several_voters_find_each_other_where_they_were() {
    let root = std::path::Path::new("/x");
    let mut voters = [member(1), member(20_001)];
    voters[0].address = "a:40911".to_owned();
    let refused = |more: &str| check_port(&config(root, more), &voters).is_err();
    assert!(refused(""));
    assert!(!refused("raftPort=40911\n"));
}

#[tokio::test(start_paused = true)]
async fn a_master_waits_without_an_end_unless_an_address_leads_to_the_leader() {
    let root = std::path::Path::new("/x");
    let (plain, kept) = (config(root, ""), "leaderServiceAddress=127.0.0.1:2\n");
    let (kept, begun) = (config(root, kept), Instant::now());
    assert!(!is_over(&kept, begun));
    advance(KEPT_ADDRESS_WAIT).await;
    assert!(is_over(&kept, begun) && !is_over(&plain, begun));
}

#[tokio::test]
async fn a_slave_finds_its_master_at_the_address_that_leads_to_the_leader() {
    let there = net_with(ONE_BROKER, MASTER_STATUS).await;
    let file = format!(
        "brokerRole=SLAVE\nbrokerId=1\nnamesrvAddr={MASTER}\nleaderServiceAddress={MASTER}\n"
    );
    let config = config(std::path::Path::new("/x"), &file);
    // It is asked where it replicates, which this one does not tell.
    let reason = find::where_masters_replicate(&config, &NetDiscovery::new(&there)).await;
    let reason = reason.unwrap_err();
    assert!(
        reason.contains("the master of a at 127.0.0.1:2 does not answer"),
        "{reason}"
    );
}

#[tokio::test]
async fn a_member_goes_on_alone_once_when_its_file_names_its_data_folder() {
    const GROUP: &str = "enableDLegerCommitLog=true\nraftFormGroup=admin\ndLegerSelfId=n0\n\
                         dLegerPeers=n0-127.0.0.1:1;n1-127.0.0.1:2;n2-127.0.0.1:3\n";
    const MEMBERS: &str = r#"{"configs":[[1,2,3]],"nodes":{"1":"a:1","2":"b:1","3":"c:1"}}"#;
    let dir = tempfile::tempdir().unwrap();
    let mut member = config(dir.path(), GROUP);
    store_membership(&member, Bytes::from_static(MEMBERS.as_bytes()));
    let incarnation = || {
        let identity = Identity::read(&RealDisk, dir.path()).unwrap();
        identity.unwrap().incarnation
    };
    let first = incarnation();
    // The third start finds the same file, and has done it already.
    for (named, is_done) in [("another", false), (&*first, true), (&*first, false)] {
        let before = incarnation();
        let file = format!("{GROUP}raftOnlySurvivor={named}\n");
        let mut asked = config(dir.path(), &file);
        settle(&mut asked, &disk(), &net()).await.unwrap();
        assert_eq!(incarnation() != before, is_done, "{named}");
    }
    let survivor = open_survivor(&mut member, &disk()).await.unwrap();
    let voters = survivor.remains().voters.iter().map(|voter| voter.id);
    assert_eq!(voters.collect::<Vec<_>>(), [1]);
}

#[test]
fn brokers_that_take_turns_register_under_ids_of_their_own() {
    let read = |text: &str| BrokerConfig::parse(text, "broker.conf").unwrap().0;
    let (disk, net): (Arc<dyn Disk>, Arc<dyn Net>) =
        (Arc::new(RealDisk), Arc::new(MemoryNet::default()));
    let id = |config: &BrokerConfig, leader| {
        RoleKeeper::new(config, &disk, Arc::new(NetDiscovery::new(&net)), None)
            .follower_id(config, leader)
    };
    let mut master = read("");
    let second = slave_node_id(2, 5);
    assert_eq!((id(&master, Some(second)), id(&master, None)), (2, 1));
    // A former slave gets its own id back, whichever node leads.
    master.raft.adopt_id(slave_node_id(3, 5));
    for leader in [Some(1), Some(second), None] {
        assert_eq!(id(&master, leader), 3);
    }
    let slave = read("brokerRole=SLAVE\nbrokerId=4\n");
    for leader in [Some(1), None] {
        assert_eq!(id(&slave, leader), 4);
    }
    let group = "enableDLegerCommitLog=true\ndLegerPeers=n6-a:1\ndLegerSelfId=n6\n";
    let group = read(group);
    assert_eq!(id(&group, Some(second)), group.raft.self_id);
}

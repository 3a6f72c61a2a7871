//! A life in which idle consumer groups expire under two broker names, and those in use stay.
//!
//! The seed chooses what happens meanwhile: nothing, a failover, or a broker name that is silent when the time is up.

use std::sync::Arc;
use std::time::Duration;

use raftmq_remoting::body::SubscriptionGroupConfig;
use raftmq_remoting::{RemotingCommand, RequestCode, name, request};
use tokio::time::sleep;

use super::delivery::{about, commit, send};
use super::lanes::heartbeat;
use super::names::{
    Names,
    world::{NAMES, World, put_topic},
};
use super::node::End;
use super::trial::{Plan, Report};

const NAME_COUNT: usize = 2;
const SETTINGS: [&str; 1] = ["groupExpiry=brief-*:10m"];
const MINUTE_MS: u64 = 60_000;
const EXPIRY_MS: u64 = 10 * MINUTE_MS;
/// How much later than its time a group may go. Unit: ms.
const LATE_MS: u64 = 90_000;
const TOPIC: &str = "news";
/// It has a backlog, retries and dead letters under both names.
const IDLE: &str = "brief-idle";
/// It has a member at a follower, and nowhere else.
const AT_FOLLOWER: &str = "brief-at-follower";
/// It pulls under the second name without being a member.
const ELSEWHERE: &str = "brief-elsewhere";
const PAUSED: &str = "brief-paused";
/// It keeps its backlog for a week.
const PATIENT: &str = "brief-patient";
/// No pattern matches it.
const LASTING: &str = "lasting";
const STAYING: [&str; 5] = [AT_FOLLOWER, ELSEWHERE, PAUSED, PATIENT, LASTING];
const USE_INTERVAL: Duration = Duration::from_secs(20);

/// Runs one seed.
pub fn run(plan: Plan) -> Report {
    let mut names = Names::new(plan.seed, NAME_COUNT, 256 << 10, &SETTINGS);
    if let Err(problem) = live(&mut names, plan.seed) {
        names.world.complain(problem);
    }
    names.report()
}

fn live(names: &mut Names, seed: u64) -> Result<(), String> {
    let world = Arc::clone(&names.world);
    names.step_until(10_000, |_| false);
    // The time of the idle group begins between these moments.
    let mut earliest_ms = names.cluster.now_ms + EXPIRY_MS;
    names
        .await_client(MINUTE_MS, create(Arc::clone(&world)))
        .ok_or("V1: the groups cannot be created")?;
    let mut latest_ms = names.cluster.now_ms + EXPIRY_MS;
    names
        .cluster
        .with_clients(|| tokio::spawn(use_groups(Arc::clone(&world))));
    let minutes = 2 + names.random.below(7);
    names.step_until(minutes * MINUTE_MS, |_| false);
    match seed % 3 {
        0 => {}
        1 => {
            let leader = names.leader().ok_or("V1: there is no leader")?;
            names.cluster.nodes[leader].kill(End::Killed);
            names.cluster.restart_later(leader);
            earliest_ms = names.cluster.now_ms + EXPIRY_MS;
            latest_ms = earliest_ms;
            world.count("LeaderKilled");
        }
        _ => {
            names.cut_off(1, true);
            earliest_ms = latest_ms + 2 * LATE_MS;
            latest_ms = earliest_ms + MINUTE_MS;
            world.count("NameCutOff");
        }
    }
    names.step_until(earliest_ms - names.cluster.now_ms - 5_000, |_| false);
    let of_idle = [
        IDLE.to_owned(),
        name::retry_topic(IDLE),
        name::dlq_topic(IDLE),
    ];
    for (name, called) in NAMES[..NAME_COUNT].iter().enumerate() {
        let has = known(names, name)?;
        if let Some(lost) = of_idle.iter().find(|one| !has(one)) {
            return Err(format!("E1: {lost} has gone too early at {called}"));
        }
    }
    names.cut_off(1, false);
    names.step_until(latest_ms + LATE_MS - names.cluster.now_ms, |_| false);
    for (name, called) in NAMES[..NAME_COUNT].iter().enumerate() {
        let has = known(names, name)?;
        if let Some(left) = of_idle.iter().find(|one| has(one)) {
            return Err(format!("E2: {left} is still at {called}"));
        }
        if let Some(lost) = STAYING
            .iter()
            .find(|group| !has(&name::dlq_topic(group)) || !has(group))
        {
            return Err(format!("E3: {lost} has expired at {called}"));
        }
    }
    Ok(())
}

/// Creates all groups with a backlog, retries and dead letters. The last show if a group was deleted and has come back.
async fn create(world: Arc<World>) {
    let mut client = world.client();
    for name in 0..NAME_COUNT {
        let mut requests = vec![put_topic(TOPIC, 1), send((TOPIC, 0), 0, vec![0])];
        for group in STAYING.into_iter().chain([IDLE]) {
            let unread =
                (group == PATIENT).then(|| ("+retention.unread".to_owned(), "7d".to_owned()));
            requests.push(request::put_group(&SubscriptionGroupConfig {
                consume_enable: group != PAUSED,
                attributes: unread.into_iter().collect(),
                ..SubscriptionGroupConfig::new(group)
            }));
            requests.push(commit(group, (TOPIC, 0), 0));
            for topic in [name::retry_topic(group), name::dlq_topic(group)] {
                requests.extend([put_topic(&topic, 1), send((&topic, 0), 0, vec![0])]);
            }
        }
        for request in requests {
            world.insist(&mut client, name, request).await;
        }
        world.facts().report.acknowledged += 1;
    }
}

async fn use_groups(world: Arc<World>) {
    let mut client = world.client();
    loop {
        let leader = world.leader(0);
        if let Some(follower) = world.replicas.iter().rfind(|broker| **broker != leader) {
            // The next round tries again.
            let _ = client.call(follower, heartbeat(AT_FOLLOWER, TOPIC)).await;
        }
        let pull = about(RequestCode::PULL_MESSAGE, ELSEWHERE, (TOPIC, 0))
            .with_ext("queueOffset", 0)
            .with_ext("maxMsgNums", 1)
            .with_ext("sysFlag", 4)
            .with_ext("subscription", "*");
        world.ask(&mut client, 1, pull).await;
        world.facts().report.operations += 1;
        sleep(USE_INTERVAL).await;
    }
}

/// Returns a function that tells whether a broker name has a group or topic now.
fn known(names: &mut Names, name: usize) -> Result<impl Fn(&str) -> bool + use<>, String> {
    let world = Arc::clone(&names.world);
    let list = async move {
        let (mut client, mut text) = (world.client(), String::new());
        for code in [
            RequestCode::GET_ALL_SUBSCRIPTIONGROUP_CONFIG,
            RequestCode::GET_ALL_TOPIC_CONFIG,
        ] {
            let question = RemotingCommand::request(code);
            text += &String::from_utf8_lossy(&world.insist(&mut client, name, question).await.body);
        }
        text
    };
    let text = names.await_client(MINUTE_MS, list);
    let text = text.ok_or_else(|| format!("V1: {} does not list its groups", NAMES[name]))?;
    Ok(move |one: &str| text.contains(&format!("\"{one}\"")))
}

//! Registration with the name servers: as a member of the group and, with `sendThroughFollowers`, also as a
//! second way for producers to reach the leader (see [`super::send_only`]). `extraNamesrvAddr` gets the first only.

use std::{sync::Arc, time::Duration};

use raftmq_catalog::settings::BrokerName;
use raftmq_config::{BrokerConfig, name_servers};
use raftmq_host::{limits::NAMESRV_TOPICS_PAUSE, net::Net};
use raftmq_namesrv::{
    Announcements, LEADER_BROKER_ID, ReadTopics, RegisteredRole, Registrar, RegistrarInput, Routes,
    Told,
};
use raftmq_peers::{broker::Broker, peer::name_holder::until_name_is_ours};
use raftmq_remoting::{
    RemotingCommand, RequestCode,
    body::{RegisterBrokerBody, TopicConfigSerializeWrapper},
};
use raftmq_replica::raft::Role;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::send_only;

/// Pause between two looks at the brokers of the extra name servers.
const RIVAL_POLL: Duration = Duration::from_secs(1);

/// Pause between two looks at whether a new broker name has asked for the catalog.
const CATALOG_POLL: Duration = Duration::from_millis(50);

/// How a broker is registered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Appearance {
    /// A member of its group, in its current role.
    Member,
    /// The same for the extra name servers, which know no external listeners.
    Extra,
    /// The master of a broker name that only accepts sends.
    SendOnly,
}

/// Keeps the broker registered as a member of its group, until `stopping` turns true. A follower whose `brokerName` is
/// not its leader's stays out of the routes: consumers would get each message once under each name.
pub(super) async fn register(
    broker: Arc<Broker>,
    nets: (Arc<dyn Net>, Arc<dyn Net>),
    stopping: watch::Receiver<bool>,
) {
    let move_routes = async {
        let mut changes = broker.node.live_config.changes();
        loop {
            let addresses = name_servers(&broker.config());
            broker.routes.move_to(&addresses);
            // The sender lives as long as the broker.
            let _ = changes.changed().await;
        }
    };
    tokio::select! {
        biased;
        () = Box::pin(register_member(Arc::clone(&broker), nets, stopping)) => {}
        () = move_routes => {}
    }
}

/// Keeps a registration at the name servers that `namesrvAddr` has now. Never returns.
async fn follow_name_servers(broker: &Broker, registrar: &mut Registrar) {
    let mut changes = broker.node.live_config.changes();
    loop {
        let addresses = name_servers(&broker.config());
        registrar.move_to(&addresses).await;
        // The sender lives as long as the broker.
        let _ = changes.changed().await;
    }
}

async fn register_member(
    broker: Arc<Broker>,
    (net, plain_net): (Arc<dyn Net>, Arc<dyn Net>),
    mut stopping: watch::Receiver<bool>,
) {
    if !may_register(&broker, &mut stopping).await {
        return;
    }
    let config = Arc::clone(&broker.config());
    let own = register_as(
        Appearance::Member,
        &config,
        &broker,
        net,
        Arc::clone(&broker.told),
        stopping.clone(),
    );
    let extra = async {
        if let Some(config) = config.for_extra_namesrv() {
            let mut stop = stopping.clone();
            tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => return,
                () = until_name_is_free(&config, &plain_net) => {}
            }
            // No request waits for these name servers.
            register_as(
                Appearance::Extra,
                &config,
                &broker,
                plain_net,
                Arc::default(),
                stopping.clone(),
            )
            .await;
        }
    };
    futures::future::join(own, extra).await;
}

/// Waits while another group has this broker name, and for the changes that it has missed. Returns false if the broker stops first.
async fn may_register(broker: &Arc<Broker>, stopping: &mut watch::Receiver<bool>) -> bool {
    tokio::select! {
        biased;
        _ = stopping.wait_for(|stop| *stop) => false,
        () = Box::pin(async {
            until_name_is_ours(broker).await;
            broker.services.catalog.until_informed().await;
            until_name_server_was_asked(broker).await;
        }) => true,
    }
}

/// Otherwise the first name server that answers would send clients to a new broker name before that has their lanes, pauses
/// and users.
async fn until_name_server_was_asked(broker: &Broker) {
    let catalog = &broker.services.catalog;
    if catalog.lacks_name_server() {
        let request = RemotingCommand::request(RequestCode::GET_BROKER_CLUSTER_INFO);
        for (name_server, answer) in broker.routes.call_all(&request).await {
            if let Err(why) = answer {
                tracing::warn!(%name_server, "not registered yet: {why}");
            }
        }
    }
    while catalog.lacks_name_server() {
        sleep(CATALOG_POLL).await;
    }
}

/// Returns when no RocketMQ broker runs under this broker name. Otherwise both would claim the same queues, and clients
/// would take turns between two logs.
async fn until_name_is_free(config: &BrokerConfig, net: &Arc<dyn Net>) {
    let (routes, mut told) = (Routes::of_broker(Arc::clone(net), config), Some(Vec::new()));
    loop {
        let rivals = routes.rocketmq_brokers(&config.broker_name).await;
        match &rivals {
            Some(rivals) if rivals.is_empty() => return,
            _ if rivals == told => {}
            Some(rivals) => tracing::error!(
                rivals = rivals.join(", "),
                "this broker stays out of the extra name servers while RocketMQ's brokers have its broker name there"
            ),
            None => tracing::warn!("no extra name server answers"),
        }
        told = rivals;
        sleep(RIVAL_POLL).await;
    }
}

async fn register_as(
    appearance: Appearance,
    config: &BrokerConfig,
    broker: &Arc<Broker>,
    net: Arc<dyn Net>,
    told: Arc<Told>,
    mut stopping: watch::Receiver<bool>,
) {
    let (input, _) = input(broker, appearance, Arc::clone(&told));
    loop {
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stop| *stop) => return,
            () = broker.services.settings.until_name_is(BrokerName::Shared) => {}
        }
        let (withdraw, withdrawing) = watch::channel(false);
        let mut registrar = start(config, broker, &net, &input, &withdrawing, &told);
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stop| *stop) => {}
            () = broker.services.settings.until_name_is(BrokerName::Different) => {}
            () = follow_name_servers(broker, &mut registrar), if appearance != Appearance::Extra => {}
        }
        withdraw.send_replace(true);
        registrar.stopped().await;
    }
}

/// Keeps the broker registered under a send-only broker name while it is a follower, until `stopping` turns
/// true. The leader is found under the name of its group.
pub(super) async fn register_send_only(
    broker: Arc<Broker>,
    net: Arc<dyn Net>,
    mut stopping: watch::Receiver<bool>,
) {
    let config = send_only::names(&broker.config());
    if config.send_through_followers_topics.is_empty() {
        tracing::warn!(
            "sendThroughFollowers has no effect: list the topics whose messages need no order in \
             sendThroughFollowersTopics, or set it to * if none needs one"
        );
        return;
    }
    if !may_register(&broker, &mut stopping).await {
        return;
    }
    // No request waits for a topic to be known under this name.
    let told = Arc::new(Told::default());
    let (input, mut deletions) = input(&broker, Appearance::SendOnly, Arc::clone(&told));
    let mut role = broker.consensus().role();
    loop {
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stop| *stop) => return,
            follows = role.wait_for(|role| !role.serving && role.leader.is_some()) => {
                if follows.is_err() {
                    return;
                }
            }
        }
        deletions.borrow_and_update();
        let (withdraw, withdrawing) = watch::channel(false);
        let mut registrar = start(&config, &broker, &net, &input, &withdrawing, &told);
        let goes_on = tokio::select! {
            biased;
            _ = stopping.wait_for(|stop| *stop) => false,
            leads = role.wait_for(|role| role.serving) => leads.is_ok(),
            // A client that deletes a topic tells the name servers only for its own cluster, and they keep
            // topics that are missing from a registration. Unregistering the broker removes its topics.
            deleted = deletions.changed() => deleted.is_ok(),
            () = follow_name_servers(&broker, &mut registrar) => false,
        };
        withdraw.send_replace(true);
        registrar.stopped().await;
        // Once Raft has ended, the last role stays visible, and a follower would register again at once.
        if !goes_on {
            return;
        }
    }
}

fn start(
    names: &BrokerConfig,
    broker: &Broker,
    net: &Arc<dyn Net>,
    input: &watch::Receiver<Option<RegistrarInput>>,
    stopping: &watch::Receiver<bool>,
    told: &Arc<Told>,
) -> Registrar {
    let addresses = name_servers(names);
    Registrar::start(
        names,
        &addresses,
        net,
        input,
        stopping,
        told,
        &broker.metrics,
    )
}

/// Returns the data to register, which changes with the role and the topics. A role change is published at
/// once; topic changes are batched for a moment. The second receiver counts when topics were, or may have
/// been, deleted or withdrawn.
fn input(
    broker: &Arc<Broker>,
    appearance: Appearance,
    told: Arc<Told>,
) -> (
    watch::Receiver<Option<RegistrarInput>>,
    watch::Receiver<u64>,
) {
    let (sender, receiver) = watch::channel(None);
    let (deletion, deletions) = watch::channel(0);
    let broker = Arc::clone(broker);
    tokio::spawn(async move {
        let consensus = broker.consensus();
        let mut role = consensus.role();
        let mut metadata = broker.node.machine.metadata_changes();
        // External listeners may change, and a broker may get another role or be closed to some requests.
        let mut configuration = broker.node.live_config.changes();
        let mut drain = broker.services.membership.drain_changes();
        let reader = Arc::clone(&broker);
        let read: ReadTopics = Arc::new(move || appearance.topics(&reader));
        let mut announcements = Announcements::new(read, 0);
        let mut published: Option<(RegisteredRole, u64)> = None;
        let mut has_lost_topics = false;
        loop {
            metadata.borrow_and_update();
            configuration.borrow_and_update();
            drain.borrow_and_update();
            has_lost_topics |= !appearance.note_topics(&broker, &mut announcements);
            // A copy, because the state is read next, and others read the role while they hold the state.
            let latest = role.borrow_and_update().clone();
            let current = appearance.role(&broker, &latest);
            // A node whose role and leader are unknown is not registered.
            if let Some(current) = current {
                let now = Some((current.clone(), announcements.version()));
                if published != now {
                    let topics = announcements.publish(current.role_epoch);
                    if published.is_none_or(|(role, _)| role != current) {
                        // A new role is registered with all topics.
                        topics.prepare();
                    }
                    let role = current;
                    if sender.send(Some(RegistrarInput { role, topics })).is_err() {
                        return;
                    }
                    published = now;
                }
                // Only after publishing: a new registration with the previous topics would bring them back.
                if std::mem::take(&mut has_lost_topics) {
                    deletion.send_modify(|count| *count += 1);
                }
            }
            let topics_changed = async {
                // A change that a client waits for is published without a pause.
                let _ = timeout(NAMESRV_TOPICS_PAUSE, told.asked()).await;
                metadata.changed().await
            };
            let ended = tokio::select! {
                biased;
                changed = role.changed() => changed.is_err(),
                changed = configuration.changed() => changed.is_err(),
                changed = drain.changed() => changed.is_err(),
                changed = topics_changed => changed.is_err(),
            };
            if ended {
                return;
            }
        }
    });
    (receiver, deletions)
}

impl Appearance {
    fn role(self, broker: &Broker, role: &Role) -> Option<RegisteredRole> {
        let config = broker.config();
        let is_leader = role.serving && self != Self::SendOnly;
        let leader = role.leader.as_ref().map(|(id, _)| *id);
        // A slave serves the data it has, even if its master has been gone since before it started.
        let has_log = || !broker.consensus().members().0.is_empty();
        let is_known = role.serving || leader.is_some() || config.is_slave() && has_log();
        let mut broker_address = match is_leader {
            true => config.addresses.leader(),
            false => config.addresses.broker(),
        };
        let mut external_addresses = config.addresses.external(is_leader);
        let access = config.proxy.access_address();
        external_addresses
            .extend(access.map(|address| (raftmq_namesrv::ACCESS_LISTENER.to_owned(), address)));
        let mut address_is_shared = is_leader && config.addresses.leader_service_address.is_some();
        if self == Self::Extra {
            let mut external = std::mem::take(&mut external_addresses);
            if let Some(listener) = &config.extra_namesrv.listener {
                // Clients must not get an address that they cannot reach.
                broker_address = external.remove(listener)?;
                address_is_shared =
                    config.addresses.external(false).get(listener) != Some(&broker_address);
            }
        }
        is_known.then(|| RegisteredRole {
            broker_id: if is_leader || self == Self::SendOnly {
                LEADER_BROKER_ID
            } else {
                broker.services.membership.follower_id(&config, leader)
            },
            ha_address: match config.enable_dledger_commit_log {
                true => broker_address.clone(),
                false => config.ha_address(),
            },
            external_addresses,
            broker_address,
            address_is_shared,
            role_epoch: role.term,
            allowed_perm: broker.services.metadata.registered_perm(),
        })
    }

    fn topics(self, broker: &Broker) -> RegisterBrokerBody {
        let mut topics = broker.services.metadata.registered_topics();
        if self == Self::SendOnly {
            send_only::offer_all(&broker.config(), &mut topics.rows);
        }
        RegisterBrokerBody {
            filter_server_list: Vec::new(),
            topic_config_serialize_wrapper: TopicConfigSerializeWrapper {
                data_version: topics.version,
                topic_config_table: topics.rows,
            },
        }
    }

    /// Records the changes since the last call. Returns false if a topic may have been deleted or withdrawn,
    /// which such a change cannot express.
    fn note_topics(self, broker: &Broker, announcements: &mut Announcements) -> bool {
        let before = announcements.version();
        let (newest, names) = broker.node.machine.topics_changed_after(before);
        if newest == before {
            return true;
        }
        let mut put = names.and_then(|names| broker.services.metadata.registered_configs(&names));
        if self == Self::SendOnly {
            put = put.and_then(|put| send_only::offer_changed(&broker.config(), put));
        }
        let is_whole = put.is_some();
        announcements.note(newest, put);
        is_whole
    }
}

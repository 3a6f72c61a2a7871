//! The metrics of RocketMQ 5 under its names and labels, for the dashboards and alerts that a team already has.
//!
//! Each member counts its own traffic. What all members know alike is reported by the leader alone.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use raftmq_groups::clients::session::Client;
use raftmq_node::{
    access::{Authorized, ViewCluster},
    stats::{Delivery, SIZE_BOUNDS},
};
use raftmq_remoting::{LanguageCode, code::version, name};
use raftmq_replica::lag;
use raftmq_telemetry::metrics::{Bounds, Exposition};
use tokio::time::timeout;

use super::MonitoringService;

/// Timeout for reading all groups, after which the other metrics are sent without them.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const STORAGE: [(&str, &str); 2] = [("storage_medium", "disk"), ("storage_type", "local")];

fn flag(is_set: bool) -> &'static str {
    if is_set { "true" } else { "false" }
}

/// A group's progress in a topic.
#[derive(Default)]
struct Progress {
    /// Messages that it has not finished, and those of them that no consumer has got.
    lag: u64,
    ready: u64,
    /// Store times of the oldest of either. Unit: ms since 1970.
    lag_since_ms: Option<u64>,
    ready_since_ms: Option<u64>,
}

impl MonitoringService {
    /// Returns them in the Prometheus text format.
    pub async fn rocketmq_metrics(self: &Arc<Self>, _: Authorized<'_, ViewCluster>) -> String {
        let end_ms = self.node.uptime_ms() + READ_TIMEOUT.as_millis() as u64;
        let read = self.read(move |this| {
            let config = Arc::clone(&this.node.config());
            let added = config.added_metric_labels();
            let mut common = vec![
                ("cluster", &*config.cluster_name),
                ("node_id", &config.broker_name),
                ("node_type", "broker"),
            ];
            common.extend(added.iter().map(|(name, value)| (name.as_str(), *value)));
            let mut out = Exposition::new(&common, config.metrics_names_max as usize);
            this.traffic(&mut out);
            this.deliveries(&mut out);
            if this.node.is_serving() {
                this.inventory(&mut out);
                this.connections(&mut out);
                this.groups(&mut out, end_ms);
            }
            Ok(out.text())
        });
        let text = timeout(2 * READ_TIMEOUT, read)
            .await
            .ok()
            .and_then(Result::ok);
        text.unwrap_or_else(|| {
            tracing::warn!("timed out reading the metrics with RocketMQ's names");
            String::new()
        })
    }

    fn traffic(&self, out: &mut Exposition) {
        for (topic, [messages, bytes], sizes) in self.stats.sizes_in_topics() {
            let kind = self.node.topic(&topic, |config| {
                config.attributes.get("message.type").cloned()
            });
            let kind = kind
                .flatten()
                .map_or_else(|| "normal".to_owned(), |kind| kind.to_ascii_lowercase());
            let labels = [
                ("is_system", flag(name::is_system_topic(&topic))),
                ("message_type", &kind),
                ("topic", &topic),
            ];
            out.counter("rocketmq_messages_in_total", &labels, messages);
            out.counter("rocketmq_throughput_in_total", &labels, bytes);
            let above = SIZE_BOUNDS.iter().zip(sizes);
            let bounds: Bounds = above
                .map(|(bound, above)| (*bound as f64, messages.saturating_sub(above)))
                .collect();
            out.histogram(
                "rocketmq_message_size",
                &labels,
                &bounds,
                (messages, bytes as f64),
            );
        }
        for (result, name) in [
            ("committed", "rocketmq_commit_messages_total"),
            ("rolled_back", "rocketmq_rollback_messages_total"),
        ] {
            let ended = &self.node.metrics.transactions.ended_total;
            out.counter(name, &[], ended.with_label_values(&[result]).get());
        }
        let sends = [
            ("is_long_polling", "false"),
            ("protocol_type", "remoting"),
            ("request_code", "send_message"),
        ];
        out.in_milliseconds(
            "rocketmq_rpc_latency_milliseconds",
            &sends,
            &self.node.metrics.requests.send_seconds,
        );
    }

    fn deliveries(&self, out: &mut Exposition) {
        // RocketMQ gives only pops this label.
        for (delivery, is_retry) in [
            (Delivery::Pull, None),
            (Delivery::Pop, Some("false")),
            (Delivery::PopRetry, Some("true")),
        ] {
            self.stats
                .delivered_to_groups(delivery, |group, topic, [messages, bytes]| {
                    let is_system = name::is_system_group(group) || name::is_system_topic(topic);
                    let mut labels = vec![
                        ("consumer_group", group),
                        ("is_system", flag(is_system)),
                        ("topic", topic),
                    ];
                    labels.extend(is_retry.map(|value| ("is_retry", value)));
                    out.counter("rocketmq_messages_out_total", &labels, messages);
                    out.counter("rocketmq_throughput_out_total", &labels, bytes);
                });
        }
    }

    fn inventory(&self, out: &mut Exposition) {
        let (node, state) = (&self.node, self.node.machine.state());
        let counts = [
            state.topics.iter().count(),
            state.groups.iter().count(),
            state.half_messages.count(),
        ];
        drop(state);
        let names = [
            "rocketmq_topic_number",
            "rocketmq_consumer_group_number",
            "rocketmq_half_messages",
        ];
        for (name, count) in names.into_iter().zip(counts) {
            out.gauge(name, &[], count as u64);
        }
        out.gauge(
            "rocketmq_broker_permission",
            &[],
            node.broker_perm().unsigned_abs().into(),
        );
        out.gauge(
            "rocketmq_timing_messages",
            &STORAGE,
            node.metrics.timers.waiting.get().unsigned_abs(),
        );
        // Like RocketMQ's, it is what the whole file system holds.
        let space = node.machine.log().look_at_space().unwrap_or_default();
        out.gauge(
            "rocketmq_storage_size_bytes",
            &STORAGE,
            space.total_bytes().saturating_sub(space.available_bytes),
        );
        let age_ms = self
            .earliest_store_timestamp()
            .map_or(0, |oldest| node.clock.now_ms().saturating_sub(oldest));
        out.gauge(
            "rocketmq_storage_message_reserve_time_milliseconds",
            &STORAGE,
            age_ms,
        );
    }

    fn connections(&self, out: &mut Exposition) {
        let count = |clients: &mut dyn Iterator<Item = &Client>| {
            let mut kinds: BTreeMap<[String; 3], u64> = BTreeMap::new();
            for client in clients {
                let grpc = client.connection.grpc_version();
                let release = version::of_client(client.version, grpc).replace('.', "_");
                let protocol = if grpc.is_some() { "grpc" } else { "remoting" };
                let language = LanguageCode(client.language).name().to_ascii_lowercase();
                *kinds
                    .entry([language, protocol.to_owned(), format!("v{release}")])
                    .or_default() += 1;
            }
            kinds
        };
        fn of_kind([language, protocol, version]: &[String; 3]) -> [(&str, &str); 3] {
            [
                ("language", language),
                ("protocol_type", protocol),
                ("version", version),
            ]
        }
        for (kind, clients) in count(&mut self.sessions.all_producers().values().flatten()) {
            out.gauge("rocketmq_producer_connections", &of_kind(&kind), clients);
        }
        for group in self.sessions.member_counts().into_keys() {
            let members = self.sessions.listed_group(&group).unwrap_or_default();
            let mode = match members.consume_type.as_str() {
                "CONSUME_ACTIVELY" => "pull",
                "CONSUME_POP" => "pop",
                _ => "push",
            };
            let own = [
                ("consume_mode", mode),
                ("consumer_group", &group),
                ("is_system", flag(name::is_system_group(&group))),
            ];
            for (kind, clients) in count(&mut members.clients.values()) {
                out.gauge(
                    "rocketmq_consumer_connections",
                    &[own, of_kind(&kind)].concat(),
                    clients,
                );
            }
        }
    }

    fn groups(&self, out: &mut Exposition, end_ms: u64) {
        let (machine, now_ms) = (&self.node.machine, self.node.clock.now_ms());
        let groups = lag::groups(&machine.state());
        for group in groups.iter().take_while(|_| self.node.uptime_ms() < end_ms) {
            for ((topic, is_retry), progress) in self.progress_of(group) {
                let labels = [
                    ("consumer_group", group.as_str()),
                    ("is_retry", flag(is_retry)),
                    ("is_system", "false"),
                    ("topic", &topic),
                ];
                let age = |since_ms: Option<u64>| {
                    since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms))
                };
                let delayed = lag::delayed_in(machine, group, &topic);
                out.gauge(
                    "rocketmq_consumer_lag_messages",
                    &labels,
                    progress.lag + delayed,
                );
                out.gauge("rocketmq_consumer_ready_messages", &labels, progress.ready);
                out.gauge(
                    "rocketmq_consumer_inflight_messages",
                    &labels,
                    progress.lag.saturating_sub(progress.ready),
                );
                out.gauge(
                    "rocketmq_consumer_lag_latency_milliseconds",
                    &labels,
                    age(progress.lag_since_ms),
                );
                out.gauge(
                    "rocketmq_consumer_queueing_latency_milliseconds",
                    &labels,
                    age(progress.ready_since_ms),
                );
            }
            let dead = super::names::stored_in(&machine.state(), &name::dlq_topic(group));
            let labels = [("consumer_group", group.as_str()), ("is_system", "false")];
            out.counter("rocketmq_send_to_dlq_messages_total", &labels, dead);
        }
    }

    /// Returns a group's progress by topic, and by whether it is that of retries. As in RocketMQ, the retries of pops
    /// count for their original topic, so that an alert on that topic sees them.
    fn progress_of(&self, group: &str) -> BTreeMap<(String, bool), Progress> {
        let mut sums = BTreeMap::<_, Progress>::new();
        let pops = self.sessions.pops(group);
        for topic in lag::topics_of(&self.node.machine, group) {
            let is_retry = name::is_retry_topic(&topic);
            let shown = name::popped_topic(&topic, group).unwrap_or(&topic);
            if pops && !is_retry {
                sums.entry((topic.clone(), true)).or_default();
            }
            let sum = sums.entry((shown.to_owned(), is_retry)).or_default();
            self.add_progress(sum, group, &topic);
        }
        sums
    }

    fn add_progress(&self, sum: &mut Progress, group: &str, topic: &str) {
        let machine = &self.node.machine;
        let pulled = self.sessions.activity.pulled(group, topic);
        for (queue_id, queue) in (0..).zip(lag::queues_of(machine, group, topic)) {
            let lag = queue.messages(machine);
            let (popped, oldest_popped) = {
                let state = machine.state();
                let batch = state.offsets.ordered.messages(group, topic, queue_id).len() as u64;
                let oldest = state.pops.offsets_in(group, topic, queue_id).next();
                (state.pops.count_in(group, topic, queue_id) + batch, oldest)
            };
            let unpulled = pulled
                .get(&queue_id)
                .map_or(lag, |next| queue.end.saturating_sub(*next));
            let ready = lag.saturating_sub(popped).min(unpulled);
            let stored_ms = |offset: Option<u64>| {
                let units = machine.index().read(queue.number, offset?, 1).ok()?;
                Some(units.first()?.store_timestamp_ms)
            };
            let oldest = |count: u64| (count > 0).then(|| queue.end - count);
            (sum.lag, sum.ready) = (sum.lag + lag, sum.ready + ready);
            let (of_lag, of_ready) = (
                stored_ms(oldest_popped.or(oldest(lag))),
                stored_ms(oldest(ready)),
            );
            sum.lag_since_ms = sum.lag_since_ms.into_iter().chain(of_lag).min();
            sum.ready_since_ms = sum.ready_since_ms.into_iter().chain(of_ready).min();
        }
    }
}

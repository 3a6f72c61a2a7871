//! Admin requests about the broker itself: 28 runtime info, 45 delay levels.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use prometheus::core::Collector;
use raftmq_remoting::{
    RequestCode, ResponseCode,
    body::{self, DataVersion, KvTable},
    name::SCHEDULE_TOPIC,
    version,
};
use raftmq_service::stats::{Rates, Summary};
use raftmq_store::EntryKind;
use serde::Serialize;

use super::{Handled, Request, success};
use crate::broker::Broker;

/// Entries at the start of the log searched for the first message.
const EARLIEST_ENTRIES: u64 = 64;
const EARLIEST_BYTES: u64 = 64 << 10;

type Rows = BTreeMap<String, String>;

/// 28: the table shown by `mqadmin`, the dashboard and the exporter. The exporter drops a broker if
/// any key is missing, so every key is present, even where nothing corresponds to it.
pub(super) fn runtime_info(broker: &Arc<Broker>, request: &Request) -> Handled {
    let mut rows = Rows::new();
    identity_rows(broker, &mut rows);
    raft_rows(broker, &mut rows);
    counter_rows(broker, &mut rows);
    store_rows(broker, &mut rows);
    schedule_rows(broker, &mut rows);
    queue_rows(broker, &mut rows);
    Ok(success(request).with_body(body::encode(&KvTable { table: rows })))
}

/// Body of the response to 45.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct DelayOffsets {
    data_version: DataVersion,
    offset_table: BTreeMap<u32, u64>,
}

/// 45: how far the messages of each delay level have been delivered.
pub(super) fn delay_offsets(broker: &Arc<Broker>, request: &Request) -> Handled {
    let levels = delay_levels(broker).into_iter();
    let offsets = DelayOffsets {
        data_version: DataVersion::default(),
        offset_table: levels
            .map(|(level, _, delivered)| (level, delivered))
            .collect(),
    };
    Ok(success(request).with_body(body::encode(&offsets)))
}

fn put(rows: &mut Rows, key: &str, value: impl ToString) {
    rows.insert(key.to_owned(), value.to_string());
}

fn identity_rows(broker: &Broker, rows: &mut Rows) {
    put(rows, "brokerVersionDesc", version::CURRENT_NAME);
    put(rows, "brokerVersion", version::CURRENT);
    put(rows, "bootTimestamp", broker.boot_timestamp_ms);
    // Not in RocketMQ: `raftmq doctor` compares clocks with it.
    put(rows, "currentTimestamp", broker.node.clock.now_ms());
    // Consoles of other brokers link to it.
    put(rows, "httpAddress", console_address(broker));
    put(
        rows,
        "runtime",
        run_time(Duration::from_millis(broker.node.uptime_ms())),
    );
    put(rows, "startAcceptSendRequestTimeStamp", 0);
    put(rows, "brokerActive", broker.is_serving());
}

/// Not in RocketMQ: shown by `raftmq top`. A leader cut off from the others still considers itself
/// leader, but soon loses its quorum.
fn raft_rows(broker: &Broker, rows: &mut Rows) {
    let status = broker.consensus().status().borrow().clone();
    put(rows, "raftTerm", status.term);
    put(rows, "raftHasQuorum", status.has_quorum);
}

/// Returns the address of this broker's console; empty if it has none.
fn console_address(broker: &Broker) -> String {
    let status = broker.consensus().status();
    let addresses = status.borrow().addresses.clone();
    // The HTTP listener may be bound to 0.0.0.0, so take the broker's host.
    let host = addresses.broker.rsplit_once(':');
    let port = addresses.http.rsplit_once(':');
    match (host, port) {
        (Some((host, _)), Some((_, port))) if broker.config().console_enable => {
            format!("{host}:{port}")
        }
        _ => String::new(),
    }
}

fn counter_rows(broker: &Broker, rows: &mut Rows) {
    let Summary {
        put_messages,
        put_bytes,
        put_today_morning,
        put_yesterday_morning,
        get_messages,
        get_today_morning,
        get_yesterday_morning,
        put_rates,
        found_rates,
        missed_rates,
        pull_rates,
        transferred_rates,
    } = broker.stats.summary(broker.node.uptime_ms());
    put(rows, "msgPutTotalTodayNow", put_messages);
    put(rows, "msgPutTotalTodayMorning", put_today_morning);
    put(rows, "msgPutTotalYesterdayMorning", put_yesterday_morning);
    put(rows, "msgGetTotalTodayNow", get_messages);
    put(rows, "msgGetTotalTodayMorning", get_today_morning);
    put(rows, "msgGetTotalYesterdayMorning", get_yesterday_morning);
    put(rows, "putMessageTimesTotal", put_messages);
    put(rows, "putMessageFailedTimes", failed_sends(broker));
    put(rows, "putMessageSizeTotal", put_bytes);
    let average = if put_messages == 0 {
        0.0
    } else {
        put_bytes as f64 / put_messages as f64
    };
    put(rows, "putMessageAverageSize", format!("{average:.2}"));
    latency_rows(broker, rows);
    put(rows, "putMessageEntireTimeMax", 0);
    put(rows, "getMessageEntireTimeMax", 0);
    put(rows, "putTps", rates_text(put_rates));
    put(rows, "getFoundTps", rates_text(found_rates));
    put(rows, "getMissTps", rates_text(missed_rates));
    put(rows, "getTotalTps", rates_text(pull_rates));
    put(rows, "getTransferredTps", rates_text(transferred_rates));
    put(rows, "getTransferedTps", rates_text(transferred_rates));
}

/// RocketMQ's ranges of send durations, with their upper bounds. It counts whole milliseconds. Unit: s.
const SEND_RANGES: [(&str, f64); 13] = [
    ("<=0ms", 0.001),
    ("0~10ms", 0.01),
    ("10~50ms", 0.05),
    ("50~100ms", 0.1),
    ("100~200ms", 0.2),
    ("200~500ms", 0.5),
    ("500ms~1s", 1.0),
    ("1~2s", 2.0),
    ("2~3s", 3.0),
    ("3~4s", 4.0),
    ("4~5s", 5.0),
    ("5~10s", 10.0),
    ("10s~", f64::INFINITY),
];

fn latency_rows(broker: &Broker, rows: &mut Rows) {
    let times = broker.history.send_times();
    for (key, part) in [("putLatency99", 0.99), ("putLatency999", 0.999)] {
        put(rows, key, format!("{:.2}", times.quantile_ms(part)));
    }
    let mut faster = 0;
    let ranges = SEND_RANGES.map(|(name, bound)| {
        let count = times.within(bound) - faster;
        faster += count;
        format!("[{name}]:{count} ")
    });
    put(rows, "putMessageDistributeTime", ranges.concat());
}

fn store_rows(broker: &Broker, rows: &mut Rows) {
    let log = broker.machine.log();
    let space = log.look_at_space().unwrap_or_default();
    let used = f64::from(space.used_percent()) / 100.0;
    let end = log.max_physical();
    put(rows, "commitLogMinOffset", log.min_physical());
    put(rows, "commitLogMaxOffset", end);
    put(rows, "commitLogDiskRatio", format!("{used:.4}"));
    put(rows, "consumeQueueDiskRatio", format!("{used:.4}"));
    let capacity = format!(
        "Total : {}, Free : {}.",
        byte_count(space.total_bytes()),
        byte_count(space.available_bytes)
    );
    put(rows, "commitLogDirCapacity", capacity);
    let unflushed = end.saturating_sub(log.flushed_physical());
    put(rows, "remainHowManyDataToFlush", byte_count(unflushed));
    put(rows, "remainHowManyDataToCommit", byte_count(0));
    // There is no transient store pool that could run empty.
    put(rows, "remainTransientStoreBufferNumbs", i32::MAX);
    put(rows, "dispatchBehindBytes", 0);
    put(rows, "dispatchMaxBuffer", 0);
    put(rows, "pageCacheLockTimeMills", 0);
    put(
        rows,
        "earliestMessageTimeStamp",
        earliest_store_timestamp(broker).unwrap_or(-1),
    );
}

/// Returns each delay level with the number of its queue and the offset delivered so far.
fn delay_levels(broker: &Broker) -> Vec<(u32, u32, u64)> {
    let state = broker.machine.state();
    let topic = state.topic(SCHEDULE_TOPIC);
    let queues = topic.map_or(&[][..], |topic| &topic.queues);
    let numbered = (1_u32..)
        .zip(queues)
        .take(broker.config().message_delay_levels.len());
    numbered
        .map(|(level, queue)| (level, queue.number, state.schedule.get(level)))
        .collect()
}

fn schedule_rows(broker: &Broker, rows: &mut Rows) {
    for (level, queue, delivered) in delay_levels(broker) {
        let (_, max) = broker.machine.index().bounds(queue);
        put(
            rows,
            &format!("scheduleMessageOffset_{level}"),
            format!("{delivered},{max}"),
        );
    }
}

/// Requests do not queue for thread pools here, so these are RocketMQ's capacities and zeros. A
/// send waits only for the disk.
fn queue_rows(broker: &Broker, rows: &mut Rows) {
    let disk_wait = broker
        .machine
        .log()
        .oldest_unflushed_since()
        .unwrap_or_default();
    let pools = [
        ("send", 10_000, disk_wait.as_millis()),
        ("pull", 100_000, 0),
        ("litePull", 100_000, 0),
        ("query", 20_000, 0),
        ("ack", 100_000, 0),
    ];
    for (pool, capacity, wait_ms) in pools {
        put(rows, &format!("{pool}ThreadPoolQueueSize"), 0);
        put(rows, &format!("{pool}ThreadPoolQueueCapacity"), capacity);
        put(
            rows,
            &format!("{pool}ThreadPoolQueueHeadWaitTimeMills"),
            wait_ms,
        );
    }
    put(rows, "EndTransactionQueueSize", 0);
    put(rows, "EndTransactionThreadPoolQueueCapacity", 100_000);
    for key in ["timerReadBehind", "timerOffsetBehind", "timerCongestNum"] {
        put(rows, key, 0);
    }
    for key in ["timerEnqueueTps", "timerDequeueTps"] {
        put(rows, key, "0.0");
    }
}

/// Counts the sends that failed, from the request metrics.
fn failed_sends(broker: &Broker) -> u64 {
    let is_send =
        |code: &str| RequestCode::all().any(|known| known.is_send() && known.name() == Some(code));
    let success = ResponseCode::SUCCESS.name().unwrap_or_default();
    let families = broker.metrics.requests.total.collect();
    let series = families.iter().flat_map(|family| family.get_metric());
    let failed = series.filter(|metric| {
        let label = |name| metric.get_label().iter().find(|label| label.name() == name);
        label("code").is_some_and(|code| is_send(code.value()))
            && label("result").is_some_and(|result| result.value() != success)
    });
    // The metrics crate exposes its integer counters as floating point.
    failed
        .map(|metric| metric.get_counter().get_value() as u64)
        .sum()
}

/// Returns the store time of the oldest commands in the log. Unit: ms since 1970.
fn earliest_store_timestamp(broker: &Broker) -> Option<i64> {
    let log = broker.machine.log();
    let first = log.first_index();
    // A concurrent purge may delete the entries; then the time is unknown for now.
    let entries = log
        .read(first, first + EARLIEST_ENTRIES, EARLIEST_BYTES)
        .ok()?;
    let oldest = entries
        .iter()
        .find(|entry| entry.kind == EntryKind::Normal)?;
    let (store_timestamp_ms, _) = raftmq_state::decode_payload(&oldest.payload).ok()?;
    i64::try_from(store_timestamp_ms).ok()
}

fn rates_text(rates: Rates) -> String {
    rates.map(|rate| format!("{rate:.2}")).join(" ")
}

/// Formats a duration as `[ 0 days, 1 hours, 2 minutes, 3 seconds ]`.
fn run_time(up: Duration) -> String {
    let seconds = up.as_secs();
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86_400);
    format!(
        "[ {days} days, {} hours, {} minutes, {} seconds ]",
        hours % 24,
        minutes % 60,
        seconds % 60
    )
}

/// Formats a size as `512 B` or `10.0 GiB`.
fn byte_count(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut scaled = bytes as f64 / 1024.0;
    let mut unit = 0;
    while scaled >= 1024.0 && unit + 1 < UNITS.len() {
        scaled /= 1024.0;
        unit += 1;
    }
    format!("{scaled:.1} {}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_have_the_form_that_tools_parse() {
        assert_eq!(rates_text([0.0, 12.345, 1e6]), "0.00 12.35 1000000.00");
        assert_eq!(
            run_time(Duration::from_secs(86_400 + 2 * 3600 + 3 * 60 + 4)),
            "[ 1 days, 2 hours, 3 minutes, 4 seconds ]"
        );
        let counts = [0, 1023, 1024, 10 << 30, u64::MAX].map(byte_count);
        assert_eq!(counts, ["0 B", "1023 B", "1.0 KiB", "10.0 GiB", "16.0 EiB"]);
    }
}

//! The broker's own figures: 28 GET_BROKER_RUNTIME_INFO and 45 GET_ALL_DELAY_OFFSET.

use std::{collections::BTreeMap, time::Duration};

use prometheus::core::Collector;
use raftmq_monitoring::{Backlog, Flows, RuntimeInfo, TimerLag};
use raftmq_node::{
    access::ViewCluster,
    stats::{Rates, Summary},
};
use raftmq_peers::broker::Broker;
use raftmq_remoting::{
    RequestCode, ResponseCode,
    body::{self, DataVersion, KvTable},
    version,
};
use raftmq_telemetry::human::size;
use serde::Serialize;

use super::{Handled, Request, apart, success};

type Rows = BTreeMap<String, String>;

/// Memory reserved for the table of 28, which has about 3 KB. It fits into the share of a connection. Unit: bytes.
const TABLE_BYTES: usize = 8 << 10;

/// 28: the table shown by `mqadmin`, the dashboard and the exporter. The exporter drops a broker if
/// any key is missing, so every key is present, even where nothing corresponds to it.
pub(super) async fn runtime_info(broker: &Broker, request: &Request) -> Handled {
    // Building the table takes far more memory and time than its request pays for, so only a few may do that at once.
    request
        .context
        .reserve(&broker.metrics, TABLE_BYTES)
        .await?;
    apart(table(broker, request)).await
}

async fn table(broker: &Broker, request: &Request) -> Handled {
    let (monitoring, view) = (&broker.services.monitoring, || {
        request.authorize(ViewCluster)
    });
    let info = monitoring.runtime_info(view()?).await?;
    let lag = monitoring.timer_lag(view()?).await?;
    let mut rows = Rows::new();
    put(&mut rows, "putMessageFailedTimes", failed_sends(broker));
    identity_rows(&info, &mut rows);
    raft_rows(&info, &mut rows);
    counter_rows(&info, &mut rows);
    store_rows(&info, &mut rows);
    schedule_rows(&info, &mut rows);
    queue_rows(&info, &mut rows);
    backlog_rows(broker, &monitoring.backlog(view()?), &mut rows);
    put(
        &mut rows,
        "raftFormation",
        monitoring.formation(view()?).unwrap_or_default(),
    );
    timer_rows(lag, monitoring.flows(view()?), &mut rows);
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
pub(super) fn delay_offsets(broker: &Broker, request: &Request) -> Handled {
    let asked = request.authorize(ViewCluster)?;
    let offsets = DelayOffsets {
        data_version: DataVersion::default(),
        offset_table: broker.services.monitoring.delay_offsets(asked),
    };
    Ok(success(request).with_body(body::encode(&offsets)))
}

fn put(rows: &mut Rows, key: &str, value: impl ToString) {
    rows.insert(key.to_owned(), value.to_string());
}

fn identity_rows(info: &RuntimeInfo, rows: &mut Rows) {
    put(rows, "brokerVersionDesc", version::CURRENT_NAME);
    put(rows, "brokerVersion", version::CURRENT);
    put(rows, "bootTimestamp", info.started_ms);
    // Not in RocketMQ: `raftmq doctor` compares clocks with it.
    put(rows, "currentTimestamp", info.now_ms);
    // Consoles of other brokers link to it.
    let console = info.console_address.as_deref();
    put(rows, "httpAddress", console.unwrap_or_default());
    put(
        rows,
        "runtime",
        run_time(Duration::from_millis(info.uptime_ms)),
    );
    put(rows, "startAcceptSendRequestTimeStamp", 0);
    put(rows, "brokerActive", info.is_serving);
}

/// Not in RocketMQ: shown by `raftmq top`. A leader cut off from the others still considers itself
/// leader, but soon loses its quorum.
fn raft_rows(info: &RuntimeInfo, rows: &mut Rows) {
    put(rows, "raftTerm", info.term);
    put(rows, "raftHasQuorum", info.has_quorum);
}

fn counter_rows(info: &RuntimeInfo, rows: &mut Rows) {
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
    } = info.totals;
    put(rows, "msgPutTotalTodayNow", put_messages);
    put(rows, "msgPutTotalTodayMorning", put_today_morning);
    put(rows, "msgPutTotalYesterdayMorning", put_yesterday_morning);
    put(rows, "msgGetTotalTodayNow", get_messages);
    put(rows, "msgGetTotalTodayMorning", get_today_morning);
    put(rows, "msgGetTotalYesterdayMorning", get_yesterday_morning);
    put(rows, "putMessageTimesTotal", put_messages);
    put(rows, "putMessageSizeTotal", put_bytes);
    let average = if put_messages == 0 {
        0.0
    } else {
        put_bytes as f64 / put_messages as f64
    };
    put(rows, "putMessageAverageSize", format!("{average:.2}"));
    latency_rows(info, rows);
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

fn latency_rows(info: &RuntimeInfo, rows: &mut Rows) {
    let times = &info.send_times;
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

fn store_rows(info: &RuntimeInfo, rows: &mut Rows) {
    let used = f64::from(info.disk_used_percent) / 100.0;
    put(rows, "commitLogMinOffset", info.log.start);
    put(rows, "commitLogMaxOffset", info.log.end);
    put(rows, "commitLogDiskRatio", format!("{used:.4}"));
    put(rows, "consumeQueueDiskRatio", format!("{used:.4}"));
    let capacity = format!(
        "Total : {}, Free : {}.",
        size(info.disk_bytes),
        size(info.disk_free_bytes)
    );
    put(rows, "commitLogDirCapacity", capacity);
    let unflushed = info.unflushed_bytes;
    put(rows, "remainHowManyDataToFlush", size(unflushed));
    put(rows, "remainHowManyDataToCommit", size(0));
    // There is no transient store pool that could run empty.
    put(rows, "remainTransientStoreBufferNumbs", i32::MAX);
    put(rows, "dispatchMaxBuffer", 0);
    put(
        rows,
        "earliestMessageTimeStamp",
        info.earliest_ms.map_or(-1, i128::from),
    );
}

fn schedule_rows(info: &RuntimeInfo, rows: &mut Rows) {
    for delay in &info.delay_levels {
        let key = format!("scheduleMessageOffset_{}", delay.level);
        put(rows, &key, format!("{},{}", delay.delivered, delay.end));
    }
}

/// Requests do not queue for thread pools here, so these are RocketMQ's capacities and zeros. Only a
/// send waits, for the log.
fn queue_rows(info: &RuntimeInfo, rows: &mut Rows) {
    let pools = [
        ("send", 10_000, info.oldest_unflushed.as_millis()),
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
}

fn timer_rows(lag: TimerLag, flows: Flows, rows: &mut Rows) {
    put(rows, "timerReadBehind", lag.overdue_ms / 1_000);
    put(rows, "timerOffsetBehind", lag.unindexed);
    put(
        rows,
        "timerEnqueueTps",
        format!("{:.1}", flows.timers_stored),
    );
    put(
        rows,
        "timerDequeueTps",
        format!("{:.1}", flows.timers_delivered),
    );
}

/// What waits for the disk, for the consume queue, and for its time.
fn backlog_rows(broker: &Broker, backlog: &Backlog, rows: &mut Rows) {
    put(rows, "pageCacheLockTimeMills", backlog.at_disk.as_millis());
    put(rows, "sendThreadPoolQueueSize", backlog.unproposed);
    put(
        rows,
        "putMessageEntireTimeMax",
        backlog.longest_send.as_millis(),
    );
    put(
        rows,
        "getMessageEntireTimeMax",
        backlog.longest_read.as_millis(),
    );
    put(rows, "dispatchBehindBytes", backlog.unapplied_bytes);
    put(rows, "timerCongestNum", broker.metrics.timers.waiting.get());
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
        let counts = [0, 1023, 1024, 10 << 30, u64::MAX].map(size);
        assert_eq!(counts, ["0 B", "1023 B", "1.0 KiB", "10.0 GiB", "16.0 EiB"]);
    }
}

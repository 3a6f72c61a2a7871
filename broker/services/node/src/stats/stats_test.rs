//! Tests of the counters, with explicit times.

use super::*;

/// Samples each second from `from_ms` on, `seconds` times, on local day `day`.
fn run_for(stats: &Stats, from_ms: u64, seconds: u64, day: u64) -> u64 {
    for second in 1..=seconds {
        stats.sample(from_ms + second * 1000, day);
    }
    from_ms + seconds * 1000
}

#[test]
fn a_message_counts_for_its_topic_until_its_period_is_over() {
    let stats = Stats::new(0);
    stats.message_stored("T", 3, 300);
    stats.message_stored("T", 1, 100);
    let now = run_for(&stats, 0, 20, 0);
    let data = stats.view("TOPIC_PUT_NUMS", "T", now).unwrap();
    assert_eq!(
        data.stats_minute,
        BrokerStatsItem {
            avgpt: 2.0,
            sum: 4,
            tps: 0.2
        }
    );
    assert_eq!(
        stats
            .view("TOPIC_PUT_SIZE", "T", now)
            .unwrap()
            .stats_day
            .sum,
        400
    );
    let now = run_for(&stats, now, 120, 0);
    let data = stats.view("TOPIC_PUT_NUMS", "T", now).unwrap();
    assert_eq!((data.stats_minute.sum, data.stats_hour.sum), (0, 4));
    assert_eq!(stats.view("TOPIC_PUT_NUMS", "other", now), None);
    assert_eq!(stats.view("NO_SUCH", "T", now), None);
}

#[test]
fn a_pull_without_messages_is_a_miss() {
    let stats = Stats::new(0);
    stats.messages_pulled("g", "T", 10, 1000);
    stats.messages_pulled("g", "T", 0, 0);
    let summary = stats.summary(10_000);
    assert_eq!(summary.transferred_rates, [1.0; 3]);
    assert_eq!(summary.found_rates, [0.1; 3]);
    assert_eq!(summary.missed_rates, [0.1; 3]);
    assert_eq!(summary.pull_rates, [0.2; 3]);
    assert_eq!(
        stats
            .view("GROUP_GET_NUMS", "T@g", 10_000)
            .unwrap()
            .stats_minute
            .sum,
        10
    );
}

#[test]
fn messages_that_come_back_and_that_wait_count_by_themselves() {
    let stats = Stats::new(0);
    stats.message_returned("g", "T");
    stats.message_delayed(100);
    stats.message_delayed(50);
    let minute = |name: &str, key: &str| {
        let data = stats.view(name, key, 10_000);
        data.map(|data| data.stats_minute.sum)
    };
    assert_eq!(minute("SNDBCK_PUT_NUMS", "T@g"), Some(1));
    assert_eq!(minute("SNDBCK_PUT_NUMS", "T@h"), None);
    assert_eq!(minute("GROUP_GET_NUMS", "T@g"), None);
    assert_eq!(minute("TOPIC_PUT_NUMS", SCHEDULE_TOPIC), Some(2));
    assert_eq!(minute("TOPIC_PUT_SIZE", SCHEDULE_TOPIC), Some(150));
    assert_eq!(stats.summary(10_000).put_messages, 0);
}

#[test]
fn rates_look_back_as_far_as_their_span() {
    let stats = Stats::new(0);
    stats.message_stored("T", 600, 600);
    let now = run_for(&stats, 0, 30, 0);
    assert_eq!(stats.summary(now).put_rates, [0.0, 20.0, 20.0]);
    let now = run_for(&stats, now, 570, 0);
    assert_eq!(stats.summary(now).put_rates, [0.0, 0.0, 1.0]);
}

#[test]
fn midnight_moves_the_morning_counters() {
    let stats = Stats::new(0);
    stats.message_stored("T", 5, 5);
    run_for(&stats, 0, 1, 1);
    stats.message_stored("T", 2, 2);
    run_for(&stats, 1000, 1, 2);
    stats.message_stored("T", 1, 1);
    let summary = stats.summary(3000);
    let counters = (
        summary.put_messages,
        summary.put_today_morning,
        summary.put_yesterday_morning,
    );
    assert_eq!(counters, (8, 7, 5));
}

#[test]
fn a_key_without_traffic_is_forgotten_after_a_day() {
    let stats = Stats::new(0);
    stats.message_stored("T", 1, 1);
    let now = run_for(&stats, 0, 24 * 3600, 0);
    assert!(stats.view("TOPIC_PUT_NUMS", "T", now).is_some());
    let now = run_for(&stats, now, 2 * 3600, 0);
    assert!(stats.view("TOPIC_PUT_NUMS", "T", now).is_none());
}

#[test]
fn a_name_that_no_topic_can_have_is_not_kept() {
    let stats = Stats::new(0);
    for (bytes, is_kept) in [(NAME_BYTES_MAX, true), (30_000, false)] {
        let topic = "T".repeat(bytes);
        stats.message_returned("g", &topic);
        let kept = stats.view("SNDBCK_PUT_NUMS", &group_key("g", &topic), 0);
        assert_eq!(kept.is_some(), is_kept);
    }
}

#[test]
fn a_group_that_is_gone_leaves_no_counter() {
    let stats = Stats::new(0);
    for group in ["gone", "kept"] {
        stats.messages_pulled(group, "T", 1, 100);
        stats.message_returned(group, "T");
    }
    stats.forget_groups(|group| group == "gone");
    for name in ["GROUP_GET_NUMS", "SNDBCK_PUT_NUMS"] {
        let has = |key| stats.view(name, key, 0).is_some();
        assert_eq!((has("T@gone"), has("T@kept")), (false, true), "{name}");
    }
}

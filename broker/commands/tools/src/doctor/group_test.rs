//! Tests each judgement about a group in a good and a bad case.

use std::io::ErrorKind;

use super::*;
use crate::doctor::finding::Level;

fn told(address: &str, ahead_ms: Option<i64>) -> Told {
    Told {
        address: address.to_owned(),
        ahead_ms,
        config: Properties::parse("", "f").unwrap(),
    }
}

#[test]
fn a_broker_is_well_when_it_is_ready_and_has_its_quorum() {
    let mut status = NodeStatus {
        node_id: 1,
        ready: true,
        ..NodeStatus::default()
    };
    assert_eq!(judge_status(None).level, Level::Ok);
    assert_eq!(judge_status(Some(&status)).level, Level::Ok);
    status.leader_id = Some(1);
    assert_eq!(judge_status(Some(&status)).level, Level::Problem);
    status.has_quorum = true;
    assert_eq!(judge_status(Some(&status)).level, Level::Ok);
    status.ready = false;
    assert_eq!(judge_status(Some(&status)).level, Level::Problem);
}

#[test]
fn a_clock_is_judged_only_by_what_the_way_of_the_answer_does_not_explain() {
    assert_eq!(ahead(1_000, (900, 1_100)), 0);
    assert_eq!(ahead(5_000, (900, 1_100)), 3_900);
    assert_eq!(ahead(0, (900, 1_100)), -900);
    let good = judge_clocks(&[told("a", Some(20)), told("b", Some(-900)), told("c", None)]);
    assert_eq!((good.len(), good[0].level), (1, Level::Ok));
    let bad = judge_clocks(&[told("a", Some(1_500)), told("b", Some(-70_000))]);
    let levels: Vec<Level> = bad.iter().map(|finding| finding.level).collect();
    assert_eq!(levels, [Level::Warning, Level::Problem]);
    assert!(
        bad[1].finding.contains("b is 70000 ms behind"),
        "{}",
        bad[1]
    );
    assert!(judge_clocks(&[]).is_empty());
}

#[test]
fn peers_that_are_missing_are_a_problem_only_for_a_broker_that_runs() {
    let refused = ErrorKind::ConnectionRefused.into();
    assert_eq!(no_answer("node 2", &refused, true).level, Level::Problem);
    assert_eq!(no_answer("node 2", &refused, false).level, Level::Warning);
    assert_eq!(no_address("node 2", &refused).level, Level::Problem);
    assert_eq!(
        silent_name_server("a:1", "refused", true).level,
        Level::Warning
    );
    assert_eq!(
        silent_name_server("a:1", "refused", false).level,
        Level::Problem
    );
}

#[test]
fn keys_that_differ_are_told_with_their_values() {
    let members = ["fileReservedTime=72", "fileReservedTime=48"].map(|text| {
        let properties = Properties::parse(text, "f").unwrap();
        (text[text.len() - 2..].to_owned(), properties)
    });
    let found = judge_differences(2, &differences(&members));
    assert_eq!(found[0].level, Level::Warning);
    assert!(
        found[0]
            .finding
            .contains("fileReservedTime is 72 at 72, 48 at 48")
    );
    assert_eq!(judge_differences(2, &[])[0].level, Level::Ok);
}

#[test]
fn the_http_port_is_looked_for_where_the_broker_opens_it() {
    let addresses = |text: &str| http_addresses(&BrokerConfig::parse(text, "f").unwrap().0);
    assert_eq!(addresses("httpPort=0"), Vec::<String>::new());
    assert_eq!(addresses("httpPort=1\nhttpBindAddress=::1"), ["[::1]:1"]);
    let any = addresses("");
    assert_eq!((any[0].as_str(), any.len()), ("127.0.0.1:5557", 16));
}

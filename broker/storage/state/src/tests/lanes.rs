//! Which messages belong to a lane, and how its record follows the settings of its base.

use super::*;
use crate::level::LEVEL_LANES;
use crate::{ClaimChange, Reject, Reply};

const RAISE: Command = Command::RaiseLevel { level: LEVEL_LANES };
const GRAY: &str = "env\u{1}gray\u{2}";

fn open(mark: &str) -> [Command; 2] {
    [
        change_group("l", &[("+lane.of.base", "g")]),
        change_group("g", &[("+lane.l", mark)]),
    ]
}

fn close() -> Command {
    change_group("g", &[("-lane.l", ""), ("+lane.closed.l", "env:gray")])
}

fn end(replica: &Replica) -> Command {
    let closed = replica.state.lanes.get("l").unwrap().span().end;
    Command::Claim(ClaimChange::EndLane {
        lane: "l".into(),
        closed,
    })
}

fn with_lane() -> Replica {
    let mut replica = Replica::with_topics();
    replica.apply(2, &[RAISE, commit_one("g", "T", 0, 0, CommitMode::Set)]);
    replica.apply(3, &open("env:gray"));
    replica
}

/// Returns the groups that own a message with these properties at an address.
fn owners(replica: &Replica, address: u64, properties: &str) -> String {
    let owns = |group: &&str| {
        let share = replica.state.share(group, "T");
        share.is_none_or(|share| share.has(address, properties))
    };
    ["g", "l"].into_iter().filter(owns).collect()
}

#[test]
fn the_switch_is_exact_within_one_entry() {
    let (mut replica, send) = (Replica::with_topics(), || append("T", 0, "x"));
    let [lane, base] = open("env:gray");
    let out = replica.apply(2, &[RAISE, send(), lane, base, send(), close(), send()]);
    let addresses = Vec::from_iter(out.appended.iter().map(|one| one.physical_offset));
    let of =
        |properties| Vec::from_iter(addresses.iter().map(|at| owners(&replica, *at, properties)));
    assert_eq!(of(GRAY), ["g", "l", "g"]);
    assert_eq!(of("env\u{1}grayer\u{2}"), ["g", "g", "g"]);
    assert_eq!(of(""), ["g", "g", "g"]);
}

#[test]
fn a_lane_is_owed_the_topics_of_its_base_and_shares_no_retries() {
    let state = with_lane().state;
    assert_eq!(state.start_of("l", "T").map(|start| start.time_ms), Some(3));
    assert_eq!(state.start_of("l", "U"), None);
    assert!(state.share("g", "%RETRY%g").is_none() && state.share("other", "T").is_none());
}

#[test]
fn a_lane_that_has_ended_is_paused_and_owns_nothing_until_it_opens_again() {
    let mut replica = with_lane();
    let first = replica.physical_offset;
    replica.apply(4, &[commit_one("l", "T", 0, 0, CommitMode::Set), close()]);
    replica.apply(5, &[change_group("g", &[("-lane.closed.l", "")])]);
    assert_eq!(owners(&replica, first, GRAY), "l", "the record goes last");
    replica.apply(6, &[end(&replica)]);
    assert!(!replica.state.group("l").unwrap().consume_enable);
    assert_eq!(replica.state.consumer_offset("l", "T", 0), None);
    assert_eq!(owners(&replica, first, GRAY), "g");
    replica.apply(7, &open("env:gray"));
    assert_eq!(owners(&replica, first, GRAY), "g");
    assert_eq!(owners(&replica, replica.physical_offset, GRAY), "l");
}

#[test]
fn an_open_lane_does_not_end() {
    let mut replica = with_lane();
    let out = replica.apply(4, &[end(&replica)]);
    assert_eq!(
        out.replies,
        [Reply::Rejected {
            reason: Reject::StaleDelivery
        }]
    );
}

#[test]
fn a_restored_log_finishes_the_old_lane_before_it_opens_the_new_one() {
    let (mut replica, blue) = (with_lane(), "env\u{1}blue\u{2}");
    let first = replica.physical_offset;
    replica.apply(4, &open("env:blue"));
    assert_eq!(owners(&replica, first, GRAY), "l");
    assert_eq!(owners(&replica, replica.physical_offset, blue), "g");
    replica.apply(5, &[end(&replica)]);
    assert_eq!(owners(&replica, replica.physical_offset, blue), "l");
    assert!(replica.state.group("l").unwrap().consume_enable);
}

#[test]
fn settings_from_below_the_level_count_from_the_rise() {
    let mut replica = Replica::with_topics();
    replica.apply(2, &open("env:gray"));
    let before = replica.physical_offset;
    assert!(replica.state.lanes.is_empty());
    replica.apply(3, &[RAISE]);
    assert_eq!(owners(&replica, before, GRAY), "g");
    assert_eq!(owners(&replica, replica.physical_offset, GRAY), "l");
}

#[test]
fn a_base_that_broadcasts_gets_everything() {
    let mut replica = with_lane();
    let broadcast = ClaimChange::Broadcast {
        group: "g".into(),
        is_on: true,
    };
    replica.apply(4, &[Command::Claim(broadcast)]);
    assert_eq!(owners(&replica, replica.physical_offset, GRAY), "gl");
}

#[test]
fn a_deleted_base_ends_its_lanes_and_a_deleted_lane_keeps_its_messages() {
    let delete = |group: &str| Command::DeleteGroup {
        group: group.into(),
        clean_offset: true,
    };
    let mut replica = with_lane();
    replica.apply(4, &[delete("l")]);
    assert_eq!(owners(&replica, replica.physical_offset, GRAY), "l");
    let mut replica = with_lane();
    replica.apply(4, &[delete("g")]);
    assert!(replica.state.lanes.is_void("l") && !replica.state.group("l").unwrap().consume_enable);
    replica.apply(5, &[delete("l")]);
    assert!(replica.state.lanes.is_empty());
}

#[test]
fn a_checkpoint_keeps_the_lanes() {
    let mut replica = with_lane();
    replica.apply(4, &[close(), change_group("g", &[("+lane.k", "env:blue")])]);
    assert_eq!(replica.state.lanes.iter().count(), 2);
    assert_eq!(
        State::decode(&replica.state.encode()).unwrap(),
        replica.state
    );
}

//! Tests of the life of a lane in the settings of groups.

use std::collections::BTreeMap;

use super::*;

struct Groups(BTreeMap<String, Group>);

impl Groups {
    /// The group `g` with 3 retries and the open lane `l`.
    fn with_lane() -> Self {
        let base = Group {
            retry_max_times: 3,
            ..Group::new("g")
        };
        let mut groups = Self([("g".to_owned(), base)].into());
        groups.open("g", "l", "env:gray").unwrap();
        groups
    }

    /// Also checks that the edit changes nothing when it is repeated.
    fn edit(&mut self, edit: impl Fn(Find<'_>) -> Result<Vec<Group>, Error>) -> Result<(), String> {
        let changed = edit(&|name| self.0.get(name).cloned()).map_err(|error| error.text)?;
        self.0
            .extend(changed.into_iter().map(|one| (one.group_name.clone(), one)));
        for again in edit(&|name| self.0.get(name).cloned()).unwrap() {
            assert_eq!(again, self.0[&again.group_name]);
        }
        Ok(())
    }

    fn open(&mut self, base: &str, lane: &str, mark: &str) -> Result<(), String> {
        self.edit(|find| open(find, base, lane, &Mark::of_stored(mark).unwrap()))
    }

    fn put(&mut self, group: &str, change: impl Fn(&mut Group)) -> Result<(), String> {
        let mut request = self
            .0
            .get(group)
            .cloned()
            .unwrap_or_else(|| Group::new(group));
        request.attributes.clear();
        change(&mut request);
        self.edit(|find| put(find, &request))
    }

    fn set(&mut self, group: &str, key: &str, value: &str) -> Result<(), String> {
        self.put(group, |one| {
            drop(one.attributes.insert(key.to_owned(), value.to_owned()))
        })
    }

    fn end(&mut self) {
        self.edit(|find| close(find, "l", Closing::Promotion))
            .unwrap();
        self.edit(|find| Ok(end(find, "g", "l"))).unwrap();
    }

    fn may_delete(&self, group: &str) -> bool {
        check_deletion(&|name| self.0.get(name).cloned(), group).is_ok()
    }
}

#[track_caller]
fn assert_refused(result: Result<(), String>, words: &str) {
    let text = result.unwrap_err();
    assert!(text.contains(words), "{text}");
}

#[test]
fn a_new_lane_has_the_settings_of_its_base_without_its_lanes() {
    let groups = Groups::with_lane();
    assert_eq!(groups.0["l"].retry_max_times, 3);
    assert_eq!(
        groups.0["l"].attributes,
        [(BASE.to_owned(), "g".to_owned())].into()
    );
}

#[test]
fn removing_the_attribute_closes_the_lane_and_nobody_skips_its_end() {
    let mut groups = Groups::with_lane();
    groups.set("g", "-lane.l", "").unwrap();
    assert_eq!(
        LaneSettings(&groups.0["g"]).lane("l").unwrap().0,
        Phase::Closed
    );
    assert!(groups.0["l"].consume_enable);
    assert_refused(groups.set("g", "-lane.closed.l", ""), "has not ended");
    assert_refused(groups.open("g", "l", "env:gray"), "has not ended");
    assert_refused(groups.set("l", "-lane.of.base", ""), "is a lane");
    assert!(!groups.may_delete("g") && !groups.may_delete("l"));
}

#[test]
fn a_lane_that_has_ended_stays_paused_until_it_opens_again() {
    let mut groups = Groups::with_lane();
    groups.end();
    assert!(groups.may_delete("g") && groups.may_delete("l") && !groups.0["l"].consume_enable);
    assert_refused(
        groups.put("l", |one| one.consume_enable = true),
        "has ended",
    );
    groups.open("g", "l", "env:blue").unwrap();
    assert!(groups.0["l"].consume_enable);
}

#[test]
fn marks_of_one_base_share_a_property_and_differ_in_value() {
    let mut groups = Groups::with_lane();
    assert_refused(groups.open("g", "l", "env:blue"), "has the mark env=gray");
    assert_refused(groups.open("g", "m", "env:gray"), "different values");
    assert_refused(groups.open("g", "m", "zone:blue"), "the same property");
    for number in 2..=LANES_MAX {
        groups
            .open("g", &format!("l{number}"), &format!("env:{number}"))
            .unwrap();
    }
    assert_refused(groups.open("g", "m", "env:blue"), "16 lanes");
    for odd in ["gray", "env:", ":gray", "env:a b", "env:a=b", "env:a,b"] {
        assert_refused(groups.set("g", "+lane.m", odd), "PROPERTY:VALUE");
    }
}

#[test]
fn a_group_has_one_part_and_keeps_no_order() {
    let mut groups = Groups::with_lane();
    groups.put("h", |_| {}).unwrap();
    assert_refused(groups.open("l", "m", "env:a"), "nested");
    assert_refused(groups.open("h", "g", "env:a"), "nested");
    assert_refused(groups.open("h", "l", "env:a"), "is a lane of group g");
    assert_refused(groups.open("h", "h", "env:a"), "two groups");
    assert_refused(groups.open("missing", "m", "env:a"), "no group");
    for group in ["g", "l"] {
        assert_refused(
            groups.put(group, |one| one.consume_message_orderly = true),
            "in order",
        );
        assert_refused(groups.set(group, "+lite.bind.topic", "T"), "lite topics");
    }
}

#[test]
fn the_attributes_of_the_broker_cannot_be_set() {
    let mut groups = Groups::with_lane();
    groups.set("h", "+lane.of.base", "g").unwrap();
    groups.set("h", "+lane.closed.m", "env:a").unwrap();
    assert!(groups.0["h"].attributes.is_empty());
}

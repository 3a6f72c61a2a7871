//! What a change of a group's settings means for lanes, and what is refused. Every way of changing a group comes here.
//!
//! A function gets the present groups from `find`, and returns the groups to store with all their attributes. Each can
//! be repeated on its own result, as an edit of the catalog must.

use raftmq_node::error::{Cause, Error};
use raftmq_remoting::{body::SubscriptionGroupConfig, name};
use raftmq_state::{
    changed_attributes,
    lane::settings::{BASE, LaneSettings, Mark, PREFIX, Phase, REMOVED},
    lite::GroupSettings,
};
use raftmq_telemetry::advice::shell_word;

use crate::cluster::expiry::EXPIRY;

/// Most lanes of one group that have not ended.
const LANES_MAX: usize = 16;

pub(crate) type Group = SubscriptionGroupConfig;
pub(crate) type Find<'a> = &'a dyn Fn(&str) -> Option<Group>;

fn refuse<T>(text: String) -> Result<T, Error> {
    Err(Error::new(Cause::Conflict, text))
}

/// Returns the base of a lane that has not ended.
fn base_of(find: Find<'_>, lane: &Group) -> Option<Group> {
    let base = find(LaneSettings(lane).base()?)?;
    LaneSettings(&base)
        .lane(&lane.group_name)
        .map(|_| base.clone())
}

/// Changes a group. The attributes of `request` are changes, each marked with `+` or `-`.
pub(crate) fn put(find: Find<'_>, request: &Group) -> Result<Vec<Group>, Error> {
    let before = find(&request.group_name).unwrap_or_else(|| Group::new(&request.group_name));
    let mut changes = request.attributes.clone();
    // Tools send back what they have read, and copy groups to other clusters.
    let is_brokers = |key: &str| {
        key == BASE || key == REMOVED || matches!(Phase::of_key(key), Some((_, Phase::Closed)))
    };
    changes.retain(|key, _| !key.strip_prefix('+').is_some_and(is_brokers));
    let attributes = changed_attributes(Some(&before.attributes), changes);
    let mut after = Group {
        attributes: attributes.map_err(|reason| Error::rejected(reason, ""))?,
        ..request.clone()
    };
    check_as_lane(find, &before, &after)?;
    if after.consume_enable {
        after.attributes.remove(REMOVED);
    }
    for (lane, phase, mark) in LaneSettings(&before).lanes() {
        let kept = after.attributes.get(&phase.key(lane)).cloned();
        match (phase, kept) {
            (Phase::Open, None) => drop(
                after
                    .attributes
                    .insert(Phase::Closed.key(lane), mark.stored()),
            ),
            (Phase::Open, Some(stored)) if stored != mark.stored() => {
                return refuse(format!(
                    "lane {lane} has the mark {mark}; close it, and open it with another once it has ended"
                ));
            }
            (Phase::Closed, None) => return refuse(not_ended(lane)),
            (Phase::Closed, _) if after.attributes.contains_key(&Phase::Open.key(lane)) => {
                return refuse(not_ended(lane));
            }
            _ => {}
        }
    }
    let mut groups = Vec::new();
    for (lane, mark) in openings(request)? {
        if LaneSettings(&before).lane(lane).is_none() {
            groups.push(opened(find, &after, lane, &mark)?);
        }
    }
    if LaneSettings(&after).lanes().next().is_some() {
        check_settings(&after)?;
    }
    // The base comes last, so that no message goes to a lane whose group does not exist.
    groups.push(after);
    Ok(groups)
}

/// Returns the lanes that a request, whose attributes are changes, wants to be open.
pub(crate) fn openings(request: &Group) -> Result<Vec<(&str, Mark)>, Error> {
    let invalid = |text| Error::new(Cause::InvalidArgument, text);
    let mut lanes = Vec::new();
    for (key, value) in &request.attributes {
        if let Some((lane, Phase::Open)) = key.strip_prefix('+').and_then(Phase::of_key) {
            name::check_group(lane)
                .map_err(|error| invalid(format!("{key:.160} names no lane: {error}")))?;
            let mark = Mark::of_stored(value);
            let text = || {
                format!(
                    "the value of {PREFIX}{lane} must be PROPERTY:VALUE: {}",
                    Mark::RULE
                )
            };
            lanes.push((lane, mark.ok_or_else(|| invalid(text()))?));
        }
    }
    Ok(lanes)
}

pub(super) fn not_ended(lane: &str) -> String {
    format!(
        "lane {lane} is closed and has not ended yet; `raftmq lane list` shows what it waits for"
    )
}

/// Checks the new settings of a group that is or was a lane.
fn check_as_lane(find: Find<'_>, before: &Group, after: &Group) -> Result<(), Error> {
    let (lane, stays) = (&before.group_name, LaneSettings(after).base().is_some());
    match base_of(find, before) {
        Some(_) if !stays => refuse(format!(
            "group {lane} is a lane; it keeps {BASE} until it has ended"
        )),
        Some(_) => check_settings(after),
        None if stays && after.consume_enable && !before.consume_enable => refuse(format!(
            "group {lane} is a lane that has ended, so it would get no message. `raftmq lane open` resumes it, and \
             removing its attribute {BASE} makes it an ordinary group"
        )),
        None => Ok(()),
    }
}

fn check_settings(group: &Group) -> Result<(), Error> {
    let what = match GroupSettings(group).parent() {
        Some(_) => "reads lite topics, which it consumes in order",
        None if group.consume_message_orderly => "is set to consume in order",
        None => return Ok(()),
    };
    let text = format!(
        "group {} {what}, and no order is kept between a lane and its base",
        group.group_name
    );
    Err(Error::new(Cause::InvalidArgument, text))
}

/// Returns the group of a lane that `base` has just got. A new one has the settings of its base.
fn opened(find: Find<'_>, base: &Group, lane: &str, mark: &Mark) -> Result<Group, Error> {
    let (name, settings) = (&base.group_name, LaneSettings(base));
    if lane == name || name::is_system_group(lane) || name::is_system_group(name) {
        return refuse("a lane and its base must be two groups, and no system groups".to_owned());
    }
    if settings.base().is_some() {
        return refuse(format!(
            "group {name} is or was a lane itself, and lanes cannot be nested"
        ));
    }
    if settings.lanes().count() > LANES_MAX {
        return refuse(format!("group {name} has {LANES_MAX} lanes already"));
    }
    for (other, _, known) in settings
        .lanes()
        .filter(|(other, phase, _)| *other != lane && *phase == Phase::Open)
    {
        if known.property != mark.property || known.value == mark.value {
            return refuse(format!(
                "lane {other} has the mark {known}; the lanes of one group need the same property and different values"
            ));
        }
    }
    let mut group = find(lane).unwrap_or_else(|| {
        let mut copy = Group {
            group_name: lane.to_owned(),
            consume_enable: true,
            ..base.clone()
        };
        copy.attributes
            .retain(|key, _| !key.starts_with(PREFIX) && key != EXPIRY);
        copy
    });
    if let Some(other) = base_of(find, &group) {
        return refuse(format!(
            "group {lane} is a lane of group {}",
            other.group_name
        ));
    }
    if LaneSettings(&group).lanes().next().is_some() {
        return refuse(format!(
            "group {lane} has lanes itself, and lanes cannot be nested"
        ));
    }
    check_settings(&group)?;
    group.attributes.remove(REMOVED);
    group.consume_enable |= group
        .attributes
        .insert(BASE.to_owned(), name.clone())
        .is_some();
    Ok(group)
}

fn with_change(base: &Group, key: String, value: String) -> Group {
    let attributes = [(key, value)].into();
    Group {
        attributes,
        ..base.clone()
    }
}

pub(super) fn open(
    find: Find<'_>,
    base: &str,
    lane: &str,
    mark: &Mark,
) -> Result<Vec<Group>, Error> {
    let missing = || Error::new(Cause::GroupNotFound, format!("there is no group {base}"));
    let key = format!("+{}", Phase::Open.key(lane));
    put(
        find,
        &with_change(&find(base).ok_or_else(missing)?, key, mark.stored()),
    )
}

/// What becomes of the messages that a lane has when it is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closing {
    /// Its canary finishes them.
    Promotion,
    /// It is paused, and requests hand them to the base.
    Pause,
    /// The same, and the leaders hand over what the requests leave. Needs feature level 22.
    Removal,
}

pub(super) fn close(find: Find<'_>, lane: &str, closing: Closing) -> Result<Vec<Group>, Error> {
    let group = find(lane).filter(|group| LaneSettings(group).base().is_some());
    let mut group = group
        .ok_or_else(|| Error::new(Cause::GroupNotFound, format!("there is no lane {lane}")))?;
    let key = format!("-{}", Phase::Open.key(lane));
    let mut groups = match base_of(find, &group) {
        Some(base) => put(find, &with_change(&base, key, String::new()))?,
        None => Vec::new(),
    };
    group.consume_enable &= closing == Closing::Promotion;
    if closing == Closing::Removal && !groups.is_empty() {
        group
            .attributes
            .insert(REMOVED.to_owned(), "true".to_owned());
    }
    groups.push(group);
    Ok(groups)
}

/// Pauses a closed lane, and lets its base forget it.
pub(super) fn end(find: Find<'_>, base: &str, lane: &str) -> Vec<Group> {
    let Some(mut base) = find(base) else {
        return Vec::new();
    };
    if base.attributes.remove(&Phase::Closed.key(lane)).is_none() {
        return Vec::new();
    }
    let paused = find(lane).map(|mut lane| {
        lane.consume_enable = false;
        lane.attributes.remove(REMOVED);
        lane
    });
    paused.into_iter().chain([base]).collect()
}

/// Refuses to delete a lane that has not ended, and its base.
pub(crate) fn check_deletion(find: Find<'_>, group: &str) -> Result<(), Error> {
    let Some(config) = find(group) else {
        return Ok(());
    };
    let (what, lane) = match LaneSettings(&config).lanes().next() {
        Some((lane, ..)) => (format!("has the lane {lane}"), lane),
        None if base_of(find, &config).is_some() => ("is a lane".to_owned(), group),
        None => return Ok(()),
    };
    refuse(format!(
        "group {group} {what}, which has not ended; `raftmq lane remove {}` hands its messages to the base, and \
         `raftmq lane list` shows what it waits for",
        shell_word(lane)
    ))
}

#[cfg(test)]
#[path = "rules_test.rs"]
mod tests;

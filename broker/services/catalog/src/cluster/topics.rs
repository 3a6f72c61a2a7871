//! Topics in the catalog. Their settings are the same everywhere; their queues and permission belong to each broker name.

use std::collections::{BTreeMap, BTreeSet};

pub(super) use raftmq_node::names::records::topic::{Counts, Place, Settings, TopicRecord};
use raftmq_node::{
    autocreate::PERM_READ_WRITE,
    error::{Cause, Error},
};
use raftmq_remoting::{
    body::{PERM_WRITE, Presence, TopicConfig, TopicPatch},
    name,
};
use raftmq_state::{
    Command, State,
    catalog::{Kind, Layout, Phase},
};
use raftmq_telemetry::advice::shell_word;

use super::{
    groups,
    records::{self, DeletionOrder, Draft, Members, Reach},
};

/// Queues of a new topic. Source: `mqadmin updateTopic`.
const QUEUES_DEFAULT: u32 = 8;

/// Retries and dead letters stay with the broker name that has made them.
pub(crate) fn is_shared_topic(topic: &str) -> bool {
    !name::is_retry_topic(topic) && !name::is_dlq_topic(topic) && !name::is_system_topic(topic)
}

/// When the keys of an ordered topic move. They do at once only if it is unused, on request, or if their queues are gone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Timing {
    AtOnce,
    InOrder,
}

/// Whether only broker names that were drained and stopped have a topic. Nobody can see or address it there, so it counts as
/// deleted, and the next topic of that name inherits nothing. If such a name returns, it publishes what it has.
fn is_left_over(draft: &Draft<'_>, record: &TopicRecord) -> bool {
    record.spread.is_none() && record.places.keys().all(|name| draft.is_retired(name))
}

/// Returns the attributes of a topic that some name has.
pub(super) fn attributes(draft: &Draft<'_>, topic: &str) -> Option<BTreeMap<String, String>> {
    let record = load(draft, topic);
    record.is_live().then_some(record.settings.attributes)
}

/// Returns the record of a topic. One that has no place yet gets the settings that it has here.
fn load(draft: &Draft<'_>, topic: &str) -> TopicRecord {
    let mut record: TopicRecord = draft.get(Kind::Topic, topic).unwrap_or_default();
    if is_left_over(draft, &record) {
        record.places.clear();
    }
    if !record.is_live() {
        let local = local(draft, topic, &record);
        record.settings = local.map(Settings::of).unwrap_or_default();
    }
    record
}

/// Returns this name's topic, unless it is about to be deleted.
fn local<'a>(draft: &Draft<'a>, topic: &str, record: &TopicRecord) -> Option<&'a TopicConfig> {
    let order = records::due(
        draft.state,
        draft.own,
        (Kind::Topic, topic),
        &record.deletions,
    );
    Some(&draft.state.topic(topic).filter(|_| order.is_none())?.config)
}

/// Stores a record, and the layout that goes with it.
fn store(draft: &mut Draft<'_>, topic: &str, mut record: TopicRecord, timing: Timing) {
    let before: TopicRecord = draft.get(Kind::Topic, topic).unwrap_or_default();
    let present: Option<Layout> = draft.get(Kind::Layout, topic);
    let present = present.filter(|_| !is_left_over(draft, &before));
    if is_left_over(draft, &record) {
        record.places.clear();
    }
    let mut queues = Counts::new();
    if record.settings.is_ordered() {
        let (was, wanted) = (
            before.wanted(draft.members()),
            record.wanted(draft.members()),
        );
        queues = present
            .iter()
            .flat_map(|layout| layout.queues.clone())
            .collect();
        let has_place = |name: &String| {
            record.places.contains_key(name)
                || draft.members().contains_key(name) && record.spread.is_some()
        };
        queues.retain(|name, _| has_place(name));
        if timing == Timing::AtOnce && !wanted.is_empty() {
            queues.retain(|name, _| wanted.contains_key(name) || !was.contains_key(name));
            let changed = wanted
                .iter()
                .filter(|(name, count)| was.get(*name) != Some(count));
            queues.extend(changed.map(|(name, count)| (name.clone(), *count)));
        }
        if queues.is_empty() {
            queues = wanted;
        }
    }
    if queues.is_empty() {
        draft.remove(Kind::Layout, topic);
    } else if present
        .as_ref()
        .is_none_or(|layout| layout.queues != queues)
    {
        let phase = present.as_ref().map_or(Phase::Open, |layout| layout.phase);
        let mut layout = Layout::new(draft.state.catalog.number() + 1, queues, phase);
        layout.resized_ms = present.and(draft.time_ms);
        draft.set(Kind::Layout, topic, &layout);
    }
    if !record.is_live() {
        record.settings = Settings::default();
        groups::remove_modes_of_topic(draft, topic);
    }
    match record == TopicRecord::default() {
        true => draft.remove(Kind::Topic, topic),
        false => draft.set(Kind::Topic, topic, &record),
    }
}

/// Carries out RocketMQ's request, whose attributes are changes. Its queues and permission are for this name alone.
pub(super) fn put_here(
    draft: &mut Draft<'_>,
    config: &TopicConfig,
    timing: Timing,
) -> Result<(), Error> {
    let (topic, mut place) = (&config.topic_name, Place::of(config));
    let mut record = load(draft, topic);
    let (before, mut order) = (record.place(draft.own), config.order);
    if timing == Timing::InOrder {
        // The request has all fields, so tools fill in what they were not told: with the queues that are in use, which
        // during a resize are not the wanted ones, with those of another name, or with a default.
        if let (Some(before), Some(shown)) = (before, local(draft, topic, &record).map(Place::of)) {
            let is_left = before.write == 0 && before.perm != place.perm;
            if place.write == shown.write || is_left {
                place.write = before.write;
                place.read = if place.read == shown.read {
                    before.read
                } else {
                    place.read.max(place.write)
                };
            }
        }
        let is_elsewhere = record.places.keys().any(|name| name != draft.own);
        order |= record.settings.order && (record.spread.is_some() || is_elsewhere);
    }
    record.settings = Settings {
        attributes: std::mem::take(&mut record.settings.attributes),
        order,
        ..Settings::of(config)
    };
    record.settings.change(&config.attributes)?;
    if before != Some(place) {
        record.places.insert(draft.own.to_owned(), place);
    }
    let is_same = before.is_some_and(|before| before.write == place.write);
    store(
        draft,
        topic,
        record,
        if is_same { Timing::InOrder } else { timing },
    );
    Ok(())
}

/// Fails if a topic is closed under one of these names, but not under all: it could take no keys there.
fn check_open<'a>(
    record: &TopicRecord,
    members: &Members,
    names: impl IntoIterator<Item = &'a String>,
) -> Result<(), Error> {
    let is_closed = |name: &&String| {
        record
            .place(name)
            .is_some_and(|place| place.perm & PERM_WRITE == 0)
    };
    let is_open = !record.with_perm(members, PERM_WRITE).is_empty();
    match names.into_iter().find(is_closed).filter(|_| is_open) {
        None => Ok(()),
        Some(name) => Err(Error::new(
            Cause::InvalidArgument,
            format!(
                "the topic takes no sends under {name}; `raftmq topic update --perm rw --broker {name_word}` opens it",
                name_word = shell_word(name)
            ),
        )),
    }
}

/// Changes a topic under all names. The attributes of the patch are marked as changes. `timing` says whether an ordered
/// topic that exists is in use, so that its keys must move in order.
pub(super) fn patch(
    draft: &mut Draft<'_>,
    patch: &TopicPatch,
    timing: Timing,
) -> Result<(), Error> {
    let (topic, members) = (&patch.topic, draft.members().clone());
    let mut record = load(draft, topic);
    if let Some(config) = local(draft, topic, &record).filter(|_| !record.is_live()) {
        record
            .places
            .insert(draft.own.to_owned(), Place::of(config));
    }
    let is_in_service = |name: &String| members.get(name).is_some_and(|one| !one.is_draining);
    let exists = record.spread.is_some() || record.places.keys().any(is_in_service);
    if !record.is_live() && patch.presence == Presence::Existing {
        return Err(Error::topic_not_found(topic));
    }
    let before = record.clone();
    record.settings.order = patch.order.unwrap_or(record.settings.order);
    record.settings.change(&patch.attributes)?;
    if patch.in_order && patch.presence == Presence::Existing && !record.settings.is_ordered() {
        let text = format!(
            "topic {topic} is not ordered; `raftmq topic update --queues` changes it at once"
        );
        return Err(Error::new(Cause::InvalidArgument, text));
    }
    if patch.in_order && patch.perm.is_none() && record.settings.is_ordered() {
        let gets_queues = |name: &str| {
            let is_new = patch.write_queues.is_some() || record.spread.is_none();
            is_new || record.place(name).is_none_or(|place| place.write == 0)
        };
        let all = members
            .keys()
            .filter(|name| patch.spread == Some(true) && is_in_service(name) && gets_queues(name));
        check_open(&record, &members, patch.names.iter().flatten().chain(all))?;
    }
    let is_new = !exists && patch.presence != Presence::Existing;
    let spread = patch
        .spread
        .or(is_new.then(|| !record.settings.is_ordered()));
    place(&mut record, patch, &members, (is_new, spread))?;
    if exists && patch.presence == Presence::New && record != before {
        let text = format!("topic {topic} exists in the catalog; `raftmq topic update` changes it");
        return Err(Error::new(Cause::Conflict, text));
    }
    let timing = match is_new {
        _ if patch.in_order => Timing::InOrder,
        true => Timing::AtOnce,
        false if patch.write_queues.is_none() => Timing::InOrder,
        false => timing,
    };
    store(draft, topic, record, timing);
    Ok(())
}

/// Applies the part of a patch that is about queues and broker names.
fn place(
    record: &mut TopicRecord,
    patch: &TopicPatch,
    members: &Members,
    (is_new, spread): (bool, Option<bool>),
) -> Result<(), Error> {
    let patched = |place: Place| {
        let write = patch.write_queues.unwrap_or(place.write);
        let least = if patch.in_order { write } else { 0 };
        Place {
            read: patch.read_queues.unwrap_or(place.read).max(least),
            write,
            perm: patch.perm.unwrap_or(place.perm),
        }
    };
    let largest = record.places.values().max_by_key(|place| place.write);
    let model = patched(record.spread.or(largest.copied()).unwrap_or(Place {
        read: QUEUES_DEFAULT,
        write: QUEUES_DEFAULT,
        perm: PERM_READ_WRITE,
    }));
    if spread == Some(false) || patch.names.is_some() {
        record.unspread(members);
    }
    record.spread = (spread == Some(true) || record.spread.is_some()).then_some(model);
    let in_service = members.iter().filter(|(_, member)| !member.is_draining);
    let in_service = BTreeSet::from_iter(in_service.map(|(name, _)| name.clone()));
    let names = patch
        .names
        .as_ref()
        .or((is_new && record.spread.is_none()).then_some(&in_service));
    if let Some(stranger) = names
        .into_iter()
        .flatten()
        .find(|name| !in_service.contains(*name))
    {
        let text = format!("broker name {stranger} is not in the catalog, or is being drained");
        return Err(Error::new(Cause::InvalidArgument, text));
    }
    for name in names.into_iter().flatten() {
        record.places.entry(name.clone()).or_insert(model);
    }
    let is_ordered = record.settings.is_ordered();
    for (name, place) in &mut record.places {
        let was_left = is_ordered && place.write == 0 && spread != Some(true);
        let is_left = names.map_or(was_left, |names| !names.contains(name));
        *place = match (is_left, patched(*place)) {
            (true, _) => Place {
                write: 0,
                perm: patched(*place).perm,
                ..*place
            },
            (false, next) if next.write == 0 && is_ordered && patch.write_queues.is_none() => {
                Place {
                    read: next.read.max(model.write),
                    write: model.write,
                    ..next
                }
            }
            (false, next) => next,
        };
    }
    Ok(())
}

/// Makes the present layout the wanted one. Only a drain moves it then.
pub(super) fn cancel_resize(draft: &mut Draft<'_>, topic: &str) -> Result<(), Error> {
    let not_ordered = || {
        Error::new(
            Cause::InvalidArgument,
            format!("there is no ordered topic {topic}"),
        )
    };
    let layout: Layout = draft.get(Kind::Layout, topic).ok_or_else(not_ordered)?;
    let mut record = load(draft, topic);
    if record.wanted(draft.members()) == layout.queues {
        return Ok(());
    }
    check_open(&record, draft.members(), layout.queues.keys())?;
    record.unspread(draft.members());
    for (name, place) in &mut record.places {
        place.write = layout.queues.get(name).copied().unwrap_or(0);
        place.read = place.read.max(place.write);
    }
    store(draft, topic, record, Timing::InOrder);
    Ok(())
}

pub(super) fn delete(draft: &mut Draft<'_>, topic: &str, order: DeletionOrder, reach: Reach) {
    let mut record = load(draft, topic);
    let is_here = record.place(draft.own).is_some() || draft.state.topic(topic).is_some();
    let is_ordered = record
        .deletions
        .get(draft.own)
        .is_some_and(|own| own.id == order.id);
    if is_ordered || reach == Reach::Here && !is_here {
        return;
    }
    record.unspread(draft.members());
    record
        .places
        .retain(|name, _| reach == Reach::Here && name != draft.own);
    record.deletions.extend(draft.address(order, reach));
    store(draft, topic, record, Timing::AtOnce);
}

/// Drops the orders that were carried out.
pub(super) fn drop_orders(
    draft: &mut Draft<'_>,
    topic: &str,
    is_done: impl Fn(&str, &DeletionOrder) -> bool,
) {
    if let Some(mut record) = draft.get::<TopicRecord>(Kind::Topic, topic) {
        record.deletions.retain(|name, order| !is_done(name, order));
        store(draft, topic, record, Timing::InOrder);
    }
}

/// Takes a broker name out of a topic.
pub(super) fn forget(draft: &mut Draft<'_>, topic: &str, name: &str) {
    draft.leave_out(name);
    if let Some(mut record) = draft.get::<TopicRecord>(Kind::Topic, topic) {
        record.places.remove(name);
        record.deletions.remove(name);
        store(draft, topic, record, Timing::AtOnce);
    }
}

/// Records a topic that this name has without the catalog knowing. A name that `has_keys` has been taking keys all along.
pub(super) fn publish(draft: &mut Draft<'_>, topic: &str, has_keys: bool) {
    let mut record = load(draft, topic);
    let Some(mut place) = local(draft, topic, &record).map(Place::of) else {
        return;
    };
    let has_ever_joined = records::has_ever_joined(draft.state, draft.own);
    if record.places.contains_key(draft.own) || has_ever_joined && record.spread.is_some() {
        return;
    }
    if !has_keys && record.is_live() && draft.state.catalog.layout(topic).is_some() {
        place.write = 0;
    }
    record.places.insert(draft.own.to_owned(), place);
    store(draft, topic, record, Timing::AtOnce);
}

/// Returns the command that makes this name's topic what the catalog says, if it is not.
pub(super) fn command(state: &State, own: &str, topic: &str) -> Option<Command> {
    let record: TopicRecord =
        records::read(state, Kind::Topic, topic).filter(TopicRecord::is_live)?;
    let present = state.topic(topic).map(|topic| &topic.config);
    let mut place = record.place(own).or(present.map(Place::of))?;
    let layout = state.catalog.layout(topic);
    if let Some(count) = layout
        .and_then(|layout| layout.queues.get(own))
        .filter(|count| **count != place.write)
    {
        // The old queues stay in use until the switch, and the new ones are there before it.
        place.read = place.read.max(place.write).max(*count);
        place.write = *count;
    }
    let config = record.settings.into_config(topic, place);
    (present != Some(&config)).then_some(Command::PutTopic {
        config,
        only_if_absent: false,
    })
}

/// Returns what a topic is to be under this name once a resize is over.
pub fn wanted_config(state: &State, own: &str, topic: &str) -> Option<TopicConfig> {
    let record: TopicRecord = records::read(state, Kind::Topic, topic)?;
    let place = record
        .place(own)
        .filter(|_| records::has_ever_joined(state, own))?;
    Some(record.settings.into_config(topic, place))
}

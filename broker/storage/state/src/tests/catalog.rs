//! Changes of the catalog, and what they do to topics.

use super::*;
use crate::catalog::{CatalogChange, Deletion, Intent, Kind, Layout, Phase, Record, Version};
use crate::level::LEVEL_CATALOG;
use crate::{Reject, Reply};

const RAISE: Command = Command::RaiseLevel {
    level: LEVEL_CATALOG,
};
const OWNER: [u64; 3] = [7, 1, 0];

fn merge(kind: Kind, name: &str, version: [u64; 3], value: &str) -> Command {
    let record = Record::new(kind, name, version.into(), value.to_owned());
    Command::Catalog(CatalogChange::Merge(vec![record]))
}

fn write(owner: [u64; 3], users: &[(&str, [u64; 3])]) -> Command {
    let record = |(name, expected): &(&str, [u64; 3])| {
        Record::new(Kind::User, name, (*expected).into(), "x".into())
    };
    Command::Catalog(CatalogChange::Write {
        owner: owner.into(),
        records: users.iter().map(record).collect(),
    })
}

fn owned() -> Replica {
    let mut replica = Replica::with_topics();
    replica.apply(2, &[RAISE, merge(Kind::Owner, "", OWNER, "a")]);
    replica
}

fn rejection(replica: &mut Replica, command: Command) -> Option<Reject> {
    match replica.apply(3, &[command]).replies[0] {
        Reply::Rejected { reason } => Some(reason),
        _ => None,
    }
}

#[test]
fn only_a_new_log_looks_for_a_catalog_by_itself() {
    let mut new = Replica::default();
    new.apply(1, &[RAISE]);
    assert_eq!(new.state.catalog.intent(), Intent::Follow);
    assert_eq!(owned().state.catalog.intent(), Intent::None);
}

#[test]
fn a_write_takes_effect_whole_and_only_on_what_it_was_made_from() {
    let (mut replica, none) = (owned(), [0; 3]);
    assert_eq!(rejection(&mut replica, write(OWNER, &[("u", none)])), None);
    replica.apply(3, &[merge(Kind::User, "later", [7, 2, 1], "y")]);
    let before = replica.state.catalog.clone();
    assert_eq!(before.version(Kind::User, "u"), Version::from([7, 1, 1]));
    for stale in [
        write(OWNER, &[("v", none), ("u", none)]),
        write([7, 2, 0], &[("v", none)]),
        write(OWNER, &[("later", [7, 2, 1])]),
    ] {
        assert_eq!(rejection(&mut replica, stale), Some(Reject::UserChanged));
        assert_eq!(replica.state.catalog, before);
    }
    assert_eq!(State::decode(&replica.state.encode()), Ok(replica.state));
}

#[test]
fn a_deletion_spares_the_next_topic_and_one_with_a_new_message() {
    let mut replica = owned();
    replica.apply(
        3,
        &[
            merge(Kind::Topic, "T", [7, 1, 1], "x"),
            append("T", 0, "new"),
        ],
    );
    let delete = |messages| {
        let mut deletion = Deletion::new(Kind::Topic, "T", 5);
        deletion.messages = messages;
        Command::Catalog(CatalogChange::Delete(deletion))
    };
    assert_eq!(
        rejection(&mut replica, delete(Some(0))),
        Some(Reject::UserChanged)
    );
    assert_eq!(rejection(&mut replica, delete(Some(1))), None);
    assert!(replica.state.topic("T").is_none());
    let later = merge(Kind::Topic, "T", [7, 1, 2], "y");
    replica.apply(4, &[put_topic("T", 1, 1), later, delete(None)]);
    assert!(replica.state.topic("T").is_some());
}

#[test]
fn a_seal_rejects_the_sends_that_follow_it_in_the_log() {
    let mut replica = owned();
    let layout = |number, phase| {
        let layout = Layout::new(1, BTreeMap::from([("a".to_owned(), 2)]), phase);
        let value = serde_json::to_string(&layout).unwrap();
        merge(Kind::Layout, "T", [7, 1, number], &value)
    };
    let batch = Command::AppendBatch {
        records: vec![(0, record("T", 1, "late"))],
    };
    let commands = [
        append("T", 0, "early"),
        layout(1, Phase::Sealed),
        append("T", 0, "late"),
        batch,
    ];
    let out = replica.apply(3, &commands);
    assert_eq!((out.appended.len(), out.topics_changed.len()), (1, 1));
    assert_eq!(rejection(&mut replica, append("U", 0, "other")), None);
    replica.apply(4, &[layout(2, Phase::Switched), append("T", 0, "again")]);
    assert_eq!(replica.state.messages_of("T"), 2);
}

/// These are in logs on disk. They are made from the names of fields and variants, so a rename would change them.
#[test]
fn the_changes_of_level_11_are_frozen() {
    let deletion = CatalogChange::Delete(Deletion::new(Kind::Topic, "T", 9));
    let frozen = [
        (
            merge(Kind::Owner, "", OWNER, "a"),
            r#"{"Merge":[{"kind":"Owner","name":"","version":[7,1,0],"value":"a"}]}"#,
        ),
        (
            write(OWNER, &[("u", [0; 3])]),
            r#"{"Write":{"owner":[7,1,0],"records":[{"kind":"User","name":"u","version":[0,0,0],"value":"x"}]}}"#,
        ),
        (
            Command::Catalog(deletion),
            r#"{"Delete":{"kind":"Topic","name":"T","id":9,"is_declined":false,"clean_offset":false,"messages":null}}"#,
        ),
        (
            Command::Catalog(CatalogChange::Intend(Intent::Join)),
            r#"{"Intend":"Join"}"#,
        ),
        (Command::Catalog(CatalogChange::Clear), r#""Clear""#),
    ];
    for (command, json) in frozen {
        let length = u32::try_from(json.len()).unwrap().to_le_bytes();
        let bytes = [&[31, 11, 0, 0], &length[..], json.as_bytes()].concat();
        assert_eq!(command.encode().as_bytes(), bytes);
        assert_eq!(Command::decode(&bytes.into()), Ok(command));
    }
}

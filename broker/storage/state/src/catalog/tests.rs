//! Merging copies of the catalog.

use proptest::prelude::*;

use super::*;

fn merged(records: impl IntoIterator<Item = Record>) -> Catalog {
    let mut catalog = Catalog::default();
    for record in records {
        if catalog.is_news(&record) {
            catalog.put(record);
        }
    }
    catalog
}

fn contents(catalog: &Catalog) -> Vec<&Record> {
    let all = catalog.records.values().flat_map(BTreeMap::values);
    all.map(|held| &held.record).collect()
}

fn any_record() -> impl Strategy<Value = Record> {
    let kind = prop::sample::select(vec![Kind::User, Kind::Topic]);
    (kind, "[ab]", [0..2_u64, 0..2, 0..3], "[xy]?")
        .prop_map(|(kind, name, version, value)| Record::new(kind, &name, version.into(), value))
}

proptest! {
    #[test]
    fn copies_are_equal_in_whatever_order_they_hear_of_records(
        (records, shuffled) in prop::collection::vec(any_record(), 0..12)
            .prop_flat_map(|records| (Just(records.clone()), Just(records).prop_shuffle()))
    ) {
        let (one, other) = (merged(records), merged(shuffled));
        prop_assert_eq!(contents(&one), contents(&other));
        prop_assert_eq!(one.digest(), other.digest());
        prop_assert_eq!(one.since(0).count(), contents(&one).len());
        let mut bytes = Vec::new();
        one.write(&mut bytes);
        prop_assert_eq!(Catalog::read(&mut Reader::new(&bytes)), Ok(one));
    }
}

#[test]
fn all_copies_drop_the_same_tombstones_and_none_of_another_kind() {
    let tombstone = |kind, number: u64| {
        Record::new(
            kind,
            &number.to_string(),
            [1, 1, number].into(),
            String::new(),
        )
    };
    let topics = (1..TOMBSTONES_MAX as u64 + 4).map(|number| tombstone(Kind::Topic, number));
    let all = Vec::from_iter([tombstone(Kind::User, 0)].into_iter().chain(topics));
    let (one, other) = (merged(all.clone()), merged(all.iter().rev().cloned()));
    assert_eq!(one.digest(), other.digest());
    assert_eq!(contents(&one).len(), TOMBSTONES_MAX + 1);
    assert!(one.get(Kind::User, "0").is_some() && one.get(Kind::Topic, "3").is_none());
    assert!(!all.iter().any(|record| one.is_news(record)));
}

#[test]
fn a_secret_is_not_printed() {
    let record = Record::new(Kind::User, "ann", Version::default(), "secret".to_owned());
    assert!(!format!("{:?}", CatalogChange::Merge(vec![record])).contains("secret"));
}

/// This is in checkpoints from level 11 on.
#[test]
fn the_encoding_is_frozen() {
    let numbers = |all: &[u64]| Vec::from_iter(all.iter().flat_map(|one| one.to_le_bytes()));
    let expected = [
        &numbers(&[1, 3])[..],
        b"\0\x01\0\0\0\x03\x01\0\0\0u",
        &numbers(&[7, 2, 3, 1, 0]),
        b"\x01\0\0\0x",
    ];
    let mut bytes = Vec::new();
    merged([Record::new(Kind::User, "u", [7, 2, 3].into(), "x".into())]).write(&mut bytes);
    assert_eq!(bytes, expected.concat());
}

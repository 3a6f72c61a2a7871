//! The values of records are in logs, and travel between broker names. A renamed field would silently get its default.

use raftmq_state::catalog::Layout;

use super::*;
use crate::cluster::{groups::GroupRecord, topics::TopicRecord};

fn assert_kept<T: Serialize + DeserializeOwned>(value: &str) {
    assert_eq!(text(&serde_json::from_str::<T>(value).unwrap()), value);
}

#[test]
fn the_values_of_level_11_are_frozen() {
    assert_kept::<Owner>(r#"{"name":"a","formation":"f"}"#);
    assert_kept::<Member>(r#"{"cluster":"c","formation":"f","isDraining":true}"#);
    assert_kept::<GroupRecord>(
        r#"{"config":null,"absent":["a"],"deletions":{"a":{"id":1,"log":2,"by":4,"timeMs":3,"cleanOffset":true}}}"#,
    );
    assert_kept::<TopicRecord>(concat!(
        r#"{"settings":{"attributes":{"k":"v"},"order":true,"isMultiTag":true,"sysFlag":1},"#,
        r#""places":{"a":{"read":2,"write":1,"perm":6}},"spread":{"read":4,"write":3,"perm":4},"deletions":{}}"#,
    ));
    for phase in ["Open", "Preparing", "Sealed", "Switched"] {
        assert_kept::<Layout>(&format!(
            r#"{{"number":5,"queues":{{"a":2}},"phase":"{phase}"}}"#
        ));
    }
}

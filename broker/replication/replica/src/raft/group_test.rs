//! Tests of membership changes.

use super::*;
use crate::raft::types::Membership;

#[test]
fn a_member_keeps_its_disk_and_its_address() {
    let nodes = [(1, "x"), (2, "")].map(|(id, incarnation)| {
        let node = PeerNode {
            address: format!("n{id}:1"),
            incarnation: incarnation.into(),
        };
        (id, node)
    });
    let membership = Membership::new(vec![BTreeSet::from([1, 2])], BTreeMap::from(nodes)).unwrap();
    let membership = StoredMembership::new(None, membership);
    let check = |id, address: &str, incarnation: &str| {
        let node = PeerNode {
            address: address.into(),
            incarnation: incarnation.into(),
        };
        check_same(&membership, id, &node)
    };
    assert!(check(1, "n1:1", "x").is_ok());
    assert!(check(1, "n1:1", "").is_ok());
    assert!(check(1, "n1:1", "y").is_err());
    assert!(check(2, "n2:1", "y").is_err());
    assert!(check(3, "n3:1", "y").is_ok());
    let moved = check(1, "m1:1", "x").unwrap_err().to_string();
    assert!(moved.contains("at n1:1, not at m1:1"), "{moved}");
    assert!(check_voters(&membership, &BTreeSet::from([1, 2])).is_ok());
    let other = check_voters(&membership, &BTreeSet::from([1, 2, 3])).unwrap_err();
    assert!(other.to_string().contains("are n0, n1, not"), "{other}");
}

//! For `raftmq::fuzzing`: the parsers of this crate.

use raftmq_remoting::body;

use crate::{Credentials, User, plain_acl::PlainAcl, wire::AclInfo};

/// Reads policies from a request, stores and loads them, and writes them as a response.
pub fn acl_body(bytes: &[u8]) -> Option<Vec<u8>> {
    let entries = body::decode::<AclInfo>(bytes).ok()?.entries().ok()?;
    let user = User {
        entries,
        ..User::default()
    };
    assert_eq!(User::from_record(&user.to_record()).as_ref(), Some(&user));
    serde_json::to_vec(&AclInfo::of("u", &user.entries)).ok()
}

/// Reads credentials from a file or an HTTP header, and writes them as a header.
pub fn credentials(bytes: &[u8]) -> Option<Vec<u8>> {
    let text = std::str::from_utf8(bytes).ok()?;
    let credentials =
        Credentials::from_basic(text).or_else(|| Credentials::from_json(text).ok())?;
    Some(credentials.to_basic().into_bytes())
}

/// Whether a text is a `plain_acl.yml`.
pub fn plain_acl(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| PlainAcl::default().add(text).is_ok())
}

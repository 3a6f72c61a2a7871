//! Entry points for `tests/fuzz`: decoders that are private to their crates, each as a function from bytes to
//! the decoded result. Nothing else may use them.
//!
//! `Option<Vec<u8>>` is the input decoded and encoded again, or `None` if it was rejected.

pub use raftmq_auth::fuzzing::{acl_body, credentials, plain_acl};
pub use raftmq_config::fuzzing::{java_options, java_properties, raft_peers};
use raftmq_filter::Selector;
pub use raftmq_grpc::fuzzing as grpc;
pub use raftmq_namesrv::fuzzing::{
    kv_config, namesrv_requests, register_body, register_body_example,
};
pub use raftmq_replica::fuzzing::{
    checkpoint_sections, raft_connection, raft_frame, raft_frame_examples,
};
pub use raftmq_server::port_keeper::Preamble;
pub use raftmq_tls::{fuzz_pem, fuzz_pem_example};

/// Whether a text is an SQL92 selector. A valid one is also matched against messages whose properties all
/// have the same value, or none.
pub fn selector(bytes: &[u8]) -> bool {
    let text = std::str::from_utf8(bytes).ok();
    let Some(selector) = text.and_then(|text| Selector::parse(text).ok()) else {
        return false;
    };
    for value in [None, Some("3"), Some("-2.5e3"), Some("true")] {
        selector.matches(|_| value);
    }
    true
}

//! Decoders that are private to the broker: peers, configuration, the name server.

use std::path::PathBuf;

use raftmq_config::{BrokerConfig, HostInfo, NamesrvConfig};

/// Checks that decoding a decoder's own output gives the same output again.
pub fn settles(decode: impl Fn(&[u8]) -> Option<Vec<u8>>, bytes: &[u8]) {
    let Some(once) = decode(bytes) else { return };
    let again = decode(&once);
    assert_eq!(again, Some(once), "it means the same");
}

/// A frame between brokers, of any kind.
pub fn raft_frame(bytes: &[u8]) {
    settles(raftmq_replica::fuzzing::raft_frame, bytes);
}

/// A connection from a peer: a hello followed by frames.
pub fn raft_connection(bytes: &[u8]) {
    assert!(raftmq_replica::fuzzing::raft_connection(bytes) <= bytes.len());
}

/// A properties file.
pub fn java_properties(bytes: &[u8]) {
    settles(raftmq_config::fuzzing::java_properties, bytes);
}

/// `JAVA_OPT`.
pub fn java_options(bytes: &[u8]) {
    settles(raftmq_config::fuzzing::java_options, bytes);
}

/// The first bytes of a client connection. How they are split into packets must not matter, and few must decide.
pub fn relay_preamble(bytes: &[u8]) {
    use raftmq_remoting_clients::port_keeper::Preamble;
    let (whole, half) = (
        Preamble::parse(bytes),
        Preamble::parse(&bytes[..bytes.len() / 2]),
    );
    assert!(half == Preamble::Undecided || half == whole);
    match whole {
        Preamble::Undecided => assert!(bytes.len() < 512),
        Preamble::Present { bytes: used, .. } => assert!(used <= bytes.len()),
        Preamble::Absent => {}
    }
}

/// A file with certificates or a private key.
pub fn pem_file(bytes: &[u8]) {
    let (has_certificates, has_key) = raftmq_tls::fuzz_pem(bytes);
    let text = String::from_utf8_lossy(bytes);
    assert!(!has_certificates || text.contains("CERTIFICATE"));
    assert!(!has_key || text.contains("PRIVATE KEY"));
}

/// `dLegerPeers`.
pub fn raft_peers(bytes: &[u8]) {
    settles(raftmq_config::fuzzing::raft_peers, bytes);
}

/// The policies in a request.
pub fn acl_body(bytes: &[u8]) {
    settles(raftmq_auth::fuzzing::acl_body, bytes);
}

/// Credentials in a file or an HTTP header.
pub fn credentials(bytes: &[u8]) {
    settles(raftmq_auth::fuzzing::credentials, bytes);
}

/// `plain_acl.yml`.
pub fn plain_acl(bytes: &[u8]) {
    assert!(!raftmq_auth::fuzzing::plain_acl(bytes) || std::str::from_utf8(bytes).is_ok());
}

/// An SQL92 expression of a consumer.
pub fn selector(bytes: &[u8]) {
    let is_one = is_selector(bytes);
    assert!(!is_one || !bytes.is_empty(), "nothing selects nothing");
}

/// A summary hides secrets, and so cannot restore them.
const MASKED: &str = "=******";

pub fn host_info() -> HostInfo {
    HostInfo {
        home: PathBuf::from("/home/u"),
        host_name: "machine".to_owned(),
        local_ip: "10.0.0.7".to_owned(),
    }
}

/// `broker.conf`. Parsing the summary of a configuration must give the same configuration.
pub fn broker_config(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    if let Ok((config, _)) = BrokerConfig::parse_in(text, "f", &host_info())
        && !config.summary().contains(MASKED)
    {
        let again = BrokerConfig::parse_in(&config.summary(), "f", &host_info());
        assert_eq!(again.map(|(again, _)| again), Ok(config));
    }
}

/// `namesrv.conf`.
pub fn namesrv_config(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    if let Ok((config, _)) = NamesrvConfig::parse_in(text, "f", &host_info())
        && !config.summary().contains(MASKED)
    {
        let again = NamesrvConfig::parse_in(&config.summary(), "f", &host_info());
        assert_eq!(again.map(|(again, _)| again), Ok(config));
    }
}

/// Requests to a name server.
pub fn namesrv_requests(bytes: &[u8]) {
    assert!(raftmq_namesrv::fuzzing::namesrv_requests(bytes) <= bytes.len());
}

/// The body of a registration.
pub fn register_body(bytes: &[u8]) {
    // The input is parsed in three ways, each limited to what one registration may contain.
    assert!(
        raftmq_namesrv::fuzzing::register_body(bytes)
            <= 3 * raftmq_host::limits::NAMESRV_TOPICS_PER_BROKER_MAX
    );
}

/// The key-value configuration.
pub fn kv_config(bytes: &[u8]) {
    settles(raftmq_namesrv::fuzzing::kv_config, bytes);
}

/// Whether a text is an SQL92 selector. A valid one is also matched against messages whose properties all
/// have the same value, or none.
pub(super) fn is_selector(bytes: &[u8]) -> bool {
    let text = std::str::from_utf8(bytes).ok();
    let Some(selector) = text.and_then(|text| raftmq_filter::Selector::parse(text).ok()) else {
        return false;
    };
    for value in [None, Some("3"), Some("-2.5e3"), Some("true")] {
        selector.matches(|_| value);
    }
    true
}

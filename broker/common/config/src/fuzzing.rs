//! For `raftmq::fuzzing`: configuration texts.

use raftmq_text::escape_property;

use super::{RaftPeer, field::Field, properties::Properties};

/// Parses a properties file and writes its entries, one per line.
#[must_use]
pub fn java_properties(bytes: &[u8]) -> Option<Vec<u8>> {
    let text = std::str::from_utf8(bytes).ok()?;
    let properties = Properties::parse(text, "f").ok()?;
    let lines = properties.entries.iter();
    let lines =
        lines.map(|entry| format!("{}={}\n", key(&entry.key), escape_property(&entry.value)));
    Some(lines.collect::<String>().into_bytes())
}

/// Like [`escape_property`], but also for what would end a key or begin a comment.
fn key(text: &str) -> String {
    let mut escaped = String::new();
    for character in escape_property(text).chars() {
        if character.is_whitespace() || "#!=:".contains(character) {
            escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Parses the value of `dLegerPeers` and writes it again.
#[must_use]
pub fn raft_peers(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut peers: Vec<RaftPeer> = Vec::new();
    peers.set(std::str::from_utf8(bytes).ok()?).ok()?;
    Some(peers.show().into_bytes())
}

/// Parses the value of `JAVA_OPT` and writes its TLS options again.
#[must_use]
pub fn java_options(bytes: &[u8]) -> Option<Vec<u8>> {
    let entries = super::tls_sources::java_options(std::str::from_utf8(bytes).ok()?, "f");
    let options = entries
        .iter()
        .map(|entry| format!("-D{}={} ", entry.key, entry.value));
    Some(options.collect::<String>().into_bytes())
}

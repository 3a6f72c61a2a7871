//! The name of a member in its certificate: the URI `raftmq://CLUSTER/BROKER_NAME/NODE_ID`, with `*` for any node.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::pki_types::CertificateDer;
use x509_parser::{extensions::GeneralName, parse_x509_certificate};

const SCHEME: &str = "raftmq://";
const ANY_NODE: &str = "*";

/// The part of the name that all members of a group share.
#[derive(Clone, Debug)]
pub struct GroupName(String);

impl GroupName {
    #[must_use]
    pub fn new(cluster: &str, broker_name: &str) -> Self {
        Self(format!(
            "{SCHEME}{}/{}/",
            escape(cluster),
            escape(broker_name)
        ))
    }

    /// Returns the name of node `id`, or the one that fits every node.
    #[must_use]
    pub fn uri(&self, id: Option<u64>) -> String {
        match id {
            Some(id) => format!("{}{id}", self.0),
            None => format!("{}{ANY_NODE}", self.0),
        }
    }

    /// Checks that a certificate names node `id` of this group, or without an id any of its nodes.
    pub(crate) fn check(
        &self,
        chain: &[CertificateDer<'_>],
        id: Option<u64>,
    ) -> Result<(), String> {
        let names = chain
            .first()
            .and_then(|own| names_in(own))
            .unwrap_or_default();
        let is_wanted = |named: u64| id.is_none_or(|id| id == named);
        let mut nodes = names.iter().filter_map(|name| name.strip_prefix(&self.0));
        if nodes.any(|node| node == ANY_NODE || node.parse().is_ok_and(is_wanted)) {
            return Ok(());
        }
        let wanted = self.uri(id);
        if names.is_empty() {
            return Err(format!("the certificate lacks the URI {wanted}"));
        }
        let names = names.join(" and ");
        Err(format!(
            "the certificate is for {}, not for {wanted}",
            names.escape_debug()
        ))
    }
}

fn names_in(certificate: &[u8]) -> Option<Vec<String>> {
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    let extension = certificate.subject_alternative_name().ok()??;
    let names = extension
        .value
        .general_names
        .iter()
        .filter_map(|name| match name {
            GeneralName::URI(uri) if uri.starts_with(SCHEME) => Some((*uri).to_owned()),
            _ => None,
        });
    Some(names.collect())
}

/// Percent-encodes a segment, so that a `/` in a name cannot make two groups look alike.
fn escape(name: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    utf8_percent_encode(name, RESERVED).to_string()
}

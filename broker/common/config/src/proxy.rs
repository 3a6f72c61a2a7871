//! Keys of RocketMQ's proxy: the access port, at which clients need no other address, and the check of message types.

use super::peers::{is_host, is_host_port};
use super::{BrokerConfig, Report};

pub(super) const PORT_KEY: &str = "remotingListenPort";
pub(super) const ADDRESS_KEY: &str = "remotingAccessAddr";

/// What a broker does in the place of RocketMQ's proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyConfig {
    /// `remotingListenPort`: the access port. 0 = none.
    pub(super) port: Option<u16>,
    /// `remotingAccessAddr`: `host` or `host:port`.
    pub(super) address: Option<String>,
    /// `enableTopicMessageTypeCheck`: gRPC clients may send a topic only messages of its type.
    pub checks_message_types: bool,
}

impl Default for ProxyConfig {
    fn default() -> Self {
        Self {
            port: None,
            address: None,
            checks_message_types: true,
        }
    }
}

impl ProxyConfig {
    /// Returns the access port, which answers route lookups and serves both protocols.
    #[must_use]
    pub fn port(&self) -> Option<u16> {
        self.port.filter(|port| *port != 0)
    }

    /// Returns the `host:port` by which outside clients reach the access port of this broker name.
    #[must_use]
    pub fn access_address(&self) -> Option<String> {
        let (given, port) = (self.address.as_deref()?, self.port()?);
        let address = if is_host_port(given) {
            given.to_owned()
        } else if is_host(given) && given.contains(':') {
            format!("[{given}]:{port}")
        } else {
            format!("{given}:{port}")
        };
        is_host_port(&address).then_some(address)
    }
}

impl BrokerConfig {
    /// Returns the hosts by which clients reach whichever member leads. The certificate of each member must name them.
    #[must_use]
    pub fn shared_hosts(&self) -> Vec<String> {
        let addresses = [
            self.proxy.access_address(),
            self.addresses.leader_service_address.clone(),
        ];
        let hosts = addresses.iter().flatten().filter_map(|address| {
            let (host, _) = address.rsplit_once(':')?;
            Some(host.trim_matches(['[', ']']).to_owned())
        });
        let mut hosts = Vec::from_iter(hosts);
        hosts.dedup();
        hosts
    }

    /// Whether `remotingAccessAddr` is set, even if that has no effect.
    #[must_use]
    pub fn names_access_address(&self) -> bool {
        self.proxy.address.is_some()
    }

    /// Only warns, because a file that RocketMQ's broker and proxy have shared may have these keys with any value.
    pub(super) fn check_access_port(&self, report: &mut Report<'_>) {
        let mut listeners = self.listeners().into_iter();
        if let Some((key, _)) = listeners.find(|(_, own)| Some(own.port()) == self.proxy.port()) {
            let text = format!("{PORT_KEY} has no effect: it is the port of {key} too");
            report.warn(PORT_KEY, text);
        }
        let Some(given) = &self.proxy.address else {
            return;
        };
        if self.proxy.port().is_none() {
            let text = format!("{ADDRESS_KEY} has no effect without {PORT_KEY}");
            report.warn(ADDRESS_KEY, text);
        } else if self.proxy.access_address().is_none() {
            let text = format!(
                "{ADDRESS_KEY} must be 'host' or 'host:port', not '{given}'; outside clients get the brokers' own addresses"
            );
            report.warn(ADDRESS_KEY, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_access_address_has_the_access_port_unless_it_names_another() {
        for (port, given, expected) in [
            (8080, "mq.example", Some("mq.example:8080")),
            (8080, "mq.example:30", Some("mq.example:30")),
            (8080, "2001:db8::7", Some("[2001:db8::7]:8080")),
            (8080, "[2001:db8::7]", Some("[2001:db8::7]:8080")),
            (8080, "[2001:db8::7]:30", Some("[2001:db8::7]:30")),
            (8080, "a:1;b:2", None),
            (8080, "http://mq.example", None),
            (0, "mq.example", None),
        ] {
            let text = format!("{PORT_KEY}={port}\n{ADDRESS_KEY}={given}");
            let (config, warnings) = BrokerConfig::parse(&text, "f").unwrap();
            assert_eq!(config.proxy.access_address().as_deref(), expected);
            assert_eq!(warnings.len(), usize::from(expected.is_none()), "{given}");
        }
    }
}

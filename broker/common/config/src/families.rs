//! Which IP families a port listens on.
//!
//! For Java, `0.0.0.0` covers IPv6 too. Here it does so only where an IPv6 address is advertised, because the firewalls of
//! other clusters may cover IPv4 only.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use raftmq_host::net::has_ipv6;

use super::BrokerConfig;

/// Returns the address to bind for a port that others reach at these `host:port`.
pub fn bind_address_for<'a>(
    given: IpAddr,
    advertised: impl IntoIterator<Item = &'a str>,
) -> IpAddr {
    let is_ipv6 = advertised.into_iter().any(|one| one.starts_with('['));
    // A machine without IPv6 may be behind a load balancer that has it.
    match given == Ipv4Addr::UNSPECIFIED && is_ipv6 && has_ipv6() {
        true => Ipv6Addr::UNSPECIFIED.into(),
        false => given,
    }
}

impl BrokerConfig {
    pub(super) fn bind_advertised_families(&mut self) {
        let (own, leader) = (self.addresses.broker(), self.addresses.leader());
        self.addresses.bind_address =
            bind_address_for(self.addresses.bind_address, [&*own, &*leader]);
        self.http_bind_address = bind_address_for(self.http_bind_address, [&*own]);
        let peer = self.raft.self_peer().map(|peer| &*peer.address);
        self.raft.bind_address = bind_address_for(self.raft.bind_address, peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ports_with_an_advertised_ipv6_address_listen_on_both_families() {
        let group = "enableDLegerCommitLog=true\ndLegerSelfId=n0\ndLegerPeers=n0-[::1]:40911";
        for (text, expected) in [
            ("brokerIP1=10.0.0.7", [false; 3]),
            ("brokerIP1=::1", [true; 3]),
            ("brokerIP1=::1\nbindAddress=0.0.0.0", [true; 3]),
            ("brokerIP1=::1\nbindAddress=10.0.0.7", [false; 3]),
            ("brokerIP1=::1\nbrokerIP2=10.0.0.7", [true, true, false]),
            ("leaderServiceAddress=[::1]:1", [true, false, false]),
            (group, [false, false, true]),
        ] {
            let config = BrokerConfig::parse(text, "f").unwrap().0;
            let clients = config.addresses.bind_address;
            let bound = [clients, config.http_bind_address, config.raft.bind_address];
            let expected = expected.map(|is_wanted| is_wanted && has_ipv6());
            assert_eq!(bound.map(|ip| ip.is_ipv6()), expected, "{text}");
        }
    }
}

//! The access port (`remotingListenPort`), at which a client needs no other address: it answers route lookups, and serves
//! both protocols. It takes the place of RocketMQ's proxy, but relays no frame to another broker name.

use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::atomic::{AtomicBool, Ordering},
};

use raftmq_config::name_servers;
use raftmq_peers::{broker::Broker, refusal::Refusal};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode};

/// An open access port.
#[derive(Debug)]
pub(super) struct AccessPort {
    bound: SocketAddr,
    /// Whether the last lookup has found broker names with the same address.
    has_conflict: AtomicBool,
}

impl AccessPort {
    pub(super) fn new(bound: SocketAddr) -> Self {
        Self {
            bound,
            has_conflict: AtomicBool::new(false),
        }
    }

    /// Returns the address that a client has connected to, if it has come over loopback. A tunnel such as `kubectl
    /// port-forward` ends there.
    fn loopback_address(&self, client: SocketAddr) -> Option<SocketAddr> {
        let (ip, bound) = (client.ip(), self.bound);
        // Service meshes bring clients from other machines with another loopback address.
        let is_local = ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST;
        is_local.then(|| match bound.ip().is_unspecified() {
            true => SocketAddr::new(ip, bound.port()),
            false => bound,
        })
    }

    /// Whether a client's routes lead only to this very broker, so that it cannot be sent to the leader.
    pub(super) fn is_only_way(&self, broker: &Broker, client: SocketAddr) -> bool {
        self.loopback_address(client).is_some() && broker.config().proxy.access_address().is_none()
    }

    /// Returns the address by which a client reaches this broker name, unless it is to use the ordinary ones.
    pub(super) fn address_for(&self, broker: &Broker, client: SocketAddr) -> Option<String> {
        let configured = broker.config().proxy.access_address();
        configured.or_else(|| Some(self.loopback_address(client)?.to_string()))
    }

    /// Whether a request is a lookup, which name servers answer for anybody. Only those may be passed on to them, since
    /// they take this broker for the sender.
    pub(super) fn is_lookup(command: &RemotingCommand) -> bool {
        let lookups = [
            RequestCode::GET_ROUTEINFO_BY_TOPIC,
            RequestCode::GET_BROKER_CLUSTER_INFO,
        ];
        lookups.contains(&RequestCode(command.code)) && !command.is_oneway()
    }

    /// Whether a request must reach every name server, of which the client of this port knows only one.
    pub(super) fn would_miss_name_servers(broker: &Broker, command: &RemotingCommand) -> bool {
        // Brokers have the route of a deleted topic removed everywhere by themselves.
        let changes = [
            RequestCode::PUT_KV_CONFIG,
            RequestCode::DELETE_KV_CONFIG,
            RequestCode::WIPE_WRITE_PERM_OF_BROKER,
            RequestCode::ADD_WRITE_PERM_OF_BROKER,
            RequestCode::UPDATE_NAMESRV_CONFIG,
        ];
        // The port passes them only to the embedded name server, which `namesrvAddr` need not name.
        changes.contains(&RequestCode(command.code))
            && broker.namesrv.is_some()
            && !broker.config().namesrv_addrs.is_empty()
    }

    pub(super) async fn look_up(
        &self,
        broker: &Broker,
        client: SocketAddr,
        lookup: &RemotingCommand,
    ) -> RemotingCommand {
        let (name, address) = (
            broker.config().broker_name.clone(),
            self.address_for(broker, client),
        );
        let Some(answer) = broker
            .routes
            .for_access_port(lookup, (&name, address.as_deref()))
            .await
        else {
            let text = match name_servers(&broker.config()).is_empty() {
                true => {
                    "this broker has no name server: give it namesrvAddr or embeddedNamesrvPort"
                }
                false => "no name server answers this broker",
            };
            return Refusal::new(ResponseCode::SYSTEM_ERROR, text).response(lookup);
        };
        let has_conflict = !answer.conflicting.is_empty();
        if answer.response.code == ResponseCode::SUCCESS.0
            && !self.has_conflict.swap(has_conflict, Ordering::Relaxed)
            && has_conflict
        {
            tracing::warn!(
                broker_names = answer.conflicting.join(", "),
                "broker names have the same remotingAccessAddr, so clients get their ordinary addresses; give each a port of its own"
            );
        }
        answer.response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_on_this_machine_gets_the_address_of_its_socket() {
        for (bound, client, expected) in [
            ("0.0.0.0:80", "127.0.0.1:5", "127.0.0.1:80"),
            ("[::]:80", "127.0.0.1:5", "127.0.0.1:80"),
            ("[::]:80", "[::1]:5", "[::1]:80"),
            ("127.0.0.2:80", "127.0.0.1:5", "127.0.0.2:80"),
            ("0.0.0.0:80", "127.0.0.6:5", "none"),
            ("0.0.0.0:80", "10.0.0.7:5", "none"),
        ] {
            let port = AccessPort::new(bound.parse().unwrap());
            assert_eq!(
                port.loopback_address(client.parse().unwrap()),
                expected.parse().ok()
            );
        }
    }
}

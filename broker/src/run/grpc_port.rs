//! Binds the gRPC port. Brokers that ran before there was one, also several on a machine, must keep starting.

use std::{net::SocketAddr, sync::Arc};

use raftmq_config::{BrokerConfig, GRPC_PORT_DEFAULT};
use raftmq_host::net::{Listener, Net};

use super::{RunError, ports::bind};

const KEY: &str = "grpcServerPort";

/// The port while the broker starts.
pub(super) enum GrpcPort {
    Off,
    /// It was free, and stays closed until the broker serves, so that clients try their next address.
    Named(SocketAddr),
    /// It is kept, because any other broker might take it.
    Default(Box<dyn Listener>),
}

impl GrpcPort {
    /// Without the key, only the default is tried: the ports after it may be those that other brokers name.
    pub(super) async fn claim(config: &BrokerConfig, net: &Arc<dyn Net>) -> Result<Self, RunError> {
        let address = SocketAddr::new(
            config.addresses.bind_address,
            config.grpc_port.unwrap_or(GRPC_PORT_DEFAULT),
        );
        let further = config.further_ports().into_iter().map(|port| port.number);
        let is_own = config
            .own_ports()
            .chain(further)
            .any(|own| own == GRPC_PORT_DEFAULT);
        let reason = match config.grpc_port {
            Some(0) => return Ok(Self::Off),
            Some(_) => return bind(net, address, KEY).await.map(|_| Self::Named(address)),
            None if is_own => "another key names this port".to_owned(),
            None => match net.bind(address).await {
                Ok(listener) => return Ok(Self::Default(listener)),
                Err(error) => error.to_string(),
            },
        };
        tracing::warn!(%address, reason, "this broker has no port for gRPC clients: set {KEY} to a free port, or to 0");
        Ok(Self::Off)
    }

    /// Returns the `host:port` for clients; empty if there is none.
    pub(super) fn address(&self, config: &BrokerConfig) -> String {
        match self {
            Self::Off => String::new(),
            Self::Named(address) => config.addresses.with_port(address.port()),
            Self::Default(_) => config.addresses.with_port(GRPC_PORT_DEFAULT),
        }
    }

    pub(super) async fn open(
        self,
        net: &Arc<dyn Net>,
    ) -> Result<Option<Box<dyn Listener>>, RunError> {
        match self {
            Self::Off => Ok(None),
            Self::Named(address) => bind(net, address, KEY).await.map(Some),
            Self::Default(listener) => Ok(Some(listener)),
        }
    }
}

#[cfg(test)]
mod tests {
    use raftmq_host::net::memory::MemoryNet;

    use super::*;

    async fn claim(text: &str, net: &Arc<dyn Net>) -> Result<GrpcPort, RunError> {
        GrpcPort::claim(&BrokerConfig::parse(text, "f").unwrap().0, net).await
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_port_that_is_named_can_fail_a_start() {
        let net: Arc<dyn Net> = Arc::new(MemoryNet::default());
        for text in [
            "grpcServerPort=0",
            "embeddedNamesrvPort=8081",
            "externalListeners=out:8081",
        ] {
            assert!(
                matches!(claim(text, &net).await, Ok(GrpcPort::Off)),
                "{text}"
            );
        }
        let first = claim("", &net).await;
        assert!(matches!(first, Ok(GrpcPort::Default(_))));
        assert!(matches!(claim("", &net).await, Ok(GrpcPort::Off)));
        let refused = claim("grpcServerPort=8081", &net).await.err().unwrap();
        assert_eq!(
            refused.to_string(),
            "listen on 0.0.0.0:8081 (grpcServerPort): address in use"
        );
    }
}

//! Where a broker listens, registers and keeps its files.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
};

use raftmq_config::BrokerConfig;

/// Default of `httpPort`.
pub(crate) const HTTP_PORT_DEFAULT: u16 = 5557;
/// Number of ports tried, from the default one on.
pub(crate) const HTTP_PORT_TRIES: u16 = 16;

/// Returns the name servers to register with: the configured ones, or else the embedded one.
pub(crate) fn name_servers(config: &BrokerConfig) -> Vec<String> {
    let mut addresses = config.namesrv_addrs.clone();
    if let Some(port) = config.namesrv_port
        && addresses.is_empty()
    {
        let host = match config.addresses.bind_address {
            IpAddr::V4(any) if any.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(any) if any.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
            // It listens at this address only.
            only => only,
        };
        addresses.push(SocketAddr::new(host, port).to_string());
    }
    addresses
}

/// Returns the folder of the checkpoints.
pub(crate) fn checkpoint_folder(root: &Path) -> PathBuf {
    root.join("checkpoint")
}

/// Returns the folder of the consume queue.
pub(crate) fn index_folder(root: &Path) -> PathBuf {
    root.join("consumequeue")
}

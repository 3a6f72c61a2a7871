//! Name servers of another installation, such as RocketMQ's, with which a broker registers besides its own.

use super::{Report, peers::is_host_port};

/// The keys whose names start with `extraNamesrv` (own keys).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExtraNamesrv {
    /// `extraNamesrvAddr`: `host:port` each. They are called without TLS, and get no signature that they could replay.
    pub addresses: Vec<String>,
    /// `extraNamesrvClusterName`: the cluster that the broker belongs to there; by default its own.
    pub cluster_name: Option<String>,
    /// `extraNamesrvListener`: the external listener whose addresses they get.
    pub listener: Option<String>,
}

impl ExtraNamesrv {
    pub(super) fn check(&self, own: &[String], report: &mut Report<'_>) {
        for address in &self.addresses {
            if !is_host_port(address) {
                let text = format!("extraNamesrvAddr must be 'host:port;...', not '{address}'");
                report.problem("extraNamesrvAddr", text);
            } else if own.contains(address) {
                let text =
                    format!("{address} must not be in both namesrvAddr and extraNamesrvAddr");
                report.problem("extraNamesrvAddr", text);
            }
        }
    }
}

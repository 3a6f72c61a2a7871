//! Checks the ports that a broker needs to start.

use std::io::{self, ErrorKind};

use raftmq_config::BrokerConfig;
use raftmq_host::net::{Net, TcpNet, is_taken_by_connection};

use super::{finding::Finding, machine};

const CHECK: &str = "port";
/// Process name of a broker.
const PROGRAM: &str = "raftmq";

/// Tries to listen on each port briefly.
pub(super) async fn look(config: &BrokerConfig) -> Vec<Finding> {
    let holder = machine::holder_of(config.addresses.listen_port);
    if let Some(holder) = holder.filter(|holder| holder.name == PROGRAM) {
        let pid = holder.pid;
        let finding = format!(
            "a broker, process {pid}, listens on listenPort but does not report its status: it is starting, is \
            repairing its log, has no HTTP port, or is a different broker"
        );
        let change = "check its log; if it is a different broker, use another port";
        return vec![Finding::warning(CHECK, finding, change)];
    }
    let mut findings = Vec::new();
    for (key, address) in config.listeners() {
        let what = format!("{key} {address}");
        findings.push(match TcpNet.bind(address).await {
            Ok(_) => Finding::ok(CHECK, format_args!("{what} is free")),
            Err(error) => {
                let holder = machine::holder_of(address.port());
                judge(
                    &what,
                    &error,
                    holder.map(|holder| (holder.pid, holder.name)),
                )
            }
        });
    }
    findings
}

/// Explains why a port cannot be opened.
fn judge(what: &str, error: &io::Error, holder: Option<(u32, String)>) -> Finding {
    match (error.kind(), holder) {
        _ if is_taken_by_connection(error) => Finding::problem(
            CHECK,
            format_args!(
                "{what} is the local port of an outgoing connection, or was within the last minute: the broker does not start"
            ),
            "try again later, and add the port to the sysctl net.ipv4.ip_local_reserved_ports",
        ),
        (ErrorKind::AddrInUse, Some((pid, name))) => Finding::problem(
            CHECK,
            format_args!("{what} is taken by {name}, process {pid}: the broker does not start"),
            "end that process, or use another port",
        ),
        (ErrorKind::AddrInUse, None) => Finding::problem(
            CHECK,
            format_args!("{what} is taken by a process of another user: the broker does not start"),
            "use another port; `ss -ltnp` shows the process to root",
        ),
        (ErrorKind::AddrNotAvailable, _) => Finding::problem(
            CHECK,
            format_args!("{what} is not an address of this machine"),
            "set its bind address to one of this machine, or to 0.0.0.0 for all of them",
        ),
        _ => Finding::problem(
            CHECK,
            format_args!("{what} cannot be opened: {error}"),
            "use a port from 1024 on, or give the user the right to open it",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::finding::Level;

    #[tokio::test]
    async fn a_taken_port_is_told_with_who_has_it() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let text = format!("listenPort={port}\nbindAddress=127.0.0.1\nraftPort=1\nhttpPort=0");
        let (config, _) = BrokerConfig::parse(&text, "f").unwrap();
        let findings = look(&config).await;
        assert_eq!(findings[0].level, Level::Problem);
        let process = format!("process {}:", std::process::id());
        assert!(findings[0].finding.contains(&process), "{}", findings[0]);
    }

    #[test]
    fn an_address_of_another_machine_is_a_problem() {
        let found = judge("listenPort x", &ErrorKind::AddrNotAvailable.into(), None);
        assert!(found.finding.ends_with("is not an address of this machine"));
    }
}

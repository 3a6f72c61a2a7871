//! Checks the broker's machine through `/proc`: process limits, memory, and which process has a port.

use std::{fs, path::Path};

use raftmq_config::BrokerConfig;
use raftmq_host::{
    budget,
    limits::CONNECTIONS_MAX,
    process::{memory_bytes, memory_bytes_of},
    usage::files_for_clients,
};

use super::finding::Finding;

/// Limit of open files below which an ordinary cluster runs out of them.
const FILES_MIN: u64 = 4096;
/// Memory that a broker needs besides what is configured. Unit: bytes.
const MEMORY_AT_REST_BYTES: u64 = 64 << 20;

/// A process that listens on a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) pid: u32,
    /// Its name, as shown by `ps`.
    pub(super) name: String,
}

fn read(path: &str) -> Option<String> {
    fs::read_to_string(path).ok()
}

/// Checks how many files a process may open. If the broker does not run, this process stands in for
/// it: both raise their soft limit to the hard one.
pub(super) fn open_files(pid: Option<u32>) -> Finding {
    let process = pid.map_or("self".to_owned(), |pid| pid.to_string());
    let limits = read(&format!("/proc/{process}/limits")).unwrap_or_default();
    judge_open_files(soft_limit(&limits))
}

/// Returns the soft limit from the text of `/proc/PID/limits`.
fn soft_limit(limits: &str) -> Option<u64> {
    let row = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"))?;
    // "unlimited" does not parse.
    Some(row.split_whitespace().next()?.parse().unwrap_or(u64::MAX))
}

fn judge_open_files(limit: Option<u64>) -> Finding {
    const CHECK: &str = "open files";
    let Some(limit) = limit else {
        return Finding::ok(CHECK, "the limit is unknown");
    };
    let clients = files_for_clients(limit).min(CONNECTIONS_MAX as u64);
    let finding = format!("at most {limit}, enough for {clients} client connections");
    if limit >= FILES_MIN {
        return Finding::ok(CHECK, finding);
    }
    Finding::warning(
        CHECK,
        format_args!("{finding}; further ones are refused"),
        "raise the hard limit, such as with LimitNOFILE=65536 in the systemd service of the broker",
    )
}

/// Checks whether the broker may use enough memory for its configuration.
pub(super) fn memory(pid: Option<u32>, config: &BrokerConfig) -> Finding {
    let limit = pid.map_or_else(memory_bytes, memory_bytes_of);
    let clients = config.memory_budget_bytes;
    let clients = clients.unwrap_or_else(|| budget::default_bytes(limit));
    judge_memory(limit, clients, config.log.tail_bytes)
}

fn judge_memory(limit: u64, clients: u64, tail: u64) -> Finding {
    const CHECK: &str = "memory";
    let needed = clients
        .saturating_add(tail)
        .saturating_add(MEMORY_AT_REST_BYTES);
    let finding = format!(
        "the broker may use {} MiB, and may need {} MiB",
        limit >> 20,
        needed >> 20
    );
    if needed <= limit {
        return Finding::ok(CHECK, finding);
    }
    Finding::problem(
        CHECK,
        format_args!("{finding}: the system may kill it under load"),
        "raise the memory limit, or lower memoryBudgetBytes or commitLogTailBytes",
    )
}

/// Whether any process of this machine listens on a port.
pub(super) fn is_taken(port: u16) -> bool {
    !sockets_at(port).is_empty()
}

/// Returns the process that listens on a port of this machine; `None` if there is none, or this
/// user may not inspect it.
pub(super) fn holder_of(port: u16) -> Option<Holder> {
    let sockets = sockets_at(port);
    if sockets.is_empty() {
        return None;
    }
    let processes = fs::read_dir("/proc").ok()?.flatten();
    let mut pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let pid = pids.find(|pid| {
        let files = fs::read_dir(format!("/proc/{pid}/fd"));
        let mut links = files.into_iter().flatten().flatten();
        links.any(|file| {
            let link = fs::read_link(file.path()).unwrap_or_default();
            sockets.iter().any(|socket| link == Path::new(socket))
        })
    })?;
    let name = read(&format!("/proc/{pid}/comm")).unwrap_or_default();
    Some(Holder {
        pid,
        name: name.trim().to_owned(),
    })
}

/// Returns the sockets that listen on a port, as named by links in `/proc/PID/fd`.
fn sockets_at(port: u16) -> Vec<String> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"];
    let tables = tables.iter().filter_map(|table| read(table));
    let inodes = tables.flat_map(|table| listening(&table, port));
    inodes.map(|inode| format!("socket:[{inode}]")).collect()
}

/// Returns the inodes of the sockets that listen on a port, from the text of `/proc/net/tcp`.
fn listening(table: &str, port: u16) -> Vec<String> {
    const LISTENS: &str = "0A";
    let rows = table.lines().skip(1).map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        fields
    });
    let rows = rows.filter(|fields| {
        let address = fields.get(1).and_then(|address| address.rsplit_once(':'));
        let of_port = address.and_then(|(_, port)| u16::from_str_radix(port, 16).ok());
        of_port == Some(port) && fields.get(3) == Some(&LISTENS)
    });
    rows.filter_map(|fields| fields.get(9).map(|inode| (*inode).to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::finding::Level;

    #[test]
    fn few_open_files_are_warned_of() {
        let text = "Limit  Soft Limit  Hard Limit  Units\nMax open files   1024   4096   files\n";
        let low = judge_open_files(soft_limit(text));
        assert_eq!(low.level, Level::Warning);
        assert!(
            low.finding.contains("768 client connections"),
            "{}",
            low.finding
        );
        let unlimited = text.replace("1024", "unlimited");
        for limit in [soft_limit(&unlimited), Some(65_536), None] {
            assert_eq!(judge_open_files(limit).level, Level::Ok);
        }
    }

    #[test]
    fn a_memory_limit_below_the_configured_needs_is_a_problem() {
        let judge = |limit: u64| judge_memory(limit << 20, 64 << 20, 32 << 20).level;
        assert_eq!(judge(128), Level::Problem);
        assert_eq!(judge(256), Level::Ok);
    }

    #[test]
    fn a_port_is_told_with_the_process_that_has_it() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
             0: 0100007F:2A9F 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4711 1\n\
             1: 0100007F:2A9F 0100007F:1234 01 00000000:00000000 00:00000000 00000000     0        0 4712 1\n";
        assert_eq!(listening(table, 10_911), ["4711"]);
        assert!(listening(table, 10_912).is_empty());
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let holder = holder_of(listener.local_addr().unwrap().port()).unwrap();
        assert_eq!(holder.pid, std::process::id());
    }
}

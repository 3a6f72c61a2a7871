//! Resources that the process uses, as counted by the kernel, and its limit of open files.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Open files reserved for everything but clients: segments and indexes, checkpoints, other
/// members, the HTTP port. A broker that cannot create a segment ends.
const FILES_KEPT: u64 = 1024;
/// The reserve is at most the limit divided by this.
const FILES_KEPT_PART: u64 = 4;

/// Ticks per second of the times in `/proc`, whatever the kernel uses internally.
const TICKS_PER_SECOND: f64 = 100.0;

/// Resources that the process uses.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Usage {
    /// Processor time since its start. Unit: s.
    pub cpu_seconds: f64,
    /// Memory in RAM. Unit: bytes.
    pub resident_bytes: u64,
    /// Time of its start. Unit: s since 1970.
    pub start_time_seconds: f64,
    /// Open files and connections.
    pub open_fds: u64,
    /// Limit of open files and connections.
    pub max_fds: u64,
}

/// Opens the kernel's tables of TCP sockets; `None` on a system that has none.
pub(crate) fn tcp_tables() -> Option<impl Iterator<Item = fs::File>> {
    let ipv4 = fs::File::open("/proc/net/tcp").ok()?;
    // A kernel without IPv6 has no such table.
    Some(std::iter::once(ipv4).chain(fs::File::open("/proc/net/tcp6").ok()))
}

/// Raises the limit of open files and connections to the hard limit, as a JVM does: services and
/// shells often start with a soft limit of 1024.
pub fn raise_open_files() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    // If this is refused the soft limit stays; `raftmq doctor` and the metrics show the one in effect.
    let _ = setrlimit(Resource::Nofile, raised);
}

/// Returns how many files may be open while clients may still connect, for a limit of `limit`.
#[must_use]
pub fn files_for_clients(limit: u64) -> u64 {
    limit - FILES_KEPT.min(limit / FILES_KEPT_PART)
}

/// Returns the limit of open files and connections.
pub(crate) fn open_files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Returns whether few enough files are open for another client to connect.
#[must_use]
pub(crate) fn has_files_for_clients() -> bool {
    // The system gives a new file the lowest free number.
    let Ok(next) = io::stdin().as_fd().try_clone_to_owned() else {
        return false;
    };
    let limit = open_files_max();
    u64::try_from(next.as_raw_fd()).is_ok_and(|number| number < files_for_clients(limit))
}

/// Returns what this process uses, or `None` where there is no `/proc`.
pub fn of_this_process() -> Option<Usage> {
    let read = |path| fs::read_to_string(path).ok();
    let open = fs::read_dir("/proc/self/fd").ok()?.count();
    Some(Usage {
        // Without the descriptor that reads the folder.
        open_fds: (open as u64).saturating_sub(1),
        ..usage_of(read)?
    })
}

/// Returns the same without the open files, with `read` to read files.
fn usage_of(read: impl Fn(&'static str) -> Option<String>) -> Option<Usage> {
    let stat = read("/proc/self/stat")?;
    // The program name is in brackets and may contain anything; the state follows it.
    let (_, fields) = stat.rsplit_once(") ")?;
    let fields: Vec<&str> = fields.split(' ').collect();
    // proc(5) counts fields from 1, and the state is the third.
    let ticks = |number: usize| fields.get(number - 3)?.parse::<f64>().ok();
    let (user, system, started) = (ticks(14)?, ticks(15)?, ticks(22)?);
    let booted: f64 = value(&read("/proc/stat")?, "btime ")?.parse().ok()?;
    let resident_kib: u64 = value(&read("/proc/self/status")?, "VmRSS:")?.parse().ok()?;
    let most = value(&read("/proc/self/limits")?, "Max open files")?;
    Some(Usage {
        cpu_seconds: (user + system) / TICKS_PER_SECOND,
        resident_bytes: resident_kib.saturating_mul(1024),
        start_time_seconds: booted + started / TICKS_PER_SECOND,
        open_fds: 0,
        max_fds: most.parse().unwrap_or(u64::MAX),
    })
}

/// Returns the first word after `name` at the start of a line.
fn value(text: &str, name: &str) -> Option<String> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_what_the_kernel_writes() {
        let read = |path| {
            let text = match path {
                "/proc/self/stat" => {
                    "7 (a) b) S 1 7 7 0 -1 4194560 900 0 0 0 250 50 0 0 20 0 9 0 12345 999 88 1"
                }
                "/proc/stat" => "cpu 1 2 3\nbtime 1700000000\nprocesses 5\n",
                "/proc/self/status" => "Name:\ta) b\nVmRSS:\t    2048 kB\n",
                _ => "Limit  Soft Limit  Hard Limit  Units\nMax open files   1024   4096   files\n",
            };
            Some(text.to_owned())
        };
        let usage = usage_of(read).unwrap();
        let expected = Usage {
            cpu_seconds: 3.0,
            resident_bytes: 2 << 20,
            start_time_seconds: 1_700_000_123.45,
            open_fds: 0,
            max_fds: 1024,
        };
        assert_eq!(usage, expected);
    }

    #[test]
    fn clients_leave_a_part_of_the_files() {
        let left = [0, 100, 1024, 65_536].map(|limit| limit - files_for_clients(limit));
        assert_eq!(left, [0, 25, 256, FILES_KEPT]);
    }

    #[test]
    fn this_process_uses_something() {
        let usage = of_this_process().unwrap();
        assert!(usage.resident_bytes > 0 && usage.open_fds > 0 && usage.open_fds < usage.max_fds);
    }

    #[test]
    fn the_soft_limit_of_open_files_becomes_the_hard_one() {
        let maximum = getrlimit(Resource::Nofile).maximum;
        let lower = Rlimit {
            current: Some(maximum.map_or(4096, |most| most - 1)),
            maximum,
        };
        setrlimit(Resource::Nofile, lower).unwrap();
        raise_open_files();
        assert_eq!(getrlimit(Resource::Nofile).current, maximum);
    }
}

//! Metrics of the process, under the names common to all Prometheus exporters.

use super::text::{Family, Kind};

/// Resources that the process uses.
#[derive(Debug, Clone, Copy, Default)]
pub struct ProcessReading {
    /// Processor time since its start. Unit: s.
    pub cpu_seconds: f64,
    /// Memory in RAM. Unit: bytes.
    pub resident_bytes: u64,
    /// When it was started. Unit: s since 1970.
    pub start_time_seconds: f64,
    /// Open files and connections.
    pub open_fds: u64,
    /// Maximum number of open files and connections.
    pub max_fds: u64,
}

pub(super) const FAMILIES: [Family; 5] = [
    Family {
        name: "process_cpu_seconds_total",
        kind: Kind::Counter,
        help: "CPU time used by the process.",
    },
    Family {
        name: "process_resident_memory_bytes",
        kind: Kind::Gauge,
        help: "Resident memory of the process.",
    },
    Family {
        name: "process_start_time_seconds",
        kind: Kind::Gauge,
        help: "Start time of the process, in seconds since 1970.",
    },
    Family {
        name: "process_open_fds",
        kind: Kind::Gauge,
        help: "Open files and connections.",
    },
    Family {
        name: "process_max_fds",
        kind: Kind::Gauge,
        help: "Maximum number of open files and connections.",
    },
];

impl ProcessReading {
    /// The reading in the Prometheus text format.
    pub fn text(&self) -> String {
        let values = [
            self.cpu_seconds,
            self.resident_bytes as f64,
            self.start_time_seconds,
            self.open_fds as f64,
            self.max_fds as f64,
        ];
        let mut text = String::new();
        for (family, value) in FAMILIES.iter().zip(values) {
            family.begin(&mut text);
            family.sample(&mut text, "", value);
        }
        text
    }
}

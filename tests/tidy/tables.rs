//! Which crate may name what, and a rule for these tables themselves: every path in them exists. A row for a folder
//! that has moved would check nothing.

use std::collections::BTreeSet;

use crate::source::SourceFile;

/// Each of our crates, with those of our crates that it may use.
pub(crate) const CRATES: [(&str, &[&str]); 39] = [
    ("broker/common/allocator", &[]),
    ("broker/common/filter", &[]),
    ("broker/common/text", &[]),
    ("broker/protocols/remoting", &[]),
    ("broker/common/auth", &["raftmq-remoting", "raftmq-text"]),
    ("broker/storage/state", &["raftmq-remoting"]),
    ("broker/storage/store", &[]),
    ("broker/protocols/api", &[]),
    ("broker/protocols/proto", &[]),
    ("broker/common/host", &["raftmq-remoting", "raftmq-store"]),
    (
        "broker/common/config",
        &["raftmq-auth", "raftmq-host", "raftmq-text"],
    ),
    ("broker/common/telemetry", &[]),
    (
        "broker/frontends/namesrv",
        &[
            "raftmq-auth",
            "raftmq-config",
            "raftmq-host",
            "raftmq-remoting",
            "raftmq-telemetry",
            "raftmq-text",
            "raftmq-tls",
        ],
    ),
    (
        "broker/common/client",
        &[
            "raftmq-auth",
            "raftmq-host",
            "raftmq-remoting",
            "raftmq-telemetry",
            "raftmq-tls",
        ],
    ),
    (
        "broker/commands/bench",
        &[
            "raftmq-auth",
            "raftmq-cli",
            "raftmq-client",
            "raftmq-host",
            "raftmq-proto",
            "raftmq-remoting",
        ],
    ),
    (
        "broker/commands/cli",
        &[
            "raftmq-auth",
            "raftmq-client",
            "raftmq-host",
            "raftmq-remoting",
            "raftmq-telemetry",
            "raftmq-text",
            "raftmq-tls",
        ],
    ),
    (
        "broker/replication/replica",
        &[
            "raftmq-config",
            "raftmq-host",
            "raftmq-remoting",
            "raftmq-state",
            "raftmq-store",
            "raftmq-telemetry",
        ],
    ),
    (
        "broker/replication/archive",
        &[
            "raftmq-config",
            "raftmq-host",
            "raftmq-replica",
            "raftmq-state",
            "raftmq-store",
            "raftmq-telemetry",
        ],
    ),
    (
        "broker/replication/import",
        &[
            "raftmq-remoting",
            "raftmq-replica",
            "raftmq-state",
            "raftmq-store",
            "raftmq-text",
        ],
    ),
    (
        "broker/services/node",
        &[
            "raftmq-archive",
            "raftmq-auth",
            "raftmq-config",
            "raftmq-host",
            "raftmq-remoting",
            "raftmq-replica",
            "raftmq-state",
            "raftmq-store",
            "raftmq-telemetry",
        ],
    ),
    (
        "broker/services/groups",
        &[
            "raftmq-auth",
            "raftmq-filter",
            "raftmq-host",
            "raftmq-node",
            "raftmq-remoting",
            "raftmq-replica",
            "raftmq-state",
            "raftmq-store",
        ],
    ),
    (
        "broker/services/produce",
        &[
            "raftmq-config",
            "raftmq-groups",
            "raftmq-host",
            "raftmq-node",
            "raftmq-remoting",
            "raftmq-replica",
            "raftmq-state",
            "raftmq-store",
        ],
    ),
    (
        "broker/services/consume",
        &[
            "raftmq-config",
            "raftmq-filter",
            "raftmq-groups",
            "raftmq-host",
            "raftmq-node",
            "raftmq-produce",
            "raftmq-remoting",
            "raftmq-replica",
            "raftmq-state",
            "raftmq-store",
            "raftmq-telemetry",
        ],
    ),
    (
        "broker/services/maintenance",
        &[
            "raftmq-archive",
            "raftmq-config",
            "raftmq-groups",
            "raftmq-host",
            "raftmq-node",
            "raftmq-produce",
            "raftmq-remoting",
            "raftmq-replica",
            "raftmq-state",
            "raftmq-store",
            "raftmq-telemetry",
        ],
    ),
    (
        "broker/services/catalog",
        &[
            "raftmq-auth",
            "raftmq-config",
            "raftmq-groups",
            "raftmq-host",
            "raftmq-maintenance",
            "raftmq-node",
            "raftmq-produce",
            "raftmq-remoting",
            "raftmq-replica",
            "raftmq-state",
            "raftmq-telemetry",
        ],
    ),
    (
        "broker/services/monitoring",
        &[
            "raftmq-catalog",
            "raftmq-groups",
            "raftmq-host",
            "raftmq-maintenance",
            "raftmq-node",
            "raftmq-produce",
            "raftmq-remoting",
            "raftmq-replica",
            "raftmq-state",
            "raftmq-store",
            "raftmq-telemetry",
        ],
    ),
    (
        "broker/services/assembly",
        &[
            "raftmq-catalog",
            "raftmq-consume",
            "raftmq-groups",
            "raftmq-host",
            "raftmq-maintenance",
            "raftmq-monitoring",
            "raftmq-node",
            "raftmq-produce",
            "raftmq-replica",
            "raftmq-store",
        ],
    ),
    (
        "broker/frontends/console",
        &[
            "raftmq-auth",
            "raftmq-catalog",
            "raftmq-client",
            "raftmq-config",
            "raftmq-consume",
            "raftmq-host",
            "raftmq-maintenance",
            "raftmq-monitoring",
            "raftmq-node",
            "raftmq-peers",
            "raftmq-remoting",
            "raftmq-remoting-clients",
            "raftmq-replica",
            "raftmq-state",
            "raftmq-store",
            "raftmq-telemetry",
            "raftmq-tls",
        ],
    ),
    (
        "broker/frontends/peers",
        &[
            "raftmq-assembly",
            "raftmq-auth",
            "raftmq-catalog",
            "raftmq-config",
            "raftmq-consume",
            "raftmq-groups",
            "raftmq-host",
            "raftmq-maintenance",
            "raftmq-monitoring",
            "raftmq-namesrv",
            "raftmq-node",
            "raftmq-produce",
            "raftmq-remoting",
            "raftmq-replica",
            "raftmq-telemetry",
            "raftmq-tls",
        ],
    ),
    (
        "broker/frontends/remoting-admin",
        &[
            "raftmq-auth",
            "raftmq-catalog",
            "raftmq-config",
            "raftmq-consume",
            "raftmq-groups",
            "raftmq-host",
            "raftmq-maintenance",
            "raftmq-monitoring",
            "raftmq-node",
            "raftmq-peers",
            "raftmq-produce",
            "raftmq-remoting",
            "raftmq-telemetry",
        ],
    ),
    (
        "broker/frontends/remoting-clients",
        &[
            "raftmq-auth",
            "raftmq-config",
            "raftmq-consume",
            "raftmq-groups",
            "raftmq-host",
            "raftmq-monitoring",
            "raftmq-namesrv",
            "raftmq-node",
            "raftmq-peers",
            "raftmq-produce",
            "raftmq-remoting",
            "raftmq-remoting-admin",
            "raftmq-replica",
            "raftmq-tls",
        ],
    ),
    (
        "broker/frontends/http",
        &[
            "raftmq-api",
            "raftmq-auth",
            "raftmq-catalog",
            "raftmq-config",
            "raftmq-console",
            "raftmq-groups",
            "raftmq-host",
            "raftmq-import",
            "raftmq-maintenance",
            "raftmq-monitoring",
            "raftmq-node",
            "raftmq-peers",
            "raftmq-remoting",
            "raftmq-remoting-clients",
            "raftmq-replica",
            "raftmq-store",
            "raftmq-telemetry",
            "raftmq-tls",
        ],
    ),
    (
        "broker/frontends/grpc",
        &[
            "raftmq-auth",
            "raftmq-config",
            "raftmq-consume",
            "raftmq-groups",
            "raftmq-host",
            "raftmq-node",
            "raftmq-peers",
            "raftmq-produce",
            "raftmq-proto",
            "raftmq-remoting",
            "raftmq-replica",
            "raftmq-state",
            "raftmq-tls",
        ],
    ),
    (
        "broker/commands/tools",
        &[
            "raftmq-api",
            "raftmq-archive",
            "raftmq-auth",
            "raftmq-cli",
            "raftmq-client",
            "raftmq-config",
            "raftmq-host",
            "raftmq-import",
            "raftmq-remoting",
            "raftmq-replica",
            "raftmq-state",
            "raftmq-store",
            "raftmq-telemetry",
            "raftmq-text",
            "raftmq-tls",
        ],
    ),
    (
        "broker/common/tls",
        &[
            "raftmq-auth",
            "raftmq-config",
            "raftmq-host",
            "raftmq-telemetry",
            "raftmq-text",
        ],
    ),
    (
        "operator",
        &["raftmq-api", "raftmq-telemetry", "raftmq-text"],
    ),
    (
        "broker",
        &[
            "raftmq-allocator",
            "raftmq-api",
            "raftmq-archive",
            "raftmq-bench",
            "raftmq-catalog",
            "raftmq-cli",
            "raftmq-client",
            "raftmq-config",
            "raftmq-console",
            "raftmq-grpc",
            "raftmq-host",
            "raftmq-http",
            "raftmq-import",
            "raftmq-maintenance",
            "raftmq-namesrv",
            "raftmq-node",
            "raftmq-peers",
            "raftmq-remoting",
            "raftmq-remoting-clients",
            "raftmq-replica",
            "raftmq-state",
            "raftmq-store",
            "raftmq-telemetry",
            "raftmq-text",
            "raftmq-tls",
            "raftmq-tools",
        ],
    ),
    (
        "tests",
        &[
            "raftmq",
            "raftmq-archive",
            "raftmq-auth",
            "raftmq-client",
            "raftmq-config",
            "raftmq-filter",
            "raftmq-grpc",
            "raftmq-host",
            "raftmq-http",
            "raftmq-maintenance",
            "raftmq-namesrv",
            "raftmq-proto",
            "raftmq-remoting",
            "raftmq-remoting-clients",
            "raftmq-replica",
            "raftmq-simulated-disk",
            "raftmq-state",
            "raftmq-store",
            "raftmq-telemetry",
            "raftmq-tls",
        ],
    ),
    ("tests/sim", &["raftmq-store"]),
];

/// The folders of the broker's crates, from the lowest layer up.
const LAYERS: [&str; 7] = [
    "protocols",
    "storage",
    "common",
    "replication",
    "services",
    "frontends",
    "commands",
];

/// Synchronous crates, which know no network, consensus or cluster.
pub(crate) const SYNCHRONOUS: [&str; 5] = [
    "broker/common/auth/",
    "broker/common/filter/",
    "broker/protocols/remoting/",
    "broker/storage/state/",
    "broker/storage/store/",
];

/// Words that must not occur in files below these folders, including tests and manifests.
pub(crate) const BANNED_WORDS: [(&[&str], &[&str], &str); 6] = [
    (
        &["broker/services/"],
        &[
            "RemotingCommand",
            "RequestCode",
            "ResponseCode",
            "ExtFields",
            "Connection",
            "tonic",
            "axum",
        ],
        "services know no frames, response codes or connections",
    ),
    (
        &[
            "broker/frontends/remoting-admin/",
            "broker/frontends/remoting-clients/src/handler/",
        ],
        &["machine", "proposer", "cold_reads", "consensus"],
        "a handler decodes, calls a service and encodes: data is reached only through an authorized operation",
    ),
    (
        &SYNCHRONOUS,
        &["tokio", "openraft", "tonic", "kube", "axum"],
        "this crate is synchronous and knows no network, consensus or cluster",
    ),
    (
        &["broker/storage/state/"],
        &["rand", "fastrand", "getrandom", "uuid"],
        "the state machine is a function of its log: no randomness",
    ),
    (
        &[
            "operator/src/build/",
            "operator/src/drift.rs",
            "operator/src/endpoints/decide.rs",
            "operator/src/kubectl/advice.rs",
            "operator/src/kubectl/choice.rs",
            "operator/src/kubectl/page.rs",
            "operator/src/kubectl/report.rs",
            "operator/src/plan/",
            "operator/src/validate.rs",
            "operator/src/validate/",
        ],
        &[
            "tokio",
            "tonic",
            "async",
            "await",
            "Client",
            "Instant",
            "SystemTime",
            "rand",
        ],
        "this step of the operator is pure: it waits for nothing, calls nobody and reads no clock",
    ),
    (
        &["operator/"],
        &[
            "openraft",
            "raftmq_remoting",
            "raftmq_state",
            "raftmq_store",
            "commitlog",
        ],
        "the operator knows brokers by their admin service alone, never by their files or log",
    ),
];

/// A name that only a few files may use, so that a simulation can replace what it stands for. These are whole crates and
/// modules, which clippy cannot forbid; single types are forbidden in the files `.clippy.toml`.
pub(crate) struct Seam {
    /// `first::second` as in a `use`, or a single word.
    pub(crate) name: &'static str,
    /// Path prefix in which the rule holds.
    pub(crate) within: &'static str,
    /// Path prefixes that may use the name, each with its reason.
    pub(crate) allowed: &'static [(&'static str, &'static str)],
}

pub(crate) const SEAMS: [Seam; 9] = [
    Seam {
        name: "machine",
        within: "broker/frontends/console/src/page/",
        allowed: &[],
    },
    Seam {
        name: "machine",
        within: "broker/frontends/grpc/",
        allowed: &[],
    },
    Seam {
        name: "machine",
        within: "broker/frontends/remoting-clients/",
        allowed: &[],
    },
    Seam {
        name: "machine",
        within: "broker/frontends/peers/",
        allowed: &[],
    },
    Seam {
        name: "machine",
        within: "broker/frontends/http/",
        allowed: &[],
    },
    Seam {
        name: "openraft",
        within: "",
        allowed: &[
            (
                "broker/replication/replica/src/raft/",
                "the one place that knows the consensus library",
            ),
            (
                "tests/",
                "the simulator and the suite for log stores drive it directly",
            ),
        ],
    },
    Seam {
        name: "std::fs",
        within: "broker/",
        allowed: &[
            ("broker/storage/store/src/disk.rs", "the real disk"),
            (
                "broker/frontends/remoting-clients/src/port_keeper/",
                "the files beside the keeper's socket",
            ),
            (
                "broker/replication/archive/src/cloud.rs",
                "the real bucket may be a folder",
            ),
            (
                "broker/src/cli/private_files.rs",
                "only real files have rights",
            ),
            ("broker/common/host/src/memory.rs", "reads /proc"),
            (
                "broker/common/host/src/net/hosts.rs",
                "part of the real network",
            ),
            (
                "broker/common/host/src/net/sockets.rs",
                "who may use a Unix socket",
            ),
            ("broker/common/host/src/usage.rs", "reads /proc"),
            (
                "broker/commands/bench/",
                "writes what was sent to a file, reads /proc",
            ),
            (
                "broker/commands/cli/",
                "keeps the contexts of a person, writes pages of the manual",
            ),
            (
                "broker/common/config/",
                "reads the configuration before there is a disk",
            ),
            ("broker/replication/import/", "reads the files of RocketMQ"),
            (
                "broker/frontends/namesrv/src/kv_config.rs",
                "a small file of the name server, not of the log",
            ),
            (
                "broker/frontends/namesrv/src/layout_file.rs",
                "another such file",
            ),
            (
                "broker/common/text/src/lib.rs",
                "reads the files that users write",
            ),
            ("broker/src/cli/port_keeper.rs", "removes a stale socket"),
            (
                "broker/commands/tools/",
                "writes configuration for child processes, reads /proc",
            ),
        ],
    },
    Seam {
        name: "kube",
        within: "",
        allowed: &[("operator/", "the one crate that talks to Kubernetes")],
    },
    Seam {
        name: "tokio::net",
        within: "operator/",
        allowed: &[
            ("operator/src/http.rs", "metrics and probes"),
            ("operator/src/brokers/transport.rs", "TLS to brokers"),
        ],
    },
];

/// Returns every path that a rule names.
fn named_paths() -> BTreeSet<&'static str> {
    let of_words = BANNED_WORDS.iter().flat_map(|(folders, ..)| folders.iter());
    let of_seams = SEAMS.iter().flat_map(|seam| seam.allowed.iter());
    let of_seams = of_seams.map(|(path, _)| path);
    of_words.chain(of_seams).copied().collect()
}

/// Returns paths without a file, crates without a row, and rows without a crate.
pub(crate) fn check_tables(files: &[SourceFile]) -> Vec<String> {
    let is_there = |path: &&str| files.iter().any(|file| file.path.starts_with(path));
    let missing = named_paths().into_iter().filter(|path| !is_there(path));
    let mut problems: Vec<String> = missing
        .map(|path| format!("{path}: has a rule, and does not exist"))
        .collect();
    let workspace = files.iter().find(|file| file.path == "Cargo.toml");
    let members = workspace.and_then(|file| file.text.split("members = [").nth(1));
    let members = members.and_then(|rest| rest.split(']').next());
    let members: BTreeSet<&str> = members
        .unwrap_or_default()
        .split('"')
        .skip(1)
        .step_by(2)
        .collect();
    let rows: BTreeSet<&str> = CRATES.iter().map(|(folder, _)| *folder).collect();
    let apart = members.symmetric_difference(&rows);
    problems
        .extend(apart.map(|folder| {
            format!("{folder}: must be in the workspace and in the table of crates")
        }));
    problems
}

#[test]
fn a_rule_for_what_is_gone_and_a_crate_without_one_are_found() {
    let mut files: Vec<SourceFile> = named_paths()
        .into_iter()
        .map(|path| SourceFile::planted(path, ""))
        .collect();
    let crates: Vec<String> = CRATES
        .iter()
        .map(|(folder, _)| format!("\"{folder}\","))
        .collect();
    let workspace = |members: &[String]| {
        let text = format!("[workspace]\nmembers = [{}]\n", members.concat());
        SourceFile::planted("Cargo.toml", &text)
    };
    files.push(workspace(&crates));
    assert_eq!(check_tables(&files), Vec::<String>::new());
    files.pop();
    files.push(workspace(&crates[1..]));
    assert_eq!(check_tables(&files).len(), 1);
    files.remove(0);
    assert_eq!(check_tables(&files).len(), 2);
}

#[test]
fn no_crate_may_use_one_of_a_higher_layer() {
    let layer_of = |folder: &str| {
        LAYERS
            .iter()
            .position(|layer| folder.starts_with(&format!("broker/{layer}/")))
    };
    let folder_of = |package: &str| {
        let ending = package.replace("raftmq-", "/");
        CRATES
            .iter()
            .find(|(folder, _)| folder.ends_with(&ending))
            .unwrap()
            .0
    };
    for (folder, used) in CRATES
        .iter()
        .filter(|(folder, _)| folder.starts_with("broker/"))
    {
        let own = layer_of(folder).expect("every crate is in a layer");
        for package in *used {
            assert!(
                layer_of(folder_of(package)).unwrap() <= own,
                "{folder} uses {package}"
            );
        }
    }
}

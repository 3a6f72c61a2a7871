//! Keeps log filters working that name the crates and modules of release 0.4.0.

/// The start of a target in 0.4.0, and what takes its place for the code that has moved.
const MOVED: [(&str, &str); 16] = [
    ("raftmq_service", "raftmq_node"),
    ("raftmq_service", "raftmq_groups"),
    ("raftmq_service", "raftmq_produce"),
    ("raftmq_service", "raftmq_consume"),
    ("raftmq_service", "raftmq_maintenance"),
    ("raftmq_service", "raftmq_catalog"),
    ("raftmq_service", "raftmq_monitoring"),
    ("raftmq_service::catalog", "raftmq_node::autocreate"),
    ("raftmq_service::cluster", "raftmq_catalog::catalog"),
    ("raftmq_service::replication", "raftmq_node::in_sync"),
    ("raftmq_service::storage", "raftmq_maintenance::retention"),
    (
        "raftmq_service::storage::retention",
        "raftmq_maintenance::retention::purge",
    ),
    ("raftmq_frontend", "raftmq_shared"),
    ("raftmq_frontend", "raftmq_server"),
    ("raftmq_frontend", "raftmq_admin"),
    ("raftmq_frontend::handler", "raftmq_admin"),
];

/// Returns the filter, after a copy of each directive for the present names of its target. Of two directives for one
/// target, the later one counts.
pub(super) fn with_present_names(filter: &str) -> String {
    let copies = filter.split(',').flat_map(|directive| {
        let renamed = move |(old, new)| Some(format!("{new}{}", directive.strip_prefix(old)?));
        MOVED.into_iter().filter_map(renamed)
    });
    Vec::from_iter(copies.chain([filter.to_owned()])).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directive_follows_the_code_that_it_named() {
        let given = "info,raftmq_service::pop=debug,raftmq_service::storage=off";
        let filter = with_present_names(given);
        let directives = Vec::from_iter(filter.split(','));
        assert!(directives.contains(&"raftmq_consume::pop=debug"));
        assert!(directives.contains(&"raftmq_maintenance::retention=off"));
        assert!(filter.ends_with(given));
        assert_eq!(with_present_names("info,h2=off"), "info,h2=off");
    }
}

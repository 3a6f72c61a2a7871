//! Checks the fields with which a cluster takes the place of another: broker names and `spec.existingNameServers`.

use std::collections::BTreeSet;

use super::{Invalid, archive::check_config, invalid};
use crate::crd::RaftClusterSpec;

/// Keys that `spec.existingNameServers` decides.
const KEYS: [&str; 3] = [
    "extraNamesrvAddr",
    "extraNamesrvClusterName",
    "extraNamesrvListener",
];

pub(super) fn check(spec: &RaftClusterSpec) -> Result<(), Invalid> {
    let mut seen = BTreeSet::new();
    let mut names = spec
        .groups
        .iter()
        .map(|group| group.broker_name.as_ref().unwrap_or(&group.name));
    if let Some(name) = names.find(|name| !seen.insert(*name)) {
        return Err(invalid(
            "spec.groups",
            format!("two groups have the broker name {name}"),
        ));
    }
    let Some(existing) = &spec.existing_name_servers else {
        return Ok(());
    };
    check_config(spec, "spec.existingNameServers", &KEYS)?;
    let has_port = |address: &&String| {
        let port = address
            .rsplit_once(':')
            .and_then(|(_, port)| port.parse::<u16>().ok());
        port.is_some_and(|port| port != 0)
    };
    if let Some(address) = existing.addresses.iter().find(|address| !has_port(address)) {
        return Err(invalid(
            "spec.existingNameServers.addresses",
            format!("{address} must be HOST:PORT"),
        ));
    }
    let is_listener = |name: &&String| {
        spec.listeners
            .iter()
            .any(|listener| listener.name == **name)
    };
    match existing.listener.as_ref().filter(|name| !is_listener(name)) {
        Some(name) => Err(invalid(
            "spec.existingNameServers.listener",
            format!("{name} is not one of spec.listeners"),
        )),
        None => Ok(()),
    }
}

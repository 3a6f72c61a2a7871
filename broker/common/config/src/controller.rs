//! Turns the files of a group in Controller mode into those of a Raft group.

use super::Properties;

const DEFAULT_PORT: u16 = 10911;

fn is_controlled(file: &Properties) -> bool {
    let value = file.get("enableControllerMode");
    value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// Returns the address at which a member has replicated so far.
fn ha_address(file: &Properties) -> Option<String> {
    let port = |key| {
        file.get(key)?
            .trim()
            .parse::<u16>()
            .ok()
            .filter(|port| *port > 0)
    };
    let host = file.get("brokerIP2").or(file.get("brokerIP1"))?.trim();
    let next = port("listenPort").unwrap_or(DEFAULT_PORT).checked_add(1);
    let port = port("haListenPort").or(next)?;
    Some(match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    })
}

/// Returns the lines to add to file number `own`, and what they do. `None` unless it is in Controller mode, and the files
/// have several members of its group, with different addresses.
pub(super) fn as_member(files: &[Properties], own: usize) -> Option<(String, String)> {
    let name = files[own].get("brokerName")?.trim();
    let is_member = |(_, file): &(usize, &Properties)| {
        is_controlled(file) && file.get("brokerName").map(str::trim) == Some(name)
    };
    let members = files.iter().enumerate().filter(is_member);
    let members = members.map(|(at, file)| Some((ha_address(file)?, at)));
    let mut members = members.collect::<Option<Vec<_>>>()?;
    // So the ids do not depend on the order of the files.
    members.sort();
    let id = members.iter().position(|(_, at)| *at == own)?;
    if members.len() < 2 || members.windows(2).any(|pair| pair[0].0 == pair[1].0) {
        return None;
    }
    let peers = members.iter().enumerate();
    let peers =
        Vec::from_iter(peers.map(|(id, (address, _))| format!("n{id}-{address}"))).join(";");
    let lines = format!(
        "\nenableControllerMode=false\nbrokerId=0\nenableDLegerCommitLog=true\ndLegerGroup={name}\ndLegerPeers={peers}\ndLegerSelfId=n{id}\n"
    );
    let mut words = format!("a Raft group of {peers} elects the leader instead");
    if members.len() == 2 {
        words += "; it needs both of two members, so add a third";
    }
    Some((lines, words))
}

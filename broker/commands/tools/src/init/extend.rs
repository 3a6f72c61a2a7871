//! `raftmq init --add` and `--replace`: the files of more machines, for a cluster whose folder `init` has written.
//!
//! That folder and the file of `--like` are all that is known of the cluster. Nothing in them is changed, and no broker is asked.

use std::{
    fs,
    path::{Path, PathBuf},
};

use raftmq_config::{BrokerConfig, Properties};
use raftmq_telemetry::health::node_name;
use raftmq_text::Text;
use raftmq_tls::issue::Issued;

use super::{
    HOSTS_MAX, InitArgs, InitError, NAME_SERVER_PORT,
    group::{Group, Machine},
    is_loopback, steps, write_files,
};
use crate::terminal::print;

/// A machine in the folder of the cluster. The peers of the newest one of a broker name are its members.
struct Known {
    folder: PathBuf,
    config: BrokerConfig,
}

impl Known {
    fn machines(&self) -> impl Iterator<Item = Machine> {
        self.config.raft.peers.iter().map(|peer| Machine {
            number: peer.id.saturating_sub(1),
            host: peer
                .address
                .rsplit_once(':')
                .map_or("", |(host, _)| host)
                .to_owned(),
        })
    }
}

fn read(path: &Path) -> Result<String, InitError> {
    let text = Text::read(path).map(Text::into_string_lossy);
    text.map_err(|error| InitError::Needed(path.to_owned(), error))
}

/// Returns the machines in the folder of a cluster by broker name, the newest of each first.
fn known_machines(folder: &Path) -> Result<Vec<Known>, InitError> {
    let entries =
        fs::read_dir(folder).map_err(|error| InitError::Needed(folder.to_owned(), error))?;
    let mut all = Vec::new();
    for folder in entries.flatten().map(|entry| entry.path()) {
        let path = folder.join("broker.conf");
        if path.exists() {
            let (config, _) = BrokerConfig::parse(&read(&path)?, &path.display().to_string())?;
            all.push(Known { folder, config });
        }
    }
    all.sort_by_key(|one| {
        (
            one.config.broker_name.clone(),
            std::cmp::Reverse(one.config.raft.self_id),
        )
    });
    Ok(all)
}

/// Reads the file of `--like`, which must be of the `group` that gets new members, if that runs already.
fn running_file(
    path: &Path,
    cluster: &str,
    group: Option<&Known>,
) -> Result<(Properties, BrokerConfig), InitError> {
    let text = Text::read(path).map_err(|error| InitError::Folder(path.to_owned(), error))?;
    let text = text.into_string_lossy();
    let name = path.display().to_string();
    let (config, _) = BrokerConfig::parse(&text, &name)?;
    if config.cluster_name != cluster {
        return refusal(format!(
            "{name} is the file of a broker of {}, not of {cluster}",
            config.cluster_name
        ));
    }
    if let Some(wanted) = group
        .map(|known| &known.config.broker_name)
        .filter(|wanted| **wanted != config.broker_name)
    {
        return refusal(format!(
            "{name} is the file of a broker of {}; give one of {wanted}, whose members must share their keys",
            config.broker_name
        ));
    }
    Ok((Properties::parse(&text, &name)?, config))
}

fn refusal<T>(text: String) -> Result<T, InitError> {
    Err(InitError::Hosts(text))
}

fn choose_name(args: &InitArgs, names: &[&Known]) -> Result<String, InitError> {
    match (&args.broker_name, names) {
        (_, []) => refusal(format!(
            "{} has no folder of a machine; give the folder that `raftmq init` wrote with --to",
            args.to.display()
        )),
        (Some(name), _) => Ok(name.clone()),
        (None, [only]) => Ok(only.config.broker_name.clone()),
        (None, _) if let Some(path) = &args.like => {
            Ok(running_file(path, &names[0].config.cluster_name, None)?
                .1
                .broker_name)
        }
        (None, _) => refusal(
            "the cluster has several broker names; choose one with --broker-name".to_owned(),
        ),
    }
}

pub(super) fn run(args: &InitArgs, folder: &Path) -> Result<(), InitError> {
    let machines = known_machines(folder)?;
    let mut names = Vec::from_iter(&machines);
    names.dedup_by(|next, last| next.config.broker_name == last.config.broker_name);
    let broker_name = choose_name(args, &names)?;
    let own = names
        .iter()
        .copied()
        .find(|one| one.config.broker_name == broker_name);
    let mut staying = Vec::from_iter(own.into_iter().flat_map(Known::machines));
    let next = staying.iter().map(|one| one.number + 1).max().unwrap_or(0);
    let lost = take_out(args, &mut staying, &broker_name)?;
    check_free(args, others(&names, &broker_name).iter().chain(&staying))?;
    let numbered = (next..).zip(args.hosts.clone());
    let new = Vec::from_iter(numbered.map(|(number, host)| Machine { number, host }));
    if staying.len() + new.len() > HOSTS_MAX {
        return refusal(format!("a group has at most {HOSTS_MAX} machines"));
    }
    let like = own.unwrap_or(names[0]);
    let running = args
        .like
        .as_deref()
        .map(|path| running_file(path, &like.config.cluster_name, own));
    let (keys, running) = running.transpose()?.unzip();
    let listed = &running.as_ref().unwrap_or(&like.config).namesrv_addrs;
    let name_servers = name_servers_after(
        &name_servers_now(listed, &machines, &names),
        lost.as_ref(),
        &new[0],
    );
    let group = Group {
        cluster: like.config.cluster_name.clone(),
        machines: staying.iter().chain(&new).cloned().collect(),
        name_servers,
        like: keys,
        is_running: own.is_some(),
        first_user: None,
        inner_user: read(&like.folder.join("inner.json"))?,
        authority: Issued {
            certificate: read(&folder.join("tls/ca.crt"))?,
            key: read(&folder.join("tls/ca.key"))?,
        },
        days: args.days,
        broker_name,
    };
    let places = write_machines(&group, &new, folder)?;
    // The broker of `--like` runs, and the others may be lost too.
    let is_running = |one: &&Machine| {
        running
            .as_ref()
            .is_some_and(|config| config.addresses.broker_ip1 == one.host)
    };
    let joining = steps::Joining {
        member: staying.iter().find(is_running).or(staying.first()),
        new: &new,
        lost: lost.as_ref(),
        moves_name_server: group
            .name_servers
            .split(';')
            .any(|one| !listed.iter().any(|old| old == one)),
        drops_name_server: ran_name_server(&machines, lost.as_ref())
            && !group.runs_name_server(&new[0].host),
        inherited: group.inherited(&new[0], folder)?,
    };
    // The files are there even if the output cannot be written.
    let _ = print(joining.text(args, &group, &places));
    Ok(())
}

/// Writes a folder for each new machine into that of the cluster, and returns their names.
fn write_machines(group: &Group, new: &[Machine], folder: &Path) -> Result<Vec<String>, InitError> {
    let free = |one: &Machine| match folder.join(&one.host).exists() {
        true => format!("{}-{}-n{}", one.host, group.broker_name, one.number),
        false => one.host.clone(),
    };
    let places = Vec::from_iter(new.iter().map(free));
    let mut files = Vec::new();
    for (machine, place) in new.iter().zip(&places) {
        files.extend(group.files(machine, &folder.join(place))?);
    }
    write_files(
        &Vec::from_iter(places.iter().map(|place| folder.join(place))),
        &files,
    )?;
    Ok(places)
}

/// Returns the members of all broker names but one.
fn others(names: &[&Known], broker_name: &str) -> Vec<Machine> {
    let others = names
        .iter()
        .filter(|one| one.config.broker_name != broker_name);
    others.flat_map(|one| one.machines()).collect()
}

fn ran_name_server(machines: &[Known], lost: Option<&Machine>) -> bool {
    let mut configs = machines
        .iter()
        .map(|one| &one.config)
        .filter(|config| config.namesrv_port.is_some());
    configs.any(|config| lost.is_some_and(|lost| config.addresses.broker_ip1 == lost.host))
}

/// Corrects a list of name servers by the replacements that the folder knows, which a file may not have heard of yet.
fn name_servers_now(listed: &[String], machines: &[Known], newest: &[&Known]) -> Vec<String> {
    let is_member = |one: &&Known| {
        let own = newest
            .iter()
            .filter(|name| name.config.broker_name == one.config.broker_name);
        own.flat_map(|name| name.machines())
            .any(|member| member.number + 1 == one.config.raft.self_id)
    };
    let address = |one: &Known| format!("{}:{NAME_SERVER_PORT}", one.config.addresses.broker_ip1);
    let serving = machines
        .iter()
        .filter(|one| one.config.namesrv_port.is_some());
    let (members, replaced): (Vec<&Known>, Vec<&Known>) = serving.partition(is_member);
    let mut successors = members
        .iter()
        .map(|one| address(one))
        .filter(|one| !listed.contains(one));
    let is_gone = |old: &String| {
        replaced.iter().any(|one| address(one) == *old)
            && members.iter().all(|one| address(one) != *old)
    };
    let now = listed.iter().filter_map(|old| {
        if is_gone(old) {
            successors.next()
        } else {
            Some(old.clone())
        }
    });
    now.collect()
}

/// Returns `namesrvAddr` once `new` has taken the place of `lost`, and with it that machine's name server.
fn name_servers_after(addresses: &[String], lost: Option<&Machine>, new: &Machine) -> String {
    let moved = |address: &String| match address.rsplit_once(':') {
        Some((host, port)) if lost.is_some_and(|lost| lost.host == host) => {
            format!("{}:{port}", new.host)
        }
        _ => address.clone(),
    };
    Vec::from_iter(addresses.iter().map(moved)).join(";")
}

/// Removes the machine that is to be replaced, and returns it.
fn take_out(
    args: &InitArgs,
    machines: &mut Vec<Machine>,
    name: &str,
) -> Result<Option<Machine>, InitError> {
    let Some(id) = args.replace else {
        return Ok(None);
    };
    let Some(at) = machines.iter().position(|one| one.number + 1 == id) else {
        return refusal(format!(
            "{name} has no broker {} according to {}; to take back a replacement that never ran, remove the folder of its machine",
            node_name(id),
            args.to.display()
        ));
    };
    match (args.hosts.len(), machines.len()) {
        (2.., _) => refusal("one broker is replaced by one machine".to_owned()),
        (_, 1) => refusal(format!(
            "{} is the only broker of {name}; see `raftmq restore --help`",
            node_name(id)
        )),
        _ => Ok(Some(machines.remove(at))),
    }
}

fn check_free<'a>(
    args: &InitArgs,
    in_use: impl Iterator<Item = &'a Machine>,
) -> Result<(), InitError> {
    for Machine { host, number } in in_use {
        if args.hosts.iter().any(|new| new.eq_ignore_ascii_case(host)) {
            return refusal(format!(
                "{host} has broker n{number} already; to replace that, use --replace n{number}"
            ));
        }
        if is_loopback(host) != args.is_local() {
            return refusal(format!(
                "{host} and {} cannot reach each other, because only one is a loopback address",
                args.hosts[0]
            ));
        }
    }
    Ok(())
}

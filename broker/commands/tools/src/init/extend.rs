//! `raftmq init --add` and `--replace`: the files of more machines, for a cluster whose folder `init` has written.
//!
//! That folder is all that is known of the cluster. Nothing in it is changed, and no broker is asked.

use std::{
    fs,
    path::{Path, PathBuf},
};

use raftmq_config::BrokerConfig;
use raftmq_telemetry::health::node_name;
use raftmq_tls::issue::Issued;

use super::{
    HOSTS_MAX, HTTP_PORT, InitArgs, InitError,
    group::{Group, Machine},
    is_loopback, write_files,
};
use crate::terminal::print;

/// The newest machine of a broker name, whose peers are the members.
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
    fs::read_to_string(path).map_err(|error| InitError::Needed(path.to_owned(), error))
}

/// Returns the broker names in the folder of a cluster.
fn known_names(folder: &Path) -> Result<Vec<Known>, InitError> {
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
    all.dedup_by(|next, last| next.config.broker_name == last.config.broker_name);
    Ok(all)
}

fn refusal<T>(text: String) -> Result<T, InitError> {
    Err(InitError::Hosts(text))
}

fn choose_name(args: &InitArgs, names: &[Known]) -> Result<String, InitError> {
    match (&args.broker_name, names) {
        (_, []) => refusal(format!(
            "{} has no folder of a machine; give the folder that `raftmq init` wrote with --to",
            args.to.display()
        )),
        (Some(name), _) => Ok(name.clone()),
        (None, [only]) => Ok(only.config.broker_name.clone()),
        (None, _) => refusal(
            "the cluster has several broker names; choose one with --broker-name".to_owned(),
        ),
    }
}

pub(super) fn run(args: &InitArgs, folder: &Path) -> Result<(), InitError> {
    let names = known_names(folder)?;
    let broker_name = choose_name(args, &names)?;
    let own = names
        .iter()
        .find(|one| one.config.broker_name == broker_name);
    let mut staying = Vec::from_iter(own.into_iter().flat_map(Known::machines));
    let next = staying.iter().map(|one| one.number + 1).max().unwrap_or(0);
    let lost = take_out(args, &mut staying, &broker_name)?;
    let elsewhere = names
        .iter()
        .filter(|one| one.config.broker_name != broker_name);
    check_free(
        args,
        Vec::from_iter(elsewhere.flat_map(Known::machines))
            .iter()
            .chain(&staying),
    )?;
    let new = Vec::from_iter(
        (next..)
            .zip(args.hosts.clone())
            .map(|(number, host)| Machine { number, host }),
    );
    if staying.len() + new.len() > HOSTS_MAX {
        return refusal(format!("a group has at most {HOSTS_MAX} machines"));
    }
    let like = own.unwrap_or(&names[0]);
    let group = Group {
        cluster: like.config.cluster_name.clone(),
        machines: staying.iter().chain(&new).cloned().collect(),
        name_servers: name_servers_after(&like.config.namesrv_addrs, lost.as_ref(), &new[0]),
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
    let steps = match staying.first() {
        Some(member) => joining_steps(args, &group, (member, &new), lost.as_ref()),
        None => format!(
            "2. It joins the cluster by itself, and gets its topics, groups and users. To check that:\n     {}\n     raftmq health",
            args.sign_in()
        ),
    };
    let added = Vec::from_iter(new.iter().map(|one| format!("n{}", one.number))).join(", ");
    // The files are there even if the output cannot be written.
    let _ = print(format!(
        "wrote the files of {added} of {}\n\n\
         They lack the keys that you have set since the first `raftmq init`. Copy those from a running broker, above all \
         archiveUrl\nwith its credentials: a broker without it makes no backups while it leads.\n\n1. {}\n{steps}",
        group.broker_name,
        args.start(&places)
    ));
    Ok(())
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
            "{name} has no broker {} according to {}",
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

fn joining_steps(
    args: &InitArgs,
    group: &Group,
    (member, new): (&Machine, &[Machine]),
    lost: Option<&Machine>,
) -> String {
    let (verb, old) = match lost {
        Some(lost) => ("replace", format!(" n{}", lost.number)),
        None => ("add", String::new()),
    };
    let commands = new.iter().map(|one| {
        format!(
            "\n     raftmq admin {verb} --address {}:{HTTP_PORT}{old} {}:{HTTP_PORT}",
            member.host, one.host
        )
    });
    let moved =
        lost.filter(|lost| lost.host != new[0].host && group.runs_name_server(&new[0].host));
    let warning = moved.map(|lost| {
        format!(
            "\n4. It also takes over the name server of {}. Copy its namesrvAddr into the files of all other brokers, and\n   \
             restart them one at a time. Then give that list to the clients and to admin.env.",
            lost.host
        )
    });
    format!(
        "2. Let the group take it in. It needs an empty data folder:\n     {}{}\n\
         3. Copy its dLegerPeers into the files of the group's other brokers. That needs no restart.{}",
        args.sign_in(),
        String::from_iter(commands),
        warning.unwrap_or_default()
    )
}

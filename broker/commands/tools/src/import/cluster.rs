//! `--from`: takes over all broker names of a running cluster. Each has a job, and a folder for its copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
};

use futures::future::try_join_all;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use raftmq_client::address_list;
use raftmq_config::BrokerConfig;
use raftmq_host::{process::blocking, terminal::harmless_json};
use raftmq_import::{Inventory, LeaderState, Options, Report};
use serde::Serialize;

use super::{
    ImportArgs, cut_over,
    error::CommandError,
    feed::{self, Feed},
    idle_groups,
    job::Job,
    link,
    output::{Itemised, Told, logged, say},
    rocketmq::OldBrokers,
    takeover::{Phase, Takeover},
};
use crate::{form::Form, terminal::print};

/// What is printed of one broker name.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Row<'a, T> {
    broker_name: &'a str,
    #[serde(flatten)]
    outcome: T,
}

/// A broker name, with the new brokers that get its log.
struct Name {
    config: BrokerConfig,
    receivers: Vec<String>,
}

pub(super) async fn run(
    args: &ImportArgs,
    base: BrokerConfig,
    from: &str,
) -> Result<(), CommandError> {
    let base = BrokerConfig {
        namesrv_addrs: address_list(from),
        ..base
    };
    let begun = begun(args)?;
    if args.go_back {
        return go_back(args, &base, begun).await;
    }
    let names = plan(args, &base, begun).await?;
    if args.dry_run {
        return rehearse(args, &names).await;
    }
    let mut jobs = Vec::new();
    for Name { config, receivers } in &names {
        match Job::prepare(args, config, receivers).await? {
            Some(job) => jobs.push(job),
            None => {
                OldBrokers::of_import(args, config)?
                    .await_successor(args.timeout)
                    .await?;
                say(format_args!(
                    "{}: the new brokers have taken over",
                    config.broker_name
                ));
            }
        }
    }
    let mut reports = BTreeMap::new();
    if args.follow {
        let done = try_join_all(jobs.iter_mut().map(Job::follow)).await?;
        reports.extend(
            jobs.iter()
                .map(|job| job.config.broker_name.clone())
                .zip(done),
        );
    } else {
        // Nothing is stopped before every name has passed its checks.
        try_join_all(jobs.iter_mut().map(cut_over::rehearse)).await?;
        for job in &mut jobs {
            let name = job.config.broker_name.clone();
            match cut_over::run(job).await? {
                Some(report) => drop(reports.insert(name.clone(), report)),
                None => say(format_args!(
                    "{name}: the run with --follow has printed the report and its warnings"
                )),
            }
            job.old.await_successor(args.timeout).await?;
            say(format_args!("{name}: the new brokers have taken over"));
        }
    }
    // The import is done even if nobody reads this.
    let _ = show(args.output, &reports, |report: &Report| {
        Told(report).to_string()
    });
    say(format_args!(
        "done. Keep the old brokers from starting again. The copies in {} are no longer needed",
        args.dir.display()
    ));
    Ok(())
}

fn config_of(args: &ImportArgs, base: &BrokerConfig, name: &str) -> BrokerConfig {
    // A name comes from the network, and must stay one folder.
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    let store_root = args
        .dir
        .join(utf8_percent_encode(name, RESERVED).to_string());
    BrokerConfig {
        broker_name: name.to_owned(),
        store_commitlog: store_root.join("commitlog"),
        store_root,
        ..base.clone()
    }
}

/// Returns the imports that earlier runs have begun, by broker name.
fn begun(args: &ImportArgs) -> Result<BTreeMap<String, Takeover>, CommandError> {
    let failed = |error| CommandError::File(args.dir.clone(), error);
    let folders = match fs::read_dir(&args.dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        folders => folders.map_err(failed)?,
    };
    let mut all = BTreeMap::new();
    for folder in folders {
        let folder = folder.map_err(failed)?.path();
        if folder.is_dir() {
            all.extend(Takeover::read(&folder)?.map(|one| (one.broker_name.clone(), one)));
        }
    }
    all.remove("");
    Ok(all)
}

/// Finds the broker names, and asks each new broker to which of them it belongs.
async fn plan(
    args: &ImportArgs,
    base: &BrokerConfig,
    begun: BTreeMap<String, Takeover>,
) -> Result<Vec<Name>, CommandError> {
    let mut receivers = BTreeMap::<String, Vec<String>>::new();
    let finished = begun.iter().filter(|(_, one)| one.phase == Phase::Imported);
    // Those that have started no longer tell.
    receivers.extend(finished.map(|(name, one)| (name.clone(), one.receivers.clone())));
    let known = BTreeSet::from_iter(receivers.values().flatten().cloned());
    for address in args.to.iter().filter(|address| !known.contains(*address)) {
        let name = Feed::connect(args, address)
            .await?
            .status()
            .await?
            .broker_name;
        receivers.entry(name).or_default().push(address.clone());
    }
    let mut names = BTreeSet::from_iter(args.broker.iter().cloned());
    if names.is_empty() {
        names = OldBrokers::of_import(args, base)?.names().await?;
        names.extend(receivers.keys().cloned());
    }
    let lacking = names.iter().filter(|name| !receivers.contains_key(*name));
    let lacking = Vec::from_iter(lacking.map(|name| name.escape_debug().to_string()));
    if names.is_empty() {
        return Err(CommandError::refused("the name servers know no broker"));
    }
    if !(lacking.is_empty() || args.dry_run && args.to.is_empty()) {
        return Err(CommandError::Refused(format!(
            "--to names no new broker for {}; add them, or choose the names with --broker",
            lacking.join(", ")
        )));
    }
    if args.dry_run {
        for (name, _) in begun.iter().filter(|(_, one)| one.phase == Phase::Imported) {
            names.remove(name);
            say(format_args!(
                "{name}: left out, since the import in {} is completed; to import it again, use another --dir",
                args.dir.display()
            ));
        }
        if names.is_empty() {
            return Err(CommandError::refused("there is nothing to rehearse"));
        }
    }
    let name = |name: String| Name {
        config: config_of(args, base, &name),
        receivers: receivers.remove(&name).unwrap_or_default(),
    };
    Ok(names.into_iter().map(name).collect())
}

/// Makes the checks of a cut-over without a copy, and prints what would be taken over.
async fn rehearse(args: &ImportArgs, names: &[Name]) -> Result<(), CommandError> {
    let (mut found, mut failures) = (BTreeMap::new(), Vec::new());
    for name in names {
        let broker_name = &name.config.broker_name;
        match examine(args, name).await {
            Ok(inventory) => {
                failures.extend(cut_over::check_consent(args, broker_name, &inventory).err());
                found.insert(broker_name.clone(), inventory);
            }
            Err(error) => failures.push(error.of_name(broker_name)),
        }
    }
    show(args.output, &found, |one: &Inventory| {
        Itemised(one).to_string()
    })?;
    let failures = Vec::from_iter(failures.iter().map(ToString::to_string));
    match failures.is_empty() {
        true => Ok(()),
        false => Err(CommandError::Refused(failures.join("\n"))),
    }
}

async fn examine(args: &ImportArgs, name: &Name) -> Result<Inventory, CommandError> {
    let old = OldBrokers::of_import(args, &name.config)?;
    if !name.receivers.is_empty() {
        feed::open_all(args, &name.config.broker_name, &name.receivers).await?;
    }
    let members = old.members(&args.gone).await?;
    let (master, config) = &members.running[0];
    let told = LeaderState {
        users: old.users_if(config.has_users(), master).await?,
        ..LeaderState::default()
    };
    let options = Options {
        delays_ms: config.delays_ms()?,
        ..args.options(&name.config)
    };
    let (broker, name) = (
        link::master(&old, args.bytes_per_second()),
        old.broker_name.clone(),
    );
    let examined = blocking(move || options.rehearse(Some(broker), &told, &mut logged(&name)));
    let inventory = examined.await.map_err(io::Error::other)??;
    idle_groups::warn(&old, master, &inventory).await?;
    Ok(inventory)
}

async fn go_back(
    args: &ImportArgs,
    base: &BrokerConfig,
    begun: BTreeMap<String, Takeover>,
) -> Result<(), CommandError> {
    let mut names = args.broker.clone();
    // Without the folder, only the new brokers know whether they have served.
    if names.iter().any(|name| !begun.contains_key(name)) {
        let mut waiting = BTreeSet::new();
        for address in &args.to {
            waiting.insert(
                Feed::connect(args, address)
                    .await?
                    .status()
                    .await?
                    .broker_name,
            );
        }
        if names
            .iter()
            .any(|name| !begun.contains_key(name) && !waiting.contains(name))
        {
            let text = "without the --dir of the cut-over, name the new brokers with --to; they must still be waiting";
            return Err(CommandError::refused(text));
        }
    }
    if names.is_empty() {
        if begun.is_empty() {
            let dir = args.dir.display();
            return Err(CommandError::Refused(format!(
                "{dir} has no import; give the --dir of the cut-over, or name the brokers with --broker"
            )));
        }
        let affected = begun.into_iter().filter(|(_, one)| !one.fenced.is_empty());
        names.extend(affected.map(|(name, _)| name));
    }
    if names.is_empty() {
        say("the old brokers are not fenced");
    }
    let mut failures = Vec::new();
    for name in names {
        let done = cut_over::go_back(&config_of(args, base, &name), args.timeout).await;
        failures.extend(done.err().map(|error| error.of_name(&name).to_string()));
    }
    match failures.is_empty() {
        true => Ok(()),
        false => Err(CommandError::Refused(failures.join("\n"))),
    }
}

fn show<T: Serialize>(
    form: Form,
    outcomes: &BTreeMap<String, T>,
    text: impl Fn(&T) -> String,
) -> io::Result<()> {
    let rows = outcomes.iter().map(|(broker_name, outcome)| Row {
        broker_name,
        outcome,
    });
    match form {
        Form::Json => print(harmless_json(serde_json::to_string_pretty(
            &Vec::from_iter(rows),
        )?)),
        Form::Text => outcomes.iter().try_for_each(|(name, outcome)| {
            print(format_args!(
                "broker name {}\n{}\n",
                name.escape_debug(),
                text(outcome)
            ))
        }),
    }
}

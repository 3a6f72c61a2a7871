//! The cut-over from running brokers, and the way back.
//!
//! ```text
//!  from folders      rehearse ─► fence sends ─────────────────────────────► stop ─► read the rest, verify ─► start
//!  over the network  rehearse ─► fence sends and reads ─► read the rest, verify ─► stop ───────────────────► start
//! ```
//! RocketMQ saves the fence in its configuration files. So a broker that a supervisor starts again acknowledges no message
//! that the new group would lack.

use std::{collections::BTreeMap, future::pending, io, path::PathBuf, time::Duration};

use raftmq_config::BrokerConfig;
use raftmq_host::process::blocking;
use raftmq_import::{Inventory, LeaderState, Report};
use raftmq_replica::layout::checkpoint_folder;
use raftmq_store::{RealDisk, has_data};
use raftmq_telemetry::advice::shell_word;
use tokio::{
    process::Command,
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    ImportArgs, claim,
    error::CommandError,
    idle_groups,
    job::{HURRIED_POLL, Job},
    link, locks,
    members::{Members, Presence, presence, presences},
    output::say,
    rocketmq::{OldBrokers, OldConfig},
    tables::Tables,
    takeover::{Phase, Seal, Takeover, Task},
};
use crate::shutdown::shutdown_signal;

/// Pause between two calls to a broker that is starting.
const START_POLL: Duration = Duration::from_millis(200);

/// Pause between two looks at the consumer offsets of fenced brokers.
const PROGRESS_POLL: Duration = Duration::from_secs(1);

/// Pause between two looks at the tables of a master whose last read is done.
const TABLES_POLL: Duration = Duration::from_millis(100);

/// Time for the requests that have passed the fence's check to reach the log, and for consumers to commit.
const SETTLE_TIME: Duration = Duration::from_secs(1);

const WAY_BACK: &str =
    "to go on, repeat this command. To go back, start the old brokers and run it with --go-back";

/// Makes all checks that need no fence, unless an earlier attempt has gone further.
pub(super) async fn rehearse(job: &mut Job<'_>) -> Result<(), CommandError> {
    let name = &job.config.broker_name;
    if is_sealed(job).await? {
        return Ok(());
    }
    let (members, inventory) = prepare(job).await.map_err(|error| error.of_name(name))?;
    let warned = idle_groups::warn(&job.old, &members.running[0].0, &inventory).await;
    warned.map_err(|error| error.of_name(name))
}

pub(super) async fn run(job: &mut Job<'_>) -> Result<Option<Report>, CommandError> {
    let is_sealed = is_sealed(job).await?;
    // An earlier attempt has stopped them.
    if is_sealed && job.takeover()?.phase == Phase::Imported
        || !job.is_remote() && job.check_stopped().await.is_ok()
    {
        return job.finish().await;
    }
    let members = match is_sealed {
        true => None,
        false => Some(Box::pin(prepare(job)).await?.0),
    };
    let (mut interrupted, limit) = (shutdown_signal()?, job.args.timeout);
    let stopped = async {
        let stopped = timeout(limit, fence_and_stop(job, members)).await;
        stopped.map_err(|_| {
            CommandError::Refused(format!(
                "the old brokers have not stopped within {limit:?}; see --timeout"
            ))
        })?
    };
    if let Err(error) = unless(&mut interrupted, stopped).await {
        give_up(job).await?;
        return Err(error);
    }
    let finished = unless(&mut interrupted, job.finish()).await;
    finished.inspect_err(|_| say(WAY_BACK))
}

/// Whether an earlier attempt has read everything, and the fence has stood since. Fails if that is unknown.
async fn is_sealed(job: &Job<'_>) -> Result<bool, CommandError> {
    let takeover = job.takeover()?;
    if takeover.seal != Seal::Done || job.has_started_some() {
        return Ok(takeover.seal == Seal::Done);
    }
    let (mut is_same, mut is_open, mut is_silent) = (true, false, false);
    for member in &takeover.fenced {
        match job.old.config(member).await {
            Ok(config) => {
                is_same &= takeover.versions.get(member) == Some(&config.version);
                is_open |= !config.is_closed();
            }
            Err(_) => is_silent = true,
        }
    }
    let is_final = takeover.phase == Phase::Imported;
    if is_same && !is_silent && !is_final {
        let tables = takeover.tables.again(&job.old).await?;
        return Ok(takeover.tables.change(&tables).is_none());
    }
    match (is_open, is_final) {
        (true, true) => Err(CommandError::refused(
            "the old brokers have served since this import was completed; import again with another --dir",
        )),
        (_, false) if is_open || !is_silent => Ok(false),
        _ if job.args.unchanged => Ok(true),
        _ => Err(CommandError::refused(
            "this cut-over was interrupted after its last read, and the old brokers can no longer tell whether they have \
             served since. Start them and repeat this command, or add --unchanged if they have not",
        )),
    }
}

/// Catches up, notes what only running brokers can tell, and checks that the import would succeed.
async fn prepare(job: &mut Job<'_>) -> Result<(Members, Inventory), CommandError> {
    let is_remote = job.is_remote();
    if !is_remote {
        job.options.check_enough()?;
    } else if !job.takeover()?.fenced.is_empty() {
        // Clients need not wait while this attempt catches up.
        job.note(|takeover| takeover.seal = Seal::Open)?;
        if let Err(error) = lift(&job.old, job.config, Duration::ZERO).await {
            say(format_args!("warning: {error}"));
        }
    }
    job.catch_up().await?;
    let members = job.old.members(&job.args.gone).await?;
    let ((master, config), auth) = (&members.running[0], &job.config.auth);
    if !is_remote {
        check_log_folders(config, &job.options.folders)?;
    }
    let has_users = match is_remote {
        true => config.has_users(),
        false => auth.authentication || auth.authorization,
    };
    let users = job.old.users_if(has_users, master).await?;
    job.note(|takeover| takeover.told.users = users)?;
    let inventory = job.perform(Task::Rehearse).await?;
    check_consent(job.args, &job.config.broker_name, &inventory)?;
    // Before the fence, so that a slow consumer does not lengthen the pause.
    let locks = locks::held(&job.old, master, &job.config.broker_name).await?;
    job.note(|takeover| takeover.told.locks = locks)?;
    job.catch_up().await.map(|()| (members, inventory))
}

/// Read-only folders have the oldest files of the log, so without them it would only seem to begin later.
fn check_log_folders(master: &OldConfig, folders: &[PathBuf]) -> Result<(), CommandError> {
    let paths = master.get("readOnlyCommitLogStorePaths");
    if paths.is_empty() || folders.iter().all(|root| root.join("commitlog2").exists()) {
        return Ok(());
    }
    Err(CommandError::Refused(format!(
        "the old master also has its log in readOnlyCommitLogStorePaths={paths}; link those folders beside `commitlog`, as \
         `commitlog2` and so on"
    )))
}

pub(super) fn check_consent(
    args: &ImportArgs,
    broker_name: &str,
    inventory: &Inventory,
) -> Result<(), CommandError> {
    if inventory.losses.is_empty() || args.accept_loss {
        return Ok(());
    }
    let text = format!(
        "not everything can be carried over: {}. --accept-loss goes on without it",
        inventory.losses.join("; ")
    );
    Err(CommandError::Refused(text).of_name(broker_name))
}

async fn unless<T>(
    interrupted: &mut watch::Receiver<bool>,
    work: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    tokio::select! {
        biased;
        _ = interrupted.wait_for(|stop| *stop) => Err(CommandError::refused("interrupted")),
        done = Box::pin(work) => done,
    }
}

/// Fences the members, unless an earlier attempt has, and returns when they are stopped.
async fn fence_and_stop(job: &mut Job<'_>, members: Option<Members>) -> Result<(), CommandError> {
    let Some(members) = members else {
        return stop_sealed(job).await;
    };
    let (addresses, is_remote) = (members.addresses(), job.is_remote());
    job.note(|takeover| {
        takeover.fenced.extend(addresses.iter().cloned());
        takeover.hosts = members.hosts;
        for (address, config) in members.running.iter().filter(|(_, one)| !one.is_closed()) {
            (takeover.permissions).insert(address.clone(), config.permission().to_owned());
        }
        takeover.seal = if is_remote { Seal::Begun } else { Seal::Open };
    })?;
    job.old.fence(&addresses, is_remote).await?;
    if is_remote {
        seal(job, &addresses).await?;
        return stop_sealed(job).await;
    }
    note_progress(job, &addresses).await?;
    let master = link::master(&job.old, 0);
    let settings = blocking(move || master.settings()).await;
    let settings = settings.map_err(io::Error::other)??;
    job.note(|takeover| takeover.settings = Some(settings))?;
    // Consumers go on while a person stops the brokers.
    let keep_noting = async {
        loop {
            sleep(PROGRESS_POLL).await;
            if note_progress(job, &addresses).await.is_err() {
                return pending().await;
            }
        }
    };
    tokio::select! {
        biased;
        stopped = stop(job) => stopped,
        never = keep_noting => never,
    }
}

/// Reads the rest from fenced members, and brings it to the new brokers.
async fn seal(job: &mut Job<'_>, members: &[String]) -> Result<(), CommandError> {
    sleep(SETTLE_TIME).await;
    let has_users = job.takeover()?.told.users.is_some();
    let users = job.old.users_if(has_users, &members[0]).await?;
    let tables = Tables::of(&job.old, &members[0], users.as_ref()).await?;
    let log_end = job.old.log_end(members).await?;
    job.note(|takeover| {
        (takeover.told.log_end, takeover.told.users) = (log_end, users);
        takeover.tables = tables;
    })?;
    let mut versions = BTreeMap::new();
    let inventory = job.perform(Task::Seal).await?;
    check_consent(job.args, &job.config.broker_name, &inventory)?;
    // One that has joined or started again meanwhile may have no fence.
    for (address, config) in job.old.members(&job.args.gone).await?.running {
        if !members.contains(&address) || !config.is_closed() {
            return Err(CommandError::Refused(format!(
                "the member at {address} has started during the cut-over; repeat it"
            )));
        }
        versions.insert(address, config.version);
    }
    job.note(|takeover| match takeover.seal {
        Seal::Open => Err(CommandError::refused("another run has lifted the fence")),
        _ => {
            (takeover.seal, takeover.versions) = (Seal::Done, versions);
            Ok(())
        }
    })?
}

/// Stops the members, unless one loses its fence or the master's tables change first. A command that has begun to stop
/// them cannot be taken back, so such a change is then only named.
async fn stop_sealed(job: &Job<'_>) -> Result<(), CommandError> {
    let Takeover {
        tables: sealed,
        fenced,
        ..
    } = job.takeover()?;
    let check_fences = async || {
        for member in &fenced {
            // Its file may have been replaced before it was started again.
            if job
                .old
                .config(member)
                .await
                .is_ok_and(|config| !config.is_closed())
            {
                job.note(|takeover| takeover.seal = Seal::Begun)?;
                return Err(CommandError::Refused(format!(
                    "the member at {member} has lost its fence after the last read; repeat the cut-over"
                )));
            }
        }
        Ok(())
    };
    // A master that does not answer is being stopped.
    let change = async || sealed.change(&sealed.again(&job.old).await.ok()?);
    let refusal =
        |what| CommandError::Refused(format!("{what} after the last read; repeat the cut-over"));
    let watch = async {
        let mut said = None;
        loop {
            sleep(TABLES_POLL).await;
            check_fences().await?;
            match change().await {
                Some(what) if job.args.stop.is_none() => return Err(refusal(what)),
                Some(what) if said.replace(what) != Some(what) => say(format_args!(
                    "warning: {what} after the last read, so the new brokers lack that change"
                )),
                _ => {}
            }
        }
    };
    check_fences().await?;
    match sealed.again(&job.old).await {
        Ok(tables) => sealed
            .change(&tables)
            .map_or(Ok(()), |what| Err(refusal(what)))?,
        // Unless an earlier attempt has stopped it, the tables may have changed.
        Err(error) if presence(sealed.master()).await == Presence::Listens => return Err(error),
        Err(_) => {}
    }
    tokio::select! {
        biased;
        stopped = stop(job) => stopped,
        changed = watch => changed,
    }
}

async fn stop(job: &Job<'_>) -> Result<(), CommandError> {
    let Takeover { fenced, hosts, .. } = job.takeover()?;
    let addresses = Vec::from_iter(fenced.iter().map(String::as_str));
    let have_stopped = async || {
        (job.is_remote() || job.options.check_stopped().is_ok())
            && job.old.have_stopped(&fenced).await
    };
    match &job.args.stop {
        // An earlier attempt has run it, and it may fail the second time.
        _ if job.is_remote()
            && presences(&fenced)
                .await
                .iter()
                .all(|(_, one)| *one == Presence::Stopped) => {}
        Some(command) => {
            let variables = [
                ("RAFTMQ_BROKER_NAME", job.config.broker_name.clone()),
                ("RAFTMQ_OLD_ADDRESSES", addresses.join(" ")),
                ("RAFTMQ_OLD_HOSTS", Vec::from_iter(hosts).join(" ")),
            ];
            run_shell(command, variables).await?;
        }
        None => say(format_args!(
            "sends are refused now; stop the brokers at {}",
            addresses.join(", ")
        )),
    }
    while !have_stopped().await {
        sleep(HURRIED_POLL).await;
    }
    Ok(())
}

/// Lifts the fence after a failure. It stays if everything was read, and the old group is no longer whole.
async fn give_up(job: &Job<'_>) -> Result<(), CommandError> {
    let takeover = job.takeover()?;
    let found = presences(&takeover.fenced).await;
    if takeover.seal == Seal::Done && found.iter().any(|(_, one)| *one != Presence::Listens) {
        say(format_args!(
            "the old brokers still refuse clients; {WAY_BACK}"
        ));
        return Ok(());
    }
    job.note(|takeover| takeover.seal = Seal::Open)?;
    match lift(&job.old, job.config, Duration::ZERO).await {
        Ok(()) => say("the old brokers accept sends again"),
        Err(error) => say(format_args!("{error}\n{WAY_BACK}")),
    }
    Ok(())
}

async fn note_progress(job: &Job<'_>, members: &[String]) -> Result<(), CommandError> {
    let progress = job.old.progress(members).await?;
    job.note(|takeover| {
        takeover.told.offsets = progress.offsets;
        takeover.told.log_end = progress.log_end;
    })
}

async fn run_shell(command: &str, variables: [(&str, String); 3]) -> Result<(), CommandError> {
    let mut shell = Command::new("sh");
    // Standard output has the report alone.
    shell
        .args(["-c", command])
        .envs(variables)
        .stdout(io::stderr())
        .kill_on_drop(true);
    match shell.status().await? {
        status if status.success() => Ok(()),
        status => Err(CommandError::Refused(format!(
            "the command of --stop has failed: {status}"
        ))),
    }
}

/// Makes the old brokers accept sends again, unless the new one may have taken some.
pub(super) async fn go_back(config: &BrokerConfig, patience: Duration) -> Result<(), CommandError> {
    let root = &config.store_root;
    let may_have_served = || {
        CommandError::Refused(format!(
            "the new broker has been started, and may have messages that the old ones lack. To give those up, stop it, \
             empty its data folder and {}, and repeat this command. With --from, first let it wait for an import again, and \
             add --broker {}",
            root.display(),
            shell_word(&config.broker_name)
        ))
    };
    let folders = (&*config.store_commitlog, &*checkpoint_folder(root));
    if Takeover::read(root)?.is_none() && has_data(&RealDisk, root, folders)? {
        return Err(may_have_served());
    }
    let old = OldBrokers::of_copy(config)?;
    // The folder with the list may have been emptied.
    if Takeover::read(root)?.is_none_or(|takeover| takeover.fenced.is_empty()) {
        let members = old.members(&[]).await?.addresses();
        Takeover::change(root, |takeover| takeover.fenced.extend(members))?;
    }
    Takeover::change(root, |takeover| {
        match takeover.phase {
            Phase::Imported if takeover.is_sent => return Err(may_have_served()),
            Phase::Imported => takeover.phase = Phase::Abandoned,
            _ => {}
        }
        takeover.seal = Seal::Open;
        Ok(())
    })??;
    lift(&old, config, patience).await?;
    claim::withdraw(&old, config).await;
    say(format_args!(
        "{}: the old brokers accept sends again",
        config.broker_name
    ));
    Ok(())
}

/// Lifts the fence of each member as soon as it runs.
async fn lift(
    old: &OldBrokers,
    config: &BrokerConfig,
    patience: Duration,
) -> Result<(), CommandError> {
    let (root, deadline) = (&config.store_root, Instant::now() + patience);
    loop {
        let (takeover, mut failure) = (Takeover::read(root)?.unwrap_or_default(), None);
        let mut fenced = takeover.fenced;
        for member in fenced.clone() {
            match old
                .unfence(&member, takeover.permissions.get(&member))
                .await
            {
                Ok(()) => drop(fenced.remove(&member)),
                Err(error) => failure = Some(error),
            }
        }
        Takeover::change(root, |takeover| {
            takeover.fenced = fenced;
            // Users and offsets change while the old brokers serve.
            if failure.is_none() {
                (takeover.told, takeover.settings) = (LeaderState::default(), None);
            }
        })?;
        match failure {
            None => return Ok(()),
            Some(error) if Instant::now() >= deadline => return Err(error),
            Some(_) => sleep(START_POLL).await,
        }
    }
}

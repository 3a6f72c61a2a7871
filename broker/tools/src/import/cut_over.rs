//! The cut-over from running brokers, and the way back.
//!
//! The old brokers are fenced before they are stopped, and RocketMQ saves that in their configuration files. So one that
//! a supervisor starts again acknowledges no message that the new group would lack.

use std::{future::pending, io, time::Duration};

use raftmq_config::BrokerConfig;
use raftmq_import::{LeaderState, Report};
use raftmq_replica::layout::checkpoint_folder;
use raftmq_store::{RealDisk, has_data};
use tokio::{
    process::Command,
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    ImportArgs,
    error::CommandError,
    job::{HURRIED_POLL, Job},
    locks,
    output::say,
    rocketmq::OldBrokers,
    takeover::{Phase, Takeover},
};
use crate::shutdown::shutdown_signal;

/// Pause between two calls to a broker that is starting.
const START_POLL: Duration = Duration::from_millis(200);

/// Pause between two looks at the consumer offsets of fenced brokers.
const PROGRESS_POLL: Duration = Duration::from_secs(1);

const WAY_BACK: &str =
    "to go on, repeat this command. To go back, start the old brokers and run it with --go-back";

pub(super) async fn run(
    job: &mut Job<'_>,
    args: &ImportArgs,
) -> Result<Option<Report>, CommandError> {
    // An earlier attempt has stopped them.
    if job.options.check_stopped().is_ok() && job.old.check_unregistered(None).await.is_ok() {
        return job.finish().await;
    }
    job.options.check_enough()?;
    job.catch_up().await?;
    let members = job.old.running_members().await?;
    if job.options.folders.len() > 1 && members.len() < job.options.group_size {
        say(
            "warning: not all members run, and the others are not made to refuse sends; never start them again",
        );
    }
    let users = match job.config.auth.authentication || job.config.auth.authorization {
        true => Some(job.old.users(&members[0]).await?),
        false => None,
    };
    // Before the fence, so that a slow consumer does not lengthen the pause.
    let locks = locks::held(&job.old, &members[0], &job.config.broker_name).await?;
    job.catch_up().await?;
    let root = &job.config.store_root;
    Takeover::change(root, |takeover| {
        takeover.fenced.extend(members.iter().cloned());
        takeover.told.users = users;
        takeover.told.locks = locks;
    })?;
    let mut interrupted = shutdown_signal()?;
    let stopped = unless(&mut interrupted, stop(job, &members, args)).await;
    if let Err(error) = stopped {
        match lift(&job.old, job.config, Duration::ZERO).await {
            Ok(()) => say("the old brokers accept sends again"),
            Err(error) => say(format_args!("{error}\n{WAY_BACK}")),
        }
        return Err(error);
    }
    let finished = unless(&mut interrupted, job.finish()).await;
    finished.inspect_err(|_| say(WAY_BACK))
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

/// Fences the members, and returns when they are stopped.
async fn stop(job: &Job<'_>, members: &[String], args: &ImportArgs) -> Result<(), CommandError> {
    job.old.fence(members).await?;
    note_progress(job, members).await?;
    // Consumers go on while a person stops the brokers.
    let keep_noting = async {
        loop {
            sleep(PROGRESS_POLL).await;
            if note_progress(job, members).await.is_err() {
                return pending().await;
            }
        }
    };
    let stopped = async {
        match &args.stop {
            Some(command) => run_shell(command).await?,
            None => say(format_args!(
                "sends are refused now; stop the brokers at {}",
                members.join(", ")
            )),
        }
        while job.options.check_stopped().is_err() || !job.old.listening(members).await.is_empty() {
            sleep(HURRIED_POLL).await;
        }
        Ok(())
    };
    let late = |_| {
        CommandError::Refused(format!(
            "the old brokers have not stopped within {:?}; see --timeout",
            args.timeout
        ))
    };
    tokio::select! {
        biased;
        stopped = timeout(args.timeout, stopped) => stopped.map_err(late)?,
        never = keep_noting => never,
    }
}

async fn note_progress(job: &Job<'_>, members: &[String]) -> Result<(), CommandError> {
    let progress = job.old.progress(members).await?;
    Takeover::change(&job.config.store_root, |takeover| {
        takeover.told.offsets = progress.offsets;
        takeover.told.log_end = progress.log_end;
    })
}

async fn run_shell(command: &str) -> Result<(), CommandError> {
    let mut shell = Command::new("sh");
    // Standard output has the report alone.
    shell
        .args(["-c", command])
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
    let may_have_served = match Takeover::read(root)? {
        Some(takeover) => takeover.is_sent && takeover.phase == Phase::Imported,
        None => has_data(
            &RealDisk,
            root,
            (&config.store_commitlog, &checkpoint_folder(root)),
        )?,
    };
    if may_have_served {
        return Err(CommandError::Refused(format!(
            "the new broker has been started, and may have messages that the old ones lack. To give those up, stop it, \
             empty {}, and repeat this command",
            root.display()
        )));
    }
    let old = OldBrokers::of(config)?;
    // The folder with the list may have been emptied.
    let registered = old.running_members().await;
    if Takeover::read(root)?.is_none_or(|takeover| takeover.fenced.is_empty()) {
        let members = registered?;
        Takeover::change(root, |takeover| takeover.fenced.extend(members))?;
    }
    Takeover::change(root, |takeover| {
        if takeover.phase == Phase::Imported {
            takeover.phase = Phase::Abandoned;
        }
    })?;
    lift(&old, config, patience).await?;
    say("the old brokers accept sends again");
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
        let (mut fenced, mut failure) = (Takeover::read(root)?.unwrap_or_default().fenced, None);
        for member in fenced.clone() {
            match old.unfence(&member).await {
                Ok(()) => drop(fenced.remove(&member)),
                Err(error) => failure = Some(error),
            }
        }
        Takeover::change(root, |takeover| {
            takeover.fenced = fenced;
            // Users and offsets change while the old brokers serve.
            if failure.is_none() {
                takeover.told = LeaderState::default();
            }
        })?;
        match failure {
            None => return Ok(()),
            Some(error) if Instant::now() >= deadline => return Err(error),
            Some(_) => sleep(START_POLL).await,
        }
    }
}

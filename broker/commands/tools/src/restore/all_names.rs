//! The other broker names of a cluster, which have archives of their own beside the one that is restored.

use raftmq_archive::Source;
use raftmq_config::BrokerConfig;

use super::{RestoreArgs, RestoreError, say, topic};

/// Names them after a restore of one.
pub(super) async fn tell_others(config: &BrokerConfig, source: &Source, advice: &str) {
    let own = config
        .restore
        .broker_name
        .as_ref()
        .unwrap_or(&config.broker_name);
    // The credentials may be good for one broker name only.
    let names = source.broker_names(config).await.unwrap_or_else(|error| {
        say(format_args!("note: it is unknown whether the archive has other broker names of this cluster: {error}"));
        Vec::new()
    });
    let others = names.iter().filter(|name| *name != own);
    let others = Vec::from_iter(others.map(|name| name.escape_debug().to_string()));
    if !others.is_empty() {
        say(format_args!(
            "note: the archive of this cluster also has {}; {advice}",
            others.join(", ")
        ));
    }
}

/// Restores a topic for each name. One that fails does not hold up the others.
pub(super) async fn restore_topic(
    topic: &str,
    args: &RestoreArgs,
    config: &BrokerConfig,
    source: &Source,
) -> Result<(), RestoreError> {
    let (mut failed, mut has_restored) = (Vec::new(), false);
    let archived = source.broker_names(config).await?;
    let mut running = topic::cluster_of(args, config)?;
    let listed = &running.info().await?.broker_addr_table;
    let clusters = archived
        .iter()
        .filter_map(|name| Some(&listed.get(name)?.cluster));
    let clusters = Vec::from_iter(clusters);
    for (name, _) in listed
        .iter()
        .filter(|(name, data)| clusters.contains(&&data.cluster) && !archived.contains(name))
    {
        say(format_args!(
            "{}: it has no archive at this URL",
            name.escape_debug()
        ));
        failed.push(name.escape_debug().to_string());
    }
    for name in archived {
        let (shown, mut config) = (name.escape_debug().to_string(), config.clone());
        config.restore.broker_name = Some(name);
        let source = Source {
            archive: Source::of(&config)?.archive,
            timeline: None,
            ..source.clone()
        };
        match Box::pin(topic::run(topic, args, &config, source)).await {
            Ok(()) => has_restored = true,
            Err(error) => {
                say(format_args!("{shown}: {error}"));
                if !matches!(error, RestoreError::NoMessages(_)) {
                    failed.push(shown);
                }
            }
        }
    }
    if !failed.is_empty() {
        return Err(RestoreError::Refused(format!(
            "not restored for {}; when that is solved, repeat the command with --append. To leave a name out, give each \
             of the others with --broker-name",
            failed.join(", ")
        )));
    }
    match has_restored {
        true => Ok(()),
        false => Err(RestoreError::NoMessages(format!(
            "no broker name of this cluster has a message of topic {} in the archive",
            topic.escape_debug()
        ))),
    }
}

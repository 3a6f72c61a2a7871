//! Names that a shell completes. Those of the cluster are requested from it, with a timeout short enough not to be
//! noticed.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::ffi::OsStr;
use std::time::Duration;

use clap_complete::{ArgValueCompleter, CompletionCandidate};
use raftmq_remoting::body::{SubscriptionGroupConfig, TopicConfig, TopicList};
use raftmq_remoting::{RemotingCommand, RequestCode, name};
use tokio::runtime::Builder;

use crate::brokers::BrokerArgs;
use crate::context::{ConnectArgs, Context};
use crate::contexts::Contexts;
use crate::error::CliError;
use crate::security::SecurityArgs;
use crate::topic::is_of_users;
use crate::user::users_of;

/// Longest delay while the user is typing. Names that have not arrived by then are left out.
const PATIENCE: Duration = Duration::from_millis(300);

/// The kind of a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Topic,
    Group,
    Broker,
    Cluster,
    User,
}

/// Names of topics.
pub(crate) fn topics() -> ArgValueCompleter {
    ArgValueCompleter::new(|begun: &OsStr| candidates(begun, ask(Kind::Topic)))
}

/// Names of consumer groups.
pub(crate) fn groups() -> ArgValueCompleter {
    ArgValueCompleter::new(|begun: &OsStr| candidates(begun, ask(Kind::Group)))
}

/// Broker names.
pub(crate) fn brokers() -> ArgValueCompleter {
    ArgValueCompleter::new(|begun: &OsStr| candidates(begun, ask(Kind::Broker)))
}

/// Names of clusters.
pub(crate) fn clusters() -> ArgValueCompleter {
    ArgValueCompleter::new(|begun: &OsStr| candidates(begun, ask(Kind::Cluster)))
}

/// Names of users.
pub(crate) fn users() -> ArgValueCompleter {
    ArgValueCompleter::new(|begun: &OsStr| candidates(begun, ask(Kind::User)))
}

/// Names of contexts.
pub(crate) fn contexts() -> ArgValueCompleter {
    ArgValueCompleter::new(|begun: &OsStr| {
        let saved = Contexts::load().unwrap_or_default();
        candidates(begun, saved.into_names().collect())
    })
}

/// Returns the names that start with `begun`. System names only after something has been typed: there are many.
fn candidates(begun: &OsStr, names: BTreeSet<String>) -> Vec<CompletionCandidate> {
    let begun = begun.to_string_lossy();
    let is_meant = |name: &String| match begun.is_empty() {
        true => is_of_users(name) && !name::is_system_group(name),
        false => name.starts_with(&*begun),
    };
    let meant = names.into_iter().filter(is_meant);
    meant.map(CompletionCandidate::new).collect()
}

/// Returns the names that the cluster answers in time.
fn ask(kind: Kind) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let Ok(runtime) = Builder::new_current_thread().enable_all().build() else {
        return names;
    };
    runtime.block_on(async {
        // After an error or a timeout, the names received so far are still useful.
        let _ = tokio::time::timeout(PATIENCE, look(kind, &mut names)).await;
    });
    // A hanging name lookup blocks a thread.
    runtime.shutdown_background();
    names
}

async fn look(kind: Kind, names: &mut BTreeSet<String>) -> Result<(), CliError> {
    let words = env::args_os().map(|word| word.to_string_lossy().into_owned());
    let words: Vec<String> = words.collect();
    let namesrv = value_of(&words, &["-n", "--namesrv"]);
    let saved = value_of(&words, &["--context"]);
    let mut connect = ConnectArgs::of(namesrv, saved, PATIENCE);
    *connect.security = SecurityArgs::of_typed(&words, |option| value_of(&words, &[option]));
    let mut context = connect.context()?;
    // Complete every name, not only those in the cluster of the context.
    context.cluster_name = None;
    context.down.is_ignored = true;
    match kind {
        // A name server of its own does not know the users of the brokers.
        Kind::Topic if context.connector.credentials().is_some() => {
            for broker in context.broker_names(&BrokerArgs::all()).await? {
                names.extend(context.table::<TopicConfig>(&broker).await?.into_keys());
            }
        }
        Kind::Topic => names.extend(all_topics(&context).await?),
        Kind::Group => {
            for broker in context.broker_names(&BrokerArgs::all()).await? {
                let groups: BTreeMap<String, SubscriptionGroupConfig> =
                    context.table(&broker).await?;
                names.extend(groups.into_keys());
            }
        }
        Kind::User => {
            for broker in context.broker_names(&BrokerArgs::all()).await? {
                let users = users_of(&mut context, &broker).await?;
                names.extend(users.into_iter().map(|user| user.user));
            }
        }
        Kind::Broker => names.extend(context.broker_names(&BrokerArgs::all()).await?),
        Kind::Cluster => {
            let brokers = &context.cluster.info().await?.broker_addr_table;
            let brokers = brokers.values().filter(|broker| !broker.is_send_only());
            names.extend(brokers.map(|broker| broker.cluster.clone()));
        }
    }
    Ok(())
}

async fn all_topics(context: &Context) -> Result<Vec<String>, CliError> {
    let request = RemotingCommand::request(RequestCode::GET_ALL_TOPIC_LIST_FROM_NAMESERVER);
    let answered = context.cluster.name_servers().ask(&request).await?;
    let list: TopicList = answered.success()?.body()?;
    Ok(list.topic_list)
}

/// Returns the value of an option in the typed line, if it is complete.
fn value_of(words: &[String], options: &[&str]) -> Option<String> {
    words.iter().enumerate().find_map(|(index, word)| {
        if options.contains(&word.as_str()) {
            return words.get(index + 1).cloned();
        }
        let (option, value) = word.split_once('=')?;
        options.contains(&option).then(|| value.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_itself_may_say_whom_to_ask() {
        let of = |line: &str| {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            value_of(&words, &["-n", "--namesrv"])
        };
        let is = |value: &str| Some(value.to_owned());
        assert_eq!(of("raftmq topic show -n a:1 --watch"), is("a:1"));
        assert_eq!(of("raftmq topic show --namesrv=a:1;b:1 "), is("a:1;b:1"));
        assert_eq!(of("raftmq topic show -n"), None);
        assert_eq!(of("raftmq topic show --perm=r"), None);
    }

    #[test]
    fn names_of_the_system_are_offered_once_they_have_begun() {
        let found = |begun: &str| {
            let names = ["%DLQ%g", "%RETRY%g", "Orders", "TBW102"];
            let names = names.map(str::to_owned).into_iter().collect();
            let found = candidates(OsStr::new(begun), names).into_iter();
            let value = |found: CompletionCandidate| found.get_value().to_owned();
            found.map(value).collect::<Vec<_>>()
        };
        assert_eq!(found(""), ["Orders"]);
        assert_eq!(found("%D"), ["%DLQ%g"]);
        assert!(found("x").is_empty());
    }
}

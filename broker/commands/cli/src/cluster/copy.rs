//! `raftmq cluster copy`: copies the topics and consumer groups of one broker name to another one, with their settings.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use raftmq_auth::wire::{AclInfo, user_of};
use raftmq_client::{ClientError, put_topic};
use raftmq_host::terminal::Progress;
use raftmq_remoting::body::{
    CatalogRequest, Presence, SubscriptionGroupConfig, TopicConfig, TopicPatch,
};
use raftmq_remoting::{RemotingCommand, RequestCode, body, name, request};
use raftmq_telemetry::advice::shell_word;
use serde::Serialize;

use crate::brokers::BrokerArgs;
use crate::completion;
use crate::context::{ConnectArgs, Context};
use crate::error::CliError;
use crate::output::{Report, Table, note};
use crate::topic::{is_of_users, made_by_brokers};
use crate::user::users_of;

/// `raftmq cluster copy`.
#[derive(Debug, Args)]
pub struct CopyArgs {
    /// Broker name to copy from.
    #[arg(add = completion::brokers())]
    from: String,
    /// Broker name to copy to. Topics and groups that it already has stay unchanged.
    #[arg(add = completion::brokers())]
    to: String,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// The result of copying a topic or a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Copied {
    /// `topic`, `group`, `user`, or `rules` of a user.
    kind: &'static str,
    name: String,
    /// False if it already existed and was left unchanged, or if there is a problem.
    created: bool,
    /// Why the broker refused it.
    problem: Option<String>,
}

impl Report for Vec<Copied> {
    fn table(&self) -> Table {
        let row = |row: &Copied| {
            let result = match (&row.problem, row.created) {
                (Some(problem), _) => format!("refused: {problem}"),
                (None, true) => "created".to_owned(),
                (None, false) => "already exists".to_owned(),
            };
            [row.kind.to_owned(), row.name.clone(), result]
        };
        Table::of(["KIND", "NAME", "RESULT"], self.iter().map(row))
    }
}

pub(super) async fn run(args: &CopyArgs) -> Result<(), CliError> {
    let mut context = args.connect.context()?;
    for broker in [&args.from, &args.to] {
        let known = BrokerArgs::of(Some(broker.as_str()));
        context.broker_names(&known).await?;
    }
    let theirs: BTreeMap<String, TopicConfig> = context.table(&args.from).await?;
    let ordered = theirs.iter().filter(|(_, config)| config.is_ordered());
    let ordered = BTreeSet::from_iter(ordered.map(|(topic, _)| topic.clone()));
    let requests = requests(&mut context, &args.from, theirs).await?;
    let topics: BTreeMap<String, TopicConfig> = context.table(&args.to).await?;
    let groups: BTreeMap<String, SubscriptionGroupConfig> = context.table(&args.to).await?;
    let (mut copied, mut bar) = (Vec::new(), Progress::new(true));
    let all = requests.len();
    for (done, (kind, name, request)) in requests.into_iter().enumerate() {
        bar.show(done as f64 / all as f64, || format!("{kind} {name}"));
        let is_there = match kind {
            TOPIC => topics.contains_key(&name),
            _ => groups.contains_key(&name),
        };
        let resize = match !is_there && kind == TOPIC && ordered.contains(&name) {
            true => resize(&mut context, &args.to, &name).await?,
            false => None,
        };
        let refusal = match (is_there, resize) {
            (true, _) => None,
            (false, Some(resize)) => {
                let refusal = context.ask_catalog(&args.to, &resize).await.err();
                if refusal.is_none() {
                    note(&format!(
                        "{name} takes sends at {} once its keys have moved; `raftmq topic resize {name_word}` follows that.",
                        args.to,
                        name_word = shell_word(&name)
                    ));
                }
                refusal.map(|error| error.to_string())
            }
            (false, None) => put(&mut context, &args.to, &request).await?,
        };
        copied.push(Copied {
            kind,
            name,
            created: !is_there && refusal.is_none(),
            problem: refusal,
        });
    }
    bar.clear();
    match users(&mut context, args).await {
        Ok(users) => copied.extend(users),
        Err(error) => note(&format!(
            "warning: {} may lack users or their rules, which could not be compared: {error}",
            args.to
        )),
    }
    let all = copied.len();
    context.print(&copied)?;
    match copied.iter().filter(|one| one.problem.is_some()).count() {
        0 => Ok(()),
        refused => Err(CliError::Failed(format!(
            "{} refused or lacks {refused} of {all}",
            args.to
        ))),
    }
}

/// Returns the request that adds a broker name to an ordered topic, if that is in its catalog.
async fn resize(
    context: &mut Context,
    broker: &str,
    topic: &str,
) -> Result<Option<CatalogRequest>, CliError> {
    let asked = CatalogRequest::Resize {
        topic: topic.to_owned(),
    };
    let answer = context.ask_any_catalog(broker, &asked).await?;
    let Some(status) = answer.and_then(|mut answer| answer.resizes.pop()) else {
        return Ok(None);
    };
    let patch = TopicPatch {
        names: Some(
            status
                .wanted
                .into_keys()
                .chain([broker.to_owned()])
                .collect(),
        ),
        topic: status.topic,
        presence: Presence::Existing,
        in_order: true,
        ..TopicPatch::default()
    };
    Ok(Some(CatalogRequest::PutTopic(patch)))
}

/// Names the users that are missing, since secrets cannot be read, and copies the rules of those that have none yet.
async fn users(context: &mut Context, args: &CopyArgs) -> Result<Vec<Copied>, CliError> {
    let (from, to, mut rows) = (&args.from, &args.to, Vec::new());
    if !context.has_authentication(to).await? {
        return Ok(rows);
    }
    let list = RemotingCommand::request(RequestCode::AUTH_LIST_ACL);
    let wanted: Vec<AclInfo> = context.fetch(from, &list).await?.unwrap_or_default();
    let present: Vec<AclInfo> = context.fetch(to, &list).await?.unwrap_or_default();
    let there = users_of(context, to).await?;
    for account in users_of(context, from).await? {
        let (name, other) = (
            account.user.clone(),
            there.iter().find(|other| other.user == account.user),
        );
        let is_its = |acl: &&AclInfo| user_of(&acl.subject).is_ok_and(|user| user == name);
        let (kind, problem) = if other.is_none() {
            let flag = if account.super_user { " --super" } else { "" };
            let advice = format!(
                "secrets cannot be copied; run `raftmq user create {name_word}{flag} --broker {to_word} --new-secret-file FILE`, and then \
                 this command for its rules",
                name_word = shell_word(&name),
                to_word = shell_word(to)
            );
            ("user", Some(advice))
        } else if other.is_some_and(|other| {
            (other.enabled, other.super_user) != (account.enabled, account.super_user)
        }) {
            let advice = format!(
                "it is disabled or a super user under only one of them; `raftmq user show {name_word}` shows which",
                name_word = shell_word(&name)
            );
            ("user", Some(advice))
        } else if let Some(acl) = wanted
            .iter()
            .find(is_its)
            .filter(|_| !present.iter().any(|acl| is_its(&acl)))
        {
            let create = RemotingCommand::request(RequestCode::AUTH_CREATE_ACL)
                .with_ext("subject", &acl.subject);
            (
                "rules",
                put(context, to, &create.with_body(body::encode(acl))).await?,
            )
        } else {
            continue;
        };
        rows.push(Copied {
            kind,
            name,
            created: problem.is_none(),
            problem,
        });
    }
    Ok(rows)
}

const TOPIC: &str = "topic";
const GROUP: &str = "group";

/// Returns the kind and name of each topic and group of users, with the request that creates it.
async fn requests(
    context: &mut Context,
    broker: &str,
    topics: BTreeMap<String, TopicConfig>,
) -> Result<Vec<(&'static str, String, RemotingCommand)>, CliError> {
    let groups: BTreeMap<String, SubscriptionGroupConfig> = context.table(broker).await?;
    let own = made_by_brokers(context).await?;
    let is_wanted = |topic: &String| is_of_users(topic) && !own.contains(topic);
    let topics = topics.into_iter().filter(|(topic, _)| is_wanted(topic));
    let topics = topics.map(|(topic, config)| (TOPIC, topic, put_topic(&config)));
    let groups = groups.into_iter();
    let groups = groups.filter(|(group, _)| !name::is_system_group(group));
    let groups = groups.map(|(group, config)| (GROUP, group, put_group(config)));
    Ok(topics.chain(groups).collect())
}

/// Builds the request that creates a group. Attributes in a request are changes, so each is marked as set.
fn put_group(mut config: SubscriptionGroupConfig) -> RemotingCommand {
    let attributes = std::mem::take(&mut config.attributes).into_iter();
    config.attributes = attributes
        .map(|(name, value)| (format!("+{name}"), value))
        .collect();
    request::put_group(&config)
}

/// Sends a request to a broker; returns the reason if the broker refuses it.
async fn put(
    context: &mut Context,
    broker: &str,
    request: &RemotingCommand,
) -> Result<Option<String>, ClientError> {
    let answered = context.cluster.ask_leader(broker, request).await?;
    match answered.success() {
        Ok(_) => Ok(None),
        Err(ClientError::Answer { code, remark, .. }) => Ok(Some(format!("{code} {remark}"))),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::body;

    use super::*;
    use crate::output::assert_documented;

    #[test]
    fn the_page_has_the_fields() {
        assert_documented("`cluster copy`", &Copied::default());
    }

    #[test]
    fn attributes_of_a_group_are_set_anew() {
        let mut config = SubscriptionGroupConfig::new("g");
        config.retry_max_times = 3;
        let (name, value) = ("priority.factor", "7");
        config.attributes.insert(name.to_owned(), value.to_owned());
        let request = put_group(config);
        let sent: SubscriptionGroupConfig = body::decode(&request.body).unwrap();
        assert_eq!((sent.group_name.as_str(), sent.retry_max_times), ("g", 3));
        let attributes: Vec<_> = sent.attributes.into_iter().collect();
        assert_eq!(attributes, [(format!("+{name}"), value.to_owned())]);
    }
}

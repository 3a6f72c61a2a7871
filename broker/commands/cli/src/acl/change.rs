//! Grants, denies and revokes. A request replaces all entries for its resource, so these commands read, edit and write.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use raftmq_auth::wire::{AclInfo, subject_of};
use raftmq_auth::{Action, Decision, Entry, Network, Pattern, PolicyType};
use raftmq_remoting::{RemotingCommand, RequestCode, body};

use super::edit;
use crate::completion;
use crate::context::Context;
use crate::error::CliError;
use crate::output::note;
use crate::user::UserArgs;

/// `raftmq acl grant` and `deny`.
#[derive(Debug, Args)]
pub struct AddArgs {
    #[command(flatten)]
    rule: RuleArgs,
    /// Replace the source addresses that these actions have now, instead of adding to them.
    #[arg(long)]
    replace_sources: bool,
    #[command(flatten)]
    user: UserArgs,
}

/// `raftmq acl revoke`.
#[derive(Debug, Args)]
pub struct RevokeArgs {
    #[command(flatten)]
    rule: RuleArgs,
    /// Take back a denial instead of a grant. The user may then do more than before.
    #[arg(long)]
    denial: bool,
    #[command(flatten)]
    user: UserArgs,
}

#[derive(Debug, Args)]
struct RuleArgs {
    /// Topics, separated by commas; a name may end with `*`.
    #[arg(short, long, value_name = "NAME", value_delimiter = ',', add = completion::topics())]
    topic: Vec<String>,
    /// Consumer groups, likewise.
    #[arg(short, long, value_name = "NAME", value_delimiter = ',', add = completion::groups())]
    group: Vec<String>,
    /// Resources as RocketMQ writes them: Cluster:NAME, Topic:NAME, Group:NAME, or `*` for all.
    #[arg(short, long, value_delimiter = ',')]
    resource: Vec<String>,
    /// Some of Pub, Sub, Create, Update, Delete, Get and List, separated by commas; or All.
    #[arg(short, long, value_delimiter = ',', conflicts_with_all = ["producer", "consumer"])]
    actions: Vec<Action>,
    /// What a producer needs: Pub on the topics.
    #[arg(long, requires = "topic", conflicts_with = "resource")]
    producer: bool,
    /// What a consumer needs: Sub on the topics and on the groups.
    #[arg(long, requires_all = ["topic", "group"], conflicts_with = "resource")]
    consumer: bool,
    /// Only for clients at these IP addresses or in blocks such as 10.0.0.0/8, separated by commas.
    #[arg(short, long, value_name = "ADDRESS", value_delimiter = ',')]
    source: Vec<Network>,
}

fn usage(text: impl ToString) -> CliError {
    CliError::Usage(text.to_string())
}

impl RuleArgs {
    fn has_actions(&self) -> bool {
        self.producer || self.consumer || !self.actions.is_empty()
    }

    /// Returns one entry for each resource; without actions, for all of them.
    fn entries(&self, decision: Decision) -> Result<Vec<Entry>, CliError> {
        if self.producer && !self.consumer && !self.group.is_empty() {
            return Err(usage(
                "producers need no right on a group; remove --group, or add --consumer",
            ));
        }
        let mut entries = Vec::new();
        for (kind, names) in [
            ("Topic:", &self.topic),
            ("Group:", &self.group),
            ("", &self.resource),
        ] {
            let mut actions = self.actions.clone();
            actions.extend((self.producer && kind == "Topic:").then_some(Action::Publish));
            actions.extend(self.consumer.then_some(Action::Subscribe));
            actions.extend((!self.has_actions()).then_some(Action::All));
            for name in names {
                entries.push(Entry {
                    policy: PolicyType::Custom,
                    resource: format!("{kind}{name}").parse().map_err(usage)?,
                    actions: actions.clone(),
                    sources: self.source.clone(),
                    decision,
                });
            }
        }
        if entries.is_empty() {
            return Err(usage(
                "name what the rule is for with --topic, --group or --resource",
            ));
        }
        Ok(entries)
    }
}

pub(super) async fn add(args: &AddArgs, decision: Decision) -> Result<(), CliError> {
    if !args.rule.has_actions() {
        return Err(usage(
            "name the actions with --producer, --consumer or --actions",
        ));
    }
    let wanted = args.rule.entries(decision)?;
    rewrite(&args.user, |entries| {
        for entry in &wanted {
            if args.replace_sources {
                edit::remove(
                    entries,
                    &Entry {
                        sources: Vec::new(),
                        ..entry.clone()
                    },
                );
            }
            edit::add(entries, entry)?;
        }
        Ok(())
    })
    .await
}

pub(super) async fn revoke(args: &RevokeArgs) -> Result<(), CliError> {
    let decision = if args.denial {
        Decision::Deny
    } else {
        Decision::Allow
    };
    let unwanted = args.rule.entries(decision)?;
    let mut left = BTreeSet::new();
    let done = rewrite(&args.user, |entries| {
        for entry in &unwanted {
            edit::remove(entries, entry);
        }
        let related = entries
            .iter()
            .filter(|entry| unwanted.iter().any(|gone| edit::overlaps(entry, gone)));
        left.extend(related.map(edit::describe));
        Ok(())
    })
    .await;
    for rule in left {
        note(&format!("This rule still applies: {rule}"));
    }
    done
}

/// The new custom entries of each resource that changes.
type Changes = BTreeMap<Pattern, Vec<Entry>>;

/// Edits the entries of a user at every broker name. If the edit is impossible at one, none is changed.
async fn rewrite(
    user: &UserArgs,
    mut edit: impl FnMut(&mut Vec<Entry>) -> Result<(), String>,
) -> Result<(), CliError> {
    let (mut context, found) = user.find_to_change().await?;
    if found
        .done
        .values()
        .flatten()
        .any(|account| account.super_user)
    {
        note(&format!(
            "{} is a super user: rules have no effect on it.",
            user.name
        ));
    }
    let mut conflict = None;
    let planned = found
        .then(async |broker, account| {
            let before = match account {
                Some(_) => read(&mut context, broker, &user.name).await?,
                None => Vec::new(),
            };
            let mut after = before.clone();
            let mut edited = edit(&mut after);
            let changes = changes(&before, &after);
            if account.is_none() && !changes.is_empty() {
                return Err(user.missing_at(broker));
            }
            if let Some((resource, _)) = changes.iter().find(|(_, entries)| entries.len() > 1)
                && context.runs_rocketmq(broker).await?
            {
                edited = Err(one_rule_only(resource));
            }
            if let Err(why) = edited {
                conflict = Some(format!("nothing was changed: at {broker}, {why}"));
            }
            Ok(changes)
        })
        .await;
    if let Some(conflict) = conflict {
        return Err(usage(conflict));
    }
    let done = planned
        .then(async |broker, changes| {
            for request in requests(&user.name, &changes) {
                context.demand(broker, &request).await?;
            }
            Ok(!changes.is_empty())
        })
        .await;
    done.report(&context, &user.name)?;
    let mut idle = Vec::new();
    for broker in done.done.keys() {
        match context.enforcement(broker).await? {
            (false, _) => idle.push(format!("at {broker}, authorizationEnabled is not set")),
            // Trying rules out is what audit mode is for.
            (true, true) => note(&format!(
                "warning: at {broker}, authAuditOnly=true only logs what the rules forbid"
            )),
            (true, false) => {}
        }
    }
    if !idle.is_empty() {
        let why = idle.join("; ");
        note(&format!(
            "warning: the rules are stored, but have no effect: {why}"
        ));
    }
    Ok(())
}

fn one_rule_only(resource: &Pattern) -> String {
    format!("RocketMQ keeps one rule for {resource}, and this needs two; revoke that rule first")
}

fn request(code: RequestCode, user: &str) -> RemotingCommand {
    RemotingCommand::request(code).with_ext("subject", subject_of(user))
}

async fn read(context: &mut Context, broker: &str, user: &str) -> Result<Vec<Entry>, CliError> {
    let acl: Option<AclInfo> = context
        .fetch(broker, &request(RequestCode::AUTH_GET_ACL, user))
        .await?;
    let entries = acl.unwrap_or_default().entries();
    entries.map_err(|error| CliError::Failed(format!("read the rules of {user}: {error}")))
}

fn changes(before: &[Entry], after: &[Entry]) -> Changes {
    let gone = before.iter().filter(|entry| !after.contains(entry));
    let new = after.iter().filter(|entry| !before.contains(entry));
    let of_resource = |changed: &Entry| {
        let entries = after
            .iter()
            .filter(|entry| edit::same_resource(entry, changed));
        (changed.resource.clone(), entries.cloned().collect())
    };
    gone.chain(new).map(of_resource).collect()
}

fn requests(user: &str, changes: &Changes) -> Vec<RemotingCommand> {
    let entries: Vec<Entry> = changes.values().flatten().cloned().collect();
    let put = request(RequestCode::AUTH_UPDATE_ACL, user)
        .with_body(body::encode(&AclInfo::of(user, &entries)));
    let emptied = changes.iter().filter(|(_, entries)| entries.is_empty());
    let deletions = emptied.map(|(resource, _)| {
        request(RequestCode::AUTH_DELETE_ACL, user)
            .with_ext("policyType", PolicyType::Custom.name())
            .with_ext("resource", resource)
    });
    deletions
        .chain((!entries.is_empty()).then_some(put))
        .collect()
}

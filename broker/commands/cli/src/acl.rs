//! `raftmq acl`: its commands, and the list of rules.

mod change;
mod edit;

use clap::{Args, Subcommand};
use raftmq_auth::Decision;
use raftmq_auth::wire::{AclInfo, user_of};
use raftmq_remoting::{RemotingCommand, RequestCode};
use serde::Serialize;

use self::change::{AddArgs, RevokeArgs};
use crate::completion;
use crate::context::Context;
use crate::error::CliError;
use crate::fan_out::{FanOut, Spread};
use crate::output::{Report, Table, words};
use crate::user::ScopeArgs;

/// `raftmq acl`.
#[derive(Debug, Subcommand)]
pub enum AclCommand {
    /// List the rules of all users or of one, and where broker names differ.
    List(ListArgs),
    /// Allow a user something, in addition to what it may do now.
    Grant(AddArgs),
    /// Forbid a user something that a rule for the same or a wider pattern allows.
    Deny(AddArgs),
    /// Take back what `grant` or `deny` has added; without actions, all of them.
    Revoke(RevokeArgs),
}

/// `raftmq acl list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Only the rules of this user.
    #[arg(add = completion::users())]
    user: Option<String>,
    #[command(flatten)]
    scope: ScopeArgs,
}

/// An entry of a user's policy, in the broker's words.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Rule {
    user: String,
    /// `Custom`, or `Default` for a rule that counts only where no custom one applies.
    policy: String,
    resource: String,
    decision: String,
    actions: Vec<String>,
    /// Empty for all addresses.
    sources: Vec<String>,
}

impl Rule {
    pub(crate) const HEADING: [&str; 7] = [
        "USER", "RESOURCE", "DECISION", "ACTIONS", "SOURCES", "POLICY", "BROKERS",
    ];

    /// Returns all of it in one line.
    pub(crate) fn text(&self) -> String {
        let Self {
            user,
            resource,
            decision,
            policy,
            ..
        } = self;
        let line = format!(
            "{user} {decision} {} on {resource} ({policy})",
            words(&self.actions)
        );
        match self.sources.is_empty() {
            true => line,
            false => format!("{line} from {}", words(&self.sources)),
        }
    }

    pub(crate) fn cells(found: &Spread<Self>) -> [String; 7] {
        let rule = found.row.clone();
        let sources = if rule.sources.is_empty() {
            "any".to_owned()
        } else {
            words(&rule.sources)
        };
        [
            rule.user,
            rule.resource,
            rule.decision,
            words(&rule.actions),
            sources,
            rule.policy,
            found.cell(),
        ]
    }
}

impl Report for Vec<Spread<Rule>> {
    fn table(&self) -> Table {
        Table::of(Rule::HEADING, self.iter().map(Rule::cells))
    }
}

pub(crate) async fn run(command: &AclCommand) -> Result<(), CliError> {
    match command {
        AclCommand::List(args) => list(args).await,
        AclCommand::Grant(args) => change::add(args, Decision::Allow).await,
        AclCommand::Deny(args) => change::add(args, Decision::Deny).await,
        AclCommand::Revoke(args) => change::revoke(args).await,
    }
}

async fn list(args: &ListArgs) -> Result<(), CliError> {
    let mut context = args.scope.connect.context()?;
    let found = FanOut::ask(
        &mut context,
        &args.scope.brokers,
        async |context, broker| rules_of(context, broker, args.user.as_deref()).await,
    )
    .await?;
    context.print(&found.merge(Vec::as_slice))?;
    found.finish()
}

/// Returns the rules that a broker name has for one user, or for all.
pub(crate) async fn rules_of(
    context: &mut Context,
    broker: &str,
    only: Option<&str>,
) -> Result<Vec<Rule>, CliError> {
    let mut request = RemotingCommand::request(RequestCode::AUTH_LIST_ACL);
    if let Some(user) = only {
        request = request.with_ext("subjectFilter", user);
    }
    let acls: Option<Vec<AclInfo>> = context.fetch(broker, &request).await?;
    let mut rules = Vec::new();
    for acl in acls.into_iter().flatten() {
        let user = user_of(&acl.subject).unwrap_or(&acl.subject);
        for policy in acl.policies {
            rules.extend(policy.entries.into_iter().map(|entry| Rule {
                user: user.to_owned(),
                policy: policy.policy_type.clone(),
                resource: entry.resource,
                decision: entry.decision,
                actions: sorted(entry.actions),
                sources: sorted(entry.source_ips),
            }));
        }
    }
    // The filter also passes longer names.
    rules.retain(|rule| only.is_none_or(|user| user == rule.user));
    Ok(rules)
}

/// Another order is no difference between broker names.
fn sorted(mut words: Vec<String>) -> Vec<String> {
    words.sort();
    words
}

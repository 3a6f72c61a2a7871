//! Does the same at every broker name, which without a catalog has its own users. One that fails does not stop the others:
//! a user must be locked out even while a broker is down.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_client::Answered;
use raftmq_remoting::{RemotingCommand, RequestCode, body::KvTable};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::brokers::BrokerArgs;
use crate::cluster::properties_of;
use crate::context::Context;
use crate::down::{advice, note_pending};
use crate::error::CliError;
use crate::output::{Report, Table, note, words};

/// The result of each broker name so far.
#[derive(Debug)]
pub(crate) struct FanOut<T> {
    pub(crate) done: BTreeMap<String, T>,
    failed: BTreeMap<String, CliError>,
}

fn note_failures<'a>(failed: impl Iterator<Item = (&'a String, &'a CliError)>) {
    for (broker, error) in failed {
        note(&format!("{broker}: {error}"));
    }
}

impl<T> FanOut<T> {
    /// Asks the selected broker names. Fails only if all of them do.
    pub(crate) async fn ask(
        context: &mut Context,
        wanted: &BrokerArgs,
        mut ask: impl AsyncFnMut(&mut Context, &str) -> Result<T, CliError>,
    ) -> Result<Self, CliError> {
        let names = context.broker_names(wanted).await?;
        if wanted.names_brokers() {
            context.find_down(&names, true).await?;
        }
        let down = context
            .down
            .names()
            .iter()
            .filter(|_| !wanted.names_brokers());
        let is_down = |name: &String| {
            (
                name.clone(),
                CliError::Failed(format!("it {}", advice(name))),
            )
        };
        let down = Vec::from_iter(down.map(is_down));
        let all = FanOut {
            done: names.into_iter().map(|name| (name, ())).collect(),
            failed: BTreeMap::new(),
        };
        let mut asked = all
            .then(async |broker, ()| ask(context, broker).await)
            .await;
        if asked.done.is_empty()
            && let Some((_, last)) = asked.failed.pop_last()
        {
            note_failures(asked.failed.iter());
            return Err(last);
        }
        asked.failed.extend(down);
        Ok(asked)
    }

    /// Takes the next step at the broker names that have not failed.
    pub(crate) async fn then<U>(
        self,
        mut step: impl AsyncFnMut(&str, T) -> Result<U, CliError>,
    ) -> FanOut<U> {
        let (mut done, mut failed) = (BTreeMap::new(), self.failed);
        for (broker, value) in self.done {
            match step(&broker, value).await {
                Ok(value) => {
                    done.insert(broker, value);
                }
                Err(error) => {
                    failed.insert(broker, error);
                }
            }
        }
        FanOut { done, failed }
    }

    /// Whether no broker name has failed.
    pub(crate) fn is_whole(&self) -> bool {
        self.failed.is_empty()
    }

    /// Prints the errors, and fails if there are any.
    pub(crate) fn finish(&self) -> Result<(), CliError> {
        self.fail(self.failed.iter().collect())
    }

    fn fail(&self, failed: Vec<(&String, &CliError)>) -> Result<(), CliError> {
        if failed.is_empty() {
            return Ok(());
        }
        note_failures(failed.iter().copied());
        let failed: Vec<&str> = failed.into_iter().map(|(name, _)| name.as_str()).collect();
        let others = if self.done.is_empty() {
            ""
        } else {
            ", and succeeded at the other broker names"
        };
        Err(CliError::Failed(format!(
            "failed at {}{others}",
            failed.join(", ")
        )))
    }
}

/// A row, and where it is exactly so.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Spread<R> {
    #[serde(flatten)]
    pub(crate) row: R,
    brokers: Vec<String>,
    /// Broker names that have answered without this row.
    differs_at: Vec<String>,
}

impl<R> Spread<R> {
    /// Returns the cell that names the brokers.
    pub(crate) fn cell(&self) -> String {
        match self.differs_at.is_empty() {
            true => words(&self.brokers),
            false => format!(
                "{} (differs at {})",
                words(&self.brokers),
                words(&self.differs_at)
            ),
        }
    }
}

impl<T> FanOut<T> {
    /// Returns the distinct rows of all broker names, in order.
    pub(crate) fn merge<R: Ord + Clone>(&self, rows_of: impl Fn(&T) -> &[R]) -> Vec<Spread<R>> {
        let mut found: BTreeMap<&R, Vec<String>> = BTreeMap::new();
        for (broker, value) in &self.done {
            for row in rows_of(value) {
                found.entry(row).or_default().push(broker.clone());
            }
        }
        let spread = |(row, brokers): (&R, Vec<String>)| Spread {
            row: row.clone(),
            differs_at: self
                .done
                .keys()
                .filter(|name| !brokers.contains(name))
                .cloned()
                .collect(),
            brokers,
        };
        found.into_iter().map(spread).collect()
    }
}

/// What a command has done to a user or its rights. No `Debug`: it may hold a secret.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Outcome {
    user: String,
    /// A secret that the command has generated.
    pub(crate) secret_key: Option<String>,
    changed: Vec<String>,
    unchanged: Vec<String>,
    /// Broker names that were not asked or not reached, and get the change from the catalog.
    pending: Vec<String>,
    /// Errors by broker name. After a timeout, the change may have been made nevertheless.
    failed: BTreeMap<String, String>,
}

impl Report for Outcome {
    fn table(&self) -> Table {
        let failed: Vec<&str> = self.failed.keys().map(String::as_str).collect();
        let pairs = [
            ("user", self.user.clone()),
            ("secret", self.secret_key.clone().unwrap_or_default()),
            ("changed at", self.changed.join(",")),
            ("unchanged at", self.unchanged.join(",")),
            ("follows at", self.pending.join(",")),
            ("failed at", failed.join(",")),
        ];
        Table::pairs(pairs.into_iter().filter(|(_, value)| !value.is_empty()))
    }
}

/// Whether each broker name was changed.
impl FanOut<bool> {
    /// Returns the other names of the catalogs in which the change was made.
    fn pending(&self, context: &Context) -> BTreeSet<String> {
        let changed = self.done.iter().filter(|(_, is_changed)| **is_changed);
        let members = changed
            .filter_map(|(name, _)| context.down.catalogs.get(name))
            .flatten();
        let is_meant = |name: &&String| {
            !self.done.contains_key(*name)
                && (self.failed.contains_key(*name) || !context.down.names().contains(*name))
        };
        members.filter(is_meant).cloned().collect()
    }

    /// Like [`Self::finish`], except for the names that get the change by themselves.
    pub(crate) fn finish_change(&self, context: &Context) -> Result<(), CliError> {
        let pending = self.pending(context);
        let (late, failed): (Vec<_>, Vec<_>) = self
            .failed
            .iter()
            .partition(|(name, _)| pending.contains(*name));
        late.iter().for_each(|(name, _)| note_pending(name));
        self.fail(failed)
    }

    pub(crate) fn outcome(&self, context: &Context, user: &str) -> Outcome {
        let pending = self.pending(context);
        let (changed, unchanged) = self.done.keys().cloned().partition(|name| self.done[name]);
        let failed = self
            .failed
            .iter()
            .filter(|(broker, _)| !pending.contains(*broker))
            .map(|(broker, error)| (broker.clone(), error.to_string()));
        Outcome {
            user: user.to_owned(),
            secret_key: None,
            changed,
            unchanged,
            failed: failed.collect(),
            pending: pending.into_iter().collect(),
        }
    }

    /// Returns whether every broker name has refused, so that certainly nothing was changed.
    pub(crate) fn is_refused(&self) -> bool {
        let is_denied =
            |error: &CliError| matches!(error, CliError::Client { error } if error.is_denied());
        self.done.is_empty() && self.failed.values().all(is_denied)
    }

    /// Prints the outcome, and fails if a broker name has.
    pub(crate) fn report(&self, context: &Context, user: &str) -> Result<(), CliError> {
        let printed = context.print(&self.outcome(context, user));
        self.finish_change(context).and(printed)
    }
}

impl Context {
    /// Sends a request that must succeed to the leader of a broker name.
    pub(crate) async fn demand(
        &mut self,
        broker: &str,
        request: &RemotingCommand,
    ) -> Result<Answered, CliError> {
        Ok(self.cluster.ask_leader(broker, request).await?.success()?)
    }

    /// Returns the body of the response. An empty one means that there is nothing.
    pub(crate) async fn fetch<T: DeserializeOwned>(
        &mut self,
        broker: &str,
        request: &RemotingCommand,
    ) -> Result<Option<T>, CliError> {
        let answered = self.demand(broker, request).await?;
        Ok((!answered.command.body.is_empty())
            .then(|| answered.body())
            .transpose()?)
    }

    /// Returns whether the users of a broker name have any effect.
    pub(crate) async fn has_authentication(&mut self, broker: &str) -> Result<bool, CliError> {
        let request = RemotingCommand::request(RequestCode::GET_BROKER_CONFIG);
        let config = properties_of(&self.demand(broker, &request).await?);
        Ok(config
            .get("authenticationEnabled")
            .is_some_and(|value| value == "true"))
    }

    /// Returns whether a broker name checks the rules of users, and whether it only logs what they forbid.
    pub(crate) async fn enforcement(&mut self, broker: &str) -> Result<(bool, bool), CliError> {
        let request = RemotingCommand::request(RequestCode::GET_BROKER_CONFIG);
        let config = properties_of(&self.demand(broker, &request).await?);
        let is_set = |key| config.get(key).is_some_and(|value| value == "true");
        let is_checked = is_set("authorizationEnabled") || is_set("aclEnable");
        Ok((is_checked, is_set("authAuditOnly")))
    }

    /// Returns whether a broker name runs RocketMQ, which ignores what RaftMQ adds to requests.
    pub(crate) async fn runs_rocketmq(&mut self, broker: &str) -> Result<bool, CliError> {
        let request = RemotingCommand::request(RequestCode::GET_BROKER_RUNTIME_INFO);
        let status: KvTable = self.demand(broker, &request).await?.body()?;
        Ok(!status.table.contains_key("raftTerm"))
    }
}

//! Brings a change to all broker names: through the catalog, and one by one to the names that it does not reach.

use axum::http::StatusCode;
use futures::future::join_all;
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{self, CatalogAnswer, CatalogRequest},
};
use serde::de::DeserializeOwned;

use super::{
    Console, Problem,
    names::{Names, json},
    requests,
};

impl Names {
    /// Whether a change of the own name's catalog reaches this one.
    pub(super) fn shares(&self, name: &String) -> bool {
        self.in_catalog.contains(name) && self.in_catalog.contains(&self.own)
    }

    /// Changes the catalog, if there is one. Returns the names that are down, and will get the change when they return.
    pub(super) async fn change_catalog(
        &self,
        console: &Console,
        change: &CatalogRequest,
    ) -> Result<Vec<String>, Problem> {
        if !self.shares(&self.own) {
            return Ok(Vec::new());
        }
        let request =
            RemotingCommand::request(RequestCode::RAFTMQ_CATALOG).with_body(body::encode(change));
        let answer = requests::change(console, request).await?;
        let answer: CatalogAnswer = json(answer).ok_or_else(requests::unanswered)?;
        Ok(answer.missed)
    }

    /// Makes a change under each name that `is_meant`. The own name goes first, and its refusal stops the rest. The failures
    /// of others stop nothing, and are reported together.
    pub(super) async fn change_each<'a, F: Future<Output = Result<(), Problem>>>(
        &'a self,
        is_meant: impl Fn(&String) -> bool,
        change: impl Fn(&'a str) -> F,
    ) -> Result<(), Problem> {
        let mut failures = Vec::new();
        if is_meant(&self.own) {
            change(&self.own).await?;
            failures.clone_from(&self.notes);
        }
        let others = Vec::from_iter(self.others.keys().filter(|name| is_meant(name)));
        let results = join_all(others.iter().map(|name| change(name))).await;
        for (name, result) in others.iter().zip(results) {
            failures.extend(result.err().map(|problem| {
                let why = problem.text.trim_end_matches('.');
                match problem.is_unanswered {
                    true => format!("{name} has not answered, and may still make the change. Look again when it is back."),
                    false => format!("{name} does not have it: {why}."),
                }
            }));
        }
        if failures.is_empty() {
            return Ok(());
        }
        Err(Problem::partial(failures.join(" ")))
    }

    /// Returns the body of a name's answer; `None` if it does not have the topic or group.
    pub(super) async fn read<T: DeserializeOwned>(
        &self,
        console: &Console,
        name: &str,
        request: RemotingCommand,
    ) -> Result<Option<T>, Problem> {
        let answer = self.ask(console, name, request).await?;
        let why = match ResponseCode(answer.code) {
            ResponseCode::TOPIC_NOT_EXIST | ResponseCode::SUBSCRIPTION_GROUP_NOT_EXIST => {
                return Ok(None);
            }
            ResponseCode::SUCCESS => match json(answer) {
                Some(value) => return Ok(Some(value)),
                None => "its answer cannot be read".to_owned(),
            },
            _ => answer.remark.unwrap_or_default(),
        };
        let title = format!("{name} has not told what it has");
        Err(Problem::new(StatusCode::CONFLICT, title, why))
    }
}

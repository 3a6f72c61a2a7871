//! The configuration of the group's brokers, and where it differs.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use axum::{
    extract::{Extension, Query},
    http::HeaderMap,
    response::Response,
};
use futures::future::join_all;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, config_text};
use serde::Deserialize;

use super::{Console, Frame, Problem, render, requests};
use crate::{access::Recipient, overview::MemberRow, read::has_text, text::encoded};

/// Filter for the keys.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Options {
    q: String,
    /// Show only keys whose values differ between members.
    different: bool,
}

#[derive(Template)]
#[template(path = "configuration.html")]
struct ConfigurationPage {
    frame: Frame,
    options: Options,
    keys: Vec<KeyRow>,
    /// Members that did not respond.
    silent: Vec<String>,
}

impl ConfigurationPage {
    fn query(&self) -> String {
        encoded(&self.options.q)
    }
}

/// A key with its value on this broker; empty if it is not set.
#[derive(Debug, PartialEq, Eq)]
struct KeyRow {
    key: String,
    value: String,
    /// Members with different values.
    others: Vec<(String, String)>,
}

/// The name of a member, and its values by key.
type Told = (String, BTreeMap<String, String>);

pub(super) async fn show(
    Extension(console): Extension<Console>,
    Query(options): Query<Options>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let overview = console.overview().await;
    let members = overview.members.iter();
    let members: Vec<&MemberRow> = members.filter(|member| !member.is_here).collect();
    let asked = members.iter().map(|member| ask(&console, member));
    // Always queried directly: this broker may no longer be a member.
    let own = console.access().call(Recipient::Usual, request());
    let (own, answers) = tokio::join!(own, join_all(asked));
    let here = own.and_then(values).ok_or_else(requests::unanswered)?;
    let (mut others, mut silent) = (Vec::new(), Vec::new());
    for (member, answer) in members.iter().zip(answers) {
        match answer {
            Some(values) => others.push((member.name.clone(), values)),
            None => silent.push(member.name.clone()),
        }
    }
    let mut keys = rows(&here, &others);
    let text = options.q.trim().to_ascii_lowercase();
    keys.retain(|row| has_text(&row.key, &text) && !(options.different && row.others.is_empty()));
    let tab = ("/configuration", "Configuration");
    let page = ConfigurationPage {
        frame: Frame::new(&console, &headers, &overview, tab),
        options,
        keys,
        silent,
    };
    render(&page.frame, &page)
}

/// Returns the configuration of another member.
async fn ask(console: &Console, member: &MemberRow) -> Option<BTreeMap<String, String>> {
    let address = member.report.as_ref()?.broker_address.clone();
    values(console.access().ask_broker(address, request()).await?)
}

fn request() -> RemotingCommand {
    RemotingCommand::request(RequestCode::GET_BROKER_CONFIG)
}

fn values(answer: RemotingCommand) -> Option<BTreeMap<String, String>> {
    let is_told = ResponseCode(answer.code) == ResponseCode::SUCCESS;
    is_told.then(|| config_text::entries(&answer.body))
}

/// Returns all keys, each with the value here and any different values elsewhere. Responses do not
/// contain keys that are not set.
fn rows(here: &BTreeMap<String, String>, others: &[Told]) -> Vec<KeyRow> {
    let elsewhere = others.iter().flat_map(|(_, values)| values.keys());
    let keys: BTreeSet<&String> = here.keys().chain(elsewhere).collect();
    let row = |key: &String| {
        let of = |values: &BTreeMap<String, String>| values.get(key).cloned().unwrap_or_default();
        let value = of(here);
        let others = others.iter().filter_map(|(name, values)| {
            let other = of(values);
            (other != value).then(|| (name.clone(), other))
        });
        KeyRow {
            key: key.clone(),
            others: others.collect(),
            value,
        }
    };
    keys.into_iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_differ_are_told_with_their_members() {
        let values = |text: &str| config_text::entries(text.as_bytes());
        let others = [
            ("n1".to_owned(), values("a=1\nb=3\n")),
            ("n2".to_owned(), values("a=1\nc=4\n")),
        ];
        let rows = rows(&values("a=1\nb=2\n"), &others);
        let other = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!((rows[0].key.as_str(), rows[0].others.len()), ("a", 0));
        assert_eq!(rows[1].others, [other("n1", "3"), other("n2", "")]);
        // Set, but not here.
        assert_eq!(
            (rows[2].value.as_str(), &rows[2].others[..]),
            ("", &[other("n2", "4")][..])
        );
    }
}

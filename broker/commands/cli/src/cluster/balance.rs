//! `raftmq cluster balance`: spreads the leaders of broker names over hosts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use clap::Args;
use raftmq_remoting::{RemotingCommand, RequestCode};
use serde::Serialize;

use super::properties_of;
use crate::context::Context;
use crate::error::CliError;
use crate::output::{Report, Table, note, or_nothing};
use crate::user::ScopeArgs;

/// How long the name servers may take to list a new leader, and the interval at which they are asked.
const LISTED_TIMEOUT: Duration = Duration::from_secs(10);
const LISTED_POLL: Duration = Duration::from_millis(100);

/// `raftmq cluster balance`.
#[derive(Debug, Args)]
pub struct BalanceArgs {
    /// Do it; without this option, the command only shows which leaders would move.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    scope: ScopeArgs,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Move {
    broker: String,
    /// Hosts.
    from: String,
    to: String,
    moved: bool,
    problem: Option<String>,
}

impl Report for Vec<Move> {
    fn table(&self) -> Table {
        let row = |row: &Move| {
            [
                row.broker.clone(),
                row.from.clone(),
                row.to.clone(),
                row.moved.to_string(),
                or_nothing(row.problem.as_ref()),
            ]
        };
        Table::of(
            ["BROKER", "FROM", "TO", "MOVED", "PROBLEM"],
            self.iter().map(row),
        )
    }
}

/// The hosts of a broker name's members by broker id, which is 0 for the leader. Without others, the leader stays.
type Hosts = BTreeMap<i64, String>;

/// Returns the member that is to lead each group, with as few moves as it takes.
fn choose(groups: &[Hosts]) -> Vec<i64> {
    let mut leaders = vec![0; groups.len()];
    while let Some(moves) = relief(groups, &leaders) {
        for (group, id) in moves {
            leaders[group] = id;
        }
    }
    leaders
}

/// Finds the shortest chain of moves from a host to one with at least two leaders fewer, for the busiest host that has one.
fn relief(groups: &[Hosts], leaders: &[i64]) -> Option<Vec<(usize, i64)>> {
    let mut led: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (group, id) in leaders.iter().enumerate() {
        led.entry(&groups[group][id]).or_default().push(group);
    }
    let load = |host: &str| led.get(host).map_or(0, Vec::len);
    let mut sources = Vec::from_iter(led.keys().copied());
    sources.sort_by_key(|host| std::cmp::Reverse(load(host)));
    sources.into_iter().find_map(|source| {
        let (mut reached, mut next) = (vec![(source, Vec::new())], 0);
        while let Some((host, moves)) = reached.get(next).cloned() {
            if load(host) + 2 <= load(source) {
                return Some(moves);
            }
            for group in led.get(host).into_iter().flatten() {
                for (id, other) in &groups[*group] {
                    if reached.iter().all(|(known, _)| known != other) {
                        reached.push((other, [&moves[..], &[(*group, *id)]].concat()));
                    }
                }
            }
            next += 1;
        }
        None
    })
}

async fn hosts_of(context: &mut Context, broker: &str) -> Result<Hosts, CliError> {
    let config = properties_of(
        &context
            .demand(
                broker,
                &RemotingCommand::request(RequestCode::GET_BROKER_CONFIG),
            )
            .await?,
    );
    let value = |key: &str| config.get(key).map_or("", String::as_str);
    let is_free = value("enableDLegerCommitLog") == "true" && value("preferredLeaderId").is_empty();
    let is_free = is_free && !context.runs_rocketmq(broker).await?;
    let listed = context.cluster.info().await?.broker_addr_table.get(broker);
    let addresses = listed
        .map(|data| data.broker_addrs.clone())
        .unwrap_or_default();
    let followers = addresses.iter().filter(|(id, _)| **id != 0 && is_free);
    let host = |address: &str| {
        address
            .rsplit_once(':')
            .map_or(address, |(host, _)| host)
            .trim_matches(['[', ']'])
            .to_owned()
    };
    let mut hosts: Hosts = followers
        .map(|(id, address)| (*id, host(address)))
        .collect();
    // Its registered address may be one that moves with the role.
    hosts.insert(0, value("brokerIP1").to_owned());
    Ok(hosts)
}

async fn transfer(context: &mut Context, broker: &str, id: i64) -> Result<(), CliError> {
    let request =
        RemotingCommand::request(RequestCode::RAFTMQ_TRANSFER_LEADER).with_ext("brokerId", id);
    context.demand(broker, &request).await?;
    let begun = Instant::now();
    while begun.elapsed() < LISTED_TIMEOUT {
        context.cluster.refresh();
        let listed = context.cluster.info().await?.broker_addr_table.get(broker);
        if listed.is_some_and(|data| {
            data.broker_addrs.contains_key(&0) && !data.broker_addrs.contains_key(&id)
        }) {
            return Ok(());
        }
        tokio::time::sleep(LISTED_POLL).await;
    }
    Err(CliError::Failed(
        "the name servers do not list the new leader".to_owned(),
    ))
}

pub(super) async fn run(args: &BalanceArgs) -> Result<(), CliError> {
    let mut context = args.scope.connect.context()?;
    let (brokers, mut groups) = (context.broker_names(&args.scope.brokers).await?, Vec::new());
    for broker in &brokers {
        groups.push(hosts_of(&mut context, broker).await?);
    }
    let mut moves = Vec::new();
    for ((broker, hosts), id) in brokers.into_iter().zip(&groups).zip(choose(&groups)) {
        if hosts[&id] == hosts[&0] {
            continue;
        }
        let done = if args.yes {
            Some(transfer(&mut context, &broker, id).await)
        } else {
            None
        };
        moves.push(Move {
            broker,
            from: hosts[&0].clone(),
            to: hosts[&id].clone(),
            moved: matches!(done, Some(Ok(()))),
            problem: done.and_then(Result::err).map(|error| error.to_string()),
        });
    }
    context.print(&moves)?;
    match moves.iter().filter(|one| one.problem.is_some()).count() {
        0 if moves.is_empty() => note("The leaders are spread as evenly as they can be."),
        0 if !args.yes => note("Nothing was changed. Repeat the command with --yes."),
        0 => {}
        failed => {
            return Err(CliError::Failed(format!(
                "{failed} of {} leaders were not moved",
                moves.len()
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::assert_documented;

    /// Each word is a group, and its first letter the host of its leader.
    fn balanced(words: &str) -> String {
        let hosts = |word: &str| (0..).zip(word.chars().map(String::from)).collect();
        let groups: Vec<Hosts> = words.split(' ').map(hosts).collect();
        groups
            .iter()
            .zip(choose(&groups))
            .map(|(hosts, id)| hosts[&id].as_str())
            .collect()
    }

    #[test]
    fn leaders_move_only_as_far_as_it_helps() {
        assert_eq!(balanced("abc abc abc"), "bca");
        assert_eq!(balanced("abc bac cab abc"), "abca");
        assert_eq!(balanced("a a ab"), "aab");
        // No single move helps.
        assert_eq!(balanced("a ab bc"), "abc");
    }

    #[test]
    fn the_page_has_the_fields() {
        assert_documented("`cluster balance`", &Move::default());
    }
}

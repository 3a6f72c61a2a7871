//! Reads the complete queues of each replica after all producers have stopped.

use std::{sync::Arc, time::Duration};

use raftmq_host::net::Net;

use super::{
    client::{Client, Pulled},
    history::{Drain, MessageId},
    workload::Workload,
};

/// Pause before replicas are compared again, and before a pull is retried.
const PAUSE: Duration = Duration::from_millis(100);
/// Maximum pulls without a result at one position.
const FAILURES_MAX: u32 = 40;

/// Returns the ends of all queues once they are the same on all replicas; `None` if they still differ after `looks`
/// comparisons.
pub async fn catch_up(
    net: Arc<dyn Net>,
    brokers: Vec<String>,
    queues: u32,
    looks: u32,
) -> Option<Vec<u64>> {
    let mut clients: Vec<Client> = brokers
        .iter()
        .map(|_| Client::new(Arc::clone(&net)))
        .collect();
    for _ in 0..looks {
        let mut found = Vec::new();
        for (broker, client) in brokers.iter().zip(&mut clients) {
            let mut ends = Vec::new();
            for queue in 0..queues {
                let place = (Workload::pullers_group(), queue);
                ends.push(client.end_of_own(broker, place).await);
            }
            found.push(ends);
        }
        let known = found.iter().flatten().all(Option::is_some);
        if known && found.windows(2).all(|pair| pair[0] == pair[1]) {
            return found.pop()?.into_iter().collect();
        }
        tokio::time::sleep(PAUSE).await;
    }
    None
}

/// Returns the first offset of a queue on a replica. It may have deleted more than others; messages before it would
/// come from the leader, so they are not read.
async fn begin(client: &mut Client, broker: &str, queue: u32) -> Result<u64, String> {
    for _ in 0..FAILURES_MAX {
        match client.begin_of_own(broker, queue).await {
            Some(begin) => return Ok(begin),
            None => tokio::time::sleep(PAUSE).await,
        }
    }
    Err(format!("no answer to where queue {queue} begins"))
}

/// Checks that a message can be found by its key.
async fn find(client: &mut Client, broker: &str, message: (u64, MessageId)) -> Result<(), String> {
    for _ in 0..FAILURES_MAX {
        match client.find(broker, message.1).await {
            Some(found) if found.contains(&message) => return Ok(()),
            Some(found) => return Err(format!("{message:?} is not found by its key: {found:?}")),
            None => tokio::time::sleep(PAUSE).await,
        }
    }
    Err(format!("no answer to a search for {message:?}"))
}

/// Reads all queues of one replica up to `ends`.
pub async fn drain(net: Arc<dyn Net>, broker: &str, ends: &[u64]) -> Result<Drain, String> {
    let mut client = Client::new(net);
    let mut drain = Drain::default();
    for (queue, end) in (0..).zip(ends) {
        let place = (Workload::pullers_group(), queue);
        let (mut first, mut ids) = (begin(&mut client, broker, queue).await?, Vec::new());
        let mut failures = 0;
        while first + (ids.len() as u64) < *end {
            let from = first + ids.len() as u64;
            match client.pull(broker, place, from, false).await {
                Pulled::Moved(next) if ids.is_empty() && next > from => first = next,
                Pulled::Found(messages) if !messages.is_empty() => {
                    ids.extend(messages.iter().map(|message| message.id));
                }
                other => {
                    failures += 1;
                    if failures > FAILURES_MAX {
                        return Err(format!("queue {queue} at {from} of {end}: {other:?}"));
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
        for at in [ids.len() / 2, ids.len().saturating_sub(1)] {
            if let Some(id) = ids.get(at) {
                find(&mut client, broker, (first + at as u64, *id)).await?;
            }
        }
        drain.queues.insert(queue, (first, ids));
    }
    Ok(drain)
}

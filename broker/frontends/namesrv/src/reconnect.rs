//! Gets clients off a connection to a machine that has gone silent behind `leaderServiceAddress`.
//!
//! Go clients and older Java clients keep such a connection for minutes, however many requests time out. They open
//! another one only for an address that they have not seen, and they compare addresses as text. So their routes spell
//! the leader's port with a number of leading zeros that depends on its term. Unlike a real change of the port, that
//! needs nothing from Services, load balancers or firewalls.
//!
//! They ask only every 30 s, so a refresh during an election must not leave them with the old spelling. A leader whom a
//! [`Witness`] doubts gets another one. A wrong doubt costs the client a connection.
//!
//! Their name server may have been on the same machine, so they get a new connection for each refresh of their routes.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raftmq_remoting::{LanguageCode, RemotingCommand, RequestCode, code::version};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

/// Terms after which a spelling is used again. Clients drop a connection that has been unused for two minutes.
const SPELLINGS: i64 = 8;

/// Silence that ends a refresh, whose lookups follow each other at once. A lookup that crosses the end of its
/// connection fails, so this is not a round time at which a client's timer might fire.
const REFRESH_OVER: Duration = Duration::from_millis(730);

/// The broker that a name server is part of. It misses its leader long before another one registers.
pub trait Witness: Send + Sync {
    /// Returns whether the leader that has registered a broker name in `term` may be gone. Must not block.
    fn doubts(&self, broker_name: &str, term: i64) -> bool;
}

/// Returns whether the sender keeps a connection on which its requests time out.
pub(crate) fn keeps_dead_connections(command: &RemotingCommand) -> bool {
    command.language == LanguageCode::GO
        || command.language == LanguageCode::JAVA && command.version < version::V4_9_4
}

/// Rewrites `host:port` for a term. There is always a zero: Java would otherwise use one connection for a leader and a
/// name server with the same address, as on an external listener.
pub(crate) fn respell(address: &mut String, term: i64, is_doubted: bool) {
    let spelling = term.rem_euclid(SPELLINGS) + if is_doubted { SPELLINGS } else { 0 };
    if let Some(colon) = address.rfind(':') {
        for _ in 0..=spelling {
            address.insert(colon + 1, '0');
        }
    }
}

/// Watches the requests of one connection, to tell when it should be closed between two refreshes of routes.
#[derive(Debug, Default)]
pub struct RouteRefresh {
    usage: Mutex<Usage>,
    begun: Notify,
}

#[derive(Debug, Clone, Copy, Default)]
enum Usage {
    #[default]
    Unused,
    /// Only lookups of a client that keeps dead connections; the last one came at this time.
    Lookups(Instant),
    Other,
}

impl RouteRefresh {
    /// Records a request.
    pub fn hear(&self, command: &RemotingCommand) {
        let is_lookup = RequestCode(command.code) == RequestCode::GET_ROUTEINFO_BY_TOPIC;
        let mut usage = self.usage();
        if is_lookup && keeps_dead_connections(command) && !matches!(*usage, Usage::Other) {
            *usage = Usage::Lookups(Instant::now());
            self.begun.notify_one();
        } else {
            *usage = Usage::Other;
        }
    }

    /// Returns when a refresh is over and `should_close` agrees; never for a connection with another use. Cancel-safe.
    pub async fn over(&self, should_close: impl Fn() -> bool) {
        loop {
            let usage = *self.usage();
            match usage {
                Usage::Lookups(last) if last.elapsed() < REFRESH_OVER => {
                    sleep_until(last + REFRESH_OVER).await
                }
                Usage::Lookups(_) if should_close() => return,
                Usage::Unused | Usage::Lookups(_) | Usage::Other => self.begun.notified().await,
            }
        }
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, net::SocketAddr};

    use tokio::time::timeout;

    use super::*;

    #[test]
    fn successive_terms_and_doubts_spell_one_address_differently() {
        for plain in ["10.0.0.1:10911", "[fd00::1]:10911"] {
            let mut seen = BTreeSet::from([plain.to_owned()]);
            for (term, is_doubted) in
                (5..5 + SPELLINGS).flat_map(|term| [(term, false), (term, true)])
            {
                let mut address = plain.to_owned();
                respell(&mut address, term, is_doubted);
                assert_eq!(address.parse::<SocketAddr>().unwrap().to_string(), plain);
                assert!(seen.insert(address));
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_connections_with_nothing_but_lookups_of_such_clients_end() {
        let (lookup, register) = (
            RequestCode::GET_ROUTEINFO_BY_TOPIC,
            RequestCode::REGISTER_BROKER,
        );
        for (language, codes, should_close, ends) in [
            (LanguageCode::GO, [lookup, lookup], true, true),
            (LanguageCode::GO, [lookup, lookup], false, false),
            (LanguageCode::GO, [register, lookup], true, false),
            (LanguageCode::GO, [lookup, register], true, false),
            (LanguageCode::RUST, [lookup, lookup], true, false),
        ] {
            let refresh = RouteRefresh::default();
            for code in codes {
                let mut command = RemotingCommand::request(code);
                command.language = language;
                refresh.hear(&command);
                assert!(
                    timeout(REFRESH_OVER * 2 / 3, refresh.over(|| true))
                        .await
                        .is_err()
                );
            }
            let over = timeout(REFRESH_OVER, refresh.over(|| should_close)).await;
            assert_eq!(over.is_ok(), ends, "{codes:?}");
        }
    }
}

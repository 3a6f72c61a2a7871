//! Resolves names again for each connection, but with one lookup at a time per name, and without
//! repeating a failed lookup at once. Otherwise a group whose pods have no addresses yet would
//! flood the name service and the threads that wait for it.
//!
//! While the name service does not answer, the addresses that it gave last are used. It often fails
//! together with the leader's machine, and the others must connect to each other to elect the next one.

use std::{collections::HashMap, io, net::SocketAddr, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::OwnedMutexGuard,
    time::{Instant, timeout},
};

/// Time for which a failed lookup is not repeated at first. Short, so that a new name is found
/// soon; long compared with the tenth of a second after which peers are dialed again.
const FAILED_FOR: Duration = Duration::from_millis(500);

/// Longest such time, for a name that has had no address for a while, such as that of a replica
/// that may be added to the group one day.
const FAILED_FOR_MAX: Duration = Duration::from_secs(10);

/// A lookup is repeated after the time for which the name has had no address, divided by this.
const FAILED_PART: u32 = 10;

/// How long a lookup may take before the last addresses are used. A healthy one takes a few
/// milliseconds; a vote must arrive within about 200 ms, the connection included.
const LATE: Duration = Duration::from_millis(50);

/// A lookup that fails after this time says nothing about the name: the name service did not answer.
/// Linux asks the next server after 5 s by default, and after 1 s at least.
const UNANSWERED: Duration = Duration::from_secs(1);

/// How glibc and musl describe `EAI_AGAIN`: no name server could be reached, which may be known at once.
const TRY_AGAIN: [&str; 2] = ["Temporary failure", "Try again"];

/// Names in the cache; a group and its name servers have a few dozen. Beyond it all are forgotten.
const NAMES_MAX: usize = 1024;

/// Asks the system for all addresses of a `host:port`.
type Lookup = Box<dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> + Send + Sync>;

/// The latest result of a lookup.
#[derive(Debug, Clone)]
struct Answered {
    at: Instant,
    /// Time of the first failure in a row; that of the result itself when it is a success.
    failing_since: Instant,
    /// The error as kind and text, since `io::Error` cannot be cloned.
    result: Result<Vec<SocketAddr>, (io::ErrorKind, String)>,
}

/// What is known of a name.
#[derive(Debug, Clone, Default)]
struct Name {
    /// Locked during a lookup.
    answer: Arc<tokio::sync::Mutex<Option<Answered>>>,
    /// The addresses found last; empty if the name service has answered since that there are none.
    last: Arc<Mutex<Vec<SocketAddr>>>,
}

pub(super) struct Resolver {
    lookup: Lookup,
    names: Mutex<HashMap<String, Name>>,
}

impl Resolver {
    pub(super) fn new(lookup: Lookup) -> Self {
        Self {
            lookup,
            names: Mutex::default(),
        }
    }

    /// Returns every address of `address`, a `host:port`.
    pub(super) async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = address.parse() {
            return Ok(vec![address]);
        }
        let name = self.name(address);
        let mut asking = Box::pin(self.ask(address, &name));
        let asked = timeout(LATE, &mut asking).await;
        if let Ok(Ok(found)) = asked {
            return Ok(found);
        }
        let last = name.last().clone();
        if !last.is_empty() {
            return Ok(last);
        }
        match asked {
            Ok(failed) => failed,
            Err(_) => asking.await,
        }
    }

    async fn ask(&self, address: &str, name: &Name) -> io::Result<Vec<SocketAddr>> {
        let asked_at = Instant::now();
        let mut answer = Arc::clone(&name.answer).lock_owned().await;
        if let Some(known) = answer.as_ref() {
            // The result came while this call waited for the lock, or is a recent failure.
            let is_fresh = known.at >= asked_at
                || known.result.is_err() && known.at.elapsed() < known.failure_holds();
            if is_fresh {
                return to_io(address, known.result.clone());
            }
        }
        // A task of its own keeps the lock until the system answers, even if the caller gives up:
        // an unresponsive name service is then waited for once, not once per attempt.
        let question = (self.lookup)(address.to_owned());
        let name = name.clone();
        let asking = tokio::spawn(async move {
            let begun = Instant::now();
            let result = question.await;
            let result = note(&mut answer, result);
            match &result {
                Ok(addresses) => name.last().clone_from(addresses),
                Err((_, reason)) if says_nothing(reason, begun.elapsed()) => {}
                Err(_) => name.last().clear(),
            }
            result
        });
        let result = asking.await.map_err(io::Error::other)?;
        to_io(address, result)
    }

    fn name(&self, address: &str) -> Name {
        let mut names = self.names.lock();
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        names.entry(address.to_owned()).or_default().clone()
    }
}

impl Name {
    fn last(&self) -> MutexGuard<'_, Vec<SocketAddr>> {
        self.last.lock()
    }
}

impl Answered {
    fn failure_holds(&self) -> Duration {
        let failing = self.at.duration_since(self.failing_since);
        (failing / FAILED_PART).clamp(FAILED_FOR, FAILED_FOR_MAX)
    }
}

/// Whether a failed lookup leaves open what addresses the name has.
fn says_nothing(reason: &str, took: Duration) -> bool {
    took >= UNANSWERED || TRY_AGAIN.iter().any(|text| reason.contains(text))
}

fn note(
    answer: &mut OwnedMutexGuard<Option<Answered>>,
    result: io::Result<Vec<SocketAddr>>,
) -> Result<Vec<SocketAddr>, (io::ErrorKind, String)> {
    let result = match result {
        Ok(found) if found.is_empty() => {
            Err((io::ErrorKind::NotFound, "name has no address".to_owned()))
        }
        Ok(found) => Ok(found),
        Err(error) => Err((error.kind(), error.to_string())),
    };
    let at = Instant::now();
    let failing = answer.as_ref().filter(|before| before.result.is_err());
    let failing_since = failing
        .filter(|_| result.is_err())
        .map(|before| before.failing_since);
    **answer = Some(Answered {
        at,
        failing_since: failing_since.unwrap_or(at),
        result: result.clone(),
    });
    result
}

fn to_io(
    address: &str,
    result: Result<Vec<SocketAddr>, (io::ErrorKind, String)>,
) -> io::Result<Vec<SocketAddr>> {
    result.map_err(|(kind, text)| io::Error::new(kind, format!("resolve {address}: {text}")))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// Returns a resolver that knows names beginning with `known`, and the number of its lookups.
    fn resolver() -> (Resolver, Arc<AtomicUsize>) {
        let asked = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&asked);
        let lookup = move |name: String| {
            counted.fetch_add(1, Ordering::SeqCst);
            let question: BoxFuture<'static, io::Result<Vec<SocketAddr>>> = Box::pin(async move {
                // All concurrent callers have asked before the first answer.
                tokio::task::yield_now().await;
                if name.starts_with("known") {
                    Ok(vec![SocketAddr::from(([10, 0, 0, 1], 1))])
                } else {
                    Err(io::ErrorKind::NotFound.into())
                }
            });
            question
        };
        (Resolver::new(Box::new(lookup)), asked)
    }

    #[tokio::test]
    async fn a_name_without_an_address_is_asked_for_once_by_many() {
        let (resolver, asked) = resolver();
        let tries = join_all((0..100).map(|_| resolver.resolve("missing:1"))).await;
        assert!(tries.iter().all(Result::is_err));
        let error = resolver.resolve("missing:1").await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert!(
            error.to_string().starts_with("resolve missing:1: "),
            "{error}"
        );
        assert_eq!(asked.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn a_name_that_has_long_had_no_address_is_asked_for_less_often() {
        let begin = Instant::now();
        let holds = |failing: Duration| {
            let answered = Answered {
                at: begin + failing,
                failing_since: begin,
                result: Err((io::ErrorKind::NotFound, String::new())),
            };
            answered.failure_holds()
        };
        assert_eq!(holds(Duration::ZERO), FAILED_FOR);
        assert_eq!(holds(Duration::from_secs(30)), Duration::from_secs(3));
        assert_eq!(holds(Duration::from_hours(1)), FAILED_FOR_MAX);
    }

    #[tokio::test]
    async fn a_known_name_is_asked_for_at_each_connect_and_an_address_never() {
        let (resolver, asked) = resolver();
        for times in 1..4 {
            resolver.resolve("known:1").await.unwrap();
            assert_eq!(asked.load(Ordering::SeqCst), times);
        }
        let direct = resolver.resolve("127.0.0.1:9").await.unwrap();
        assert_eq!(direct, [SocketAddr::from(([127, 0, 0, 1], 9))]);
        assert_eq!(asked.load(Ordering::SeqCst), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_service_that_does_not_answer_keeps_nobody_from_connecting() {
        let found = vec![SocketAddr::from(([10, 0, 0, 1], 1))];
        // How long each lookup takes, and whether it finds the address.
        let lookups = [(0, true), (5_000, true), (10_000, false), (0, false)];
        let lookups = Mutex::new(lookups.into_iter());
        let addresses = found.clone();
        let resolver = Resolver::new(Box::new(move |_| {
            let (pause_ms, is_found) = lookups.lock().next().unwrap();
            let result: io::Result<Vec<SocketAddr>> = match is_found {
                true => Ok(addresses.clone()),
                false => Err(io::ErrorKind::NotFound.into()),
            };
            let question: BoxFuture<'static, _> = Box::pin(async move {
                sleep(Duration::from_millis(pause_ms)).await;
                result
            });
            question
        }));
        assert_eq!(resolver.resolve("a:1").await.unwrap(), found);
        for pause_ms in [5_000, 10_000] {
            // An answer from this very moment would need no lookup.
            sleep(LATE).await;
            let begun = Instant::now();
            // The second caller waits for the lookup of the first.
            for _ in 0..2 {
                assert_eq!(resolver.resolve("a:1").await.unwrap(), found);
            }
            assert!(begun.elapsed() <= 3 * LATE, "{:?}", begun.elapsed());
            sleep(Duration::from_millis(pause_ms)).await;
        }
        // The failure is recent, and says nothing about the name.
        assert_eq!(resolver.resolve("a:1").await.unwrap(), found);
        sleep(FAILED_FOR_MAX).await;
        // An answer that there is no address does.
        assert!(resolver.resolve("a:1").await.is_err());
        let unreachable =
            "failed to lookup address information: Temporary failure in name resolution";
        assert!(says_nothing(unreachable, Duration::ZERO));
    }
}

//! The sessions of signed-in browsers. They exist only in the memory of one broker.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use raftmq_auth::Credentials;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

/// A working day.
const LIFETIME: Duration = Duration::from_secs(8 * 3600);
/// Most sessions. Then the user with the most loses its oldest, so that one user cannot sign out all others.
const SESSIONS_MAX: usize = 1024;

/// The hash of a cookie: the time that a look-up takes tells nothing about the cookies of others.
pub(crate) type Key = Vec<u8>;

#[derive(Default)]
pub(crate) struct Sessions(Mutex<BTreeMap<Key, Entry>>);

struct Entry {
    expires: Instant,
    /// Dropping it ends the session.
    credentials: watch::Sender<Credentials>,
}

/// Refers to a session, which may end at any time.
#[derive(Clone)]
pub(crate) struct Session(watch::Receiver<Credentials>);

impl Session {
    pub(crate) fn credentials(&self) -> Credentials {
        self.0.borrow().clone()
    }

    pub(crate) async fn ended(mut self) {
        while self.0.changed().await.is_ok() {}
    }
}

impl Sessions {
    /// Begins a session. Once it is `revoked` it is over, even if its user is enabled again.
    pub(crate) fn begin(
        self: &Arc<Self>,
        key: Key,
        credentials: Credentials,
        revoked: impl Future<Output = ()> + Send + 'static,
    ) {
        let (credentials, receiver) = watch::channel(credentials);
        let expires = Instant::now() + LIFETIME;
        let mut entries = self.entries();
        if entries.len() >= SESSIONS_MAX
            && let Some(oldest) = next_to_evict(&entries)
        {
            entries.remove(&oldest);
        }
        entries.insert(
            key.clone(),
            Entry {
                expires,
                credentials,
            },
        );
        let sessions = Arc::downgrade(self);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = Session(receiver).ended() => {}
                () = revoked => {}
                () = sleep_until(expires) => {}
            }
            if let Some(sessions) = sessions.upgrade() {
                sessions.end(&key);
            }
        });
    }

    pub(crate) fn get(&self, key: &Key) -> Option<Session> {
        self.entries()
            .get(key)
            .map(|entry| Session(entry.credentials.subscribe()))
    }

    pub(crate) fn end(&self, key: &Key) {
        self.entries().remove(key);
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<Key, Entry>> {
        self.0.lock()
    }
}

fn next_to_evict(entries: &BTreeMap<Key, Entry>) -> Option<Key> {
    let mut by_user: BTreeMap<String, Vec<(Instant, &Key)>> = BTreeMap::new();
    for (key, entry) in entries {
        let user = entry.credentials.borrow().access_key.clone();
        by_user.entry(user).or_default().push((entry.expires, key));
    }
    let (_, oldest) = by_user
        .into_values()
        .max_by_key(Vec::len)?
        .into_iter()
        .min()?;
    Some(oldest.clone())
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use raftmq_auth::{Secret, User};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_session_outlasts_a_greedy_user_until_it_expires() {
        let (sessions, began) = (Arc::new(Sessions::default()), Instant::now());
        let of = |name: &str| User::new(name, Secret::new("secret")).credentials();
        let key = vec![0];
        sessions.begin(key.clone(), of("alice"), pending());
        for number in 0..SESSIONS_MAX + 5 {
            sessions.begin(number.to_be_bytes().to_vec(), of("greedy"), pending());
        }
        assert_eq!(sessions.entries().len(), SESSIONS_MAX);
        sessions.get(&key).unwrap().ended().await;
        assert_eq!(began.elapsed().as_secs(), LIFETIME.as_secs());
        assert!(sessions.get(&key).is_none());
    }
}

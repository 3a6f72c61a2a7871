//! Limits the wait for timer and delayed messages in damaged parts of the log. All messages that are due
//! later have to wait too.

use std::{collections::BTreeMap, time::Duration};

use raftmq_store::StoreError;
use tokio::time::Instant;

/// How long a damaged range may hold up later messages. Peers repair it within seconds. Without peers the
/// data is lost for good, and also if the only peer with an intact copy stays away.
const PATIENCE: Duration = Duration::from_secs(60);
/// Time after which a damaged range is waited for again, as it may have been repaired in between.
const MEMORY: Duration = Duration::from_secs(600);

/// Damaged ranges of the log, and when each was first found. There are only a few, as each is waited for.
#[derive(Debug, Default)]
pub(crate) struct DamagedPlaces(BTreeMap<u64, Instant>);

impl DamagedPlaces {
    /// Whether to wait for the unreadable message at `physical_offset`, because it may still be repaired.
    pub(crate) fn waits_for(&mut self, error: &StoreError, physical_offset: u64) -> bool {
        self.0.retain(|_, since| since.elapsed() < MEMORY);
        let place = place_of(error, physical_offset);
        let since = self.0.entry(place).or_insert_with(Instant::now);
        since.elapsed() < PATIENCE
    }

    /// Whether this damaged range is known already.
    pub(crate) fn knows(&self, error: &StoreError, physical_offset: u64) -> bool {
        self.0.contains_key(&place_of(error, physical_offset))
    }
}

/// Returns the address of the damaged log entry that contains the message at `physical_offset`. An entry may
/// have hundreds of messages.
fn place_of(error: &StoreError, physical_offset: u64) -> u64 {
    match error {
        StoreError::Corrupt {
            physical_offset, ..
        } => *physical_offset,
        _ => physical_offset,
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_damaged_place_is_waited_for_once_and_not_for_each_of_its_messages() {
        let second = Duration::from_secs(1);
        let error = StoreError::Closed;
        let mut damaged = DamagedPlaces::default();
        assert!(!damaged.knows(&error, 7));
        assert!(damaged.waits_for(&error, 7));
        assert!(damaged.knows(&error, 7));
        sleep(PATIENCE - second).await;
        assert!(damaged.waits_for(&error, 7));
        sleep(2 * second).await;
        assert!(!damaged.waits_for(&error, 7));
        assert!(damaged.waits_for(&error, 9), "another place");
        assert!(
            !damaged.waits_for(&error, 7),
            "also after another one was met"
        );
        sleep(MEMORY).await;
        assert!(
            damaged.waits_for(&error, 7),
            "it may have been mended meanwhile"
        );
    }

    #[test]
    fn messages_of_one_damaged_entry_have_one_place() {
        let error = StoreError::Corrupt {
            segment: "s".to_owned(),
            physical_offset: 100,
            reason: String::new(),
        };
        let mut damaged = DamagedPlaces::default();
        assert!(damaged.waits_for(&error, 164));
        assert!(damaged.knows(&error, 174) && !damaged.knows(&StoreError::Closed, 174));
    }
}

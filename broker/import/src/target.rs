//! The data folder that an import fills.

use std::{net::SocketAddr, sync::Arc};

use raftmq_replica::restore::{Destination, Restorer, Vacancy};
use raftmq_store::{Disk, Restoring, StoreError};

use crate::error::ImportError;

/// Share of the disk that may be used after an import: brokers refuse messages from 90 %. Unit: percent.
const USED_MAX: u64 = 85;

/// The broker that gets the data.
#[derive(Debug, Clone)]
pub struct Target {
    pub disk: Arc<dyn Disk>,
    pub destination: Destination,
    /// The address in the ids of messages; `None` keeps the old ones.
    pub store_host: Option<SocketAddr>,
}

impl Target {
    /// Locks the folder, which must be empty or have an unfinished import.
    pub(crate) fn claim(&self) -> Result<Vacancy, ImportError> {
        let vacancy = Vacancy::claim(Arc::clone(&self.disk), self.destination.clone())?;
        if vacancy.note().is_some_and(|note| !note.is_import) {
            let text = "it has an unfinished restore; finish that, or empty it";
            return Err(ImportError::file(&self.destination.place.root, text));
        }
        Ok(vacancy)
    }

    /// Begins or continues the import into a folder that was claimed.
    pub(crate) fn open(vacancy: Vacancy) -> Result<Restorer, StoreError> {
        let note = vacancy.note().cloned().unwrap_or(Restoring {
            is_import: true,
            ..Restoring::default()
        });
        vacancy.open(note)
    }

    pub(crate) fn check_room(&self, bytes: u64) -> Result<(), ImportError> {
        let dir = &self.destination.place.log.dir;
        let space = (self.disk.space(dir)).map_err(|error| StoreError::io("stat", dir, error))?;
        let room = (space.total_bytes() / 100 * USED_MAX).saturating_sub(space.used_bytes);
        if bytes <= room {
            return Ok(());
        }
        let (needed, room) = (bytes.div_ceil(1 << 20), room >> 20);
        let text =
            format!("{needed} MiB are needed, and {room} fit until the disk is {USED_MAX} % full");
        Err(ImportError::file(dir, text))
    }
}

//! The data folder that an import fills.

use std::{fs, io, net::SocketAddr, path::Path, sync::Arc};

use raftmq_replica::{
    layout::{checkpoint_folder, index_folder},
    restore::{Destination, Restorer, Vacancy},
};
use raftmq_store::{Disk, Restoring, StoreError, lock_folder};

use crate::error::{At as _, ImportError};

/// Share of the disk that may be used after an import: brokers refuse messages from 90 %. Unit: percent.
const USED_MAX: u64 = 85;
/// A file that exists while an unfinished import is being deleted.
const DISCARD: &str = "discard";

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
        let mark = self.destination.place.root.join(DISCARD);
        if mark.exists() {
            let _lock = lock_folder(&*self.disk, &self.destination.place.log.dir)?;
            self.clear()?;
            fs::remove_file(&mark).at(&mark)?;
            self.sync(&self.destination.place.root)?;
        }
        let vacancy = Vacancy::claim(Arc::clone(&self.disk), self.destination.clone())?;
        if vacancy.note().is_some_and(|note| !note.is_import) {
            let text = "it has an unfinished restore; finish that, or empty it";
            return Err(ImportError::file(&self.destination.place.root, text));
        }
        Ok(vacancy)
    }

    /// Makes the next [`Self::claim`] delete an unfinished import.
    pub(crate) fn discard(&self) -> Result<(), ImportError> {
        let root = &self.destination.place.root;
        fs::write(root.join(DISCARD), "").at(root)?;
        self.sync(root)
    }

    fn sync(&self, folder: &Path) -> Result<(), ImportError> {
        self.disk.sync_dir(folder).at(folder)
    }

    fn clear(&self) -> Result<(), ImportError> {
        let (disk, place) = (&*self.disk, &self.destination.place);
        let note = Restoring::read(disk, &place.root)?;
        let Some(note) = note.filter(|note| note.is_import && note.successor.is_none()) else {
            return Ok(());
        };
        for folder in [checkpoint_folder(&place.root), index_folder(&place.root)] {
            match fs::remove_dir_all(&folder) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed.at(&folder)?,
            }
        }
        let log = &place.log.dir;
        let names = disk.list(log).at(log)?.into_iter();
        for file in names
            .filter(|name| name != "lock")
            .map(|name| log.join(name))
        {
            // The folder may be the root of a volume, with its `lost+found`.
            if file.is_file() {
                disk.remove(&file).at(&file)?;
            }
        }
        self.sync(log)?;
        let note = Restoring {
            imported_end: None,
            ..note
        };
        Ok(note.save(disk, &place.root)?)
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

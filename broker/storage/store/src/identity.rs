//! The lock of a data folder, and two small files in it: `identity`, which ties the folder to one broker, and
//! `formation`, which tells that it has a log, and where that began. It is empty until that is known.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::cut::remove_if_there;
use crate::disk::{Disk, DiskLock};
use crate::error::StoreError;
use crate::segment::base_of;
use crate::set_aside::is_setting_aside;
use crate::vote::has_log;

/// Version of the layout of the data folder that this program writes and reads.
pub const FORMAT_VERSION: u32 = 1;

pub(crate) const IDENTITY_NAME: &str = "identity";
/// A separate file, because older releases refuse an identity with more fields.
pub(crate) const FORMATION_NAME: &str = "formation";
const SECRET_AGREED_NAME: &str = "secret-agreed";
pub(crate) const LOCK_NAME: &str = "lock";
/// An identity is far smaller; the limit keeps a wrong file from being read into memory.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// The broker that a data folder belongs to. Written once, compared at every start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Identity {
    /// Name of the cluster (`brokerClusterName`).
    pub cluster: String,
    /// Name of the Raft group (`brokerName`).
    pub group: String,
    /// Node id in the Raft group; never reused after the node's disk was lost.
    pub node_id: u64,
    /// Random text made for a new log. It distinguishes a disk from one that replaced it under the same node id. Empty
    /// only in folders of versions that did not write it.
    pub incarnation: String,
    /// Layout of the folder, see [`FORMAT_VERSION`].
    pub format_version: u32,
}

impl Identity {
    /// Reads the folder's identity and compares it with `expected`, or writes `expected` into a folder without one.
    /// Returns the identity of the folder. An empty `incarnation` in `expected` matches any. A folder without an
    /// incarnation, or whose log is gone (`has_log` is false), gets `fresh_incarnation`. The identity is durable on
    /// return.
    pub fn open_or_create(
        disk: &dyn Disk,
        dir: &Path,
        expected: &Self,
        fresh_incarnation: &str,
        has_log: bool,
    ) -> Result<Self, StoreError> {
        let io = |source| StoreError::io("open", dir, source);
        disk.create_dir_all(dir).map_err(io)?;
        let Some(mut found) = Self::read(disk, dir)? else {
            refuse_rocketmq(disk, dir)?;
            let mut created = expected.clone();
            created.take_incarnation(fresh_incarnation, false);
            created.write(disk, dir)?;
            return Ok(created);
        };
        found.compare(expected, dir)?;
        if found.take_incarnation(fresh_incarnation, has_log) {
            found.write(disk, dir)?;
        } else {
            // A process may have died between naming the file and syncing the folder.
            disk.sync_dir(dir).map_err(io)?;
        }
        Ok(found)
    }

    /// Reads the folder's identity; `None` if it has none.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, StoreError> {
        let Some(bytes) = read_small_file(disk, dir, IDENTITY_NAME)? else {
            return Ok(None);
        };
        let found = serde_json::from_slice(&bytes).map_err(|error| {
            StoreError::Identity(format!(
                "{} is not a readable identity ({error}); restore it from a backup, or give the \
                 broker an empty folder and a new node id",
                dir.join(IDENTITY_NAME).display()
            ))
        })?;
        Ok(Some(found))
    }

    /// Gives the folder another incarnation, so that members of its former group treat it as another disk. Durable on
    /// return.
    pub fn renew(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        incarnation: &str,
    ) -> Result<(), StoreError> {
        incarnation.clone_into(&mut self.incarnation);
        self.write(disk, dir)
    }

    /// Adopts `fresh` unless there is an incarnation and the log it was made for. Returns whether it did.
    fn take_incarnation(&mut self, fresh: &str, has_log: bool) -> bool {
        let keeps = has_log && !self.incarnation.is_empty();
        let takes = !keeps && !fresh.is_empty();
        if takes {
            fresh.clone_into(&mut self.incarnation);
        }
        takes
    }

    fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
        let text = serde_json::to_vec_pretty(self)
            .map_err(|error| StoreError::Identity(format!("identity as JSON: {error}")))?;
        replace_file(disk, dir, IDENTITY_NAME, &text)
    }

    /// Fails unless the folder belongs to the broker `expected`. An empty incarnation in `expected` matches any.
    pub fn compare(&self, expected: &Self, dir: &Path) -> Result<(), StoreError> {
        let rows = [
            ("cluster", self.cluster.clone(), expected.cluster.clone()),
            ("group", self.group.clone(), expected.group.clone()),
            (
                "node id",
                self.node_id.to_string(),
                expected.node_id.to_string(),
            ),
            (
                "incarnation",
                self.incarnation.clone(),
                expected.incarnation.clone(),
            ),
        ];
        for (name, found, wanted) in rows {
            let any = name == "incarnation" && wanted.is_empty();
            if found != wanted && !any {
                return Err(StoreError::Identity(format!(
                    "the data folder {} belongs to {name} {found}, but this broker is configured \
                     as {name} {wanted}; correct the configuration, or give the broker an empty \
                     folder (and a new node id)",
                    dir.display()
                )));
            }
        }
        if self.format_version != expected.format_version {
            return Err(StoreError::Identity(format!(
                "the data folder {} has format version {}, but this release needs {}; run the release that \
                 wrote it",
                dir.display(),
                self.format_version,
                expected.format_version
            )));
        }
        Ok(())
    }
}

/// Refuses a data folder of RocketMQ, whose files cannot be read here. A configuration file taken over from it names
/// one.
fn refuse_rocketmq(disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
    let files = disk.list(dir);
    let files = files.map_err(|source| StoreError::io("list", dir, source))?;
    // In our folders this is a subfolder, which `list` leaves out.
    if files.iter().any(|name| name == "checkpoint") {
        return Err(StoreError::Identity(format!(
            "{} is the data folder of a RocketMQ broker, which RaftMQ cannot run on; set storePathRootDir and \
             storePathCommitLog to empty folders, and copy its data there with `raftmq import`",
            dir.display()
        )));
    }
    Ok(())
}

/// Reads where the log of the folder began, if [`write_formation`] recorded it. Available at startup, before the log is
/// applied.
pub fn read_formation(disk: &dyn Disk, dir: &Path) -> Result<Option<String>, StoreError> {
    let bytes = read_small_file(disk, dir, FORMATION_NAME)?;
    let formation = bytes.and_then(|bytes| String::from_utf8(bytes).ok());
    Ok(formation.filter(|formation| !formation.is_empty()))
}

/// Refuses a data folder whose log is not in `log`. Its volume may be mounted later, and members that began anew
/// meanwhile could outvote the messages in it.
pub fn check_log_present(disk: &dyn Disk, root: &Path, log: &Path) -> Result<(), StoreError> {
    if !expects_log(disk, root)? || is_setting_aside(disk, root)? || has_log(disk, log)? {
        return Ok(());
    }
    let has_segments = disk
        .list(log)
        .is_ok_and(|names| names.iter().any(|name| base_of(name).is_some()));
    let (root, log) = (root.display(), log.display());
    Err(StoreError::Identity(if has_segments {
        format!(
            "the file vote is missing from {log}; put it back, or replace this broker. Keep the segments, which have its messages"
        )
    } else {
        format!(
            "its log is missing from {log}; mount that volume, or correct storePathCommitLog. If the log is lost for good, \
             move {root} away too; messages that no other member has are then lost"
        )
    }))
}

fn expects_log(disk: &dyn Disk, dir: &Path) -> Result<bool, StoreError> {
    Ok(read_small_file(disk, dir, FORMATION_NAME)?.is_some())
}

/// Records that a log belongs to the folder; durable on return. The log must exist, and takes entries only afterwards.
pub fn note_log(disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
    if expects_log(disk, dir)? {
        return Ok(());
    }
    write_formation(disk, dir, "")
}

/// Records where the log of the folder began; durable on return.
pub fn write_formation(disk: &dyn Disk, dir: &Path, formation: &str) -> Result<(), StoreError> {
    replace_file(disk, dir, FORMATION_NAME, formation.as_bytes())
}

/// Removes the record of where the log began, once that log is gone; durable on return.
pub fn forget_formation(disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
    remove_if_there(disk, &dir.join(FORMATION_NAME))?;
    disk.sync_dir(dir)
        .map_err(|source| StoreError::io("sync", dir, source))
}

/// Whether the folder notes that its group has agreed on a secret. Peers are served before the log is applied.
pub fn read_secret_agreed(disk: &dyn Disk, dir: &Path) -> Result<bool, StoreError> {
    Ok(read_small_file(disk, dir, SECRET_AGREED_NAME)?.is_some_and(|note| note != b"false"))
}

/// Writes that note; durable on return.
pub fn write_secret_agreed(disk: &dyn Disk, dir: &Path, is_agreed: bool) -> Result<(), StoreError> {
    replace_file(
        disk,
        dir,
        SECRET_AGREED_NAME,
        is_agreed.to_string().as_bytes(),
    )
}

/// Reads a small file; `None` if it does not exist.
pub(crate) fn read_small_file(
    disk: &dyn Disk,
    dir: &Path,
    name: &str,
) -> Result<Option<Vec<u8>>, StoreError> {
    let path = dir.join(name);
    let io = |source| StoreError::io("read", &path, source);
    if !disk.exists(&path).map_err(io)? {
        return Ok(None);
    }
    let file = disk.open(&path).map_err(io)?;
    let mut bytes = vec![0; file.len().map_err(io)?.min(FILE_BYTES_MAX) as usize];
    file.read_exact_at(&mut bytes, 0).map_err(io)?;
    Ok(Some(bytes))
}

/// Replaces a file atomically: a crash leaves either the new content or the old.
pub(crate) fn replace_file(
    disk: &dyn Disk,
    dir: &Path,
    name: &str,
    bytes: &[u8],
) -> Result<(), StoreError> {
    let path = dir.join(name);
    let temporary = dir.join(format!("{name}.tmp"));
    let io = |source| StoreError::io("write", &path, source);
    let file = disk.create(&temporary).map_err(io)?;
    file.write_all_at(bytes, 0).map_err(io)?;
    file.sync_data().map_err(io)?;
    disk.rename(&temporary, &path).map_err(io)?;
    disk.sync_dir(dir).map_err(io)
}

/// Takes the exclusive lock of a data folder, and creates the folder if missing. Taken by an open log, and by tools
/// that change the folder.
pub fn lock_folder(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn DiskLock>, StoreError> {
    let path = dir.join(LOCK_NAME);
    disk.create_dir_all(dir)
        .map_err(|source| StoreError::io("create", dir, source))?;
    disk.lock(&path).map_err(|source| match source.kind() {
        io::ErrorKind::WouldBlock => StoreError::Locked(dir.to_owned()),
        _ => StoreError::io("lock", path, source),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;

    fn identity(node_id: u64) -> Identity {
        Identity {
            cluster: "DefaultCluster".into(),
            group: "broker-a".into(),
            node_id,
            incarnation: "first".into(),
            format_version: FORMAT_VERSION,
        }
    }

    #[test]
    fn a_folder_of_another_node_is_refused_with_both_values() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("data");
        let written = Identity::open_or_create(&RealDisk, &folder, &identity(1), "", true).unwrap();
        assert_eq!(
            Identity::open_or_create(&RealDisk, &folder, &identity(1), "", true).unwrap(),
            written
        );
        let error =
            Identity::open_or_create(&RealDisk, &folder, &identity(2), "", true).unwrap_err();
        let text = error.to_string();
        assert!(
            text.contains("node id 1") && text.contains("node id 2"),
            "{text}"
        );
        let any = Identity {
            incarnation: String::new(),
            ..identity(1)
        };
        assert_eq!(
            Identity::open_or_create(&RealDisk, &folder, &any, "other", true).unwrap(),
            written
        );
    }

    #[test]
    fn a_new_folder_and_one_without_an_incarnation_keep_the_first_they_get() {
        let dir = tempfile::tempdir().unwrap();
        let open_log = |name: &str, fresh: &str, has_log: bool| {
            let any = Identity {
                incarnation: String::new(),
                ..identity(1)
            };
            Identity::open_or_create(&RealDisk, &dir.path().join(name), &any, fresh, has_log)
                .unwrap()
        };
        let open = |name: &str, fresh: &str| open_log(name, fresh, true);
        assert_eq!(open("new", "one").incarnation, "one");
        assert_eq!(open("new", "two").incarnation, "one");
        // Written by a version without incarnations.
        assert_eq!(open("old", "").incarnation, "");
        assert_eq!(open("old", "three").incarnation, "three");
        assert_eq!(open("old", "four").incarnation, "three");
        // The log was on another disk, which is gone, so this is no longer the same node.
        assert_eq!(open_log("old", "five", false).incarnation, "five");
        assert_eq!(open("old", "six").incarnation, "five");
    }

    #[test]
    fn a_folder_of_rocketmq_is_refused_and_stays_as_it_is() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("checkpoint"), [0; 4096]).unwrap();
        let opened = Identity::open_or_create(&RealDisk, dir.path(), &identity(1), "", false);
        let error = opened.unwrap_err().to_string();
        assert!(error.contains("storePathRootDir"), "{error}");
        assert_eq!(RealDisk.list(dir.path()).unwrap(), ["checkpoint"]);
    }

    #[test]
    fn a_folder_remembers_where_its_log_began() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!expects_log(&RealDisk, dir.path()).unwrap());
        note_log(&RealDisk, dir.path()).unwrap();
        assert!(expects_log(&RealDisk, dir.path()).unwrap());
        assert_eq!(read_formation(&RealDisk, dir.path()).unwrap(), None);
        for formation in ["first", "second"] {
            write_formation(&RealDisk, dir.path(), formation).unwrap();
            note_log(&RealDisk, dir.path()).unwrap();
            let read = read_formation(&RealDisk, dir.path()).unwrap();
            assert_eq!(read.as_deref(), Some(formation));
        }
    }

    #[test]
    fn a_folder_is_locked_once() {
        let dir = tempfile::tempdir().unwrap();
        let held = lock_folder(&RealDisk, dir.path()).unwrap();
        assert!(matches!(
            lock_folder(&RealDisk, dir.path()),
            Err(StoreError::Locked(_))
        ));
        drop(held);
        lock_folder(&RealDisk, dir.path()).unwrap();
    }
}

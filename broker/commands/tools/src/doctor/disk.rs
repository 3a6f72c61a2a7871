//! Checks the disk of the log: free space, type of file system, and duration of synced writes.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use raftmq_config::BrokerConfig;
use raftmq_store::{Disk, DiskFile, DiskSpace, StoreError, check_log_present};

use super::finding::Finding;

/// Directories that are emptied at a restart of the machine, or by age.
const TEMPORARY: [&str; 4] = ["/tmp", "/var/tmp", "/dev/shm", "/private/tmp"];
/// Name of the temporary file.
const FILE_NAME: &str = "raftmq-doctor.tmp";
/// Size of each write in bytes, and maximum number of writes, one after the other in the file.
const WRITE_BYTES: usize = 4096;
const WRITES_MAX: usize = 200;
/// Time limit for all writes.
const WRITES_TIMEOUT: Duration = Duration::from_secs(2);

/// Median sync time above which to warn.
const SYNC_P50_MAX: Duration = Duration::from_millis(20);
/// 99th percentile above which to warn.
const SYNC_P99_MAX: Duration = Duration::from_millis(250);
/// A leader whose disk stalls for this long hands over.
const STALL: Duration = Duration::from_millis(500);

/// Durations of synced writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SyncTimes {
    p50: Duration,
    p99: Duration,
}

/// Checks the disk that holds the log.
pub(super) fn look(disk: &dyn Disk, config: &BrokerConfig) -> Vec<Finding> {
    const CHECK: &str = "disk";
    let Some(folder) = existing(&config.store_commitlog) else {
        let folder = config.store_commitlog.display();
        let finding = format!("neither {folder} nor any folder above it exists");
        return vec![Finding::problem(
            CHECK,
            finding,
            "correct storePathCommitLog",
        )];
    };
    let mut findings = Vec::from_iter(missing_log(disk, config));
    match disk.space(&folder) {
        Ok(space) => findings.push(judge_space(&folder, space, config)),
        Err(error) => findings.push(Finding::problem(
            CHECK,
            format_args!(
                "the free space of {} cannot be read: {error}",
                folder.display()
            ),
            "check the disk",
        )),
    }
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let real = fs::canonicalize(&folder).unwrap_or_else(|_| folder.clone());
    findings.extend(file_system(&mounts, &real).map(judge_file_system));
    findings.extend(temporary_folder(config).map(|folder| {
        Finding::warning(
            "data folder",
            format_args!(
                "{} is in a temporary directory, where cleaners delete files",
                folder.display()
            ),
            "set storePathRootDir and storePathCommitLog to other folders",
        )
    }));
    if disk.is_out_of_inodes(&folder).unwrap_or(false) {
        let finding = format!(
            "no inodes are free at {}: new messages are refused",
            folder.display()
        );
        findings.push(Finding::problem(
            "disk space",
            finding,
            "delete other files of that file system",
        ));
        return findings;
    }
    findings.push(match measure(disk, &folder) {
        Ok(times) => judge_syncs(times),
        Err(error) => Finding::problem(
            "disk writes",
            format_args!(
                "{} cannot be written by this user: {error}",
                folder.display()
            ),
            match error.kind() {
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "free some space",
                io::ErrorKind::PermissionDenied => {
                    "change the owner of the folder, or run this as the user of the broker"
                }
                _ => "check the disk, and that it is mounted for writing",
            },
        ),
    });
    findings
}

fn missing_log(disk: &dyn Disk, config: &BrokerConfig) -> Option<Finding> {
    const CHECK: &str = "data folder";
    let (root, log) = (&config.store_root, &config.store_commitlog);
    Some(match check_log_present(disk, root, log).err()? {
        StoreError::Identity(text) => {
            let (finding, advice) = text.split_once("; ").unwrap_or((&text, "check the disk"));
            Finding::problem(CHECK, finding, advice)
        }
        error => Finding::warning(
            CHECK,
            format_args!("it is unknown whether the log is there: {error}"),
            "run this as the user of the broker",
        ),
    })
}

/// Returns a data folder of a broker that lies in a temporary directory.
pub fn temporary_folder(config: &BrokerConfig) -> Option<&Path> {
    let is_temporary = |folder: &&Path| {
        let real = existing(folder).and_then(|there| fs::canonicalize(there).ok());
        real.is_some_and(|real| {
            TEMPORARY
                .iter()
                .any(|directory| real.starts_with(directory))
        })
    };
    [&*config.store_root, &*config.store_commitlog]
        .into_iter()
        .find(is_temporary)
}

/// Returns the folder or its nearest existing ancestor, in which it would be created.
fn existing(folder: &Path) -> Option<PathBuf> {
    let folder = std::path::absolute(folder).ok()?;
    folder
        .ancestors()
        .find(|dir| dir.is_dir())
        .map(Path::to_owned)
}

fn judge_space(folder: &Path, space: DiskSpace, config: &BrokerConfig) -> Finding {
    const CHECK: &str = "disk space";
    let used = space.used_percent();
    let finding = format!(
        "{used} % used at {}, {} MiB free",
        folder.display(),
        space.available_bytes >> 20
    );
    if used > config.retention.warning_ratio {
        return Finding::problem(
            CHECK,
            format_args!("{finding}: new messages are refused"),
            "free some space or use a larger disk; above diskSpaceWarningLevelRatio the broker refuses messages",
        );
    }
    if used > config.retention.clean_forcibly_ratio && config.retention.clean_forcibly {
        return Finding::warning(
            CHECK,
            format_args!("{finding}: the oldest messages are deleted before they expire"),
            "free some space, use a larger disk, or lower fileReservedTime",
        );
    }
    Finding::ok(CHECK, finding)
}

/// Returns the type of the file system that holds a folder, from the text of `/proc/mounts`.
fn file_system<'a>(mounts: &'a str, folder: &Path) -> Option<&'a str> {
    let rows = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let (point, kind) = (fields.next()?, fields.next()?);
        // `\040` stands for a space.
        let point = PathBuf::from(point.replace("\\040", " "));
        folder
            .starts_with(&point)
            .then_some((point.components().count(), kind))
    });
    // Of several mounts at one place, the last one is visible.
    rows.max_by_key(|(depth, _)| *depth).map(|(_, kind)| kind)
}

fn judge_file_system(kind: &str) -> Finding {
    const CHECK: &str = "file system";
    match kind {
        "tmpfs" | "ramfs" => Finding::problem(
            CHECK,
            format_args!("{kind}: the log is in memory and is lost when the machine restarts"),
            "set storePathRootDir and storePathCommitLog to folders on a disk",
        ),
        "overlay" => Finding::warning(
            CHECK,
            "overlay: the log is part of a container and is deleted with it",
            "mount a volume at storePathRootDir",
        ),
        _ if kind.starts_with("nfs") || ["cifs", "smb3", "9p"].contains(&kind) => Finding::warning(
            CHECK,
            format_args!("{kind}: another machine decides when a write is on disk"),
            "use a disk of this machine, or a block volume",
        ),
        "btrfs" | "zfs" | "bcachefs" => Finding::ok(
            CHECK,
            format_args!("{kind}: even overwriting data takes new space there, so keep some free"),
        ),
        _ => Finding::ok(CHECK, kind),
    }
}

/// Measures synced writes to a temporary file in the folder.
fn measure(disk: &dyn Disk, folder: &Path) -> io::Result<SyncTimes> {
    let path = folder.join(FILE_NAME);
    let file = disk.create(&path)?;
    let measured = sync_times(file.as_ref());
    disk.remove(&path)?;
    measured
}

fn sync_times(file: &dyn DiskFile) -> io::Result<SyncTimes> {
    // Preallocated, as in the log.
    file.write_all_at(&vec![0; WRITE_BYTES * WRITES_MAX], 0)?;
    file.sync_data()?;
    let (begun, mut times) = (Instant::now(), Vec::with_capacity(WRITES_MAX));
    for at in 0..WRITES_MAX {
        let write = Instant::now();
        file.write_all_at(&[1; WRITE_BYTES], (at * WRITE_BYTES) as u64)?;
        file.sync_data()?;
        times.push(write.elapsed());
        if begun.elapsed() > WRITES_TIMEOUT {
            break;
        }
    }
    times.sort_unstable();
    let at = |part: usize| times[(times.len() - 1) * part / 100];
    Ok(SyncTimes {
        p50: at(50),
        p99: at(99),
    })
}

fn judge_syncs(SyncTimes { p50, p99 }: SyncTimes) -> Finding {
    const CHECK: &str = "disk writes";
    let ms = |time: Duration| time.as_secs_f64() * 1000.0;
    let finding = format!(
        "a synced write takes {:.1} ms, the slowest 1 % {:.1} ms or more",
        ms(p50),
        ms(p99)
    );
    let change = "use a disk of its own, such as a local SSD; flushDiskType=ASYNC_FLUSH does not wait for the \
        disk, but a power failure of all brokers may then lose messages";
    if p99 >= STALL {
        let finding = format!("{finding}: a leader hands over when its disk stalls this long");
        return Finding::problem(CHECK, finding, change);
    }
    if p50 > SYNC_P50_MAX || p99 > SYNC_P99_MAX {
        return Finding::warning(
            CHECK,
            format_args!("{finding}; each send waits for one"),
            change,
        );
    }
    Finding::ok(CHECK, finding)
}

#[cfg(test)]
mod tests {
    use raftmq_store::RealDisk;

    use super::*;
    use crate::doctor::finding::Level;

    #[test]
    fn a_disk_is_judged_by_what_the_broker_does_when_it_fills_up() {
        let (config, _) = BrokerConfig::parse("", "f").unwrap();
        let judge = |used_bytes| {
            let space = DiskSpace {
                used_bytes,
                available_bytes: 100 - used_bytes,
            };
            judge_space(Path::new("/data"), space, &config).level
        };
        let levels = [85, 86, 90, 91].map(judge);
        let expected = [Level::Ok, Level::Warning, Level::Warning, Level::Problem];
        assert_eq!(levels, expected);
    }

    #[test]
    fn the_file_system_of_the_nearest_mount_counts() {
        let mounts =
            "/dev/a / ext4 rw 0 0\ntmpfs /data tmpfs rw 0 0\n/dev/b /data/my\\040disk xfs rw 0 0\n";
        let kind = |folder: &str| file_system(mounts, Path::new(folder));
        assert_eq!(kind("/data2"), Some("ext4"));
        assert_eq!(kind("/data/store"), Some("tmpfs"));
        assert_eq!(kind("/data/my disk/store"), Some("xfs"));
        for (kind, level) in [
            ("ext4", Level::Ok),
            ("btrfs", Level::Ok),
            ("overlay", Level::Warning),
            ("nfs4", Level::Warning),
            ("tmpfs", Level::Problem),
        ] {
            assert_eq!(judge_file_system(kind).level, level, "{kind}");
        }
    }

    #[test]
    fn slow_syncs_are_told() {
        let judge = |p50, p99| {
            let [p50, p99] = [p50, p99].map(Duration::from_millis);
            judge_syncs(SyncTimes { p50, p99 }).level
        };
        assert_eq!(judge(1, 10), Level::Ok);
        assert_eq!(judge(30, 40), Level::Warning);
        assert_eq!(judge(1, 300), Level::Warning);
        assert_eq!(judge(1, 600), Level::Problem);
    }

    #[test]
    fn a_measurement_leaves_nothing_behind() {
        let dir = tempfile::tempdir().unwrap();
        let below = dir.path().join("store/commitlog");
        assert_eq!(existing(&below).as_deref(), Some(dir.path()));
        let times = measure(&RealDisk, dir.path()).unwrap();
        assert!(times.p50 <= times.p99);
        assert!(RealDisk.list(dir.path()).unwrap().is_empty());
    }
}

//! Frees the space of a purged segment in steps. Closing it would free all at once, and a disk that discards freed
//! blocks then takes no write for hundreds of milliseconds.

use std::time::Duration;
use std::{io, thread};

use crate::commit_log::CommitLog;
use crate::disk::DiskFile;

/// Bytes freed at once.
const STEP_BYTES: u64 = 4 * 1024 * 1024;
/// A busy log gets the disk for this many times as long as a step took.
const PAUSE_FACTOR: u32 = 8;
/// A file system may discard the blocks after the step has returned, so a quick step does not mean a free disk.
const PAUSE_MIN: Duration = Duration::from_millis(40);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// A log that grows faster is busy. Unit: bytes a millisecond.
const BUSY_RATE: u128 = 64;

/// Frees an unlinked file that nobody reads, down to its last step or until `log` is closed. A file with another name
/// stays whole.
pub(crate) fn shrink_unlinked(file: &dyn DiskFile, log: &CommitLog) -> io::Result<()> {
    if !file.is_unlinked() {
        return Ok(());
    }
    let (whole, log_end, since) = (file.len()?, log.max_physical(), log.now());
    let steps = (1..whole.div_ceil(STEP_BYTES)).rev();
    for step in steps.take_while(|_| !log.is_closed()) {
        let (left, began) = (step * STEP_BYTES, log.now());
        file.set_len(left)?;
        // A journal would otherwise free the steps together.
        file.sync_data()?;
        let appended = log.max_physical().saturating_sub(log_end);
        thread::sleep(pause(
            log.age(began),
            log.age(since),
            whole - left,
            appended,
        ));
    }
    Ok(())
}

/// The pause after a step, by the bytes freed and appended in the time so far. There is none for a log that hardly
/// grows, as on a full disk, nor if freeing would not stay well ahead of it.
fn pause(step_took: Duration, passed: Duration, freed: u64, appended: u64) -> Duration {
    let is_busy = u128::from(appended) > BUSY_RATE * passed.as_millis();
    match is_busy && appended < freed / 2 {
        true => (step_took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX),
        false => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, RealDisk};
    use crate::log_tests::open;
    use crate::test_disk::MemoryDisk;

    #[test]
    fn freeing_pauses_for_a_busy_log_as_long_as_it_stays_ahead() {
        let ms = Duration::from_millis;
        assert_eq!(pause(ms(5), ms(5), STEP_BYTES, 100), ms(0));
        assert_eq!(pause(ms(7), ms(7), STEP_BYTES, 100_000), ms(56));
        assert_eq!(pause(ms(900), ms(900), STEP_BYTES, 100_000), PAUSE_MAX);
        assert_eq!(pause(ms(5), ms(5), STEP_BYTES, STEP_BYTES / 2), ms(0));
    }

    #[test]
    fn quick_steps_do_not_make_a_busy_log_look_idle() {
        let step = Duration::from_millis(1);
        assert_eq!(pause(step, 10 * step, 10 * STEP_BYTES, 2000), PAUSE_MIN);
        assert_eq!(pause(step / 2, step / 2, STEP_BYTES, 0), Duration::ZERO);
    }

    #[test]
    fn a_file_shrinks_only_when_its_last_name_is_gone() {
        let (log, ..) = open(&MemoryDisk::default(), None).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let (path, backup) = (dir.path().join("file"), dir.path().join("backup"));
        let file = RealDisk.create(&path).unwrap();
        let whole = 2 * STEP_BYTES + 1;
        file.set_len(whole).unwrap();
        std::fs::hard_link(&path, &backup).unwrap();
        for (name, left) in [(path, whole), (backup, STEP_BYTES)] {
            RealDisk.remove(&name).unwrap();
            shrink_unlinked(file.as_ref(), &log).unwrap();
            assert_eq!(file.len().unwrap(), left);
        }
    }
}

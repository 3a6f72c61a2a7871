//! Tests of the real file system behind [`Disk`].

use super::*;

#[test]
fn a_read_from_the_page_cache_gives_all_bytes_or_says_that_it_did_not() {
    let dir = tempfile::tempdir().unwrap();
    let file = RealDisk.create(&dir.path().join("file")).unwrap();
    file.write_all_at(b"0123456789", 0).unwrap();
    let mut buf = [0; 4];
    // Not every file system can do it.
    assert!(!file.read_cached_at(&mut buf, 3) || &buf == b"3456");
    assert!(!file.read_cached_at(&mut buf, 7) && !file.read_cached_at(&mut buf, 10));
}

#[test]
fn folders_are_made_with_their_parents_and_again_without_harm() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().join("store/commitlog");
    for _ in 0..2 {
        RealDisk.create_dir_all(&folder).unwrap();
        RealDisk.create_dir_all(Path::new(".")).unwrap();
        RealDisk.create_dir_all(Path::new("/")).unwrap();
    }
    assert!(RealDisk.exists(&folder).unwrap());
    for made in [&folder, &dir.path().join("store")] {
        let mode = fs::metadata(made).unwrap().mode();
        assert_eq!(mode & 0o007, 0, "{made:?} is open to other users");
    }
    RealDisk.create(&dir.path().join("file")).unwrap();
    let through_a_file = dir.path().join("file/folder");
    assert!(RealDisk.create_dir_all(&through_a_file).is_err());
}

#[test]
fn what_the_super_user_makes_belongs_to_the_owner_of_the_folder() {
    const OWNER: (u32, u32) = (4711, 4712);
    let dir = tempfile::tempdir().unwrap();
    let owner = |path: &Path| {
        let found = fs::metadata(path).unwrap();
        (found.uid(), found.gid())
    };
    // Only root can give files away.
    if lchown(dir.path(), Some(OWNER.0), Some(OWNER.1)).is_err() {
        return;
    }
    let folder = dir.path().join("store/commitlog");
    RealDisk.create_dir_all(&folder).unwrap();
    RealDisk.create(&folder.join("file")).unwrap();
    let _lock = RealDisk.lock(&dir.path().join("lock")).unwrap();
    for made in ["store", "store/commitlog", "store/commitlog/file", "lock"] {
        assert_eq!(owner(&dir.path().join(made)), OWNER, "{made}");
    }
}

#[test]
fn a_link_in_the_place_of_a_file_is_not_followed() {
    let dir = tempfile::tempdir().unwrap();
    let (link, other) = (dir.path().join("vote"), dir.path().join("other"));
    fs::write(&other, "kept").unwrap();
    std::os::unix::fs::symlink(&other, &link).unwrap();
    assert!(RealDisk.create(&link).is_err() && RealDisk.lock(&link).is_err());
    assert_eq!(fs::read(&other).unwrap(), b"kept");
}

#[test]
fn who_only_looks_changes_nothing_and_keeps_a_broker_out() {
    let dir = tempfile::tempdir().unwrap();
    let (file, lock) = (dir.path().join("file"), dir.path().join("lock"));
    let unlocked = ReadOnlyDisk.lock(&lock).unwrap();
    assert!(!RealDisk.exists(&lock).unwrap());
    drop(unlocked);
    let written = RealDisk.create(&file).unwrap();
    written.write_all_at(b"kept", 0).unwrap();
    let read = ReadOnlyDisk.open(&file).unwrap();
    assert!(read.write_all_at(b"lost", 0).is_err());
    assert!(read.set_len(0).is_err());
    assert!(ReadOnlyDisk.create(&file).is_err());
    assert!(ReadOnlyDisk.remove(&file).is_err());
    let new_folder = dir.path().join("new");
    assert!(ReadOnlyDisk.create_dir_all(&new_folder).is_err());
    assert_eq!(written.len().unwrap(), 4);

    let broker = RealDisk.lock(&lock).unwrap();
    assert!(ReadOnlyDisk.lock(&lock).is_err());
    drop(broker);
    let looking = [(); 2].map(|()| ReadOnlyDisk.lock(&lock).unwrap());
    assert!(RealDisk.lock(&lock).is_err());
    drop(looking);
    RealDisk.lock(&lock).unwrap();
}

#[test]
fn used_percent_is_rounded_up_and_stays_within_0_to_100() {
    let percent = |used_bytes, available_bytes| {
        DiskSpace {
            used_bytes,
            available_bytes,
        }
        .used_percent()
    };
    assert_eq!(percent(90, 10), 90);
    assert_eq!(percent(901, 99), 91);
    assert_eq!(percent(1, u64::MAX), 1);
    assert_eq!((percent(0, 0), percent(0, 5), percent(5, 0)), (0, 0, 100));
}

//! Takes the rights of other accounts from the files of a store. Earlier releases left those to the umask.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use raftmq_config::BrokerConfig;
use raftmq_replica::layout::{checkpoint_folder, index_folder, key_folder, timer_folder};

const RIGHTS_OF_OTHERS: u32 = 0o007;
/// The folders in which a broker keeps what it has set aside begin with one of these.
const SET_ASIDE: [&str; 2] = ["before-", "truncated-"];

/// The data folder and the log's may be mount points or have other contents, so they keep their own rights. A folder inside
/// them hides all its files at once.
pub(super) fn close_to_others(config: &BrokerConfig) {
    let (root, log) = (&config.store_root, &config.store_commitlog);
    let mut paths =
        Vec::from([checkpoint_folder, index_folder, key_folder, timer_folder].map(|of| of(root)));
    for folder in [root, log] {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let is_set_aside = (entry.file_name().to_str())
                .is_some_and(|name| SET_ASIDE.iter().any(|start| name.starts_with(start)));
            let is_of_log = folder == log && entry.file_type().is_ok_and(|kind| kind.is_file());
            paths.extend((is_set_aside || is_of_log).then(|| entry.path()));
        }
    }
    let mut failures = paths
        .iter()
        .filter_map(|path| Some((path, close(path).err()?)));
    if let Some((path, error)) = failures.next() {
        let (path, more) = (path.display(), failures.count());
        tracing::warn!(%path, %error, more, "other accounts can read files of the store; run `chmod -R o=` on its folders");
    }
}

fn close(path: &Path) -> io::Result<()> {
    match fs::metadata(path).map(|found| found.permissions().mode()) {
        Ok(mode) if mode & RIGHTS_OF_OTHERS != 0 => {
            fs::set_permissions(path, Permissions::from_mode(mode & !RIGHTS_OF_OTHERS))
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

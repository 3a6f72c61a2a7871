//! The file in which a name server keeps the queues of ordered topics over its restart. It lies beside the key-value file, and
//! is first written when such a topic spans several broker names.

use std::{io, path::PathBuf};

use raftmq_config::NamesrvConfig;
use raftmq_host::process::{blocking, is_simulated};

use super::{kv_config::KvFile, route_table::Layouts};

#[derive(Debug)]
pub(super) struct LayoutFile {
    /// `None` in a simulation, whose name servers would all share one file on the real disk.
    path: Option<PathBuf>,
    written: Layouts,
}

impl LayoutFile {
    /// Reads the file. One that cannot be read only costs order, and only if a name is down now, so it stops no start.
    pub(super) fn load(config: &NamesrvConfig) -> Self {
        if is_simulated() {
            return Self {
                path: None,
                written: Layouts::default(),
            };
        }
        // Name servers of one machine may share a folder.
        let name = format!("ordered-topics-{}.json", config.listen_port);
        let path = config.kv_config_path.with_file_name(name);
        let read = std::fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?));
        let written = read.unwrap_or_else(|error: io::Error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(path = %path.display(), %error, "failed to read the queues of ordered topics");
            }
            Layouts::default()
        });
        Self {
            path: Some(path),
            written,
        }
    }

    pub(super) fn layouts(&self) -> &Layouts {
        &self.written
    }

    /// Writes the file if it differs.
    pub(super) async fn save(&mut self, layouts: Layouts) -> io::Result<()> {
        if let Some(path) = self.path.clone().filter(|_| layouts != self.written) {
            let text = serde_json::to_vec_pretty(&layouts)?;
            let write = move || KvFile::new(path).write(&text, 1);
            blocking(write).await.map_err(io::Error::other)??;
            self.written = layouts;
        }
        Ok(())
    }
}

//! The processes of a local cluster: starts and stops them, and detects their end.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::process::{Child, ChildStdin, Command};

use crate::shutdown::{PARENT_PIPE_STDIN, PARENT_PIPE_VARIABLE};

use super::layout::DEFAULTS;
use super::probe::{NodeStatus, Probe};

/// How long a process may take to stop before it is killed. A broker hands over and syncs its log
/// within a second; the rest is a margin for slow disks.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// Inputs that are kept open. A running broker replaces a keeper that ends with an older one.
const INPUTS_MAX: usize = 64;

/// Log lines shown when a process ends during startup.
const LOG_LINES: usize = 12;
/// End of the log in which they are looked for. Unit: bytes.
const LOG_TAIL_BYTES: u64 = 64 << 10;

/// A process of the cluster, running or ended.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) name: String,
    /// Subcommand to run: `broker` or `namesrv`.
    command: &'static str,
    /// Properties files; later ones override earlier ones.
    configs: Vec<PathBuf>,
    pub(super) probe: Probe,
    log: PathBuf,
    program: PathBuf,
    child: Option<Child>,
    /// The standard input of each run. A broker's port keeper shares it and outlives the broker, until it is closed.
    inputs: Vec<ChildStdin>,
    ended: Option<String>,
}

impl Server {
    /// Describes a server without starting it. Its log lies beside its configuration.
    pub(super) fn new(name: &str, command: &'static str, program: &Path, config: PathBuf) -> Self {
        Self {
            name: name.to_owned(),
            command,
            log: config.with_file_name("raftmq.log"),
            configs: vec![config],
            probe: Probe::default(),
            program: program.to_owned(),
            child: None,
            inputs: Vec::new(),
            ended: None,
        }
    }

    /// Has a broker read its defaults and the user's files before its own.
    pub(super) fn with_files(mut self, files: &[PathBuf]) -> Self {
        let defaults = [self.log.with_file_name(DEFAULTS)];
        self.configs = [&defaults, files, &self.configs].concat();
        self
    }

    /// Asks a broker for its status. The port of one that has ended may be another program's by now.
    pub(super) async fn status(&mut self, http_address: &str) -> Option<NodeStatus> {
        if self.ended().is_some() {
            return None;
        }
        self.probe.ask(&self.configs, http_address).await
    }

    /// Starts the process and appends its output to the log.
    pub(super) fn start(&mut self) -> io::Result<()> {
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log)?;
        let mut child = Command::new(&self.program)
            .arg(self.command)
            .args(self.configs.iter().flat_map(|file| [Path::new("-c"), file]))
            // The pipe closes when this process ends, and the server stops with it.
            .env(PARENT_PIPE_VARIABLE, PARENT_PIPE_STDIN)
            .env_remove("NAMESRV_ADDR")
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            // Ctrl-C in a terminal reaches only this process, which then stops the servers.
            .process_group(0)
            .spawn()?;
        if self.inputs.len() >= INPUTS_MAX {
            self.inputs.remove(0);
        }
        self.inputs.extend(child.stdin.take());
        self.child = Some(child);
        self.ended = None;
        Ok(())
    }

    /// Returns the process id while the process runs.
    pub(super) fn pid(&self) -> Option<u32> {
        self.child.as_ref().and_then(Child::id)
    }

    /// Returns how the process ended; `None` while it runs.
    pub(super) fn ended(&mut self) -> Option<String> {
        if let Some(child) = &mut self.child {
            let ended = match child.try_wait() {
                Ok(None) => return None,
                Ok(Some(status)) => status.to_string(),
                Err(error) => format!("its state cannot be read: {error}"),
            };
            self.child = None;
            self.ended = Some(ended);
        }
        self.ended.clone()
    }

    /// Returns the end of the log, for the error about a failed start.
    pub(super) fn log_tail(&self) -> String {
        let text = read_tail(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let lines: Vec<&str> = text.lines().collect();
        let tail = &lines[lines.len().saturating_sub(LOG_LINES)..];
        format!("{}:\n  {}", self.log.display(), tail.join("\n  "))
    }

    /// Kills the process if it runs, and waits for it to end.
    pub(super) async fn kill(&mut self) -> io::Result<()> {
        if self.ended().is_none()
            && let Some(child) = &mut self.child
        {
            child.kill().await?;
        }
        self.child = None;
        Ok(())
    }

    /// Asks the process to stop by ending its standard input.
    fn ask_to_stop(&mut self) {
        self.inputs.clear();
    }

    /// Waits for the process to end, and kills it after [`STOP_TIMEOUT`].
    async fn wait(&mut self) {
        let Some(child) = &mut self.child else { return };
        if tokio::time::timeout(STOP_TIMEOUT, child.wait())
            .await
            .is_err()
        {
            let _ = writeln!(io::stderr(), "{} does not stop, killing it", self.name);
            let _ = child.kill().await;
        }
        self.child = None;
    }
}

/// Stops all servers at the same time.
pub(super) async fn stop(servers: &mut [Server]) {
    for server in servers.iter_mut() {
        server.ask_to_stop();
    }
    for server in servers {
        server.wait().await;
    }
}

/// Locks a data folder until the returned file is dropped.
pub(super) fn lock(data_dir: &Path) -> io::Result<File> {
    fs::create_dir_all(data_dir)?;
    let path = data_dir.join("lock");
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path)?;
    file.try_lock().map_err(|error| match error {
        fs::TryLockError::WouldBlock => io::Error::from(io::ErrorKind::WouldBlock),
        fs::TryLockError::Error(error) => error,
    })?;
    Ok(file)
}

fn read_tail(path: &Path) -> io::Result<Vec<u8>> {
    let (mut file, mut tail) = (File::open(path)?, Vec::new());
    let begin = file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES);
    file.seek(SeekFrom::Start(begin))?;
    file.take(LOG_TAIL_BYTES).read_to_end(&mut tail)?;
    Ok(tail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_a_long_log_is_read() {
        let mut log = tempfile::NamedTempFile::new().unwrap();
        log.seek(SeekFrom::Start(1 << 30)).unwrap();
        log.write_all(b"last").unwrap();
        let tail = read_tail(log.path()).unwrap();
        assert!(tail.len() as u64 == LOG_TAIL_BYTES && tail.ends_with(b"last"));
    }

    #[test]
    fn a_data_folder_is_locked_once() {
        let folder = tempfile::tempdir().unwrap();
        let held = lock(folder.path()).unwrap();
        let error = lock(folder.path()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        // Closing it is not enough: the child of another test has a copy of the file until its exec.
        held.unlock().unwrap();
        lock(folder.path()).unwrap();
    }

    #[tokio::test]
    async fn a_server_that_ends_is_seen_and_can_be_started_again() {
        let folder = tempfile::tempdir().unwrap();
        let config = folder.path().join("broker.conf");
        let mut server = Server::new("n1", "broker", Path::new("/bin/false"), config);
        for _ in 0..2 {
            server.start().unwrap();
            assert!(server.pid().is_some());
            server.child.as_mut().unwrap().wait().await.unwrap();
            assert_eq!(server.ended().as_deref(), Some("exit status: 1"));
            assert_eq!(server.pid(), None);
        }
        server.kill().await.unwrap();
    }
}

//! Reads secrets from files and from standard input. No error quotes what was read.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _};
use std::path::Path;

use raftmq_auth::{Credentials, Secret};

use crate::error::CliError;

/// Size from which a file cannot be meant as a secret. Unit: bytes.
const BYTES_MAX: u64 = 64 * 1024;

/// Returns whether a path stands for standard input.
pub(crate) fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

/// Reads a file of one line, or the next line of standard input.
pub(crate) fn read_secret(path: &Path) -> Result<Secret, CliError> {
    let (source, text) = match is_stdin(path) {
        true => ("standard input".to_owned(), read_line()),
        false => (path.display().to_string(), read_file(path)),
    };
    let problem =
        |cause: &dyn Display| CliError::Failed(format!("read a secret from {source}: {cause}"));
    let text = text.map_err(|error| problem(&error))?;
    match text.trim_end_matches(['\r', '\n']) {
        line if line.trim().is_empty() => Err(problem(&"it is empty")),
        line if line.contains(char::is_control) => Err(problem(&"expected one line of text")),
        line => Ok(Secret::new(line)),
    }
}

/// Reads a JSON object with `accessKey` and `secretKey`.
pub(super) fn read_credentials(path: &Path) -> Result<Credentials, CliError> {
    let problem = |cause: &dyn Display| {
        CliError::Failed(format!(
            "read the credentials in {}: {cause}",
            path.display()
        ))
    };
    let text = read_file(path).map_err(|error| problem(&error))?;
    Credentials::from_json(&text).map_err(|error| problem(&error))
}

fn read_file(path: &Path) -> io::Result<String> {
    checked(&io::read_to_string(File::open(path)?.take(BYTES_MAX))?)
}

fn read_line() -> io::Result<String> {
    if io::stdin().is_terminal() {
        return Err(io::Error::other(
            "the terminal would show it; use a pipe or a file",
        ));
    }
    let mut line = String::new();
    io::stdin().lock().take(BYTES_MAX).read_line(&mut line)?;
    checked(&line)
}

/// Refuses text that was cut off, and removes the byte order mark that some editors write.
fn checked(text: &str) -> io::Result<String> {
    if text.len() as u64 >= BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

//! The access port at a port keeper. Its clients need that very port of another member, which may itself be held by a keeper.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use raftmq_host::net::Stream;
use raftmq_tls::Peeked;
use tokio::time::timeout;

use super::{ANSWER_TIMEOUT, Preamble};

fn note_path(socket: &Path) -> PathBuf {
    socket.with_added_extension("access")
}

/// Tells the keeper at `socket` which of the shared ports is the access port, if any is.
pub(crate) fn write(socket: &Path, port: Option<u16>) -> io::Result<()> {
    if read(socket) == port {
        return Ok(());
    }
    fs::write(
        note_path(socket),
        port.map(|port| port.to_string()).unwrap_or_default(),
    )
}

pub(super) fn read(socket: &Path) -> Option<u16> {
    fs::read_to_string(note_path(socket)).ok()?.parse().ok()
}

/// Returns the connection unless a keeper has opened it in search of a member. That may be this keeper, since the names of the
/// members include its own machine. A keeper that has been silent for this long has given up and closed the connection.
pub(super) async fn unless_keeper(stream: Stream) -> Option<Stream> {
    let mut stream = Peeked::new(stream);
    let is_client = async {
        let mut wanted = 1;
        loop {
            let ahead = stream.peek(wanted).await.ok()?;
            match Preamble::parse(ahead) {
                Preamble::Undecided => wanted = ahead.len() + 1,
                found => return Some(found == Preamble::Absent),
            }
        }
    };
    let is_client = timeout(2 * ANSWER_TIMEOUT, is_client)
        .await
        .unwrap_or(Some(true))?;
    is_client.then(|| Box::new(stream) as Stream)
}

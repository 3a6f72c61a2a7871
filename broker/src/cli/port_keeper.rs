//! `raftmq port-keeper`: runs beside a broker until it is told to stop.

use std::{
    fs, io,
    os::unix::fs::FileTypeExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::Args;
use raftmq_host::net::{SocketLink, SocketListener, TcpNet};
use raftmq_remoting_clients::port_keeper;
use raftmq_tools::shutdown_signal;

/// `raftmq port-keeper`.
#[derive(Debug, Args)]
pub(crate) struct PortKeeperArgs {
    /// Unix socket at which the broker finds it: `portKeeper` in the broker's configuration.
    #[arg(long, value_name = "FILE")]
    socket: PathBuf,
    /// Machines of the group that clients are relayed to while the broker is not running. A name may resolve to
    /// several. May be given several times.
    #[arg(long, value_name = "HOST", required_unless_present = "listen_port")]
    relay_to: Vec<String>,
    /// Keep the broker's own port for a minute, and then end. A broker with `listenPortKeeper` runs this itself.
    #[arg(long, conflicts_with = "relay_to")]
    listen_port: bool,
}

pub(crate) async fn run(args: PortKeeperArgs) -> io::Result<()> {
    let mut stopping = shutdown_signal()?;
    remove_old(&args.socket)?;
    let door = SocketListener::bind(&args.socket)?;
    let keep = async {
        match args.listen_port {
            true => port_keeper::run_for_listen_port(door, Arc::new(TcpNet), &args.socket).await,
            false => port_keeper::run_at(door, &args.socket, Arc::new(TcpNet), args.relay_to).await,
        }
    };
    tokio::select! {
        biased;
        _ = stopping.wait_for(|stop| *stop) => {}
        ended = keep => return ended,
    }
    // Programs that copy folders stumble over a socket. One that answers belongs to the next keeper.
    if args.listen_port && SocketLink::connect(&args.socket).await.is_err() {
        let _ = remove_old(&args.socket);
    }
    Ok(())
}

/// Removes the socket of a port keeper that was killed. Refuses to touch any other kind of file.
fn remove_old(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.file_type().is_socket() => fs::remove_file(path),
        Ok(_) => Err(io::Error::other(format!(
            "{} exists and is not a socket: choose another path for --socket",
            path.display()
        ))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn an_old_socket_goes_and_any_other_file_stays() {
        let folder = tempfile::tempdir().unwrap();
        let (socket, file) = (folder.path().join("socket"), folder.path().join("conf"));
        remove_old(&socket).unwrap();
        drop(UnixListener::bind(&socket).unwrap());
        remove_old(&socket).unwrap();
        assert!(!socket.exists());
        fs::write(&file, "kept").unwrap();
        let error = remove_old(&file).unwrap_err().to_string();
        assert!(error.contains("is not a socket"), "{error}");
        assert_eq!(fs::read(&file).unwrap(), b"kept");
    }
}

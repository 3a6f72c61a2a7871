//! Passes commands such as `raftmq local restart` to the running `raftmq local`: one line each way over loopback TCP,
//! at the address in `local.json`. Both ends are the same program, so the protocol needs no versions.

use std::{
    fmt::{self, Display, Formatter},
    io,
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use raftmq_host::net::{Net, Stream};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    sync::{mpsc, oneshot},
    time::timeout,
};

/// Longest line of the protocol. Unit: bytes.
const LINE_BYTES_MAX: u64 = 1024;

/// Timeout for receiving a command after a connection was accepted.
const LINE_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for the response. Deleting much data takes a while.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Capacity of the queue of commands; most take a few milliseconds.
const COMMANDS_MAX: usize = 8;

/// Prefix of the response to a failed command.
const FAILED: &str = "error: ";

/// A command for a running `raftmq local`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Command {
    /// Restart a node that has ended.
    Restart(String),
    /// Start another node, which does not belong to a group yet.
    Add,
    /// Kill a node and delete its data.
    Remove(String),
}

impl Command {
    fn parse(line: &str) -> Option<Self> {
        let (verb, node) = line.split_once(' ').unwrap_or((line, ""));
        let node = node.trim().to_owned();
        match (verb, node.is_empty()) {
            ("restart", false) => Some(Self::Restart(node)),
            ("remove", false) => Some(Self::Remove(node)),
            ("add", true) => Some(Self::Add),
            _ => None,
        }
    }
}

/// Formats the command as a line of the protocol.
impl Display for Command {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Restart(node) => write!(f, "restart {node}"),
            Self::Add => f.write_str("add"),
            Self::Remove(node) => write!(f, "remove {node}"),
        }
    }
}

/// A command with the channel for its response: what was done, or why it failed.
#[derive(Debug)]
pub(super) struct Order {
    pub(super) command: Command,
    pub(super) answer: oneshot::Sender<Result<String, String>>,
}

/// Accepts commands on a free port of 127.0.0.1 until the receiver is dropped.
pub(super) async fn listen(net: &dyn Net) -> io::Result<(SocketAddr, mpsc::Receiver<Order>)> {
    let mut listener = net.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).await?;
    let address = listener.local_addr()?;
    let (sender, receiver) = mpsc::channel(COMMANDS_MAX);
    tokio::spawn(async move {
        while !sender.is_closed() {
            let Ok(accepted) = listener.accept().await else {
                return;
            };
            // One at a time: most take milliseconds, and a silent client at most `LINE_TIMEOUT`.
            let _ = timeout(ANSWER_TIMEOUT, serve(accepted.stream, &sender)).await;
        }
    });
    Ok((address, receiver))
}

/// Sends a command to the `raftmq local` at `address`. Returns what was done.
pub(super) async fn tell(net: &dyn Net, address: &str, command: &Command) -> io::Result<String> {
    let asked = async {
        let mut stream = net.connect(address).await?;
        stream.write_all(format!("{command}\n").as_bytes()).await?;
        read_line(&mut stream).await
    };
    let line = timeout(ANSWER_TIMEOUT, asked).await;
    let line = line.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    match line.strip_prefix(FAILED) {
        Some(reason) => Err(io::Error::other(reason)),
        None => Ok(line),
    }
}

async fn serve(mut stream: Stream, commands: &mpsc::Sender<Order>) -> io::Result<()> {
    let line = timeout(LINE_TIMEOUT, read_line(&mut stream)).await;
    let line = line.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    let answer = match Command::parse(&line) {
        Some(command) => {
            let (answer, answered) = oneshot::channel();
            let sent = commands.send(Order { command, answer }).await;
            let stopping = || Err("raftmq local is stopping".to_owned());
            if sent.is_ok() {
                answered.await.unwrap_or_else(|_| stopping())
            } else {
                stopping()
            }
        }
        None => Err(format!("unknown command '{line}'")),
    };
    let answer = match answer {
        Ok(done) => format!("{done}\n"),
        Err(reason) => format!("{FAILED}{reason}\n"),
    };
    stream.write_all(answer.as_bytes()).await
}

async fn read_line(stream: &mut Stream) -> io::Result<String> {
    let mut line = String::new();
    BufReader::new(stream.take(LINE_BYTES_MAX))
        .read_line(&mut line)
        .await?;
    match line.strip_suffix('\n') {
        Some(line) => Ok(line.trim_end().to_owned()),
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

#[cfg(test)]
mod tests {
    use raftmq_host::net::TcpNet;

    use super::*;

    #[test]
    fn a_command_is_read_as_it_was_written() {
        for command in [
            Command::Restart("n1".to_owned()),
            Command::Add,
            Command::Remove("n2".to_owned()),
        ] {
            assert_eq!(Command::parse(&command.to_string()), Some(command));
        }
        for wrong in ["", "restart", "restart ", "add n4", "stop n1"] {
            assert_eq!(Command::parse(wrong), None, "{wrong}");
        }
    }

    #[tokio::test]
    async fn a_command_is_carried_out_and_its_answer_comes_back() {
        let (address, mut orders) = listen(&TcpNet).await.unwrap();
        let supervisor = tokio::spawn(async move {
            while let Some(Order { command, answer }) = orders.recv().await {
                let result = match command {
                    Command::Restart(node) if node == "n2" => Ok("n2 started, pid 42".to_owned()),
                    other => Err(format!("cannot {other}")),
                };
                answer.send(result).unwrap();
            }
        });
        let address = address.to_string();
        let restart = |node: &str| Command::Restart(node.to_owned());
        let done = tell(&TcpNet, &address, &restart("n2")).await;
        assert_eq!(done.unwrap(), "n2 started, pid 42");
        let error = tell(&TcpNet, &address, &restart("n9")).await.unwrap_err();
        assert_eq!(error.to_string(), "cannot restart n9");
        supervisor.abort();
    }
}

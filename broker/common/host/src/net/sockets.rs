//! Listening sockets that two processes of one machine share: one passes them to the other over a Unix socket.
//! Connections that are not accepted yet stay with such a socket as long as one of the processes has it open.

use std::{
    fs::{self, Permissions},
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    net::TcpListener,
    os::{
        fd::{AsFd, BorrowedFd},
        unix::fs::PermissionsExt as _,
    },
    path::Path,
    time::Duration,
};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use tokio::{
    io::Interest,
    net::{UnixListener, UnixSocket, UnixStream},
    time::sleep,
};

use super::{ACCEPT_RETRY_MS, is_listener_broken};

/// Most sockets in one message: a broker shares one, and one for each of its external listeners.
const SOCKETS_MAX: usize = 32;

cfg_select! {
    // macOS has neither flag. Rust programs ignore SIGPIPE, and `take` sets close-on-exec in a second step.
    target_vendor = "apple" => {
        const SEND_FLAGS: SendFlags = SendFlags::empty();
        const RECEIVE_FLAGS: RecvFlags = RecvFlags::empty();
    }
    _ => {
        const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL;
        const RECEIVE_FLAGS: RecvFlags = RecvFlags::CMSG_CLOEXEC;
    }
}

/// A connection over which two processes pass each other sockets.
#[derive(Debug)]
pub struct SocketLink(UnixStream);

impl SocketLink {
    /// Connects to the [`SocketListener`] at `path`.
    pub async fn connect(path: &Path) -> io::Result<Self> {
        UnixStream::connect(path).await.map(Self)
    }

    /// Creates both ends of a connection.
    #[cfg(any(test, feature = "testing"))]
    pub fn pair() -> io::Result<(Self, Self)> {
        let (one, other) = UnixStream::pair()?;
        Ok((Self(one), Self(other)))
    }

    /// Passes these sockets to the other process. They stay open here too.
    pub async fn give(&self, sockets: &[&TcpListener]) -> io::Result<()> {
        let known = u8::try_from(sockets.len()).ok();
        let Some(number) = known.filter(|_| sockets.len() <= SOCKETS_MAX) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let sockets: Vec<BorrowedFd<'_>> = sockets.iter().map(|socket| socket.as_fd()).collect();
        let text = [number];
        let send = || -> io::Result<()> {
            let mut space =
                [MaybeUninit::<u8>::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
            let mut control = SendAncillaryBuffer::new(&mut space);
            if !sockets.is_empty() && !control.push(SendAncillaryMessage::ScmRights(&sockets)) {
                return Err(io::ErrorKind::InvalidInput.into());
            }
            let parts = [IoSlice::new(&text)];
            sendmsg(&self.0, &parts, &mut control, SEND_FLAGS)?;
            Ok(())
        };
        self.0.async_io(Interest::WRITABLE, send).await
    }

    /// Receives the next sockets; `None` when the other process has closed the connection or ended. Cancel-safe.
    pub async fn take(&self) -> io::Result<Option<Vec<TcpListener>>> {
        let receive = || -> io::Result<Option<Vec<TcpListener>>> {
            let mut space =
                [MaybeUninit::<u8>::uninit(); rustix::cmsg_space!(ScmRights(SOCKETS_MAX))];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            // Each message has one byte, so two messages are never read as one.
            let mut text = [0_u8];
            let mut parts = [IoSliceMut::new(&mut text)];
            let received = recvmsg(&self.0, &mut parts, &mut control, RECEIVE_FLAGS)?.bytes;
            let mut sockets = Vec::new();
            for message in control.drain() {
                if let RecvAncillaryMessage::ScmRights(given) = message {
                    sockets.extend(given.map(TcpListener::from));
                }
            }
            #[cfg(target_vendor = "apple")]
            for socket in &sockets {
                rustix::io::fcntl_setfd(socket, rustix::io::FdFlags::CLOEXEC)?;
            }
            if received == 0 {
                return Ok(None);
            }
            if sockets.len() != usize::from(text[0]) {
                // The process has reached its limit of open files.
                return Err(io::Error::other("sockets were lost on their way"));
            }
            Ok(Some(sockets))
        };
        self.0.async_io(Interest::READABLE, receive).await
    }
}

/// Processes that may wait to be accepted at a [`SocketListener`]. Brokers connect one at a time.
const WAITING_MAX: u32 = 16;

/// Accepts connections from processes that share sockets.
#[derive(Debug)]
pub struct SocketListener(UnixListener);

impl SocketListener {
    /// Listens at `path`, where no file may exist. A process that connects gets the sockets, and with them the
    /// clients, so only processes of the same user may connect, whatever the umask is.
    pub fn bind(path: &Path) -> io::Result<Self> {
        own_socket(path)?.listen(WAITING_MAX).map(Self)
    }

    /// Waits for the next process that connects. Cancel-safe. Waits out a temporary shortage of open files.
    pub async fn accept(&self) -> io::Result<SocketLink> {
        loop {
            match self.0.accept().await {
                Ok((stream, _)) => return Ok(SocketLink(stream)),
                Err(error) if is_listener_broken(&error) => return Err(error),
                Err(_) => sleep(Duration::from_millis(ACCEPT_RETRY_MS)).await,
            }
        }
    }
}

/// Creates a socket at `path` that is for this user alone. Its permissions are set before it
/// listens, so no other user can connect earlier.
fn own_socket(path: &Path) -> io::Result<UnixSocket> {
    let socket = UnixSocket::new_stream()?;
    socket.bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;

    use super::*;
    use crate::net::{Net, TcpNet, listener_of};

    const SOON: Duration = Duration::from_secs(10);

    async fn bound() -> (TcpListener, SocketAddr) {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let listener = TcpNet.bind(any).await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener.share().unwrap(), address)
    }

    #[tokio::test]
    async fn a_connection_that_waits_outlives_the_process_that_has_bound_the_port() {
        let (broker, keeper) = SocketLink::pair().unwrap();
        let (socket, address) = bound().await;
        broker.give(&[&socket]).await.unwrap();
        let mut client = TcpNet.connect(&address.to_string()).await.unwrap();
        client.write_all(b"hello").await.unwrap();
        drop((socket, broker));
        let mut given = keeper.take().await.unwrap().unwrap();
        assert_eq!(given[0].local_addr().unwrap(), address);
        assert!(keeper.take().await.unwrap().is_none(), "it has ended");
        let mut listener = listener_of(given.remove(0)).unwrap();
        let mut accepted = timeout(SOON, listener.accept()).await.unwrap().unwrap();
        let mut text = [0; 5];
        accepted.stream.read_exact(&mut text).await.unwrap();
        assert_eq!(&text, b"hello");
        // No process has the port open any more.
        drop(listener);
        assert!(TcpNet.connect(&address.to_string()).await.is_err());
    }

    #[tokio::test]
    async fn nobody_connects_before_the_socket_is_for_its_user_alone() {
        let name = format!("raftmq-door-{}", std::process::id());
        let path = std::env::temp_dir().join(name);
        let _ = fs::remove_file(&path);
        let socket = own_socket(&path).unwrap();
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let early = SocketLink::connect(&path).await.unwrap_err();
        assert_eq!(early.kind(), io::ErrorKind::ConnectionRefused);
        let door = SocketListener(socket.listen(WAITING_MAX).unwrap());
        let _broker = SocketLink::connect(&path).await.unwrap();
        timeout(SOON, door.accept()).await.unwrap().unwrap();
        fs::remove_file(&path).unwrap();
    }

    #[tokio::test]
    async fn each_time_that_something_is_given_is_told_apart() {
        let (broker, keeper) = SocketLink::pair().unwrap();
        let ((one, first), (other, second)) = (bound().await, bound().await);
        broker.give(&[]).await.unwrap();
        broker.give(&[&one, &other]).await.unwrap();
        broker.give(&[&other]).await.unwrap();
        let mut ports = Vec::new();
        for _ in 0..3 {
            let given = keeper.take().await.unwrap().unwrap();
            let given = given.iter().map(|socket| socket.local_addr().unwrap());
            ports.push(given.collect::<Vec<_>>());
        }
        assert_eq!(ports, [vec![], vec![first, second], vec![second]]);
        let many = vec![&one; SOCKETS_MAX + 1];
        assert!(broker.give(&many).await.is_err());
    }
}

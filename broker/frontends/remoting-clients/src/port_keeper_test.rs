//! Clients that look for the leader are not refused while a broker is away.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicU16, Ordering},
};

use raftmq_host::{
    framing::frame_io::{self, FrameClient},
    net::{Listener, TcpNet},
};
use raftmq_remoting::{RemotingCommand, ResponseCode};
use tokio::task::JoinHandle;

use super::*;

const SOON: Duration = Duration::from_secs(10);

/// Addresses of this machine that no other test uses, as members of a group have the same ports.
fn address(member: u8) -> String {
    format!("127.0.3.{member}")
}

/// Binds a leader port at one address, and the port above it, which accepts all clients, at another.
async fn ports_of_two() -> (Box<dyn Listener>, Box<dyn Listener>) {
    static NEXT: AtomicU16 = AtomicU16::new(21_000);
    loop {
        let port = NEXT.fetch_add(2, Ordering::Relaxed);
        let ports = [(1, port), (2, port + 1)];
        let [own, other] = ports.map(|(member, port)| format!("{}:{port}", address(member)));
        let own = TcpNet.bind(own.parse::<SocketAddr>().unwrap()).await;
        let other = TcpNet.bind(other.parse::<SocketAddr>().unwrap()).await;
        if let (Ok(own), Ok(other)) = (own, other) {
            return (own, other);
        }
    }
}

/// A member that takes relayed clients and answers all their requests.
fn member(mut listener: Box<dyn Listener>) -> JoinHandle<()> {
    tokio::spawn(async move {
        loop {
            let stream = listener.accept().await.unwrap().stream;
            let (mut reader, mut writer) = frame_io::open(stream, SOON);
            tokio::spawn(async move {
                let mut is_asked = false;
                while let Ok(Some(request)) = reader.next().await {
                    is_asked |= RequestCode(request.code) == RELAY;
                    assert!(is_asked, "it is asked before a client is relayed");
                    let response = RemotingCommand::response_to(&request, ResponseCode::SUCCESS);
                    writer.send(&response.with_ext(LEADS, true)).await.unwrap();
                }
            });
        }
    })
}

async fn served(address: &str) {
    let mut client = FrameClient::connect(&TcpNet, address).await.unwrap();
    let request = RemotingCommand::request(RequestCode::SEND_MESSAGE_V2);
    let answer = client.call(request, SOON).await.unwrap();
    assert_eq!(ResponseCode(answer.code), ResponseCode::SUCCESS);
}

#[tokio::test]
async fn clients_are_relayed_until_a_broker_is_back() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("keeper");
    let door = SocketListener::bind(&path).unwrap();
    let keeper = tokio::spawn(run(door, Arc::new(TcpNet), vec![address(2)]));
    let (own, other) = ports_of_two().await;
    let _member = member(other);
    let address = own.local_addr().unwrap().to_string();

    let broker = SocketLink::connect(&path).await.unwrap();
    assert!(broker.take().await.unwrap().unwrap().is_empty());
    let socket = own.share().unwrap();
    broker.give(&[&socket]).await.unwrap();
    // The broker dies while a client waits.
    let waiting = tokio::spawn({
        let address = address.clone();
        async move { served(&address).await }
    });
    sleep(Duration::from_millis(50)).await;
    assert!(!waiting.is_finished());
    drop((own, socket, broker));
    timeout(SOON, waiting).await.unwrap().unwrap();
    timeout(SOON, served(&address)).await.unwrap();

    // The next broker gets the port, and the keeper stops accepting.
    let broker = SocketLink::connect(&path).await.unwrap();
    let mut kept = broker.take().await.unwrap().unwrap();
    assert_eq!(kept[0].local_addr().unwrap().to_string(), address);
    let mut listener = relay_listener_of(kept.remove(0)).unwrap();
    let _client = TcpNet.connect(&address).await.unwrap();
    timeout(SOON, listener.accept()).await.unwrap().unwrap();

    // A port that the broker no longer wants is closed.
    broker.give(&[]).await.unwrap();
    drop(listener);
    let closed = async {
        while TcpNet.connect(&address).await.is_ok() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(SOON, closed).await.expect("the port closes");
    keeper.abort();
}

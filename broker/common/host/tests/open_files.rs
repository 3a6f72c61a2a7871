//! Clients cannot use up the open files of a process. This test has its own, because it lowers the limit.

use std::cell::Cell;
use std::fs::File;
use std::future::pending;
use std::net::SocketAddr;
use std::time::Duration;

use raftmq_host::framing::frame_io::accept_loop;
use raftmq_host::net::{Accepted, Net, TcpNet};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::time::timeout;

#[tokio::test]
async fn connections_of_clients_leave_files_to_everything_else() {
    // Both ends of a connection are open here.
    let (limit, connections, files) = (400, 180, 40);
    let lowered = Rlimit {
        current: Some(limit),
        maximum: getrlimit(Resource::Nofile).maximum,
    };
    setrlimit(Resource::Nofile, lowered).unwrap();
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let listener = TcpNet.bind(any).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (taken, refused) = (Cell::new(0), Cell::new(0));
    let serve = |accepted: Accepted| {
        taken.set(taken.get() + 1);
        async move {
            let _held = accepted;
            pending::<()>().await;
        }
    };
    let refuse = || refused.set(refused.get() + 1);
    let clients = async {
        let mut held = Vec::new();
        for _ in 0..connections {
            held.push(TcpNet.connect(&address).await.unwrap());
        }
        let accepted = async {
            while taken.get() + refused.get() < connections {
                tokio::task::yield_now().await;
            }
        };
        timeout(Duration::from_secs(20), accepted).await.unwrap();
        let opened: Result<Vec<File>, _> = (0..files).map(|_| File::open("/dev/null")).collect();
        opened.unwrap();
        held.len()
    };
    tokio::select! {
        biased;
        ended = accept_loop(listener, 10_000, pending(), serve, refuse) => panic!("{ended:?}"),
        held = clients => assert!(refused.get() > 0 && held == connections),
    }
}

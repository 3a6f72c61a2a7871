//! Tests that requests to the HTTP port are judged by their sender.

use super::*;

#[tokio::test]
async fn a_denied_client_gets_only_the_probes() {
    let served = Served::start().await;
    let denying = FakeRaft::new();
    *denying.answer.lock().unwrap() = Err(AdminError::permission_denied("why".to_owned()));
    *served.raft.for_clients.lock().unwrap() = Some(denying);
    for (path, code) in [
        ("/metrics", 403),
        ("/status", 403),
        ("/livez", 200),
        ("/readyz", 200),
    ] {
        let (head, _) = served.get(path).await;
        assert!(head.starts_with(&format!("http/1.1 {code}")), "{head}");
    }
    let mut client = served.client().await;
    let status = client.get_status(api::GetStatusRequest::default()).await;
    let stream = client
        .watch_status(api::WatchStatusRequest::default())
        .await;
    let moved = client
        .transfer_leader(api::TransferLeaderRequest::default())
        .await;
    for error in [status.err(), stream.err(), moved.err()] {
        assert_eq!(error.unwrap().code(), Code::PermissionDenied);
    }
    let peers = served.raft.peers.lock().unwrap().clone();
    assert_eq!(peers.len(), 5);
    assert!(!peers.contains(&served.address), "{peers:?}");
    served.stop().await;
}

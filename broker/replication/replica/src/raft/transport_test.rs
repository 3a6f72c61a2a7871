//! Append streams over an in-memory network whose pipes hold 64 KiB, in paused time.

use bytes::BytesMut;

use super::{
    super::{
        append_stream::{APPEND_ANSWER_TIMEOUT, COMMIT_PAUSE, LAZY_COMMIT_PAUSE},
        handshakes::SPARE_MAX,
    },
    *,
};
use crate::{
    cancellation::poll_times,
    net::memory::MemoryNet,
    raft::types::{Batch, Entry, LogId},
};

const FOLLOWER: &str = "127.0.0.1:7001";

fn client(net: &MemoryNet) -> PeerClient {
    client_for(net, Channel::Append)
}

fn client_for(net: &MemoryNet, channel: Channel) -> PeerClient {
    let transport = Transport::on(net.clone(), Local::of_test(2));
    let node = PeerNode {
        address: FOLLOWER.into(),
        ..PeerNode::default()
    };
    transport.client(1, &node, channel)
}

fn request(index: u64, bytes: usize) -> AppendEntriesRequest<TypeConfig> {
    let batch = Batch::new(vec![1; bytes].into(), 1);
    AppendEntriesRequest {
        vote: Vote::new_committed(1, 2),
        prev_log_id: None,
        entries: vec![Entry {
            log_id: LogId::new_term_index(1, index),
            payload: openraft::EntryPayload::Normal(batch),
        }],
        leader_commit: None,
    }
}

/// A request that carries only a commit index.
fn committed(index: u64) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        entries: Vec::new(),
        leader_commit: Some(LogId::new_term_index(1, index)),
        ..request(0, 0)
    }
}

/// A follower that answers each request at once with its last entry, or else with the commit index, and reads no
/// other before that is written. It waits for `pause` before each answer.
async fn follow(net: &MemoryNet, pause: Duration) {
    follow_as(net, pause, false).await;
}

async fn follow_as(net: &MemoryNet, pause: Duration, is_unwatched: bool) {
    let mut listener = net.bind(FOLLOWER.parse().unwrap()).await.unwrap();
    tokio::spawn(async move {
        while let Ok(accepted) = listener.accept().await {
            tokio::spawn(async move {
                let (mut connection, _) = peer::accept(accepted.stream, &Local::of_test(1)).await?;
                let mut out = BytesMut::new();
                while let Some((_, body)) = connection.reader.next().await? {
                    let request = wire::decode_append(body)?;
                    let last = request.entries.last().map(|entry| entry.log_id);
                    let last = last.or(request.leader_commit);
                    sleep(pause).await;
                    let result = Ok(last);
                    wire::put_append_result(
                        &mut out,
                        &wire::AppendAnswer {
                            result,
                            is_unwatched,
                        },
                    );
                    connection.writer.send(&out).await?;
                    out.clear();
                }
                Ok::<(), io::Error>(())
            });
        }
    });
}

async fn indexes(
    client: &mut PeerClient,
    requests: Vec<AppendEntriesRequest<TypeConfig>>,
) -> Vec<u64> {
    let option = RPCOption::new(Duration::from_secs(1));
    let answers = client.stream_append(stream::iter(requests), option);
    let answers: Vec<_> = answers.await.unwrap().collect().await;
    let index = |answer: Result<AppendResult<TypeConfig>, _>| {
        answer.ok()?.ok()?.map(|id: LogId| id.index())
    };
    answers.into_iter().filter_map(index).collect()
}

#[tokio::test(start_paused = true)]
async fn answers_are_read_while_requests_are_written() {
    let net = MemoryNet::default();
    follow(&net, Duration::ZERO).await;
    let mut client = client(&net);
    // More answers than a pipe holds, to requests that are all there at once.
    let requests: Vec<_> = (0..20_000).map(|index| request(index, 100)).collect();
    assert!(indexes(&mut client, requests).await == (0..20_000).collect::<Vec<_>>());
    // The connection is kept for the next stream.
    assert!(client.stream.lock().is_some());
    let requests = vec![request(7, 2 << 20), request(8, 10)];
    assert_eq!(indexes(&mut client, requests).await, [7, 8]);
}

#[tokio::test(start_paused = true)]
async fn what_is_committed_is_told_with_the_next_entries_or_alone_after_a_moment() {
    let net = MemoryNet::default();
    follow(&net, Duration::ZERO).await;
    let mut client = client(&net);
    let requests = vec![committed(5), committed(6), request(7, 10)];
    assert_eq!(indexes(&mut client, requests).await, [7]);
    // The last one of a stream has nothing to wait for.
    let begin = Instant::now();
    assert_eq!(indexes(&mut client, vec![committed(7)]).await, [7]);
    assert!(begin.elapsed() < COMMIT_PAUSE);
    let goes_on = stream::iter([committed(8)]).chain(stream::pending());
    let answers = client.stream_append(goes_on, RPCOption::new(Duration::from_secs(1)));
    let answer = answers.await.unwrap().next().await.unwrap();
    assert_eq!(answer.unwrap().unwrap().map(|id| id.index()), Some(8));
    assert!((COMMIT_PAUSE..10 * COMMIT_PAUSE).contains(&begin.elapsed()));
}

#[tokio::test(start_paused = true)]
async fn a_follower_is_told_of_each_commit_only_if_a_pull_waits_there() {
    for (is_unwatched, commits) in [(true, 1), (false, 100)] {
        let net = MemoryNet::default();
        follow_as(&net, Duration::ZERO, is_unwatched).await;
        let mut client = client(&net);
        let rounds = stream::iter(0..100).then(move |index| async move {
            sleep(LAZY_COMMIT_PAUSE / 2).await;
            stream::iter([request(index, 10), committed(index)])
        });
        let option = RPCOption::new(Duration::from_secs(1));
        let answers = client.stream_append(Box::pin(rounds.flatten()), option);
        // The last commit is told in any case.
        assert_eq!(answers.await.unwrap().count().await, 100 + commits);
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_of_metadata_is_told_at_once_to_any_follower() {
    let net = MemoryNet::default();
    follow_as(&net, Duration::ZERO, true).await;
    let mut client = client(&net);
    let rounds = stream::iter(0..10).then(move |index| async move {
        sleep(LAZY_COMMIT_PAUSE / 2).await;
        let mut request = request(index, 10);
        if index == 5 {
            let mut payload = raftmq_state::PayloadBuilder::new(0);
            payload.push(&raftmq_state::Command::DeleteTopic { topic: "T".into() }.encode());
            request.entries[0].payload =
                openraft::EntryPayload::Normal(Batch::new(payload.finish(), 1));
        }
        stream::iter([request, committed(index)])
    });
    let option = RPCOption::new(Duration::from_secs(1));
    let answers = client.stream_append(Box::pin(rounds.flatten()), option);
    // That commit, and the last one.
    assert_eq!(answers.await.unwrap().count().await, 10 + 2);
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_does_not_answer_ends_the_stream_in_time() {
    let net = MemoryNet::default();
    follow(&net, Duration::from_secs(3600)).await;
    let mut client = client(&net);
    let begin = Instant::now();
    assert_eq!(indexes(&mut client, vec![request(7, 10)]).await, [0; 0]);
    assert_eq!(begin.elapsed(), APPEND_ANSWER_TIMEOUT);
    assert!(client.stream.lock().is_none());
    // A follower that does not even read is given up during the write.
    let requests = vec![request(7, 10), request(8, 1 << 20)];
    let begin = Instant::now();
    assert_eq!(indexes(&mut client, requests).await, [0; 0]);
    assert!(begin.elapsed() <= APPEND_ANSWER_TIMEOUT);
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_does_not_answer_is_given_up_while_more_is_written() {
    let net = MemoryNet::default();
    follow(&net, Duration::from_secs(3600)).await;
    let mut client = client(&net);
    let requests = stream::unfold(0, |index| async move {
        sleep(Duration::from_secs(1)).await;
        Some((request(index, 10), index + 1))
    });
    let option = RPCOption::new(Duration::from_secs(1));
    let answers = client.stream_append(Box::pin(requests), option);
    let answers = answers.await.unwrap().collect::<Vec<_>>();
    let answers = timeout(Duration::from_secs(60), answers).await;
    assert!(matches!(&answers.unwrap()[..], [Err(_)]));
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_keeps_its_connection_if_it_is_answered_within_the_lease() {
    for (pause, is_in_time) in [(370, true), (380, false)] {
        let net = MemoryNet::default();
        follow(&net, Duration::from_millis(pause)).await;
        let mut client = client_for(&net, Channel::Heartbeat);
        let begin = Instant::now();
        let answered = indexes(&mut client, vec![request(7, 10)]).await;
        assert!(begin.elapsed() <= client.dialer.lease());
        assert_eq!(answered == [7], is_in_time);
        assert_eq!(client.stream.lock().is_some(), is_in_time);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_is_not_sent_what_is_to_be_purged() {
    let net = MemoryNet::default();
    follow(&net, Duration::ZERO).await;
    let mut client = client(&net);
    client.dialer.purge_point().raise(7);
    assert_eq!(indexes(&mut client, vec![request(8, 10)]).await, [8]);
    let requests = vec![request(7, 10), request(8, 10)];
    assert_eq!(indexes(&mut client, requests).await, [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_is_dropped_at_any_await_leaves_no_half_frame_and_no_stray_answer() {
    let net = MemoryNet::default();
    follow(&net, Duration::from_millis(1)).await;
    let mut client = client(&net);
    for polls in 1.. {
        let requests = vec![request(1, 10), request(2, 300 << 10), request(3, 10)];
        let answered = poll_times(indexes(&mut client, requests), polls).await;
        if let Some(answers) = answered {
            assert_eq!(answers, [1, 2, 3]);
            assert!(polls > 2, "{polls}");
            break;
        }
        assert_eq!(indexes(&mut client, vec![request(9, 10)]).await, [9]);
    }
}

#[tokio::test(start_paused = true)]
async fn who_cannot_be_asked_for_its_vote_is_told_with_the_reason() {
    let net = MemoryNet::default();
    let mut client = client_for(&net, Channel::Control);
    let reach = Arc::clone(&client.dialer.transport.local.reach);
    let request: VoteRequest<TypeConfig> = VoteRequest::new(Vote::new(1, 2), None);
    let option = || RPCOption::new(Duration::from_millis(300));
    assert!(client.vote(request.clone(), option()).await.is_err());
    let told = reach.reasons().unwrap();
    assert_eq!(told, format!("n0 at {FOLLOWER}: connection refused"));
    // Its port is open, but no process accepts. The caller gives up the request by itself.
    let _silent = net.bind(FOLLOWER.parse().unwrap()).await.unwrap();
    let patience = option().soft_ttl();
    let given_up = timeout(patience, client.vote(request, option())).await;
    assert!(given_up.is_err());
    let told = reach.reasons().unwrap();
    assert_eq!(told, format!("n0 at {FOLLOWER}: no answer"));
}

/// Returns a client that behaves as with TLS.
fn sparing_client(net: &MemoryNet, channel: Channel) -> PeerClient {
    let mut transport = Transport::on(net.clone(), Local::of_test(2));
    transport.spares = Some(Spares::default());
    let node = PeerNode {
        address: FOLLOWER.into(),
        ..PeerNode::default()
    };
    transport.client(1, &node, channel)
}

#[tokio::test(start_paused = true)]
async fn a_handshake_that_is_too_slow_for_one_request_serves_the_next() {
    let (net, slow) = (MemoryNet::default(), Duration::from_millis(400));
    let mut listener = net.bind(FOLLOWER.parse().unwrap()).await.unwrap();
    tokio::spawn(async move {
        let mut open = Vec::new();
        while let Ok(accepted) = listener.accept().await {
            sleep(slow).await;
            open.push(peer::accept(accepted.stream, &Local::of_test(1)).await);
        }
    });
    let client = sparing_client(&net, Channel::Control);
    for (pause, is_kept) in [(slow, true), (slow + SPARE_MAX, false)] {
        assert!(
            timeout(slow / 2, client.connect(Channel::Control))
                .await
                .is_err()
        );
        sleep(pause).await;
        let next = timeout(slow / 2, client.connect(Channel::Control)).await;
        assert_eq!(matches!(next, Ok(Ok(_))), is_kept);
    }
}

//! Clients that should connect elsewhere lose none of their requests, whether they understand `GO_AWAY` or
//! not.

use std::{collections::BTreeSet, sync::Arc};

use bytes::BytesMut;
use futures::{StreamExt as _, stream::FuturesUnordered};
use raftmq_groups::clients::session::{Client, Sessions};
use raftmq_host::{
    budget::{BUDGET_BYTES_MIN, Budget, Holder},
    framing::frame_io,
    net::Stream,
};
use raftmq_node::channel::ClientChannel as _;
use raftmq_remoting::{
    body::{ConsumerData, HeartbeatData},
    frame,
};
use tokio::{sync::watch, task::JoinHandle, time::timeout};

use super::*;
use crate::server::connection::{Accepted, InFlight, serve};

/// Longer than anything in these tests.
const LONG: Duration = Duration::from_secs(600);
/// Processing time of a request, and a client's pause between a response and its next request.
const WORK: Duration = Duration::from_millis(3);
const THOUGHT: Duration = Duration::from_millis(1);
/// How long the client is served before it should go.
const SERVED: Duration = Duration::from_secs(1);
/// Concurrent requests of a client.
const THREADS: i32 = 4;

/// Creates a connection whose client should go after a while. The second value tells in the end whether the
/// connection ended for that reason.
fn connect() -> (Stream, JoinHandle<bool>) {
    let (near, far) = tokio::io::duplex(64 << 10);
    let accepted = Accepted {
        id: 1,
        caller: crate::server::connection::test_caller(),
        stream: Box::new(far),
        account: Budget::unseen(BUDGET_BYTES_MIN).account(),
        origin: None,
        pass: None,
    };
    let parting = |connection: Arc<Connection>| async move {
        sleep(SERVED).await;
        quiet_moment(&connection, || false).await;
    };
    let served = tokio::spawn(async move {
        let (_stop, stopping) = watch::channel(false);
        serve(accepted, stopping, dispatch, || (), parting).await
    });
    (Box::new(near), served)
}

/// Answers a pull when its client should go, and other requests soon.
fn dispatch(connection: &Arc<Connection>, command: RemotingCommand, in_flight: InFlight) {
    let connection = Arc::clone(connection);
    tokio::spawn(async move {
        if RequestCode(command.code) == RequestCode::PULL_MESSAGE {
            connection.leaving().await;
        } else {
            sleep(WORK).await;
        }
        connection.send(&RemotingCommand::response_to(
            &command,
            ResponseCode::SUCCESS,
        ));
        drop(in_flight);
    });
}

/// What a client has observed when its connection ends.
#[derive(Debug, Default)]
struct Seen {
    answers: usize,
    sent_away: i32,
    unanswered: BTreeSet<i32>,
}

/// Uses a connection from several threads until it ends. One pulls, and the others send. Each continues when
/// it has its response, unless that is `GO_AWAY`.
async fn use_up(stream: Stream, language: LanguageCode) -> Seen {
    let (mut reader, mut writer) = frame_io::open(stream, LONG);
    let mut seen = Seen::default();
    let mut thoughts: FuturesUnordered<_> = (0..THREADS).map(think).collect();
    loop {
        tokio::select! {
            biased;
            answer = reader.next() => {
                let Some(answer) = answer.unwrap() else {
                    return seen;
                };
                assert!(seen.unanswered.remove(&answer.opaque));
                if ResponseCode(answer.code) == ResponseCode::GO_AWAY {
                    seen.sent_away += 1;
                } else {
                    seen.answers += 1;
                    thoughts.push(think(answer.opaque + THREADS));
                }
            }
            Some(opaque) = thoughts.next() => {
                let pulls = opaque % THREADS == 0;
                let code = if pulls { RequestCode::PULL_MESSAGE } else { RequestCode::SEND_MESSAGE_V2 };
                let mut request = RemotingCommand::request(code).with_opaque(opaque);
                request.language = language;
                writer.send(&request).await.unwrap();
                seen.unanswered.insert(opaque);
            }
        }
    }
}

async fn think(opaque: i32) -> i32 {
    sleep(THOUGHT).await;
    opaque
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_understand_it_has_every_answer_when_its_connection_ends() {
    let (stream, served) = connect();
    let begun = Instant::now();
    let seen = use_up(stream, LanguageCode::CPP).await;
    assert!(seen.answers > 100 && seen.sent_away == 0, "{seen:?}");
    assert!(seen.unanswered.is_empty(), "{seen:?}");
    assert!(served.await.unwrap());
    assert!(begun.elapsed() < SERVED + HOLD_MAX);
}

/// A client whose requests take a while to arrive, or to start arriving after a response: it is far away, or
/// has large messages.
#[tokio::test(start_paused = true)]
async fn a_request_that_is_on_its_way_is_answered_before_its_connection_ends() {
    for (way, transfer) in [(30, 0), (0, 70)] {
        let (stream, served) = connect();
        let (mut reader, mut writer) = frame_io::open(stream, LONG);
        loop {
            sleep(Duration::from_millis(way)).await;
            let mut begin = BytesMut::new();
            let request = RemotingCommand::request(RequestCode::SEND_MESSAGE_V2);
            frame::encode(&request, &mut begin);
            let mut rest = begin.split_off(begin.len() / 2);
            writer.write(&mut begin).await.unwrap();
            sleep(Duration::from_millis(transfer)).await;
            writer.write(&mut rest).await.unwrap();
            let answer = reader.next().await.unwrap();
            assert!(answer.is_some(), "lost: {way} ms, {transfer} ms");
            // The connection ends together with a response.
            if let Ok(end) = timeout(THOUGHT, reader.next()).await {
                assert!(end.unwrap().is_none());
                break;
            }
        }
        drop((reader, writer));
        assert!(served.await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn a_java_client_is_told_with_each_request_to_send_it_elsewhere() {
    let (stream, served) = connect();
    let seen = use_up(stream, LanguageCode::JAVA).await;
    assert_eq!(seen.sent_away, THREADS, "{seen:?}");
    assert!(seen.unanswered.is_empty(), "{seen:?}");
    assert!(served.await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn who_sends_without_waiting_stays_and_waits_for_a_moment_only() {
    let (stream, served) = connect();
    let (mut reader, mut writer) = frame_io::open(stream, LONG);
    let send = async {
        for opaque in 0..3_000 {
            let request = RemotingCommand::request(RequestCode::SEND_MESSAGE_V2);
            writer.send(&request.with_opaque(opaque)).await.unwrap();
            sleep(THOUGHT).await;
        }
    };
    let receive = async {
        let mut longest = Duration::ZERO;
        for _ in 0..3_000 {
            let begun = Instant::now();
            assert!(reader.next().await.unwrap().is_some());
            longest = longest.max(begun.elapsed());
        }
        longest
    };
    let ((), longest) = tokio::join!(send, receive);
    assert!(longest <= HOLD_MAX + 2 * WORK, "{longest:?}");
    drop((reader, writer));
    assert!(!served.await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn an_older_client_goes_shortly_before_it_says_who_it_is() {
    let (stream, served) = connect();
    let (mut reader, mut writer) = frame_io::open(stream, LONG);
    let begun = Instant::now();
    let heartbeat = RemotingCommand::request(RequestCode::HEART_BEAT);
    writer.send(&heartbeat).await.unwrap();
    assert!(reader.next().await.unwrap().is_some());
    assert!(reader.next().await.unwrap().is_none(), "it has ended");
    let stayed = begun.elapsed();
    let expected = BEFORE_HEARTBEAT..BEFORE_HEARTBEAT + Duration::from_secs(1);
    assert!(expected.contains(&stayed), "{stayed:?}");
    drop((reader, writer));
    assert!(served.await.unwrap());
}

#[tokio::test]
async fn the_next_look_for_silent_clients_does_not_take_out_one_that_was_sent_away() {
    let connection = Arc::new(Connection::without_client(1));
    let client = Client {
        client_id: "c".to_owned(),
        connection: Arc::clone(&connection) as _,
        language: 0,
        version: 0,
        last_update_ms: 0,
        seen: Instant::now(),
        memory: Arc::new(connection.account.take(Holder::Sessions, 0)),
    };
    let consumer = ConsumerData {
        group_name: "g".to_owned(),
        ..ConsumerData::default()
    };
    let data = HeartbeatData {
        client_id: "c".to_owned(),
        consumer_data_set: vec![consumer],
        ..HeartbeatData::default()
    };
    let sessions = Sessions::default();
    sessions.heartbeat(&data, &client);
    connection.farewell.begin(true);
    connection.close();
    sessions.expire(client.seen);
    assert_eq!(sessions.consumer_ids("g"), ["c"]);
    sessions.connection_closed(connection.id);
    assert!(sessions.consumer_ids("g").is_empty());
}

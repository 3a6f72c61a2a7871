//! In-memory servers for the tests of this crate, and a topic that is read while its leader changes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use raftmq_host::net::Net;
use raftmq_host::net::memory::MemoryNet;
use raftmq_remoting::body::{self, BrokerData, ClusterInfo, QueueData, TopicRouteData};
use raftmq_remoting::message::MessageRecord;
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, frame};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{Access, MASTER_ID, NameServers, Reading, Router, Start, Target, TopicReader};

/// Starts a server that answers each request with `answer`.
pub(crate) async fn serve(
    net: &MemoryNet,
    address: &str,
    mut answer: impl FnMut(&RemotingCommand) -> RemotingCommand + Send + 'static,
) {
    let address: SocketAddr = address.parse().unwrap();
    let mut listener = net.bind(address).await.unwrap();
    tokio::spawn(async move {
        while let Ok(mut accepted) = listener.accept().await {
            let mut input = BytesMut::new();
            while accepted.stream.read_buf(&mut input).await.unwrap_or(0) > 0 {
                while let Some(request) = frame::decode(&mut input).unwrap() {
                    let mut output = BytesMut::new();
                    frame::encode(&answer(&request), &mut output);
                    accepted.stream.write_all(&output).await.unwrap();
                }
            }
        }
    });
}

/// Returns a cluster table with one broker name, `b`.
pub(crate) fn table(master: Option<&str>) -> ClusterInfo {
    ClusterInfo {
        broker_addr_table: BTreeMap::from([("b".to_owned(), broker(master))]),
        ..ClusterInfo::default()
    }
}

fn broker(master: Option<&str>) -> BrokerData {
    let addresses = master.map(|master| (MASTER_ID, master.to_owned()));
    BrokerData {
        broker_addrs: addresses.into_iter().collect(),
        broker_name: "b".to_owned(),
        ..BrokerData::default()
    }
}

/// Messages in the only queue of the topic.
const MESSAGES: u64 = 5;

/// Answers a reader. A broker that no longer `leads` refuses pulls.
fn answer(request: &RemotingCommand, leads: &AtomicBool) -> RemotingCommand {
    let success = RemotingCommand::response_to(request, ResponseCode::SUCCESS);
    match RequestCode(request.code) {
        RequestCode::SEARCH_OFFSET_BY_TIMESTAMP => success.with_ext("offset", 0),
        RequestCode::GET_MAX_OFFSET => success.with_ext("offset", MESSAGES),
        _ if !leads.load(Ordering::Relaxed) => {
            RemotingCommand::response_to(request, ResponseCode::SERVICE_NOT_AVAILABLE)
        }
        _ => {
            let queue_offset = request.ext_fields.text("queueOffset").parse().unwrap();
            let message = MessageRecord {
                queue_offset,
                topic: "T".to_owned(),
                ..MessageRecord::default()
            };
            let mut record = BytesMut::new();
            message.encode(&mut record).unwrap();
            // The second message is the last one of the first leader.
            leads.store(queue_offset != 1, Ordering::Relaxed);
            success
                .with_ext("nextBeginOffset", queue_offset + 1)
                .with_body(record.freeze())
        }
    }
}

#[tokio::test]
async fn reading_goes_on_at_the_next_leader_where_it_was() {
    let net = MemoryNet::default();
    let first_leads = Arc::new(AtomicBool::new(true));
    let leads = first_leads.clone();
    serve(&net, "10.0.0.1:1", move |request| answer(request, &leads)).await;
    let always = AtomicBool::new(true);
    serve(&net, "10.0.0.2:1", move |request| {
        always.store(true, Ordering::Relaxed);
        answer(request, &always)
    })
    .await;
    serve(&net, "10.0.0.9:9", move |request| {
        let master = match first_leads.load(Ordering::Relaxed) {
            true => "10.0.0.1:1",
            false => "10.0.0.2:1",
        };
        let route = TopicRouteData {
            broker_datas: vec![broker(Some(master))],
            queue_datas: vec![QueueData {
                broker_name: "b".to_owned(),
                read_queue_nums: 1,
                perm: 6,
                ..QueueData::default()
            }],
            ..TopicRouteData::default()
        };
        RemotingCommand::response_to(request, ResponseCode::SUCCESS).with_body(body::encode(&route))
    })
    .await;
    let net: Arc<dyn Net> = Arc::new(net);
    let name_servers = NameServers::new(
        crate::Connector::new(net.clone()),
        vec!["10.0.0.9:9".to_owned()],
    );
    let target = Target::NameServers(name_servers);
    let router = Router::new(net.clone(), target, "T", Access::Read, 0);
    let reading = Reading {
        topic: "T".to_owned(),
        group: "g".to_owned(),
        start: Start::First,
        goes_on: false,
        follows: false,
        queue_id: None,
        broker_name: None,
        expression_type: "TAG".to_owned(),
        expression: "*".to_owned(),
        patience: Duration::from_secs(10),
    };
    let mut reader = TopicReader::open(&crate::Connector::new(net.clone()), router, reading)
        .await
        .unwrap();
    let mut offsets = Vec::new();
    while let Some(batch) = reader.next().await.unwrap() {
        offsets.extend(batch.messages.iter().map(|message| message.queue_offset));
    }
    assert_eq!(offsets, (0..MESSAGES).collect::<Vec<_>>());
}

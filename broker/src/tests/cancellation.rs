//! A call of the admin service is completed even if its caller goes away.

use std::{future::poll_fn, task::Poll, time::Duration};

use futures::{FutureExt as _, future::BoxFuture};
use raftmq_remoting::{RemotingCommand, RequestCode};
use tokio::time::{sleep, timeout};

use super::console::{PATIENCE, Served};

/// Whether work ends when it is polled this often. It is dropped then.
async fn ends_within<T>(mut work: BoxFuture<'_, T>, polls: usize) -> bool {
    let mut left = polls;
    let ends = poll_fn(|context| {
        if left == 0 {
            return Poll::Ready(false);
        }
        left -= 1;
        work.poll_unpin(context).map(|_| true)
    });
    ends.await
}

#[tokio::test(flavor = "multi_thread")]
async fn two_topics_are_deleted_or_none_whenever_the_caller_goes_away() {
    let served = Served::start_with("").await;
    let admin = served.admin.borrow().clone().unwrap();
    for polls in 1.. {
        let topics = [format!("first-{polls}"), format!("second-{polls}")];
        for topic in &topics {
            let request = RemotingCommand::request(RequestCode::UPDATE_AND_CREATE_TOPIC)
                .with_ext("topic", topic.as_str())
                .with_ext("readQueueNums", 1)
                .with_ext("writeQueueNums", 1)
                .with_ext("perm", 6)
                .with_ext("topicFilterType", "SINGLE_TAG");
            admin.dispatch(request).await.unwrap();
        }
        let names = serde_json::json!({ "topicList": topics }).to_string();
        let request = RemotingCommand::request(RequestCode::DELETE_TOPIC_IN_BROKER_LIST);
        let deletion = admin.dispatch(request.with_body(names));
        let has_ended = ends_within(deletion.boxed(), polls).await;
        let [first, second] = topics;
        let is_whole = async {
            while admin.topic(first.clone()).await.unwrap().is_some()
                != admin.topic(second.clone()).await.unwrap().is_some()
            {
                sleep(Duration::from_millis(5)).await;
            }
        };
        let is_whole = timeout(PATIENCE, is_whole).await;
        assert!(is_whole.is_ok(), "cut off after {polls} polls");
        if has_ended {
            break;
        }
    }
    served.stop().await;
}

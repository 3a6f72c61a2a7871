//! Lets the steps of an import, which run in a thread of their own, call the old master.

use std::{
    fmt,
    sync::{Arc, mpsc},
    time::Duration,
};

use raftmq_client::{ClientError, Connection};
use raftmq_import::{Broker, Link};
use raftmq_remoting::{RemotingCommand, RequestCode};
use tokio::{runtime::Handle, sync::Mutex, time::Instant};

use super::{
    error::with_advice,
    rocketmq::{CALL_TIMEOUT, OldBrokers},
};

/// Time after which the name servers are asked again who the master is.
const MASTER_AGE_MAX: Duration = Duration::from_secs(1);

/// Those releases leave out the record if it and the head of its answer have no more than 256 bytes.
const SHORT_RECORDS_OVER_TLS: &str = "RocketMQ before 5.1 cannot send short records over TLS. Let its brokers accept plain \
    connections, and leave out tls.enable; or import from their folders";

struct Open {
    address: String,
    connection: Connection,
    confirmed: Instant,
}

struct MasterLink {
    old: OldBrokers,
    runtime: Handle,
    open: Arc<Mutex<Option<Open>>>,
}

/// Returns the master of these brokers. It must not be called from the thread of the runtime.
pub(super) fn master(old: &OldBrokers, rate: u64) -> Broker {
    let link = MasterLink {
        old: old.clone(),
        runtime: Handle::current(),
        open: Arc::default(),
    };
    Broker::new(Box::new(link), rate)
}

impl MasterLink {
    fn wait<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, String>> + Send + 'static,
    ) -> Result<T, String> {
        let (done, outcome) = mpsc::sync_channel(1);
        self.runtime.spawn(async move { done.send(work.await) });
        outcome.recv().map_err(|_| "interrupted".to_owned())?
    }
}

impl fmt::Debug for MasterLink {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl Link for MasterLink {
    fn name(&self) -> &str {
        &self.old.broker_name
    }

    fn connect(&self) -> Result<String, String> {
        let (old, open) = (self.old.clone(), Arc::clone(&self.open));
        self.wait(async move {
            let mut open = open.lock().await;
            if let Some(open) = open
                .as_ref()
                .filter(|one| one.confirmed.elapsed() < MASTER_AGE_MAX)
            {
                return Ok(open.address.clone());
            }
            let address = old.master().await.map_err(|error| error.to_string())?;
            let connection = match open.take().filter(|open| open.address == address) {
                Some(open) => open.connection,
                None => old
                    .open(&address)
                    .await
                    .map_err(|error| with_advice(&error))?,
            };
            *open = Some(Open {
                address: address.clone(),
                connection,
                confirmed: Instant::now(),
            });
            Ok(address)
        })
    }

    fn call(&self, request: RemotingCommand) -> Result<RemotingCommand, String> {
        let open = Arc::clone(&self.open);
        let may_be_cut = self.old.uses_tls() && request.code == RequestCode::VIEW_MESSAGE_BY_ID.0;
        self.wait(async move {
            let mut slot = open.lock().await;
            let mut open = slot.take().ok_or("the connection to the master was lost")?;
            let answer = open.connection.call(&request, CALL_TIMEOUT).await;
            let answer = answer.map_err(|error| match error {
                ClientError::NoAnswer { .. } if may_be_cut => {
                    format!("{error}. {SHORT_RECORDS_OVER_TLS}")
                }
                _ => with_advice(&error),
            })?;
            *slot = Some(open);
            Ok(answer.command)
        })
    }
}

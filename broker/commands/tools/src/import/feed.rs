//! `--to`: sends the imported log to the brokers that wait for it, through the service `Import`.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use raftmq_api::admin::{
    AppendImportRequest, BeginImportRequest, FinishImportRequest, GetImportRequest, ImportStatus,
    LogBoundary, import_client::ImportClient,
};
use raftmq_import::{Import, Step};
use raftmq_store::Boundary;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Response, Status};

use super::{ImportArgs, error::CommandError, output::shown};
use crate::admin_client::{Signed, refused, signed_channel};

/// Size of a request. Unit: bytes.
const SLICE_BYTES: u64 = 8 << 20;
/// Timeout of a call, which may have to write a checkpoint.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

type Client = ImportClient<Signed>;

pub(super) struct Feed {
    client: Client,
    address: String,
    /// How long the broker may be away.
    patience: Duration,
    /// End of its log, as it said last.
    end: Option<LogBoundary>,
    /// Whether it is told to delete a log that the import does not continue.
    may_discard: bool,
    /// Whether it had the whole log before.
    was_whole: bool,
}

/// Checks that these brokers wait for an import of a broker name, and make a group. Returns also their Raft addresses by
/// node id if they are several, and the address in the ids of their messages.
pub(super) async fn open_all(
    args: &ImportArgs,
    broker_name: &str,
    addresses: &[String],
) -> Result<(Vec<Feed>, BTreeMap<u64, String>, Option<SocketAddr>), CommandError> {
    let (mut feeds, mut statuses) = (Vec::new(), Vec::new());
    for address in addresses {
        let mut feed = Feed::connect(args, address).await?;
        let status = feed.status().await?;
        if status.broker_name != broker_name {
            let other = status.broker_name.escape_debug();
            return Err(CommandError::Refused(format!(
                "the broker at {address} has the broker name {other}, and the configuration {broker_name}; both need \
                 that of the old brokers"
            )));
        }
        feeds.push(feed);
        statuses.push(status);
    }
    let first = statuses.first().cloned().unwrap_or_default();
    let store_host = first.store_host.parse().ok();
    if feeds.len() == 1 && (first.peers.len() <= 1 || args.from.is_none()) {
        return Ok((feeds, BTreeMap::new(), store_host));
    }
    let ids = BTreeSet::from_iter(statuses.iter().map(|status| &status.node_id));
    let is_whole = ids.len() == feeds.len() && ids.into_iter().eq(first.peers.keys());
    if !is_whole || statuses.iter().any(|status| status.peers != first.peers) {
        return Err(CommandError::Refused(format!(
            "--to must name each new member of {broker_name} once, and these need the same dLegerPeers. It names {}, and \
             the first has {} peers",
            addresses.join(", "),
            first.peers.len()
        )));
    }
    Ok((feeds, first.peers, store_host))
}

fn message(boundary: Boundary) -> LogBoundary {
    LogBoundary {
        physical_offset: boundary.physical,
        next_index: boundary.next_index,
        crc: boundary.crc,
    }
}

impl Feed {
    pub(super) async fn connect(args: &ImportArgs, address: &str) -> Result<Self, CommandError> {
        let channel = signed_channel(&args.sign_in.connector(address)?, address).await?;
        Ok(Self {
            client: ImportClient::new(channel),
            address: address.to_owned(),
            patience: args.timeout,
            end: None,
            may_discard: args.from.is_some(),
            was_whole: false,
        })
    }

    /// One that lacks it then was emptied, so the copy may be that of an earlier take-over.
    pub(super) fn expect_whole_log(&mut self) {
        self.was_whole = true;
    }

    pub(super) fn allow_discarding(&mut self) {
        self.may_discard = true;
    }

    /// Makes a call, again while the broker is away. Returns `None` if it does not wait for an import.
    async fn try_call(
        &mut self,
        call: impl AsyncFn(&mut Client) -> Result<Response<ImportStatus>, Status>,
    ) -> Result<Option<ImportStatus>, CommandError> {
        let deadline = Instant::now() + self.patience;
        loop {
            let answer = timeout(CALL_TIMEOUT, call(&mut self.client)).await;
            let failure = match answer.unwrap_or_else(|_| Err(Status::unavailable("no answer"))) {
                Ok(status) => {
                    self.end = status.get_ref().end;
                    return Ok(Some(status.into_inner()));
                }
                Err(failure) => failure,
            };
            match failure.code() {
                Code::Unimplemented => return Ok(None),
                // What a broken connection turns into.
                Code::Unavailable | Code::Unknown | Code::Cancelled | Code::Internal
                    if Instant::now() < deadline =>
                {
                    sleep(RETRY_PAUSE).await;
                }
                _ => return Err(refused("send the log", &failure).into()),
            }
        }
    }

    async fn call(
        &mut self,
        call: impl AsyncFn(&mut Client) -> Result<Response<ImportStatus>, Status>,
    ) -> Result<ImportStatus, CommandError> {
        self.try_call(call).await?.ok_or_else(|| {
            CommandError::Refused(format!(
                "the broker at {} does not wait for an import. It needs an empty data folder, and \
                 spec.restoreFrom.import or restoreFromImport=true",
                self.address
            ))
        })
    }

    /// Returns whether the broker has stopped waiting for an import.
    pub(super) async fn has_started(&mut self) -> Result<bool, CommandError> {
        let status = self.try_call(async |client| client.get_import(GetImportRequest {}).await);
        Ok(status.await?.is_none_or(|status| status.finished))
    }

    /// Fails unless the broker waits for an import.
    pub(super) async fn status(&mut self) -> Result<ImportStatus, CommandError> {
        self.call(async |client| client.get_import(GetImportRequest {}).await)
            .await
    }

    async fn begin(&mut self, import: &Import, anew: bool) -> Result<(), CommandError> {
        let request = BeginImportRequest {
            checkpoint: import.first_checkpoint()?.into(),
            anew,
        };
        let begun = self.call(async |client| client.begin_import(request.clone()).await);
        begun.await.map(drop)
    }

    /// Sends what the broker lacks. It may have lost its folder, or not have got a slice: its answer says where to go on.
    pub(super) async fn catch_up(&mut self, import: &Import) -> Result<(), CommandError> {
        let Some((start, end)) = import.extent()? else {
            return Ok(());
        };
        if self.was_whole && self.end != Some(message(end)) {
            return Err(CommandError::Refused(format!(
                "the broker at {} was emptied after this import was completed. If its group runs, start it without \
                 restoreFromImport; to import again, use another --dir",
                self.address
            )));
        }
        let (mut progress, mut may_discard) = (shown(), self.may_discard);
        while self.end != Some(message(end)) {
            let Some(known) = self.end else {
                self.begin(import, false).await?;
                continue;
            };
            let from = Boundary {
                physical: known.physical_offset,
                next_index: known.next_index,
                crc: known.crc,
            };
            let Some(entries) = import.slice(from, SLICE_BYTES)? else {
                if !std::mem::take(&mut may_discard) {
                    return Err(self.has_other_log());
                }
                self.begin(import, true).await?;
                continue;
            };
            progress(Step::Send, from.physical - start, end.physical - start);
            let request = AppendImportRequest {
                start: Some(known),
                entries,
            };
            if self
                .call(async |client| client.append_import(request.clone()).await)
                .await?
                .finished
            {
                return Err(self.has_other_log());
            }
        }
        Ok(())
    }

    fn has_other_log(&self) -> CommandError {
        CommandError::Refused(format!(
            "the broker at {} has a part of another import; give it an empty data folder",
            self.address
        ))
    }

    /// Lets the broker start, which must have the whole log.
    pub(super) async fn finish(
        &mut self,
        import: &Import,
        (members, group_id): &(BTreeMap<u64, String>, String),
    ) -> Result<(), CommandError> {
        let request = FinishImportRequest {
            end: import.extent()?.map(|(_, end)| message(end)),
            members: members.clone(),
            group_id: group_id.clone(),
        };
        // If the answer is lost, the next attempt finds it started.
        self.try_call(async |client| client.finish_import(request.clone()).await)
            .await
            .map(drop)
    }
}

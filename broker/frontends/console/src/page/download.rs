//! Sends messages no faster than the browser reads them, and charges what waits for it to the broker's memory budget.
//!
//! All downloads share one account. So they hold at most half of the budget, however many there are.

use std::{io, sync::Arc};

use axum::{
    body::{Body, HttpBody as _, to_bytes},
    http::StatusCode,
    response::Response,
};
use bytes::Bytes;
use futures::{Stream, TryStreamExt as _, stream};
use raftmq_host::budget::{Account, Holder, Permit, SHARE_BYTES};
use raftmq_remoting::{limits::PROPERTIES_BYTES_MAX, message::MessageRecord};

use super::{Console, Problem, messages::find, names::Names};
use crate::read::pieces::{Encoding, Pieces};

/// Memory of a download beside its message: the HTTP server buffers 400 KiB and one more piece, and an export has a page
/// of rows. Unit: bytes.
const DOWNLOAD_BYTES: usize = 1 << 20;

/// One message as it is sent: its body between two texts.
pub(super) struct Content {
    pub before: Vec<u8>,
    pub body: Pieces,
    pub(crate) encoding: Encoding,
    pub after: Vec<u8>,
}

impl Content {
    /// Returns the next bytes; `None` at the end.
    pub(super) fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut bytes = std::mem::take(&mut self.before);
        bytes.append(&mut self.body.next(self.encoding)?);
        if self.body.bytes_left() == 0 {
            bytes.append(&mut self.after);
        }
        Ok(Some(bytes).filter(|bytes| !bytes.is_empty()))
    }

    fn is_over(&self) -> bool {
        self.before.is_empty() && self.body.bytes_left() == 0 && self.after.is_empty()
    }
}

/// A message with the permit for its memory.
pub(super) struct Loaded {
    pub content: Content,
    _memory: Permit,
}

/// A download that has been admitted.
#[derive(Clone)]
pub(super) struct Download {
    console: Console,
    account: Arc<Account>,
    memory: Arc<Permit>,
}

impl Download {
    /// Fails if there is no memory for another download.
    pub(super) async fn begin(console: &Console) -> Result<Self, Problem> {
        let account = console
            .shared
            .downloads
            .get_or_init(|| console.access.account());
        Ok(Self {
            memory: Arc::new(wait_for(account, DOWNLOAD_BYTES).await?),
            account: Arc::clone(account),
            console: console.clone(),
        })
    }

    /// Reads the message at a physical offset of a broker name, whose stored body is expected to have `body_bytes`.
    pub(super) async fn load(
        &self,
        names: &Names,
        (broker, physical_offset): (&str, u64),
        body_bytes: usize,
        content_of: impl Fn(&MessageRecord) -> Content + Clone + Send + 'static,
    ) -> Result<Loaded, Problem> {
        let mut reserved = body_bytes + PROPERTIES_BYTES_MAX;
        loop {
            let mut memory = wait_for(&self.account, reserved).await?;
            let message = find(&self.console, names, broker, physical_offset).await?;
            let (account, content_of) = (Arc::clone(&self.account), content_of.clone());
            let loaded = self.console.read(move |_| {
                let content = content_of(&message);
                let texts = content.before.len() + content.after.len() + PROPERTIES_BYTES_MAX;
                let needed = message.body.len() + content.body.held_bytes + texts;
                memory.clear();
                let _memory = match needed <= reserved {
                    true => account.take(Holder::Answers, needed),
                    false => account.try_take(Holder::Answers, needed).ok_or(needed)?,
                };
                Ok(Loaded { content, _memory })
            });
            match loaded.await? {
                Ok(loaded) => return Ok(loaded),
                // The message is not held while this waits for its memory.
                Err(needed) => reserved = needed,
            }
        }
    }

    /// Returns the body of a response with these messages. An error ends it early, so that the browser reports a failed
    /// download.
    pub(super) fn body(
        self,
        messages: impl Stream<Item = Result<Loaded, Problem>> + Send + 'static,
    ) -> Body {
        let pieces = messages
            .map_err(|problem| io::Error::other(problem.text))
            .map_ok(move |loaded| {
                let download = self.clone();
                stream::try_unfold(loaded, move |loaded| download.clone().next_piece(loaded))
            });
        Body::from_stream(pieces.try_flatten())
    }

    async fn next_piece(self, mut loaded: Loaded) -> io::Result<Option<(Bytes, Loaded)>> {
        if loaded.content.is_over() {
            return Ok(None);
        }
        let read = self.console.read(move |_| (loaded.content.next(), loaded));
        let (piece, loaded) = read
            .await
            .map_err(|problem| io::Error::other(problem.text))?;
        Ok(piece?.map(|piece| (charged(piece.into(), self.memory), loaded)))
    }
}

async fn wait_for(account: &Arc<Account>, bytes: usize) -> Result<Permit, Problem> {
    let taken = account.wait_to_take(Holder::Answers, bytes).await;
    taken.map_err(|_| no_memory())
}

fn no_memory() -> Problem {
    let text = "Other downloads or clients hold it. Try again later, or raise memoryBudgetBytes.";
    Problem::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "The broker has no memory for this now",
        text,
    )
}

/// Returns bytes that keep a permit until the HTTP server has written them.
fn charged(bytes: Bytes, memory: Arc<Permit>) -> Bytes {
    struct Charged {
        bytes: Bytes,
        _memory: Arc<Permit>,
    }
    impl AsRef<[u8]> for Charged {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(Charged {
        bytes,
        _memory: memory,
    })
}

/// Charges a rendered page until it has been written, or refuses it. Like a connection, each has an account, so the pages
/// of ordinary size are always served.
pub(super) async fn charge_page(console: &Console, page: Response) -> Result<Response, Problem> {
    let bytes = page.body().size_hint().exact().unwrap_or(0) as usize;
    if bytes <= SHARE_BYTES {
        return Ok(page);
    }
    let memory = console.access.account().try_take(Holder::Answers, bytes);
    let memory = Arc::new(memory.ok_or_else(no_memory)?);
    let (head, body) = page.into_parts();
    let text = to_bytes(body, bytes).await.map_err(|_| no_memory())?;
    Ok(Response::from_parts(head, charged(text, memory).into()))
}

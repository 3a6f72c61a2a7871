//! A remoting request on its way through a handler.

use futures::future::BoxFuture;
use raftmq_node::{
    access::{Authorized, Caller, Operation},
    context::Context,
};
use raftmq_remoting::{RemotingCommand, ResponseCode, body};
use serde::de::DeserializeOwned;

use crate::refusal::Refusal;

/// Longest body of a response that is sent whatever the memory budget says. Unit: bytes.
pub const ANSWER_BYTES_FEW: usize = 32 << 10;
/// Longest JSON body of a request, enough for about ten thousand topics. Decoded, it takes several
/// times as much memory. Unit: bytes.
const JSON_BYTES_MAX: usize = 4 << 20;
/// Minimum average length of the objects and lists in a JSON body with more than
/// [`JSON_VALUES_FEW`] of them. Those of clients have at least forty bytes; an empty one has two,
/// but may take a hundred times that once decoded. Unit: bytes.
const JSON_BYTES_EACH_MIN: usize = 16;
const JSON_VALUES_FEW: usize = 4096;

/// A request being handled.
#[derive(Debug)]
pub struct Request {
    pub command: RemotingCommand,
    pub caller: Caller,
    pub context: Context,
}

impl Request {
    /// Passes the authorization point.
    pub fn authorize<O: Operation>(&self, operation: O) -> Result<Authorized<'_, O>, Refusal> {
        Ok(self.caller.authorize(operation)?)
    }

    /// Decodes the JSON body.
    pub fn body<T: DeserializeOwned>(&self) -> Result<T, Refusal> {
        let text = &self.command.body;
        if text.len() > JSON_BYTES_MAX {
            let remark = format!(
                "the body has {} bytes, more than the limit of {JSON_BYTES_MAX}: send several smaller requests",
                text.len()
            );
            return Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
        }
        let values = text.iter().filter(|byte| matches!(byte, b'{' | b'['));
        let values = values.count();
        if values > JSON_VALUES_FEW.max(text.len() / JSON_BYTES_EACH_MIN) {
            let remark = "the body has too many objects and lists for its length";
            return Err(Refusal::new(ResponseCode::INVALID_PARAMETER, remark));
        }
        Ok(body::decode(text)?)
    }
}

/// The result of a handler: a response, or the reason for refusing.
pub type Handled = Result<RemotingCommand, Refusal>;

/// A response with code 0.
pub fn success(request: &Request) -> RemotingCommand {
    RemotingCommand::response_to(&request.command, ResponseCode::SUCCESS)
}

/// Boxes the future of one handler. Otherwise the compiler merges all of them into one state machine, which takes
/// minutes to compile, and every request needs the memory of the largest handler.
pub fn apart<'a>(handling: impl Future<Output = Handled> + Send + 'a) -> BoxFuture<'a, Handled> {
    Box::pin(handling)
}

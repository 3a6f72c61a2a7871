//! A response together with the address of its server.

use raftmq_remoting::body;
use raftmq_remoting::message::{MessageError, MessageRecord, MessageView, views};
use raftmq_remoting::{RemotingCommand, ResponseCode};
use serde::de::DeserializeOwned;

use crate::ClientError;

/// Response of a server, with any response code.
#[derive(Debug, Clone)]
pub struct Answered {
    /// Address of the server.
    pub address: String,
    pub command: RemotingCommand,
}

impl Answered {
    /// Returns the response code.
    #[must_use]
    pub fn code(&self) -> ResponseCode {
        ResponseCode(self.command.code)
    }

    /// Returns the response itself if its code is SUCCESS.
    ///
    /// # Errors
    /// [`ClientError::Answer`] for any other code.
    pub fn success(self) -> Result<Self, ClientError> {
        if self.code() == ResponseCode::SUCCESS {
            return Ok(self);
        }
        Err(self.refusal())
    }

    /// Returns the response as an error.
    #[must_use]
    pub fn refusal(&self) -> ClientError {
        ClientError::Answer {
            address: self.address.clone(),
            code: self.code(),
            remark: self.command.remark.clone().unwrap_or_default(),
        }
    }

    /// Decodes the JSON body.
    ///
    /// # Errors
    /// [`ClientError::BadAnswer`] when the body is not a `T`.
    pub fn body<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        body::decode(&self.command.body)
            .map_err(|error| ClientError::bad_answer(&self.address, &error))
    }

    /// Decodes the stored messages in the body, in order.
    ///
    /// # Errors
    /// [`ClientError::BadAnswer`] when one is damaged.
    pub fn messages(&self) -> Result<Vec<MessageRecord>, ClientError> {
        let body = &self.command.body;
        let record = |view: Result<MessageView<'_>, MessageError>| {
            MessageRecord::decode(&body.slice_ref(view?.as_bytes()))
        };
        let records: Result<_, _> = views(body).map(record).collect();
        records.map_err(|error| ClientError::bad_answer(&self.address, &error))
    }

    /// Returns a header field that is a non-negative number, such as an offset.
    ///
    /// # Errors
    /// [`ClientError::BadAnswer`] when the field is absent or has another value.
    pub fn number(&self, field: &str) -> Result<u64, ClientError> {
        header_number(&self.address, &self.command, field)
    }
}

/// Returns a header field that is a non-negative number, such as an offset.
///
/// # Errors
/// [`ClientError::BadAnswer`] when the field is absent or has another value.
pub fn header_number(
    address: &str,
    answer: &RemotingCommand,
    field: &str,
) -> Result<u64, ClientError> {
    let number = answer.ext_fields.required_i64(field);
    let number = number.map_err(|error| ClientError::bad_answer(address, &error))?;
    u64::try_from(number).map_err(|error| ClientError::bad_answer(address, &error))
}

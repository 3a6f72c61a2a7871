//! Reads a running RocketMQ broker over the network, 4.7 to 5.5. No request changes anything there.

mod log;
mod switches;
mod tables;

use std::{
    collections::BTreeMap,
    fmt::{Debug, Display},
    path::Path,
    str::FromStr,
    sync::atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use raftmq_remoting::{
    RemotingCommand, RequestCode, ResponseCode,
    body::{self, KvTable},
    config_text,
};
use serde::de::DeserializeOwned;

pub(crate) use self::{
    log::{RemoteLog, Spool},
    switches::Switches,
    tables::QueueEnds,
};
use crate::error::ImportError;

/// A connection to the master of a broker name. Its calls block.
pub trait Link: Debug + Send + Sync {
    /// Names the broker in errors. Those of its calls are [`ImportError::File`] with this path.
    fn name(&self) -> &str;

    /// Connects to the present master, and returns its address.
    ///
    /// # Errors
    /// When there is none.
    fn connect(&self) -> Result<String, String>;

    /// Returns the answer, whatever its code. It must not connect again by itself: the broker may have another log then.
    ///
    /// # Errors
    /// When there is no answer.
    fn call(&self, request: RemotingCommand) -> Result<RemotingCommand, String>;
}

/// The master of a broker name.
#[derive(Debug)]
pub struct Broker {
    link: Box<dyn Link>,
    /// Unit: bytes per second; 0 = no limit.
    rate: AtomicU64,
}

/// Keys and values that a broker has reported.
#[derive(Default)]
pub(crate) struct Facts(BTreeMap<String, String>);

impl Facts {
    pub(crate) fn text(&self, key: &str) -> &str {
        self.0.get(key).map_or("", |value| value.trim())
    }
}

impl Broker {
    /// Its log is read at up to this many bytes per second, or without a limit for 0.
    #[must_use]
    pub fn new(link: Box<dyn Link>, rate: u64) -> Self {
        Self {
            link,
            rate: AtomicU64::new(rate),
        }
    }

    pub(crate) fn name(&self) -> &str {
        self.link.name()
    }

    pub(crate) fn failed(&self, reason: impl Display) -> ImportError {
        ImportError::file(Path::new(self.name()), reason)
    }

    pub(crate) fn connect(&self) -> Result<String, ImportError> {
        self.link.connect().map_err(|reason| self.failed(reason))
    }

    /// Does something without the limit on the rate.
    pub(crate) fn hurry<T>(&self, work: impl FnOnce() -> T) -> T {
        let rate = self.rate.swap(0, Ordering::Relaxed);
        let done = work();
        self.rate.store(rate, Ordering::Relaxed);
        done
    }

    /// Returns the answer, or the remark of a broker that has failed to carry out the request or does not know it.
    fn try_ask(
        &self,
        request: RemotingCommand,
    ) -> Result<Result<RemotingCommand, (ResponseCode, String)>, ImportError> {
        let asked = request.code;
        let answer = (self.link.call(request)).map_err(|reason| self.failed(reason))?;
        let (code, remark) = (ResponseCode(answer.code), answer.remark.as_deref());
        let refusal = || format!("request {asked} fails: {code} {}", remark.unwrap_or(""));
        match code {
            ResponseCode::SUCCESS => Ok(Ok(answer)),
            ResponseCode::SYSTEM_ERROR | ResponseCode::REQUEST_CODE_NOT_SUPPORTED => {
                Ok(Err((code, refusal())))
            }
            _ => Err(self.failed(refusal())),
        }
    }

    fn ask(&self, request: RemotingCommand) -> Result<RemotingCommand, ImportError> {
        self.try_ask(request)?.map_err(|(_, why)| self.failed(why))
    }

    fn decode<T: DeserializeOwned>(&self, body: &Bytes) -> Result<T, ImportError> {
        body::decode(body).map_err(|error| self.failed(error))
    }

    fn table<T: DeserializeOwned>(&self, code: RequestCode) -> Result<T, ImportError> {
        self.decode(&self.ask(RemotingCommand::request(code))?.body)
    }

    pub(crate) fn config(&self) -> Result<Facts, ImportError> {
        let answer = self.ask(RemotingCommand::request(RequestCode::GET_BROKER_CONFIG))?;
        Ok(Facts(config_text::entries(&answer.body)))
    }

    fn runtime(&self) -> Result<Facts, ImportError> {
        let info: KvTable = self.table(RequestCode::GET_BROKER_RUNTIME_INFO)?;
        Ok(Facts(info.table.into_iter().collect()))
    }

    fn number<T: FromStr>(&self, facts: &Facts, key: &str) -> Result<T, ImportError> {
        let missing = |_| self.failed(format_args!("it does not tell its {key}"));
        facts.text(key).parse().map_err(missing)
    }

    /// Returns an address or a number of bytes. RocketMQ says -1 for none.
    fn amount(&self, facts: &Facts, key: &str) -> Result<u64, ImportError> {
        Ok(self.number::<i64>(facts, key)?.try_into().unwrap_or(0))
    }
}

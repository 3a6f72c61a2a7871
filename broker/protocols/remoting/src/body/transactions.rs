//! What RaftMQ's tools learn of undecided transactions, and how they decide them. RocketMQ has none of this.

use serde::{Deserialize, Serialize};

/// The body of [`crate::RequestCode::RAFTMQ_LIST_TRANSACTIONS`]. An empty field selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TransactionSelection {
    pub ids: Vec<String>,
    pub topic: String,
    pub producer_group: String,
    /// One of the keys of the message.
    pub key: String,
    /// Only the transaction that was listed with this physical offset.
    pub at: Option<u64>,
    /// Whether those in the state [`TransactionState::New`] are listed, or only counted.
    pub with_new: bool,
    /// The `next` of the previous page.
    pub from: TransactionCursor,
}

/// A place in the list. The open transactions come first, and each kind has the oldest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TransactionCursor {
    pub among_given_up: bool,
    /// An offset in the queue of the half messages, or in that of the given-up ones.
    pub offset: u64,
}

impl TransactionCursor {
    #[must_use]
    pub fn new(among_given_up: bool, offset: u64) -> Self {
        Self {
            among_given_up,
            offset,
        }
    }
}

/// The answer to [`crate::RequestCode::RAFTMQ_LIST_TRANSACTIONS`]. A page may be empty although more follow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TransactionPage {
    pub rows: Vec<Undecided>,
    /// How many new transactions were left out.
    pub new: u64,
    /// How many were left out because the caller may not read their topics.
    pub hidden: u64,
    pub next: Option<TransactionCursor>,
}

/// A transaction that can still be committed or rolled back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Undecided {
    /// The unique key of its message, which the producer knows as the message id. Without one, its offset message id.
    pub id: String,
    /// Physical offset of its record.
    pub at: u64,
    pub state: TransactionState,
    pub topic: String,
    pub producer_group: String,
    /// When it was sent, by the producer's clock. Unit: ms since 1970.
    pub born_ms: u64,
    /// The checks that have counted; `None` once it is given up.
    pub checks: Option<u32>,
    /// Separated by spaces. A long list is cut.
    pub keys: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TransactionState {
    /// Its first check is not due yet, so its producer may still be working on it.
    New,
    #[default]
    Open,
    /// The broker has stopped asking its producers.
    GivenUp,
}

impl TransactionState {
    /// Returns the words for people.
    #[must_use]
    pub fn words(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Open => "open",
            Self::GivenUp => "given up",
        }
    }
}

/// What an administrator does with a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Decision {
    /// Its producers are asked now. One that was given up is opened again for that.
    Check,
    Commit,
    Rollback,
}

impl Decision {
    /// Returns its name in requests and in commands.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Check => "check",
            Self::Commit => "commit",
            Self::Rollback => "rollback",
        }
    }

    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let all = [Self::Check, Self::Commit, Self::Rollback];
        all.into_iter().find(|one| one.name() == name)
    }
}

/// The answer to [`crate::RequestCode::RAFTMQ_DECIDE_TRANSACTION`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Decided {
    Committed,
    /// It was committed, but its topic has the message already and deduplicates.
    Duplicate,
    RolledBack,
    /// A producer was handed the check.
    Asked,
    /// No producer could be handed the check. The transaction is open, and waits for one.
    NoProducer,
    /// Nothing was done, because its producer or another request had ended it, or had opened it again.
    Overtaken,
}

impl Decided {
    /// Returns the words for people.
    #[must_use]
    pub fn words(self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::Duplicate => "duplicate",
            Self::RolledBack => "rolled back",
            Self::Asked => "asked",
            Self::NoProducer => "no producer",
            Self::Overtaken => "overtaken",
        }
    }
}

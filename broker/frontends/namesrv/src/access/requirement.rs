//! What each request to a name server needs. A code that is not listed needs a super user.

use raftmq_auth::Action;
use raftmq_config::Properties;
use raftmq_remoting::{RemotingCommand, RequestCode};

/// What the sender of a request must be allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    Cluster(Action),
    /// A super user. Whoever registers a broker receives the messages of clients, and signed requests of brokers.
    Broker,
    /// A super user, in audit mode too: the configuration contains the security settings.
    SuperUser,
}

impl Requirement {
    /// Returns `None` for what anyone may ask.
    pub(super) fn of(code: RequestCode) -> Option<Self> {
        Some(match code {
            // Clients and tools begin with these. Some do not sign them, and others sign as a user of another broker.
            RequestCode::GET_ROUTEINFO_BY_TOPIC | RequestCode::GET_BROKER_CLUSTER_INFO => {
                return None;
            }
            RequestCode::GET_KV_CONFIG
            | RequestCode::GET_KVLIST_BY_NAMESPACE
            | RequestCode::GET_ALL_TOPIC_LIST_FROM_NAMESERVER
            | RequestCode::GET_TOPICS_BY_CLUSTER
            | RequestCode::GET_SYSTEM_TOPIC_LIST_FROM_NS
            | RequestCode::GET_UNIT_TOPIC_LIST
            | RequestCode::GET_HAS_UNIT_SUB_TOPIC_LIST
            | RequestCode::GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST
            | RequestCode::GET_BROKER_MEMBER_GROUP
            | RequestCode::GET_NAMESRV_CONFIG => Self::Cluster(Action::Get),
            RequestCode::PUT_KV_CONFIG
            | RequestCode::DELETE_KV_CONFIG
            | RequestCode::WIPE_WRITE_PERM_OF_BROKER
            | RequestCode::ADD_WRITE_PERM_OF_BROKER
            | RequestCode::DELETE_TOPIC_IN_NAMESRV => Self::Cluster(Action::Update),
            RequestCode::UPDATE_NAMESRV_CONFIG => Self::SuperUser,
            _ => Self::Broker,
        })
    }

    /// Whether the request gets an audit line when it is allowed. Registrations do not, because they recur.
    #[must_use]
    pub fn is_change(self) -> bool {
        matches!(self, Self::SuperUser | Self::Cluster(Action::Update))
    }
}

/// Returns the code of a request and the names of what it changes, without values.
#[must_use]
pub fn describe_change(command: &RemotingCommand) -> String {
    let code = RequestCode(command.code);
    let fields =
        ["namespace", "key", "topic", "brokerName"].map(|name| command.ext_fields.get(name));
    let is_config = code == RequestCode::UPDATE_NAMESRV_CONFIG;
    let wanted = is_config
        .then(|| Properties::parse_request(&command.body).ok())
        .flatten();
    let keys = wanted
        .iter()
        .flat_map(|wanted| &wanted.entries)
        .map(|entry| &*entry.key);
    let words = code
        .name()
        .into_iter()
        .chain(fields.into_iter().flatten())
        .chain(keys);
    words.collect::<Vec<_>>().join(" ")
}

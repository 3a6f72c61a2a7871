//! The name servers of a cluster. Each of them knows all brokers and the routes of their topics.

use std::time::Duration;

use raftmq_remoting::body::{ClusterInfo, TopicRouteData};
use raftmq_remoting::{RemotingCommand, RequestCode, ResponseCode, request};

use crate::{Answered, ClientError, Connector};

/// Timeout of requests for routes, topics or offsets. Source: the stock client's timeout of such
/// requests, 3 s.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Splits a list of addresses such as `a:9876;b:9876`, the form of `namesrvAddr`.
#[must_use]
pub fn address_list(text: &str) -> Vec<String> {
    let parts = text.split([';', ',']).map(str::trim);
    let parts = parts.filter(|part| !part.is_empty());
    parts.map(str::to_owned).collect()
}

/// Name servers that know the same brokers.
#[derive(Debug, Clone)]
pub struct NameServers {
    connector: Connector,
    addresses: Vec<String>,
}

impl NameServers {
    /// Creates a client of the name servers at these addresses. There must be at least one.
    #[must_use]
    pub fn new(connector: Connector, addresses: Vec<String>) -> Self {
        Self {
            connector,
            addresses,
        }
    }

    /// Returns their addresses.
    #[must_use]
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Returns the response of the first name server that answers, whatever its code.
    ///
    /// # Errors
    /// [`ClientError::NoNameServer`], or the error of one whose TLS settings do not fit.
    pub async fn ask(&self, request: &RemotingCommand) -> Result<Answered, ClientError> {
        self.ask_until(request, |_| true).await
    }

    /// Returns the first response that `is_informed` accepts, or else the first response. A name server that has just
    /// started knows nothing until the brokers register.
    async fn ask_until(
        &self,
        request: &RemotingCommand,
        is_informed: impl Fn(&Answered) -> bool,
    ) -> Result<Answered, ClientError> {
        let (mut first, mut errors) = (None, Vec::new());
        for address in &self.addresses {
            match self.ask_one(address, request).await {
                Ok(answered) if is_informed(&answered) => return Ok(answered),
                Ok(answered) => first = first.or(Some(answered)),
                Err(error) => errors.push(error),
            }
        }
        if let Some(answered) = first {
            return Ok(answered);
        }
        let reasons: Vec<String> = errors.iter().map(ToString::to_string).collect();
        let mismatch = errors.into_iter().find(ClientError::is_mismatch);
        Err(mismatch.unwrap_or_else(|| ClientError::NoNameServer(reasons.join("; "))))
    }

    /// Sends a request to every name server, because they do not inform each other.
    ///
    /// # Errors
    /// The first error or refusal; the request was sent to the other name servers nevertheless.
    pub async fn tell_all(&self, request: &RemotingCommand) -> Result<Vec<Answered>, ClientError> {
        let mut answers = Vec::new();
        for address in &self.addresses {
            let answered = self.ask_one(address, request).await;
            answers.push(answered.and_then(Answered::success));
        }
        answers.into_iter().collect()
    }

    /// Returns the route of a topic.
    ///
    /// # Errors
    /// [`ClientError::Answer`] with TOPIC_NOT_EXIST for an unknown topic.
    pub async fn route(&self, topic: &str) -> Result<TopicRouteData, ClientError> {
        let request = request::route(topic).with_ext("acceptStandardJsonOnly", "true");
        let knows = |answered: &Answered| answered.code() != ResponseCode::TOPIC_NOT_EXIST;
        self.ask_until(&request, knows).await?.success()?.body()
    }

    /// Returns all brokers.
    ///
    /// # Errors
    /// [`ClientError::NoNameServer`].
    pub async fn cluster(&self) -> Result<ClusterInfo, ClientError> {
        let request = RemotingCommand::request(RequestCode::GET_BROKER_CLUSTER_INFO);
        let knows = |answered: &Answered| {
            let info = answered.body::<ClusterInfo>();
            !info.is_ok_and(|info| info.broker_addr_table.is_empty())
        };
        self.ask_until(&request, knows).await?.success()?.body()
    }

    /// Returns the brokers of each name server that answers. It asks all at once, and waits only briefly.
    ///
    /// # Errors
    /// [`ClientError::NoNameServer`], or the refusal of one.
    pub async fn clusters(&self) -> Result<Vec<ClusterInfo>, ClientError> {
        let tables = self.tables().await?.into_iter();
        Ok(tables.filter_map(|(_, table)| table).collect())
    }

    /// Like [`Self::clusters`], with the address of each name server, also of those that do not answer.
    ///
    /// # Errors
    /// The same.
    pub async fn tables(&self) -> Result<Vec<(String, Option<ClusterInfo>)>, ClientError> {
        crate::survey::tables(&self.connector, &self.addresses).await
    }

    async fn ask_one(
        &self,
        address: &str,
        request: &RemotingCommand,
    ) -> Result<Answered, ClientError> {
        let mut connection = self.connector.open(address).await?;
        connection.call(request, CALL_TIMEOUT).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_separated_as_in_properties_files() {
        assert_eq!(address_list(" a:1; b:2;,c:3 "), ["a:1", "b:2", "c:3"]);
        assert!(address_list(" ; ").is_empty());
    }
}

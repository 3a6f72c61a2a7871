//! The catalog's calls to other broker names and to the name servers.

use std::time::Duration;

use futures::future::BoxFuture;
use raftmq_config::AuthMode;
use raftmq_node::{
    error::{Cause, Error},
    names::registry::exchange::{Exchange, Exchanged, NamePeers, Served},
};
use raftmq_remoting::{
    LanguageCode, RemotingCommand, RequestCode, ResponseCode,
    body::{self, LAYOUT_FIELD, PERM_WRITE, TopicRouteData},
    request,
};

use super::{envelope, registry::NameServers};

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The service gives up earlier. This only ends the call.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);

impl NamePeers for NameServers {
    fn exchange<'a>(
        &'a self,
        address: &'a str,
        asked: &'a Exchange,
    ) -> BoxFuture<'a, Result<Exchanged, Error>> {
        Box::pin(async move {
            let secret = {
                let auth = &self.node.config().auth;
                let own = auth.credentials().filter(|_| auth.mode() != AuthMode::Open);
                own.map(|own| own.secret_key).unwrap_or_default()
            };
            let call = envelope::seal(secret.expose(), b"", asked);
            let context = envelope::context_after(&call).to_vec();
            let request =
                RemotingCommand::request(RequestCode::RAFTMQ_EXCHANGE_CATALOG).with_body(call);
            let answer = self.routes.call(address, request, EXCHANGE_TIMEOUT).await;
            let answer = answer.map_err(|error| {
                Error::new(Cause::OutcomeUnknown, format!("it is not reached: {error}"))
            })?;
            let remark = answer.remark.as_deref().unwrap_or_default();
            match ResponseCode(answer.code) {
                ResponseCode::SUCCESS => envelope::open(secret.expose(), &context, &answer.body)
                    .ok_or_else(|| {
                        Error::new(
                            Cause::OutcomeUnknown,
                            "its answer is damaged, or not that of the inner user",
                        )
                    }),
                ResponseCode::REQUEST_CODE_NOT_SUPPORTED => Ok(Exchanged::default()),
                _ if answer.language == LanguageCode::JAVA => Ok(Exchanged::default()),
                ResponseCode::GO_AWAY => Err(Error::new(Cause::OutcomeUnknown, "it is stopping")),
                code => Err(Error::new(
                    if code == ResponseCode::SYSTEM_ERROR {
                        Cause::Conflict
                    } else {
                        Cause::Consensus
                    },
                    format!("it answers: {remark:.300}"),
                )),
            }
        })
    }

    fn served<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Vec<(String, Served)>> {
        Box::pin(async move {
            let request = request::route(topic)
                .with_ext("acceptStandardJsonOnly", "true")
                .with_ext(LAYOUT_FIELD, "true");
            let answers = self.routes.call_all(&request).await.into_iter();
            let served = answers.map(|(address, answer)| async move {
                let was_seen = self.seen().contains(&address);
                let served = match answer {
                    Ok(answer) => served_by(&answer),
                    Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                        Served::Nothing
                    }
                    Err(_) if has_no_address(&address, was_seen).await => Served::Nothing,
                    Err(_) => Served::Unknown,
                };
                (address, served)
            });
            let served = futures::future::join_all(served).await.into_iter();
            let extra = self
                .node
                .config()
                .for_extra_namesrv()
                .map(|extra| extra.namesrv_addrs.join(";"));
            served
                .chain(extra.map(|addresses| (addresses, Served::Foreign)))
                .collect()
        })
    }
}

/// On Kubernetes there are names for nine name servers, most of which do not exist. A DNS without an upstream server fails
/// for those, or is silent, instead of saying so. Only a name server that has answered before gets the benefit of that doubt.
pub(super) async fn has_no_address(address: &str, was_seen: bool) -> bool {
    match tokio::time::timeout(RESOLVE_TIMEOUT, raftmq_host::net::resolve_all(address)).await {
        Ok(Ok(_)) => false,
        Ok(Err(error)) if is_unknown_name(&error) => true,
        _ => !was_seen,
    }
}

/// Whether the resolver says that there is no such name, and has not just failed. The standard library gives only the C
/// library's text.
fn is_unknown_name(error: &std::io::Error) -> bool {
    let (text, answers) = (
        error.to_string(),
        ["not known", "No address associated", "does not resolve"],
    );
    error.kind() == std::io::ErrorKind::NotFound
        || answers.iter().any(|answer| text.contains(answer))
}

fn served_by(answer: &RemotingCommand) -> Served {
    if answer.language == LanguageCode::JAVA {
        return Served::Foreign;
    }
    if answer.code != ResponseCode::SUCCESS.0 {
        return Served::Layout(0, [].into());
    }
    let Some(number) = answer
        .ext_fields
        .get(LAYOUT_FIELD)
        .and_then(|text| text.parse().ok())
    else {
        return Served::Foreign;
    };
    let Ok(route) = body::decode::<TopicRouteData>(&answer.body) else {
        return Served::Unknown;
    };
    let is_real = |name: &String| {
        route
            .broker_datas
            .iter()
            .any(|one| one.broker_name == *name && !one.is_send_only())
    };
    let writable = route
        .queue_datas
        .iter()
        .filter(|one| one.perm & PERM_WRITE != 0 && one.write_queue_nums > 0);
    Served::Layout(
        number,
        writable
            .map(|one| one.broker_name.clone())
            .filter(is_real)
            .collect(),
    )
}

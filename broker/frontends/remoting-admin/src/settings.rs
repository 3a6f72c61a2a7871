//! The broker's settings: 26 reads and 25 changes the configuration; 306, 316 and 329 ask for cleaning.

use raftmq_catalog::settings::{Clean, GetConfig, UpdateConfig};
use raftmq_config::Properties;
use raftmq_peers::broker::Broker;
use raftmq_remoting::{
    RequestCode, ResponseCode,
    body::{self, DataVersion},
};

use super::{Handled, Refusal, Request, success};

/// 26: the configuration with its defaults, in properties format.
pub(super) fn config(broker: &Broker, request: &Request) -> Handled {
    let config = broker
        .services
        .settings
        .get_config(request.authorize(GetConfig)?);
    let version = body::encode(&DataVersion {
        counter: i64::try_from(config.version.changes).unwrap_or(i64::MAX),
        timestamp: i64::try_from(config.version.changed_ms).unwrap_or(i64::MAX),
        ..DataVersion::default()
    });
    Ok(success(request)
        .with_ext("version", String::from_utf8_lossy(&version))
        .with_body(config.properties))
}

/// 25: changes configuration keys.
pub(super) async fn update_config(broker: &Broker, request: &Request) -> Handled {
    let wanted = Properties::parse_request(&request.command.body)
        .map_err(|remark| Refusal::new(ResponseCode::INVALID_PARAMETER, remark))?;
    let update = request.authorize(UpdateConfig { wanted })?;
    broker.services.settings.update_config(update).await?;
    Ok(success(request))
}

/// 306, 316, 329: cleans up consume queues, unused topics or expired segments.
pub(super) fn clean(broker: &Broker, request: &Request) -> Handled {
    let clean = match RequestCode(request.command.code) {
        RequestCode::DELETE_EXPIRED_COMMITLOG => Clean::ExpiredSegments,
        _ => Clean::UnusedQueues,
    };
    broker.services.settings.clean(request.authorize(clean)?);
    Ok(success(request))
}

//! The broker's settings: 26 reads and 25 changes the configuration; 306, 316 and 329 ask for cleaning.

use std::sync::Arc;

use raftmq_config::{ChangeError, Entry, Properties};
use raftmq_remoting::{
    RequestCode, ResponseCode,
    body::{self, DataVersion},
};
use raftmq_service::{node::live_config::ConfigVersion, storage::disk_space};

use super::{Handled, Refusal, Request, success};
use crate::broker::Broker;

/// 26: the configuration with its defaults, in properties format.
pub(super) fn config(broker: &Arc<Broker>, request: &Request) -> Handled {
    let ConfigVersion {
        changes,
        changed_ms,
    } = broker.node.live_config.version();
    let version = DataVersion {
        counter: i64::try_from(changes).unwrap_or(i64::MAX),
        timestamp: i64::try_from(changed_ms).unwrap_or(i64::MAX),
        ..DataVersion::default()
    };
    let version = body::encode(&version);
    Ok(success(request)
        .with_ext("version", String::from_utf8_lossy(&version))
        .with_body(broker.config().summary()))
}

/// 25: changes configuration keys, also in the file, so that they survive a restart. Affects only
/// this broker: each has its own file.
pub(super) async fn update_config(broker: &Arc<Broker>, request: &Request) -> Handled {
    let wanted = Properties::parse_request(&request.command.body)
        .map_err(|remark| Refusal::new(ResponseCode::INVALID_PARAMETER, remark))?;
    let changed = Arc::clone(broker);
    let update = broker.config_updates.run(move || {
        change_config(&changed, &wanted)?;
        // The thresholds for refusing sends may have changed.
        disk_space::look(&changed.node);
        Ok(())
    });
    let updated = update.await.map_err(|error| {
        let remark = format!("{error}; getBrokerConfig shows whether the change has taken effect");
        Refusal::new(ResponseCode::SYSTEM_ERROR, remark)
    });
    updated?.map(|()| success(request))
}

fn change_config(broker: &Broker, wanted: &Properties) -> Result<(), Refusal> {
    broker.node.live_config.change(|present| {
        let black_list = &present.config_black_list;
        if wanted
            .entries
            .iter()
            .any(|entry| black_list.contains(&entry.key))
        {
            let remark = "Can not update config in black list.";
            return Err(Refusal::new(ResponseCode::NO_PERMISSION, remark));
        }
        let (changed, warnings) = present.changed(wanted)?;
        for warning in warnings {
            tracing::warn!("{warning}");
        }
        if changed == *present {
            return Ok(None);
        }
        present.source.keep(wanted)?;
        for Entry { key, value, .. } in &wanted.entries {
            tracing::info!(key, value, "configuration changed");
        }
        Ok(Some(changed))
    })
}

impl From<ChangeError> for Refusal {
    fn from(error: ChangeError) -> Self {
        let code = match error {
            ChangeError::AtStart(_) | ChangeError::Argument(_) => ResponseCode::NO_PERMISSION,
            ChangeError::Wrong(_) => ResponseCode::INVALID_PARAMETER,
            ChangeError::NoFile | ChangeError::File { .. } => ResponseCode::SYSTEM_ERROR,
        };
        Self::new(code, error.to_string())
    }
}

/// 306, 316, 329: consume queues and unused topics are cleaned up automatically. Expired segments
/// are deleted in the hours of `deleteWhen`, or soon after a 329, as in RocketMQ.
pub(super) fn clean(broker: &Arc<Broker>, request: &Request) -> Handled {
    if RequestCode(request.command.code) == RequestCode::DELETE_EXPIRED_COMMITLOG {
        broker.clean_asked.notify_one();
    }
    Ok(success(request))
}

//! The other broker names that this one has met.

use raftmq_service::offsets::{ForgetName, ListNames};

use super::{Handled, Request, success};
use crate::broker::Broker;

pub(super) fn list(broker: &Broker, request: &Request) -> Handled {
    let asked = request.authorize(ListNames::default())?;
    let names = broker.services.offsets.list_names(asked);
    Ok(success(request).with_ext("brokerNames", names.join(" ")))
}

pub(super) async fn forget(broker: &Broker, request: &Request) -> Handled {
    let name = request.command.ext_fields.required_str("brokerName")?;
    let asked = request.authorize(ForgetName::new(name))?;
    let was_known = broker.services.offsets.forget_name(asked).await?;
    Ok(success(request).with_ext("known", was_known))
}

//! 36 CONSUMER_SEND_MSG_BACK.

use raftmq_node::error::Cause;
use raftmq_peers::broker::Broker;
use raftmq_produce::sending::{Redelivery, SendBack};
use raftmq_remoting::{ResponseCode, code::version};

use super::{Handled, Refusal, Request, success};

pub(super) async fn send_back(broker: &Broker, request: &Request) -> Handled {
    let fields = &request.command.ext_fields;
    let max = fields.lenient_i32("maxReconsumeTimes");
    let returned = SendBack {
        physical_offset: fields.required_i64("offset")?,
        group: fields.required_str("group")?,
        redelivery: match fields.required_i32("delayLevel")? {
            ..0 => Redelivery::Never,
            0 => Redelivery::BackOff,
            level => Redelivery::AfterLevel(level),
        },
        max_reconsume_times: max.filter(|_| request.command.version >= version::V3_4_9),
    };
    match broker
        .services
        .produce
        .send_back(request.authorize(returned)?)
        .await
    {
        Ok(()) => Ok(success(request)),
        // RocketMQ's code when its store refuses a returned message.
        Err(error) if error.cause == Cause::NoRoomForMessages => {
            Err(Refusal::new(ResponseCode::SYSTEM_ERROR, error.text))
        }
        Err(error) => Err(error.into()),
    }
}

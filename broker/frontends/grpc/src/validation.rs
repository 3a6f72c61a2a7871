//! Checks of the fields that many requests have. As in RocketMQ's proxy, namespaces are ignored.

use raftmq_proto::{
    Duration,
    v2::{Code, Resource},
};
use raftmq_remoting::name;

use crate::{status::Failure, time::duration_ms};

/// Source: RocketMQ's proxy.
const INVISIBLE_MS_MAX: i64 = 12 * 3_600_000;

pub(crate) fn ensure(holds: bool, code: Code, text: impl ToString) -> Result<(), Failure> {
    match holds {
        true => Ok(()),
        false => Err(Failure::new(code, text.to_string())),
    }
}

pub(crate) fn resource(name: &str) -> Resource {
    Resource {
        name: name.to_owned(),
        ..Resource::default()
    }
}

pub(crate) fn topic(resource: &Option<Resource>) -> Result<&str, Failure> {
    let topic = resource.as_ref().map_or("", |resource| &resource.name);
    name::check_topic(topic)
        .map_err(|error| Failure::new(Code::IllegalTopic, error.to_string()))?;
    ensure(
        !name::is_system_topic(topic),
        Code::IllegalTopic,
        "cannot access system topic",
    )?;
    Ok(topic)
}

pub(crate) fn group(resource: &Option<Resource>) -> Result<&str, Failure> {
    let group = resource.as_ref().map_or("", |resource| &resource.name);
    name::check_group(group)
        .map_err(|error| Failure::new(Code::IllegalConsumerGroup, error.to_string()))?;
    ensure(
        !name::is_system_group(group),
        Code::IllegalConsumerGroup,
        "cannot use system group",
    )?;
    Ok(group)
}

pub(crate) fn invisible_ms(duration: Option<Duration>, min_ms: i64) -> Result<u64, Failure> {
    let (ms, code) = (duration.map_or(0, duration_ms), Code::IllegalInvisibleTime);
    ensure(
        ms >= min_ms,
        code,
        format_args!("the invisibleTime is too small. min is {min_ms}"),
    )?;
    ensure(
        ms <= INVISIBLE_MS_MAX,
        code,
        format_args!("the invisibleTime is too large. max is {INVISIBLE_MS_MAX}"),
    )?;
    Ok(ms.unsigned_abs())
}

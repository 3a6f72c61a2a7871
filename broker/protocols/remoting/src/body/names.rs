//! Fields that are enums in RocketMQ. JSON carries their name or ordinal. An unknown value counts
//! as missing, which is an empty string here.

use std::fmt;

use serde::{
    Deserializer,
    de::{self, Visitor},
};

const CONSUME_TYPES: &[&str] = &["CONSUME_ACTIVELY", "CONSUME_PASSIVELY", "CONSUME_POP"];
const MESSAGE_MODELS: &[&str] = &["BROADCASTING", "CLUSTERING", "LITE_SELECTIVE"];
const CONSUME_FROM_WHERE: &[&str] = &[
    "CONSUME_FROM_LAST_OFFSET",
    "CONSUME_FROM_LAST_OFFSET_AND_FROM_MIN_WHEN_BOOT_FIRST",
    "CONSUME_FROM_MIN_OFFSET",
    "CONSUME_FROM_MAX_OFFSET",
    "CONSUME_FROM_FIRST_OFFSET",
    "CONSUME_FROM_TIMESTAMP",
];
const TOPIC_FILTER_TYPES: &[&str] = &["SINGLE_TAG", "MULTI_TAG"];
const RETRY_POLICIES: &[&str] = &["EXPONENTIAL", "CUSTOMIZED"];

struct NameOf(&'static [&'static str]);

impl NameOf {
    fn at(&self, place: Option<usize>) -> String {
        let name = place.and_then(|place| self.0.get(place));
        name.map(|name| (*name).to_owned()).unwrap_or_default()
    }
}

impl<'de> Visitor<'de> for NameOf {
    type Value = String;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "one of {}", self.0.join(", "))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<String, E> {
        Ok(self.at(self.0.iter().position(|name| *name == text)))
    }

    fn visit_u64<E: de::Error>(self, place: u64) -> Result<String, E> {
        Ok(self.at(usize::try_from(place).ok()))
    }

    fn visit_i64<E: de::Error>(self, _place: i64) -> Result<String, E> {
        Ok(self.at(None))
    }

    fn visit_unit<E: de::Error>(self) -> Result<String, E> {
        Ok(self.at(None))
    }
}

// These two are part of replicated configurations: an unknown value becomes the default, so that a
// configuration does not change when it is written and read again.

pub(super) fn topic_filter_type<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let name = from.deserialize_any(NameOf(TOPIC_FILTER_TYPES))?;
    Ok(or_default(name, "SINGLE_TAG"))
}

pub(super) fn retry_policy<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let name = from.deserialize_any(NameOf(RETRY_POLICIES))?;
    Ok(or_default(name, "CUSTOMIZED"))
}

fn or_default(name: String, default: &str) -> String {
    if name.is_empty() {
        default.to_owned()
    } else {
        name
    }
}

macro_rules! names {
    ($($function:ident: $table:ident;)*) => {$(
        pub(super) fn $function<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
            from.deserialize_any(NameOf($table))
        }
    )*};
}

names! {
    consume_type: CONSUME_TYPES;
    message_model: MESSAGE_MODELS;
    consume_from_where: CONSUME_FROM_WHERE;
}

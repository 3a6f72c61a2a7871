//! Filters of consumers, by tags or by message properties.

mod selectors;

use std::{collections::HashMap, sync::Arc};

use raftmq_filter::Selector;
use raftmq_remoting::{
    body::SubscriptionData,
    message::MessageView,
    name,
    properties::iter_properties,
    tags::{TagExpression, tags_code},
};
use raftmq_replica::long_poll::TagFilter;

use self::selectors::Selectors;
use crate::{
    error::{Cause, Error},
    node::Node,
};

/// Tags that the few KiB charged for any waiting call cover.
const TAGS_FEW: usize = 512;
/// Largest product of a selector's and the properties' length at which each name is looked up by
/// scanning the properties. Beyond it a hash map is faster, and the work no longer grows with both.
pub(crate) const SCANNED_BYTES_MAX: usize = 256 << 10;

/// Messages tested against a selector before the task yields, for selectors up to
/// [`USUAL_SELECTOR_BYTES`] long. Longer ones test proportionally fewer.
const SELECTED_MESSAGES: usize = 256;
const USUAL_SELECTOR_BYTES: usize = 512;

/// Returns how many messages to read and test against this selector before yielding.
pub fn selected_at_a_time(selector: &Selector) -> usize {
    let times = selector.text_bytes().div_ceil(USUAL_SELECTOR_BYTES);
    (SELECTED_MESSAGES / times.max(1)).max(1)
}

/// Which messages of a queue a consumer wants.
#[derive(Debug, Default, Clone)]
pub struct Filter {
    pub tags: TagFilter,
    pub selector: Option<Arc<Selector>>,
}

impl Filter {
    /// Returns the memory to charge while a call holds this filter. Unit: bytes.
    pub fn charged_bytes(&self) -> usize {
        let tags = self.tags.as_ref().map_or(0, |codes| codes.len());
        let text = self
            .selector
            .as_ref()
            .map_or(0, |selector| selector.text_bytes());
        tags.saturating_sub(TAGS_FEW) * size_of::<i64>() + 2 * text
    }
}

/// Parses filters, as far as the broker's configuration allows them.
#[derive(Debug)]
pub struct FilterParser {
    node: Arc<Node>,
    selectors: Selectors,
}

impl FilterParser {
    #[doc(hidden)]
    pub fn new(node: Arc<Node>) -> Self {
        let selectors = Selectors::default();
        Self { node, selectors }
    }

    /// Parses a filter expression of type `kind`.
    pub fn of_expression(
        &self,
        topic: &str,
        kind: Option<&str>,
        text: &str,
    ) -> Result<Filter, Error> {
        let failed = |error: String| {
            let text = format!("parse the consumer's subscription failed: {error}");
            Error::new(Cause::InvalidFilter, text)
        };
        match self.expression_type(kind)? {
            ExpressionType::Tag => {
                let tags = TagExpression::parse(text).map_err(|error| failed(error.to_string()))?;
                Ok(Filter {
                    tags: filter_of_tags(&tags),
                    selector: None,
                })
            }
            // A consumer gets its own retries whatever its filter is.
            ExpressionType::Sql92 if name::group_of_retry_topic(topic).is_some() => {
                Ok(Filter::default())
            }
            ExpressionType::Sql92 => {
                let selector = self.selectors.get(text);
                Ok(Filter {
                    tags: None,
                    selector: Some(selector.map_err(|error| failed(error.to_string()))?),
                })
            }
        }
    }

    /// Returns the filter of a heartbeat's subscription.
    pub fn of_subscription(&self, subscription: &SubscriptionData) -> Result<Filter, Error> {
        match self.expression_type(Some(&subscription.expression_type))? {
            ExpressionType::Tag => Ok(Filter {
                tags: filter_of(subscription),
                selector: None,
            }),
            ExpressionType::Sql92 => {
                let selector = self.selectors.get(&subscription.sub_string);
                let selector = selector.map_err(|error| {
                    let text =
                        format!("the consumer's filter is not a valid SQL92 expression: {error}");
                    Error::new(Cause::InvalidSubscription, text)
                })?;
                Ok(Filter {
                    tags: None,
                    selector: Some(selector),
                })
            }
        }
    }

    /// Validates a subscription before its consumer starts.
    pub fn check(&self, subscription: &SubscriptionData) -> Result<(), Error> {
        if self.expression_type(Some(&subscription.expression_type))? == ExpressionType::Sql92
            && let Err(error) = self.selectors.get(&subscription.sub_string)
        {
            return Err(Error::new(Cause::InvalidFilter, error.to_string()));
        }
        Ok(())
    }

    /// Parses an expression type, refusing those that are unsupported or disabled.
    fn expression_type(&self, kind: Option<&str>) -> Result<ExpressionType, Error> {
        let kind = match kind {
            None | Some("" | "TAG") => return Ok(ExpressionType::Tag),
            Some(kind) => kind,
        };
        let cause = match self.node.config().property_filter {
            true if kind == "SQL92" => return Ok(ExpressionType::Sql92),
            true => Cause::InvalidFilter,
            false => Cause::FeatureDisabled,
        };
        let text = format!("The broker does not support consumer to filter message by {kind}");
        Err(Error::new(cause, text))
    }
}

/// Whether a selector matches a message. As in RocketMQ, an empty property counts as missing.
pub fn is_selected(selector: &Selector, view: &MessageView<'_>) -> bool {
    let is_value = |value: &&str| !value.is_empty();
    if selector.text_bytes() * view.properties().len() <= SCANNED_BYTES_MAX {
        return selector.matches(|name| view.property(name).filter(is_value));
    }
    // The last value of a name wins, as when scanning.
    let properties: HashMap<&str, &str> = iter_properties(view.properties()).collect();
    selector.matches(|name| properties.get(name).copied().filter(is_value))
}

/// Whether the filter matches a tags code.
pub fn wants(filter: &TagFilter, tags_code: i64) -> bool {
    filter
        .as_ref()
        .is_none_or(|codes| codes.binary_search(&tags_code).is_ok())
}

/// Returns the tag hashes that an expression matches.
fn filter_of_tags(expression: &TagExpression) -> TagFilter {
    sorted(expression.tags().iter().map(|tag| tags_code(Some(tag))))
}

/// Returns the tag hashes that a subscription matches.
fn filter_of(subscription: &SubscriptionData) -> TagFilter {
    sorted(subscription.code_set.iter().map(|code| i64::from(*code)))
}

/// Type of a filter expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpressionType {
    Tag,
    Sql92,
}

fn sorted(codes: impl Iterator<Item = i64>) -> TagFilter {
    let mut codes: Vec<i64> = codes.collect();
    codes.sort_unstable();
    codes.dedup();
    (!codes.is_empty()).then(|| codes.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_match_the_hashes_they_name_and_nothing_else() {
        let subscription = SubscriptionData {
            code_set: vec![66, 65, 66],
            ..Default::default()
        };
        let filter = filter_of(&subscription);
        assert!(wants(&filter, 65) && wants(&filter, 66) && !wants(&filter, 0));
        assert!(wants(&filter_of(&SubscriptionData::default()), 0));
        let tags = |text| filter_of_tags(&TagExpression::parse(text).unwrap());
        assert_eq!(tags("B || A"), Some(Arc::from([65, 66])));
        assert_eq!((tags("*"), tags("")), (None, None));
        let many = |tags: usize| SubscriptionData {
            code_set: (0..).take(tags).collect(),
            ..Default::default()
        };
        assert!(!wants(&filter_of(&many(TAGS_FEW)), -1));
        let filter = Filter {
            tags: filter_of(&many(TAGS_FEW + 1)),
            selector: None,
        };
        assert!(!wants(&filter.tags, -1));
        assert_eq!(filter.charged_bytes(), 8);
    }

    #[test]
    fn a_long_selector_sees_fewer_messages_at_a_time() {
        let at_a_time = |words: usize| {
            let text = vec!["a = 1"; words].join(" OR ");
            selected_at_a_time(&Selector::parse(&text).unwrap())
        };
        assert_eq!([at_a_time(1), at_a_time(50)], [256, 256]);
        assert!((1..8).contains(&at_a_time(7_000)));
    }
}

//! Filters of consumers, by tags or by message properties.

mod scan;
mod selection;
mod selectors;
mod subscription;

use std::{collections::HashMap, sync::Arc};

use raftmq_filter::Selector;
use raftmq_node::{
    Node,
    error::{Cause, Error},
};
use raftmq_remoting::{
    body::SubscriptionData,
    name,
    properties::{PROPERTY_TAGS, find_property, iter_properties},
    tags::{TagExpression, tags_code},
};
use raftmq_replica::long_poll::TagFilter;

pub(crate) use self::selection::Base;
pub use self::{
    scan::first_selected,
    selection::{Selection, TagCheck, Verdict},
    subscription::{Subscription, Subscriptions},
};
use self::{selection::Disagreement, selectors::Selectors};

/// Tags that the few KiB charged for any waiting call cover.
const TAGS_FEW: usize = 512;
const NAME_BYTES_FEW: usize = 4_096;
/// Largest product of a selector's and the properties' length at which each name is looked up by
/// scanning the properties. Beyond it a hash map is faster, and the work no longer grows with both.
pub(crate) const SCANNED_BYTES_MAX: usize = 256 << 10;

/// Messages tested against a selector before the task yields, for selectors up to
/// [`USUAL_SELECTOR_BYTES`] long. Longer ones test proportionally fewer.
const SELECTED_MESSAGES: usize = 256;
const USUAL_SELECTOR_BYTES: usize = 512;

/// Returns how many messages to read and test against selectors of this length before yielding.
fn selected_at_a_time(text_bytes: usize) -> usize {
    let times = text_bytes.div_ceil(USUAL_SELECTOR_BYTES);
    (SELECTED_MESSAGES / times.max(1)).max(1)
}

/// One parsed filter. The default selects everything. Messages are judged by a [`Selection`].
#[derive(Debug, Default, Clone)]
pub struct Filter {
    /// The hashes of the tags.
    tags: TagFilter,
    /// The tags themselves, as an expression.
    names: Option<Arc<str>>,
    selector: Option<Arc<Selector>>,
}

impl Filter {
    pub fn of_selector(selector: Arc<Selector>) -> Self {
        Self {
            selector: Some(selector),
            ..Self::default()
        }
    }

    pub fn is_all(&self) -> bool {
        self.tags.is_none() && self.selector.is_none()
    }

    pub fn has_tags(&self) -> bool {
        self.tags.is_some()
    }

    /// Whether a message with these encoded properties has one of the tags, if the filter has tags at all.
    pub fn has_tag(&self, properties: &str) -> bool {
        if self.tags.is_none() {
            return true;
        }
        let tag = find_property(properties, PROPERTY_TAGS);
        // Clients trim the tags of an expression in different ways. The hash tells those apart.
        let is_named = |names: &str| tags_in(names).any(|name| Some(name) == tag.map(str::trim));
        wants(&self.tags, tags_code(tag)) && self.names.as_deref().is_none_or(is_named)
    }

    fn selects(&self, properties: &str) -> bool {
        let selector = self.selector.as_deref();
        self.has_tag(properties) && selector.is_none_or(|one| is_selected(one, properties))
    }

    fn is_like(&self, other: &Self) -> bool {
        let address = |filter: &Self| filter.selector.as_ref().map(Arc::as_ptr);
        self.tags == other.tags && self.names == other.names && address(self) == address(other)
    }

    /// Returns the memory to charge while a call holds this filter. Unit: bytes.
    fn charged_bytes(&self) -> usize {
        let tags = self.tags.as_ref().map_or(0, |codes| codes.len());
        let names = self.names.as_ref().map_or(0, |names| names.len());
        let text = self
            .selector
            .as_ref()
            .map_or(0, |selector| selector.text_bytes());
        tags.saturating_sub(TAGS_FEW) * size_of::<i64>()
            + names.saturating_sub(NAME_BYTES_FEW)
            + 2 * text
    }
}

/// Parses filters, as far as the broker's configuration allows them.
#[derive(Debug)]
pub struct FilterParser {
    node: Arc<Node>,
    selectors: Selectors,
}

impl FilterParser {
    pub fn new(node: Arc<Node>) -> Self {
        let selectors = Selectors::default();
        Self { node, selectors }
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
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
                    tags: (!tags.is_all()).then(|| tags.codes().into()),
                    names: (!tags.is_all()).then(|| text.into()),
                    selector: None,
                })
            }
            // A consumer gets its own retries whatever its filter is.
            ExpressionType::Sql92 if name::group_of_retry_topic(topic).is_some() => {
                Ok(Filter::default())
            }
            ExpressionType::Sql92 => {
                let selector = self.selectors.get(text);
                let selector = selector.map_err(|error| failed(error.to_string()))?;
                Ok(Filter::of_selector(selector))
            }
        }
    }

    /// Returns the filter of a member's subscription.
    pub fn of_subscription(&self, subscription: &Subscription) -> Result<Filter, Error> {
        if let Some(tags) = &subscription.tags {
            return Ok(tags.clone());
        }
        let data = subscription.data();
        self.expression_type(Some(&data.expression_type))?;
        let selector = self.selectors.get(&data.sub_string).map_err(|error| {
            let text = format!("the consumer's filter is not a valid SQL92 expression: {error}");
            Error::new(Cause::InvalidSubscription, text)
        })?;
        Ok(Filter::of_selector(selector))
    }

    /// Returns the selection of a consumer with the filter `own`, which is that of `subscriptions.own`.
    pub fn selection(
        &self,
        own: Filter,
        subscriptions: &Subscriptions,
        tag_check: TagCheck,
    ) -> Selection {
        if subscriptions.agree() || own.is_all() {
            return Selection::new(own, tag_check);
        }
        // A member whose filter is invalid gets no messages.
        let valid = |other: &Arc<Subscription>| self.of_subscription(other).ok();
        Selection::new(own, tag_check).with(Disagreement {
            own: Arc::clone(&subscriptions.own),
            extra: subscriptions.extra.as_ref().and_then(valid),
            others: subscriptions.others.iter().filter_map(valid).collect(),
        })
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
fn is_selected(selector: &Selector, properties: &str) -> bool {
    let is_value = |value: &&str| !value.is_empty();
    if selector.text_bytes() * properties.len() <= SCANNED_BYTES_MAX {
        return selector.matches(|name| find_property(properties, name).filter(is_value));
    }
    // The last value of a name wins, as when scanning.
    let properties: HashMap<&str, &str> = iter_properties(properties).collect();
    selector.matches(|name| properties.get(name).copied().filter(is_value))
}

/// Whether the filter matches a tags code.
pub fn wants(filter: &TagFilter, tags_code: i64) -> bool {
    filter
        .as_ref()
        .is_none_or(|codes| codes.binary_search(&tags_code).is_ok())
}

/// Returns the tags of an expression such as `A || B`.
fn tags_in(expression: &str) -> impl Iterator<Item = &str> {
    let pieces = expression.split("||").map(str::trim);
    pieces.filter(|tag| !tag.is_empty())
}

/// Type of a filter expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpressionType {
    Tag,
    Sql92,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_match_the_hashes_they_name_and_nothing_else() {
        let of_codes = |code_set: Vec<i32>| {
            let data = SubscriptionData {
                code_set,
                ..Default::default()
            };
            Subscription::new(&data).tags.clone().unwrap()
        };
        let filter = of_codes(vec![66, 65, 66]).tags;
        assert!(wants(&filter, 65) && wants(&filter, 66) && !wants(&filter, 0));
        assert!(of_codes(Vec::new()).is_all());
        let many = of_codes((0..).take(TAGS_FEW + 1).collect());
        assert!(!wants(&many.tags, -1));
        assert_eq!(many.charged_bytes(), 8);
    }

    #[test]
    fn many_properties_are_found_in_a_table_as_without_one() {
        let filler: String = (0..3_000).map(|at| format!("p{at}\u{1}v\u{2}")).collect();
        let properties = format!("a\u{1}1\u{2}{filler}a\u{1}3\u{2}b\u{1}\u{2}");
        // The last of two values wins, and an empty one counts as missing.
        let wanted = vec!["a = 3"; 1_000].join(" AND ") + " AND b IS NULL AND p7 = 'v'";
        assert!(is_selected(&Selector::parse(&wanted).unwrap(), &properties));
    }

    #[test]
    fn a_long_selector_sees_fewer_messages_at_a_time() {
        let at_a_time = |words: usize| {
            let text = vec!["a = 1"; words].join(" OR ");
            selected_at_a_time(Selector::parse(&text).unwrap().text_bytes())
        };
        assert_eq!([at_a_time(1), at_a_time(50)], [256, 256]);
        assert!((1..8).contains(&at_a_time(7_000)));
    }
}

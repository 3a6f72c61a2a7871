//! What members of a consumer group subscribe to, in a form that can be compared.

use std::{collections::BTreeSet, sync::Arc};

use raftmq_remoting::{
    body::SubscriptionData,
    tags::{java_string_hash, tags_code},
};

use super::{Filter, tags_in};

/// Longest expression that names a filter in full. Unit: bytes.
const LABEL_BYTES_MAX: usize = 1_024;

/// The filter of a member for one topic.
#[derive(Debug)]
pub struct Subscription {
    /// As the member has announced it, without the version.
    data: SubscriptionData,
    /// A selector, `*`, or the tags in ascending order.
    expression: Arc<str>,
    /// The filter, unless it is a selector. Those are parsed for each request, since the configuration may forbid them.
    pub(super) tags: Option<Filter>,
}

impl Subscription {
    pub fn new(data: &SubscriptionData) -> Arc<Self> {
        let data = SubscriptionData {
            sub_version: 0,
            ..data.clone()
        };
        if !matches!(data.expression_type.as_str(), "" | "TAG") {
            return Arc::new(Self {
                expression: data.sub_string.trim().into(),
                tags: None,
                data,
            });
        }
        let text = Some(data.sub_string.trim()).filter(|text| *text != "*");
        let names = BTreeSet::from_iter(tags_in(text.unwrap_or_default()));
        // Go's client hashes the bytes of a tag, and the consume queue has the hash of its UTF-16 units.
        let own_codes = names.iter().map(|name| tags_code(Some(name)));
        let sent_codes = data.code_set.iter().map(|code| i64::from(*code));
        let codes = BTreeSet::from_iter(own_codes.chain(sent_codes));
        let expression: Arc<str> = match names.is_empty() {
            true => "*".into(),
            false => Vec::from_iter(names.iter().copied()).join(" || ").into(),
        };
        let tags = Filter {
            tags: (!codes.is_empty()).then(|| codes.into_iter().collect()),
            names: (!names.is_empty()).then(|| Arc::clone(&expression)),
            selector: None,
        };
        Arc::new(Self {
            data,
            expression,
            tags: Some(tags),
        })
    }

    /// For the filter that a request carries. `kind` is `TAG`, which is the default, or `SQL92`.
    pub fn of_expression(kind: Option<&str>, text: &str) -> Arc<Self> {
        Self::new(&SubscriptionData {
            expression_type: kind.unwrap_or("TAG").to_owned(),
            sub_string: text.to_owned(),
            ..SubscriptionData::default()
        })
    }

    pub fn data(&self) -> &SubscriptionData {
        &self.data
    }

    /// Whether a heartbeat repeats it word for word, in any version.
    pub(crate) fn is_repeated_by(&self, said: &SubscriptionData) -> bool {
        let known = &self.data;
        known.sub_string == said.sub_string
            && known.expression_type == said.expression_type
            && known.code_set == said.code_set
            && known.tags_set == said.tags_set
            && known.class_filter_mode == said.class_filter_mode
    }

    /// Returns the type and the expression. They are equal for filters that differ only in the order of their tags, or
    /// in spaces around them.
    pub fn key(&self) -> (&str, &str) {
        match self.tags {
            Some(_) => ("TAG", &self.expression),
            None => (&self.data.expression_type, &self.expression),
        }
    }

    /// Returns the expression of [`Self::key`]. A long one is cut, and ends with its hash.
    pub fn label(&self) -> String {
        let text = &*self.expression;
        if text.len() <= LABEL_BYTES_MAX {
            return text.to_owned();
        }
        let ends = (0..=LABEL_BYTES_MAX).rev();
        let start = ends.filter_map(|end| text.get(..end)).next();
        let hash = java_string_hash(text);
        format!("{}... ({hash:08x})", start.unwrap_or_default())
    }

    /// Whether it is sure to select every message that `other` selects.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        match (&self.tags, &other.tags) {
            (Some(own), _) if own.is_all() => true,
            _ if self.key() == other.key() => true,
            (Some(_), Some(_)) if &*other.expression != "*" => {
                let mut own = tags_in(&self.expression);
                tags_in(&other.expression).all(|wanted| own.any(|name| name == wanted))
            }
            _ => false,
        }
    }
}

impl PartialEq for Subscription {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

/// The subscriptions that bear on one request.
#[derive(Debug, Clone, PartialEq)]
pub struct Subscriptions {
    /// That of the consumer.
    pub own: Arc<Subscription>,
    /// One whose messages the consumer is sent too.
    pub extra: Option<Arc<Subscription>>,
    /// Those of the members that share the consumer's offsets.
    pub others: Vec<Arc<Subscription>>,
}

impl Subscriptions {
    /// Leaves out the subscriptions that add nothing to `own`. If that is all of them, nothing is allocated.
    pub fn new<'a>(
        own: Arc<Subscription>,
        extra: Option<&Arc<Subscription>>,
        others: impl IntoIterator<Item = &'a Arc<Subscription>>,
    ) -> Self {
        let adds = |other: &Arc<Subscription>| !Arc::ptr_eq(&own, other) && !own.covers(other);
        Self {
            extra: extra.filter(|extra| adds(extra)).cloned(),
            others: Vec::from_iter(others.into_iter().filter(|other| adds(other)).cloned()),
            own,
        }
    }

    /// Whether only the consumer's own subscription matters.
    pub fn agree(&self) -> bool {
        self.extra.is_none() && self.others.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filter::wants;

    fn tags(text: &str) -> Arc<Subscription> {
        Subscription::of_expression(None, text)
    }

    #[test]
    fn the_order_of_tags_makes_no_difference() {
        assert_eq!(tags("B||A || B").key(), ("TAG", "A || B"));
        assert_eq!(tags(""), tags(" * "));
        assert_ne!(tags("a"), Subscription::of_expression(Some("SQL92"), "a"));
    }

    #[test]
    fn a_filter_covers_those_that_cannot_select_more() {
        let selector = Subscription::of_expression(Some("SQL92"), "a = 1");
        assert!(tags("*").covers(&selector) && selector.covers(&selector));
        assert!(tags("C || A || B").covers(&tags("C || A")));
        assert!(!tags("A || C").covers(&tags("A || B")));
        assert!(!tags("A || *").covers(&tags("*")));
        assert!(!tags("A").covers(&selector) && !selector.covers(&tags("A")));
    }

    #[test]
    fn a_tag_is_found_although_its_client_hashes_it_differently() {
        let subscription = Subscription::new(&SubscriptionData {
            sub_string: "订单".to_owned(),
            code_set: vec![7],
            ..SubscriptionData::default()
        });
        let codes = &subscription.tags.as_ref().unwrap().tags;
        assert!(wants(codes, tags_code(Some("订单"))) && wants(codes, 7) && !wants(codes, 8));
    }

    #[test]
    fn long_filters_have_short_labels_that_differ() {
        let label = |end: &str| tags(&("单".repeat(LABEL_BYTES_MAX) + end)).label();
        assert!(label("a").len() < LABEL_BYTES_MAX + 20);
        assert_ne!(label("a"), label("b"));
    }
}

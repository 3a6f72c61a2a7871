//! Decides whether a message is for a consumer. Pulls, pops, stranded messages and traces all ask [`Selection::judge`].
//!
//! The members of a clustering group share their offsets. While their filters differ, as during a rolling release, one
//! member moves the offset past messages that another subscribes to. Sending it those messages does not help: remoting
//! clients compare the tags again, and drop the others. Leaving the queue to the other member would stop it for as long
//! as the release takes. So such a message is *skipped*, and the caller records that (`skips/mod.rs`), unless the member has
//! to stop before it (`skips/owing.rs`).
//!
//! A base and its lanes divide the messages among them. Who owns a message is asked first, and a message of another group is
//! no skip.
//!
//! The consume queue has the hash of each tag, so a scan of it finds the candidates ([`Selection::hashes`]). With one
//! tag filter and a client that compares tags, that is all, and no message is judged.

use std::{borrow::Cow, sync::Arc};

use raftmq_node::Node;
use raftmq_replica::long_poll::TagFilter;
use raftmq_state::lane::Share;

use super::{Filter, SELECTED_MESSAGES, Subscription, selected_at_a_time};

/// What becomes of a message when a consumer comes to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The application gets it.
    Delivered,
    /// The consumer passes it, and no member that shares its offsets subscribes to it.
    Unwanted,
    /// The consumer passes it, although such a member subscribes to it.
    Skipped,
    /// The consumer of a lane passes it, and the base subscribes to it.
    LeftToBase,
    /// It belongs to a lane of the consumer's group, or to the base of its lane.
    Foreign,
}

/// Who compares the tags themselves. Different tags can have one hash.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TagCheck {
    /// The client drops the messages whose tag is not in its own filter.
    #[default]
    ByClient,
    /// The application gets whatever is sent.
    ByBroker,
}

/// The filters that differ from the consumer's own; see [`super::Subscriptions`].
#[derive(Debug)]
pub(super) struct Disagreement {
    pub own: Arc<Subscription>,
    pub extra: Option<Filter>,
    pub others: Vec<Filter>,
}

/// The base of the consumer's lane.
#[derive(Debug)]
pub(crate) struct Base {
    pub group: String,
    pub filters: Vec<Filter>,
}

/// The filters by which the messages of one request are judged. The default delivers everything.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    own: Filter,
    tag_check: TagCheck,
    hashes: TagFilter,
    disagreement: Option<Arc<Disagreement>>,
    base: Option<Arc<Base>>,
    is_doubtful: bool,
    is_stopping: bool,
    share: Option<Share>,
}

impl Selection {
    pub fn new(own: Filter, tag_check: TagCheck) -> Self {
        Self {
            hashes: own.tags.clone(),
            own,
            tag_check,
            ..Self::default()
        }
    }

    pub(super) fn with(mut self, disagreement: Disagreement) -> Self {
        self.disagreement = Some(Arc::new(disagreement));
        self.with_all_hashes()
    }

    pub(crate) fn with_base(mut self, base: Base) -> Self {
        self.base = Some(Arc::new(base));
        match self.is_doubtful {
            true => self,
            false => self.with_all_hashes(),
        }
    }

    fn with_all_hashes(mut self) -> Self {
        let each: Option<Vec<&[i64]>> = self.filters().map(|one| one.tags.as_deref()).collect();
        self.hashes = each.map(|each| {
            let mut codes = each.concat();
            codes.sort_unstable();
            codes.dedup();
            codes.into()
        });
        self
    }

    /// Marks the consumer's filter as possibly outdated. The consumer must then pass no message.
    #[must_use]
    pub fn in_doubt(mut self) -> Self {
        self.is_doubtful = !self.own.is_all();
        self.hashes = None;
        self
    }

    pub fn is_doubtful(&self) -> bool {
        self.is_doubtful
    }

    pub(crate) fn stopping(mut self) -> Self {
        self.is_stopping = true;
        self
    }

    /// Whether the consumer stops before a message that it would otherwise pass although it is owed.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    pub(crate) fn is_all(&self) -> bool {
        self.own.is_all()
    }

    /// Returns the group that gets the messages which are [`Verdict::LeftToBase`], if there can be any.
    pub(crate) fn base(&self) -> Option<&str> {
        Some(&self.base.as_ref()?.group)
    }

    /// Returns the selection for what a group has just read of a topic. A lane may have opened or closed during the read.
    pub fn after_read(&self, node: &Node, group: &str, topic: &str) -> Cow<'_, Self> {
        match node.machine.state().share(group, topic) {
            None => Cow::Borrowed(self),
            share => Cow::Owned(Self {
                share,
                ..self.clone()
            }),
        }
    }

    /// Judges a message by its physical offset and its encoded properties.
    pub fn judge(&self, address: u64, properties: &str) -> Verdict {
        if (self.share.as_ref()).is_some_and(|share| !share.has(address, properties)) {
            return Verdict::Foreign;
        }
        let is_dropped = || self.tag_check == TagCheck::ByClient && !self.own.has_tag(properties);
        if self.own.selects(properties) || self.is_extra(properties) && !is_dropped() {
            return Verdict::Delivered;
        }
        let mut of_base = self.base.iter().flat_map(|base| &base.filters);
        if of_base.any(|filter| filter.selects(properties)) {
            return Verdict::LeftToBase;
        }
        let mut others = self.disagreement.iter().flat_map(|all| &all.others);
        match others.any(|other| other.selects(properties)) {
            true => Verdict::Skipped,
            false => Verdict::Unwanted,
        }
    }

    /// Whether a message of the group is sent whatever its verdict is. The client may have a filter that it has not announced yet.
    pub fn is_extra(&self, properties: &str) -> bool {
        let mut extra = self.disagreement.iter().flat_map(|all| &all.extra);
        extra.any(|extra| extra.selects(properties))
    }

    /// Returns the tag hashes of all messages that are not [`Verdict::Unwanted`].
    pub fn hashes(&self) -> TagFilter {
        self.hashes.clone()
    }

    /// Whether the messages that have those hashes must be judged one by one.
    pub fn needs_messages(&self) -> bool {
        self.own.selector.is_some()
            || self.own.names.is_some() && self.tag_check == TagCheck::ByBroker
            || self.disagreement.is_some()
            || self.base.is_some()
            || self.is_doubtful
            || self.share.is_some()
    }

    /// Returns how many messages to read and judge before yielding, for a consumer that asks for `wanted`.
    pub fn at_a_time(&self, wanted: usize) -> usize {
        let selectors = self.filters().filter_map(|one| one.selector.as_ref());
        match selectors.map(|one| one.text_bytes()).sum() {
            // Most messages are not a lane's, and a pop takes a log entry for each step.
            0 if self.share.as_ref().is_some_and(Share::is_of_lane) => {
                wanted.max(SELECTED_MESSAGES)
            }
            0 => wanted,
            bytes => selected_at_a_time(bytes),
        }
    }

    /// Returns the subscription under which skipped messages are recorded, if there can be any.
    pub(crate) fn skipping(&self) -> Option<&Arc<Subscription>> {
        self.disagreement.as_ref().map(|all| &all.own)
    }

    /// Returns the memory to charge while a call holds this. Unit: bytes.
    pub fn charged_bytes(&self) -> usize {
        self.filters().map(Filter::charged_bytes).sum()
    }

    /// Whether both are sure to give the same verdicts.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        let shape = |one: &Self| {
            let has_extra = one.disagreement.as_ref().map(|all| all.extra.is_some());
            (one.tag_check, has_extra, one.filters().count())
        };
        let mut pairs = self.filters().zip(other.filters());
        shape(self) == shape(other) && pairs.all(|(one, other)| one.is_like(other))
    }

    fn filters(&self) -> impl Iterator<Item = &Filter> {
        let all = self.disagreement.iter();
        std::iter::once(&self.own)
            .chain(all.flat_map(|all| all.extra.iter().chain(&all.others)))
            .chain(self.base.iter().flat_map(|base| &base.filters))
    }
}

#[cfg(test)]
mod tests {
    use raftmq_filter::Selector;

    use super::*;

    /// A text with `=` is a selector.
    fn filter(text: &str) -> Filter {
        match text.contains('=') {
            true => Filter::of_selector(Arc::new(Selector::parse(text).unwrap())),
            false => Subscription::of_expression(None, text)
                .tags
                .clone()
                .unwrap(),
        }
    }

    fn selection(own: &str, extra: Option<&str>, others: &[&str], check: TagCheck) -> Selection {
        Selection::new(filter(own), check).with(Disagreement {
            own: Subscription::of_expression(None, own),
            extra: extra.map(filter),
            others: others.iter().copied().map(filter).collect(),
        })
    }

    /// Returns the first letter of the verdict for each tag.
    fn verdicts(selection: &Selection, tags: &[&str]) -> String {
        let verdict = |tag| format!("{:?}", selection.judge(0, &format!("TAGS\u{1}{tag}\u{2}")));
        tags.iter().map(|tag| verdict(tag).remove(0)).collect()
    }

    #[test]
    fn a_tag_that_the_client_drops_is_skipped_although_it_is_sent() {
        let old = selection("A", Some("A || B"), &["A || B", "C"], TagCheck::ByClient);
        assert_eq!(verdicts(&old, &["A", "B", "C", "D"]), "DSSU");
        assert!(old.is_extra("TAGS\u{1}B\u{2}") && !old.is_extra("TAGS\u{1}C\u{2}"));
        assert_eq!(old.hashes(), Some(Arc::from([65, 66, 67])));
    }

    #[test]
    fn a_client_that_compares_no_tags_gets_the_extra_messages() {
        let by_selector = selection("TAGS = 'A'", Some("B"), &["B", "C"], TagCheck::ByClient);
        assert_eq!(verdicts(&by_selector, &["A", "B", "C", "D"]), "DDSU");
        assert_eq!(by_selector.hashes(), None);
        let by_broker = selection("A", Some("B"), &["B", "*"], TagCheck::ByBroker);
        assert_eq!(verdicts(&by_broker, &["A", "B", "C"]), "DDS");
    }

    #[test]
    fn a_tag_with_the_hash_of_a_wanted_one_is_another_tag() {
        let selection = selection("Aa", None, &["BB"], TagCheck::ByClient);
        assert_eq!(verdicts(&selection, &["Aa", "BB", "C#"]), "DSU");
    }

    #[test]
    fn one_tag_filter_is_left_to_the_consume_queue_and_the_client() {
        let of = |text, check| Selection::new(filter(text), check);
        assert!(!of("A", TagCheck::ByClient).needs_messages());
        assert!(of("A", TagCheck::ByBroker).needs_messages());
        assert!(!of("*", TagCheck::ByBroker).in_doubt().needs_messages());
        let doubtful = of("A", TagCheck::ByClient).in_doubt();
        assert!(doubtful.needs_messages() && doubtful.hashes().is_none());
    }
}

//! Relates the filter that a pop or a pull carries to those that the members of its group have announced.
//!
//! The request keeps its filter. It may wait for a minute, however, and must not pass messages for a consumer that has
//! changed its filter meanwhile. While no filters differ and none changes, this takes no lock.

use std::sync::Arc;

use raftmq_groups::{
    clients::{filters::Asker, session::Sessions},
    filter::{Subscription, Subscriptions},
};

/// A request with a filter that leaves messages out.
#[derive(Debug)]
pub(crate) struct Carried<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    pub kind: Option<&'a str>,
    pub text: &'a str,
    pub asker: Asker<'a>,
    /// Whether the request moves the group's offset, if the asker is not known as a member. After a reconnect, pulls
    /// come before the heartbeat.
    pub(crate) shares_offsets: bool,
    /// [`Sessions::filter_changes`] when the request came.
    pub began: u64,
    /// What the broker that the consumer is connected to knows; see [`Subscriptions`].
    pub extra: Option<Arc<Subscription>>,
    pub others: Vec<Arc<Subscription>>,
}

/// What bears on a request at one moment.
#[derive(Debug, PartialEq)]
pub(crate) enum Bearing {
    /// Only the filter that it carries.
    Carried,
    Subscriptions(Subscriptions),
    /// Its filter no longer holds, so it must end without passing a message.
    Outdated,
}

impl Carried<'_> {
    pub(crate) fn bearing(&self, sessions: &Sessions) -> Bearing {
        let is_alone = self.extra.is_none() && self.others.is_empty();
        // The consumer of a forwarded request may be unknown here, so its filter may be the only one that differs.
        let is_direct = !matches!(self.asker, Asker::Unknown);
        let is_quiet = !sessions.has_unsettled_filters() && sessions.filter_changes() == self.began;
        if is_alone && is_direct && is_quiet {
            return Bearing::Carried;
        }
        let known = sessions.subscribers(self.group, self.topic, self.asker);
        let others = match known.is_clustering.unwrap_or(self.shares_offsets) {
            true => &known.clustering[..],
            false => &[],
        };
        let announced = known.own.filter(|own| own.since_change > self.began);
        let announced = announced.map(|own| own.subscription);
        if is_alone && others.iter().chain(&announced).all(|one| self.is(one)) {
            return Bearing::Carried;
        }
        let own = Subscription::of_expression(self.kind, self.text);
        if announced.is_some_and(|new| new != own && Some(&new) != self.extra.as_ref()) {
            return Bearing::Outdated;
        }
        let all = Subscriptions::new(own, self.extra.as_ref(), others.iter().chain(&self.others));
        match all.agree() {
            true => Bearing::Carried,
            false => Bearing::Subscriptions(all),
        }
    }

    fn is(&self, subscription: &Subscription) -> bool {
        subscription.data().sub_string == self.text
            && (subscription.key().0 == "SQL92") == (self.kind == Some("SQL92"))
    }
}

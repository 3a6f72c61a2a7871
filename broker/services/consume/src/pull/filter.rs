//! Finds the filters of a pull, and tells whether they still hold when it has read.
//!
//! Most pulls carry no filter, only the version of their consumer's subscription.
//!
//! 1. A pull gets what its own connection subscribes to. In a clustering group it also gets what the newest subscription
//!    selects, as at RocketMQ. A connection without a heartbeat has only the newest one, or the one in the log. That is a
//!    guess, so it is refused until its heartbeat if any connected member has another filter.
//! 2. If those filters have changed by the end of the read, the pull is answered empty, at the offset at which it began.
//!    Reading again would not help: clients compare an answer with the tags that they had when they asked. For the same
//!    reason, a pull that the heartbeat with a new filter has overtaken is answered empty at once.
//! 3. A doubtful filter passes over nothing. The pull gets the messages before the first one that the filter rejects,
//!    and is refused there until the heartbeat. Java consumers raise their version at each rebalance and may leave the
//!    heartbeat out, so refusing every such pull would stall consumers whose filter is the same.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use raftmq_groups::{
    clients::{
        filters::{Asker, Subscribers},
        subscriptions,
    },
    filter::{Filter, Selection, Subscription, Subscriptions, TagCheck},
};
use raftmq_node::{
    context::Context,
    error::{Cause, Error},
};
use raftmq_remoting::{body::SubscriptionData, name};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{FilterSource, Pull, PullParts};
use crate::carried::{Bearing, Carried};

/// How long a pull waits for the heartbeat that brings its subscription, and how often it looks. Java consumers
/// raise the version at each rebalance, and pull at once. A refusal makes them pause for 3 s.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(1);
const HEARTBEAT_POLL: Duration = Duration::from_millis(20);

/// The filters that a follower knows for a pull that it forwards. The leader may have no heartbeat of that consumer, or
/// of the other members.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ForwardedFilters {
    own: SubscriptionData,
    extra: Option<SubscriptionData>,
    others: Vec<SubscriptionData>,
    is_clustering: bool,
    /// Whether `own` is only the newest filter of the group, since the consumer has sent the follower no heartbeat.
    is_guess: bool,
}

/// Why the known filter may not be that of the consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Doubt {
    /// The pull names a version that is later than any known one.
    Version,
    /// The group broadcasts, so each member may have its own filter, and this one has not announced any.
    Member,
}

/// What is known for a pull that carries no filter.
struct Known {
    subscriptions: Subscriptions,
    doubt: Option<Doubt>,
    is_clustering: bool,
    /// Whether the log was asked. Its changes are not counted by the sessions.
    is_from_log: bool,
    /// Whether the pull was sent before its consumer changed the filter.
    is_late: bool,
    /// Whether the connection has not announced a filter of its own.
    is_guess: bool,
}

impl Known {
    /// A guess that is too narrow passes messages that the consumer wants. With one that is too wide, the client drops
    /// messages that nobody counts.
    fn may_serve(&self, members: &Subscribers) -> bool {
        !self.is_guess || !self.is_clustering || all_have(members, &self.subscriptions.own)
    }
}

#[derive(Debug)]
enum Source<'a> {
    /// The request carries a filter that selects everything.
    Everything,
    Carried(Carried<'a>),
    Heartbeats {
        version: i64,
        is_from_log: bool,
    },
}

/// The filters of one pull.
#[derive(Debug)]
pub(super) struct PullFilter<'a> {
    pub selection: Selection,
    /// Whether the pull must be answered empty at once.
    pub is_late: bool,
    /// Whether the connection has not announced a filter of its own.
    pub(crate) is_guess: bool,
    source: Source<'a>,
    asker: Asker<'a>,
    bearing: Bearing,
    /// The number of changes in the sessions at which `bearing` was last found to hold.
    checked: AtomicU64,
}

fn asker_of(context: &Context) -> Asker<'static> {
    let channel = context.channel.as_ref();
    channel.map_or(Asker::Unknown, |channel| Asker::Channel(channel.id()))
}

impl<'a> PullFilter<'a> {
    pub(super) async fn of(
        parts: &PullParts,
        pull: &Pull<'a>,
        context: &Context,
    ) -> Result<Self, Error> {
        let asker = asker_of(context);
        let forwarded = pull.forwarded_filters;
        let (kind, text) = match (forwarded, pull.filter) {
            (Some(ForwardedFilters { own, .. }), _) => {
                (Some(&*own.expression_type), &*own.sub_string)
            }
            (None, FilterSource::Expression { kind, text }) => (kind, text),
            (None, FilterSource::Untyped { text }) => (kind_of(parts, pull, asker, text)?, text),
            (None, FilterSource::Subscription { version }) => {
                return Self::of_heartbeats(parts, pull, asker, version).await;
            }
        };
        let began = parts.sessions.filter_changes();
        if forwarded.is_some_and(|all| all.is_guess && all.is_clustering) {
            let members = parts.sessions.subscribers(pull.group, pull.topic, asker);
            if !all_have(&members, &Subscription::of_expression(kind, text)) {
                return Err(no_subscription());
            }
        }
        let own = parts.filters.of_expression(pull.topic, kind, text)?;
        if own.is_all() {
            return Ok(Self::new(
                parts,
                own,
                Source::Everything,
                asker,
                Bearing::Carried,
                began,
            ));
        }
        let mut carried = Carried {
            group: pull.group,
            topic: pull.topic,
            kind,
            text,
            asker,
            shares_offsets: true,
            began,
            extra: None,
            others: Vec::new(),
        };
        if let Some(forwarded) = forwarded {
            carried.shares_offsets = forwarded.is_clustering;
            carried.extra = forwarded.extra.as_ref().map(Subscription::new);
            carried.others = forwarded.others.iter().map(Subscription::new).collect();
        }
        let bearing = carried.bearing(&parts.sessions);
        Ok(Self::new(
            parts,
            own,
            Source::Carried(carried),
            asker,
            bearing,
            began,
        ))
    }

    fn new(
        parts: &PullParts,
        own: Filter,
        source: Source<'a>,
        asker: Asker<'a>,
        bearing: Bearing,
        changes: u64,
    ) -> Self {
        Self {
            selection: match &bearing {
                Bearing::Subscriptions(all) => {
                    parts.filters.selection(own, all, TagCheck::ByClient)
                }
                Bearing::Carried | Bearing::Outdated => Selection::new(own, TagCheck::ByClient),
            },
            is_late: bearing == Bearing::Outdated,
            is_guess: false,
            source,
            asker,
            bearing,
            checked: AtomicU64::new(changes),
        }
    }

    /// Never guesses: some clients hand over whatever they get, and a wrong filter skips messages.
    async fn of_heartbeats(
        parts: &PullParts,
        pull: &Pull<'a>,
        asker: Asker<'a>,
        version: i64,
    ) -> Result<Self, Error> {
        let sessions = &parts.sessions;
        let look = || {
            Some((
                sessions.filter_changes(),
                known(parts, pull, asker, version)?,
            ))
        };
        let Some((changes, known)) = await_heartbeat(pull, look).await else {
            let text = match sessions.has_consumers(pull.group) {
                true => "the consumer's subscription not exist",
                false => "the consumer's group info not exist",
            };
            return Err(Error::new(Cause::SubscriptionNotFound, text));
        };
        let own = parts.filters.of_subscription(&known.subscriptions.own)?;
        let source = Source::Heartbeats {
            version,
            is_from_log: known.is_from_log && !own.is_all(),
        };
        let bearing = Bearing::Subscriptions(known.subscriptions);
        let mut filter = Self::new(parts, own, source, asker, bearing, changes);
        filter.is_guess = known.is_guess;
        if known.doubt.is_some() {
            filter.selection = filter.selection.in_doubt();
        }
        if let Asker::Channel(channel) = asker {
            // Only once, so that a client that always names the same version is served.
            let queue = (pull.group, pull.topic, pull.queue_id);
            filter.is_late = known.is_late && sessions.note_late_pull(queue, channel);
        }
        Ok(filter)
    }

    /// Whether other filters bear on the pull than when it came.
    pub(super) fn has_changed(&self, parts: &PullParts, pull: &Pull<'_>) -> bool {
        let changes = parts.sessions.filter_changes();
        let is_checked = self.checked.load(Ordering::Relaxed) == changes;
        let now = match &self.source {
            Source::Everything => return false,
            Source::Carried(_)
            | Source::Heartbeats {
                is_from_log: false, ..
            } if is_checked => return false,
            Source::Carried(carried) => carried.bearing(&parts.sessions),
            Source::Heartbeats { version, .. } => known(parts, pull, self.asker, *version)
                // The pull may have been sent with another filter than the one that was guessed and has now come.
                .filter(|now| now.is_guess == self.is_guess)
                .map_or(Bearing::Outdated, |now| {
                    Bearing::Subscriptions(now.subscriptions)
                }),
        };
        if now == self.bearing {
            self.checked.store(changes, Ordering::Relaxed);
        }
        now != self.bearing
    }

    /// Waits for the heartbeat that ends the doubt about the filter. The error refuses the pull.
    pub(super) async fn await_certainty(
        &self,
        parts: &PullParts,
        pull: &Pull<'_>,
    ) -> Result<(), Error> {
        let Source::Heartbeats { version, .. } = self.source else {
            return Ok(());
        };
        let doubt = || known(parts, pull, self.asker, version)?.doubt;
        await_heartbeat(pull, || doubt().is_none().then_some(())).await;
        match doubt() {
            None => Ok(()),
            Some(Doubt::Version) => {
                let text = "the consumer's subscription not latest";
                Err(Error::new(Cause::SubscriptionOutdated, text))
            }
            Some(Doubt::Member) => Err(no_subscription()),
        }
    }
}

impl ForwardedFilters {
    /// Returns `None` if this broker does not know the filter of the pull for certain.
    pub(super) fn of(parts: &PullParts, pull: &Pull<'_>, context: &Context) -> Option<Self> {
        let asker = asker_of(context);
        let (kind, text) = match pull.filter {
            FilterSource::Expression { kind, text } => (kind, text),
            FilterSource::Untyped { text } => (kind_of(parts, pull, asker, text).ok()?, text),
            FilterSource::Subscription { version } => {
                let known = known(parts, pull, asker, version).filter(|one| one.doubt.is_none())?;
                return Some(Self {
                    is_guess: known.is_guess,
                    ..Self::new(&known.subscriptions, known.is_clustering)
                });
            }
        };
        let members = parts.sessions.subscribers(pull.group, pull.topic, asker);
        let is_clustering = members.is_clustering.unwrap_or(true);
        let others = members.clustering.iter().filter(|_| is_clustering);
        let own = Subscription::of_expression(kind, text);
        Some(Self::new(
            &Subscriptions::new(own, None, others),
            is_clustering,
        ))
    }

    fn new(all: &Subscriptions, is_clustering: bool) -> Self {
        let data = |one: &Arc<Subscription>| one.data().clone();
        Self {
            own: data(&all.own),
            extra: all.extra.as_ref().map(data),
            others: all.others.iter().map(data).collect(),
            is_clustering,
            is_guess: false,
        }
    }

    /// Returns the one subscription that a leader of an earlier release is told.
    pub(super) fn newest(&self) -> &SubscriptionData {
        self.extra.as_ref().unwrap_or(&self.own)
    }
}

fn no_subscription() -> Error {
    let text = "the consumer's subscription not exist";
    Error::new(Cause::SubscriptionNotFound, text)
}

/// Whether no clustering member has another filter than this one.
fn all_have(members: &Subscribers, filter: &Arc<Subscription>) -> bool {
    members.clustering.iter().all(|one| one == filter)
}

/// Returns the first result of `look`, for as long as the pull may wait for a heartbeat.
async fn await_heartbeat<T>(pull: &Pull<'_>, look: impl Fn() -> Option<T>) -> Option<T> {
    let mut left = pull.wait.unwrap_or_default().min(HEARTBEAT_WAIT);
    loop {
        if let Some(found) = look() {
            return Some(found);
        }
        left = left.checked_sub(HEARTBEAT_POLL)?;
        sleep(HEARTBEAT_POLL).await;
    }
}

/// What the log says about a group and a topic.
struct Logged {
    subscription: Option<(i64, Arc<Subscription>)>,
    is_broadcasting: bool,
}

fn known(parts: &PullParts, pull: &Pull<'_>, asker: Asker<'_>, version: i64) -> Option<Known> {
    let Pull { group, topic, .. } = *pull;
    let logged = || {
        let state = parts.node.machine.state();
        let stored = subscriptions::stored(&state, group, topic);
        // A group gets all of its own retries, whatever version it names.
        let all = || (i64::MAX, Subscription::of_expression(None, "*"));
        Logged {
            subscription: match name::group_of_retry_topic(topic) == Some(group) {
                true => Some(all()),
                false => stored.map(|one| (one.sub_version, Subscription::new(&one))),
            },
            is_broadcasting: state.claims.is_broadcasting(group),
        }
    };
    let members = parts.sessions.subscribers(group, topic, asker);
    decide(&members, version, logged).filter(|known| known.may_serve(&members))
}

/// Applies rules 1 and 3 to a pull that names `version`. `logged` is called only if the sessions do not know it.
fn decide(members: &Subscribers, version: i64, logged: impl FnOnce() -> Logged) -> Option<Known> {
    let is_current = |(known, _): &&(i64, Arc<Subscription>)| *known >= version;
    let heard = members.newest.as_ref();
    let logged = heard.filter(is_current).is_none().then(logged);
    let stored = logged.as_ref().and_then(|log| log.subscription.as_ref());
    let current = heard.filter(is_current).or(stored.filter(is_current));
    let (_, newest) = current.or(heard).or(stored)?;
    let is_marked = logged.as_ref().is_some_and(|log| log.is_broadcasting);
    let is_clustering = members
        .is_clustering
        .unwrap_or(!members.group_broadcasts.unwrap_or(is_marked));
    let own = members.own.as_ref();
    Some(Known {
        subscriptions: Subscriptions::new(
            Arc::clone(own.map_or(newest, |own| &own.subscription)),
            Some(newest).filter(|_| is_clustering),
            members.clustering.iter().filter(|_| is_clustering),
        ),
        doubt: match own {
            _ if current.is_none() => Some(Doubt::Version),
            None if !is_clustering => Some(Doubt::Member),
            // A later version in the log may be that of this member, with another filter.
            Some(_) if !is_clustering && logged.is_some() => Some(Doubt::Version),
            _ => None,
        },
        is_clustering,
        is_from_log: logged.is_some(),
        is_late: own.is_some_and(|own| (1..own.since_version).contains(&version)),
        is_guess: own.is_none(),
    })
}

/// Read as a list of tags, a selector would skip all messages. So a subscription decides what could be both.
fn kind_of(
    parts: &PullParts,
    pull: &Pull<'_>,
    asker: Asker<'_>,
    text: &str,
) -> Result<Option<&'static str>, Error> {
    let as_selector = || parts.filters.of_expression(pull.topic, Some("SQL92"), text);
    if !text.contains([' ', '=', '<', '>']) || as_selector().is_err() {
        return Ok(None);
    }
    let known = known(parts, pull, asker, i64::MIN).map(|known| known.subscriptions);
    let mut all = (known.iter()).flat_map(|all| std::iter::once(&all.own).chain(&all.others));
    match all.find(|one| one.data().sub_string == text) {
        Some(same) => Ok((same.key().0 == "SQL92").then_some("SQL92")),
        None => Err(no_subscription()),
    }
}

#[cfg(test)]
mod tests {
    use raftmq_groups::clients::filters::OwnFilter;

    use super::*;

    fn tags(text: &str) -> Arc<Subscription> {
        Subscription::of_expression(None, text)
    }

    /// A member with the tag A since version 3, beside one with B in version 5.
    fn member(is_clustering: bool) -> Subscribers {
        Subscribers {
            is_clustering: Some(is_clustering),
            group_broadcasts: Some(!is_clustering),
            own: Some(OwnFilter {
                subscription: tags("A"),
                since_change: 0,
                since_version: 3,
            }),
            newest: Some((5, tags("B"))),
            clustering: [tags("A"), tags("B")].into(),
        }
    }

    /// The log has the tag C in version 7.
    fn decided(
        members: &Subscribers,
        version: i64,
        is_broadcasting: bool,
    ) -> (String, Option<Doubt>) {
        let logged = || Logged {
            subscription: Some((7, tags("C"))),
            is_broadcasting,
        };
        let Known {
            subscriptions: all,
            doubt,
            ..
        } = decide(members, version, logged).unwrap();
        let labels =
            |some: &[Arc<Subscription>]| String::from_iter(some.iter().map(|one| one.label()));
        let text = format!(
            "{}+{}/{}",
            all.own.label(),
            labels(all.extra.as_slice()),
            labels(&all.others)
        );
        (text, doubt)
    }

    #[test]
    fn only_a_clustering_member_depends_on_the_others() {
        assert_eq!(decided(&member(true), 3, false), ("A+B/B".to_owned(), None));
        assert_eq!(decided(&member(false), 3, true), ("A+/".to_owned(), None));
    }

    #[test]
    fn a_version_that_nobody_knows_is_doubtful() {
        assert_eq!(decided(&member(true), 7, false), ("A+C/B".to_owned(), None));
        assert_eq!(decided(&member(true), 8, false).1, Some(Doubt::Version));
        assert_eq!(decided(&member(false), 7, true).1, Some(Doubt::Version));
    }

    #[test]
    fn an_unknown_connection_is_doubtful_only_if_its_group_broadcasts() {
        let nobody = Subscribers::default();
        assert_eq!(decided(&nobody, 0, false), ("C+/".to_owned(), None));
        assert_eq!(decided(&nobody, 0, true).1, Some(Doubt::Member));
    }

    #[test]
    fn an_unknown_connection_is_served_only_if_no_member_has_another_filter() {
        let may_serve = |filters: &[&str]| {
            let members = Subscribers {
                clustering: filters.iter().map(|text| tags(text)).collect(),
                ..Subscribers::default()
            };
            let logged = || Logged {
                subscription: Some((7, tags("C"))),
                is_broadcasting: false,
            };
            decide(&members, 0, logged).unwrap().may_serve(&members)
        };
        assert!(may_serve(&[]) && may_serve(&["C"]));
        assert!(!may_serve(&["A"]) && !may_serve(&["A", "C"]));
    }

    #[test]
    fn a_pull_from_before_the_change_of_its_filter_is_late() {
        let is_late = |version| {
            decide(&member(true), version, || unreachable!())
                .unwrap()
                .is_late
        };
        assert_eq!([0, 2, 3].map(is_late), [false, true, false]);
    }
}

//! The changes that tools and the other services ask of the catalog. Names and values are checked before they get here.

use std::collections::BTreeSet;

use futures::future::{BoxFuture, join_all};
use raftmq_groups::modes::{MODES, ModeStore, mode_key};
use raftmq_host::process::random_number;
use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
};
use raftmq_remoting::{
    body::{
        CatalogAnswer, CatalogRequest, Presence, SubscriptionGroupConfig, TopicConfig, TopicPatch,
    },
    message::body_crc,
};
use raftmq_state::{Command, catalog::Kind};

use super::{
    CatalogService,
    change::OBJECTS_MAX,
    groups::{self, GroupRecord},
    lanes::rules,
    quotas,
    records::{self, DeletionOrder, Draft, Reach},
    resize::Routes,
    topics,
};

/// A request of RaftMQ's tools about the whole cluster.
#[derive(Debug)]
pub struct AskCatalog(pub(crate) CatalogRequest);

impl AskCatalog {
    pub fn new(request: CatalogRequest) -> Self {
        Self(request)
    }
}

impl Operation for AskCatalog {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [match &self.0 {
            CatalogRequest::Status => Permission::cluster(Action::Get),
            CatalogRequest::Resize { topic } => {
                Permission::topic(Action::Get, topic).or(&[Action::Create])
            }
            CatalogRequest::PutTopic(TopicPatch { topic, .. })
            | CatalogRequest::CancelResize { topic } => Permission::topic(Action::Create, topic),
            CatalogRequest::DeleteTopic { topic } => Permission::topic(Action::Delete, topic),
            CatalogRequest::DeleteGroup { group, .. } => Permission::group(Action::Delete, group),
            _ => Permission::cluster(Action::Update),
        }]
    }
}

impl CatalogService {
    pub(crate) async fn carry_out_request(
        &self,
        asked: &Authorized<'_, AskCatalog>,
        request: &CatalogRequest,
    ) -> Result<CatalogAnswer, Error> {
        let (mut answer, is_on) = (CatalogAnswer::default(), self.bypass().await.is_none());
        match request {
            CatalogRequest::Status => self.status(&mut answer).await?,
            CatalogRequest::Resize { topic } => answer.resizes.extend(self.resize_of(topic).await),
            CatalogRequest::Enable { is_dry_run, force } => {
                asked.require_super()?;
                answer.differences = self.enable(*is_dry_run, *force).await?;
            }
            _ if !is_on => {
                let text = format!(
                    "{} has no catalog; `raftmq cluster catalog enable` gives the cluster one",
                    self.name
                );
                return Err(Error::new(Cause::FeatureDisabled, text));
            }
            CatalogRequest::TakeOver { force } => {
                asked.require_super()?;
                self.take_over(*force).await?;
            }
            change => answer.missed = self.missed(self.change_all(change).await?.as_ref()),
        }
        answer.owner = records::owner(&self.node.machine.state()).map(|(_, owner)| owner.name);
        Ok(answer)
    }

    async fn change_all(
        &self,
        request: &CatalogRequest,
    ) -> Result<Option<BTreeSet<String>>, Error> {
        match request {
            CatalogRequest::PutTopic(patch) => {
                if patch.in_order
                    && patch.presence == Presence::Existing
                    && let Routes::Foreign(why) = self.routes(&patch.topic, 0).await
                {
                    let text = format!("topic {} cannot be resized in order: {why}", patch.topic);
                    return Err(Error::new(Cause::Conflict, text));
                }
                let timing = self.timing(&patch.topic).await;
                self.change(&|draft: &mut Draft<'_>| topics::patch(draft, patch, timing))
                    .await
            }
            CatalogRequest::CancelResize { topic } => {
                self.change(&|draft: &mut Draft<'_>| topics::cancel_resize(draft, topic))
                    .await
            }
            CatalogRequest::DeleteTopic { topic } => {
                self.delete(Kind::Topic, &[topic], Reach::Everywhere, false)
                    .await
            }
            CatalogRequest::DeleteGroup {
                group,
                clean_offset,
            } => {
                self.delete(Kind::Group, &[group], Reach::Everywhere, *clean_offset)
                    .await
            }
            CatalogRequest::SetQuota { key, value } => {
                quotas::check(&self.node, key, value)?;
                self.change(&|draft: &mut Draft<'_>| {
                    match value.is_empty() {
                        true => draft.remove(Kind::Quota, key),
                        false => draft.set_text(Kind::Quota, key, value.clone()),
                    }
                    Ok(())
                })
                .await
            }
            _ => Err(Error::new(
                Cause::FeatureDisabled,
                "this release does not know the request",
            )),
        }
    }

    /// The attributes of the configurations are changes. Returns whether it has waited for the name servers.
    pub(crate) async fn put_topics(&self, configs: &[TopicConfig]) -> Result<bool, Error> {
        let mut reached = None;
        for some in configs.chunks(OBJECTS_MAX) {
            let timings = join_all(some.iter().map(|one| self.timing(&one.topic_name))).await;
            reached = self
                .change(&|draft: &mut Draft<'_>| {
                    let mut all = some.iter().zip(&timings);
                    all.try_for_each(|(one, timing)| topics::put_here(draft, one, *timing))
                })
                .await?;
        }
        Ok(reached.is_some())
    }

    /// The attributes of the configurations are changes.
    pub(crate) async fn put_groups(
        &self,
        configs: &[SubscriptionGroupConfig],
    ) -> Result<(), Error> {
        for some in configs.chunks(OBJECTS_MAX) {
            self.change(&|draft: &mut Draft<'_>| {
                some.iter()
                    .try_for_each(|one| groups::edit(draft, |find| rules::put(find, one)))
            })
            .await?;
        }
        Ok(())
    }

    /// The group gets a record too, with whose deletion the mode goes.
    async fn set_mode(&self, (topic, group): (&str, &str), mode: &str) -> Result<(), Error> {
        let edit = |draft: &mut Draft<'_>| {
            groups::publish(draft, group);
            draft.set_text(Kind::Mode, &mode_key(topic, group), mode.to_owned());
            Ok(())
        };
        self.change(&edit).await?;
        // Deleting the group here has taken the mode along.
        let command = groups::mode_command(&self.node.machine.state(), &mode_key(topic, group));
        self.node.propose_all(Vec::from_iter(command)).await
    }

    /// Whether a group is in the catalog. One that a consumer has created is not.
    pub(crate) fn has_group(&self, group: &str) -> bool {
        let record = records::read::<GroupRecord>(&self.node.machine.state(), Kind::Group, group);
        record.is_some_and(|record| record.config.is_some())
    }

    /// Deletes topics or groups.
    pub(crate) async fn delete(
        &self,
        kind: Kind,
        names: &[&str],
        reach: Reach,
        clean_offset: bool,
    ) -> Result<Option<BTreeSet<String>>, Error> {
        let mut reached = None;
        // One at a time, because each has to be carried out before it counts as late.
        for name in names {
            if kind == Kind::Group {
                self.check_no_canary(name).await?;
            }
            let order = DeletionOrder {
                id: random_number().max(1),
                log: 0,
                by: body_crc(self.name.as_bytes()),
                time_ms: self.node.clock.now_ms(),
                clean_offset,
            };
            let delete = if kind == Kind::Topic {
                topics::delete
            } else {
                groups::delete
            };
            reached = self
                .change(&|draft: &mut Draft<'_>| {
                    if kind == Kind::Group {
                        rules::check_deletion(&|group| groups::find(draft, group), name)?;
                    }
                    delete(draft, name, order, reach);
                    Ok(())
                })
                .await?;
            let Some(reached) = &reached else { continue };
            let is_done = |name: &str, given: &DeletionOrder| {
                given.id == order.id && (name == self.name || reached.contains(name))
            };
            // Without its order, a name that returns to an old copy of its data keeps what that has. If this fails, it does not.
            let _ = self
                .change(&|draft: &mut Draft<'_>| {
                    match kind {
                        Kind::Topic => topics::drop_orders(draft, name, is_done),
                        _ => groups::drop_orders(draft, name, is_done),
                    }
                    Ok(())
                })
                .await;
        }
        Ok(reached)
    }
}

impl ModeStore for CatalogService {
    fn put_mode<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
        mode: String,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let Some(_bypass) = self.bypass().await else {
                return self.set_mode((topic, group), &mode).await;
            };
            let command = Command::PutKv {
                namespace: MODES.to_owned(),
                key: mode_key(topic, group),
                value: mode,
            };
            self.node.propose(command).await.map(drop)
        })
    }
}

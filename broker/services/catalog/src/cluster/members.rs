//! How a broker name founds a catalog, joins one, takes it over, and is taken out of it.

use std::collections::BTreeSet;

use raftmq_groups::{modes::MODES, offsets::ForgetName};
use raftmq_host::process::random_number;
use raftmq_node::{
    access::Authorized,
    error::{Cause, Error},
    local::startup::Stage,
    names::registry::exchange::{Exchange, Standing},
};
use raftmq_remoting::name::is_system_group;
use raftmq_replica::raft::are_related;
use raftmq_state::{
    Command, State,
    catalog::{CatalogChange, Intent, Kind, Record, Version},
};

use super::{
    CatalogService,
    change::OBJECTS_MAX,
    groups,
    records::{self, Draft, Member, Owner},
    topics::{self, is_shared_topic},
    users,
};

/// Bits of a lineage that tell catalogs of the same millisecond apart.
const LINEAGE_RANDOM_BITS: u32 = 20;

pub(super) fn no_name_server() -> Error {
    Error::new(Cause::Consensus, "no name server answers")
}

impl CatalogService {
    fn as_member(&self, state: &State) -> Member {
        Member {
            cluster: self.node.config().cluster_name.clone(),
            formation: records::formation(state).to_owned(),
            is_draining: state.drain().is_some(),
        }
    }

    /// Whether this log came from that of a member, and runs under another broker name or in another cluster.
    pub(super) fn is_copy(&self, state: &State) -> bool {
        let (members, own) = (records::members(state), self.as_member(state));
        let is_own =
            |member: &Member| member.cluster == own.cluster || member.formation == own.formation;
        let is_original = |member: &Member| are_related(&member.formation, &own.formation);
        !members.get(&self.name).is_some_and(is_own) && members.values().any(is_original)
    }

    /// Drops the catalog that a copy has brought along. Its topics, groups and users stay, and are published anew.
    pub(super) async fn leave_original(&self) -> Result<(), Error> {
        if !self.known().is_checked && self.is_copy(&self.node.machine.state()) {
            tracing::info!(
                "this log is a copy under another name, and leaves the catalog of its original"
            );
            self.node
                .propose(Command::Catalog(CatalogChange::Clear))
                .await?;
        }
        self.known().is_checked = true;
        Ok(())
    }

    /// Takes the catalog of the other names. If they have none, a name that is alone founds one.
    pub(super) async fn find_catalog(&self) -> Result<(), Error> {
        let standings = self.pull_all().await.ok_or_else(no_name_server)?;
        if self.is_on() {
            return Ok(());
        }
        self.node.startup.reach(Stage::Informed);
        let is_old = |standing: &Result<Standing, Error>| {
            matches!(standing, Ok(Standing::Off | Standing::Unable))
        };
        if self.node.machine.state().catalog.intent() == Intent::Follow
            && standings.values().any(is_old)
        {
            tracing::info!(
                "the other broker names have no catalog; `raftmq cluster catalog enable` gives them one"
            );
            return self.intend(Intent::None).await;
        }
        for (name, standing) in standings {
            standing.map_err(|error| {
                Error::new(
                    error.cause,
                    format!("{name} may have a catalog, but {error}"),
                )
            })?;
        }
        self.found().await
    }

    /// If two are founded at once, all records of the older count first, so no name loses one to a newcomer.
    pub(super) async fn found(&self) -> Result<(), Error> {
        let random = random_number() >> (u64::BITS - LINEAGE_RANDOM_BITS);
        let lineage = !(self.node.clock.now_ms() << LINEAGE_RANDOM_BITS | random);
        self.set_owner(&self.name, Version::from([lineage, 1, 0]))
            .await
    }

    /// Makes a broker name the owner of the catalog.
    async fn set_owner(&self, name: &str, version: Version) -> Result<(), Error> {
        let formation = {
            let state = self.node.machine.state();
            let other = records::members(&state)
                .remove(name)
                .filter(|_| name != self.name);
            other.unwrap_or_else(|| self.as_member(&state)).formation
        };
        let owner = Owner {
            name: name.to_owned(),
            formation,
        };
        let record = Record::new(Kind::Owner, "", version, records::text(&owner));
        self.merge(vec![record.clone()]).await?;
        tracing::info!(
            owner = name,
            epoch = version.epoch,
            "the catalog has a new owner"
        );
        self.push(vec![record]).await;
        Ok(())
    }

    fn next_epoch(&self) -> Version {
        let version = self.node.machine.state().catalog.version(Kind::Owner, "");
        Version::from([version.lineage, version.epoch + 1, 0])
    }

    /// Merges from all names in service, and fails if one is silent: it may have the newest change.
    async fn hear_all(&self) -> Result<(), Error> {
        let heard = self.pull_all().await.unwrap_or_default();
        let (members, forgotten) = (
            records::members(&self.node.machine.state()),
            self.known().forgotten.clone(),
        );
        let is_needed = |(name, member): &(&String, &Member)| {
            let is_heard = **name == self.name || heard.get(*name).is_some_and(Result::is_ok);
            !is_heard && !member.is_draining && !forgotten.contains(*name)
        };
        let silent = Vec::from_iter(members.iter().filter(is_needed).map(|(name, _)| &**name));
        if silent.is_empty() {
            return Ok(());
        }
        let text = format!(
            "{} cannot take over the catalog before it has heard {}, which may have newer changes; `raftmq cluster forget` \
             gives up a name that is gone for good, and `raftmq cluster catalog move --force` does not wait",
            self.name,
            silent.join(", ")
        );
        Err(Error::new(Cause::Conflict, text))
    }

    pub(super) async fn take_over(&self, force: bool) -> Result<(), Error> {
        let heard = self.hear_all().await;
        if !force {
            heard?;
        }
        match self.is_owner() {
            true => Ok(()),
            false => self.set_owner(&self.name, self.next_epoch()).await,
        }
    }

    /// Fails if this process has taken a record from another log of its name before.
    fn check_claim(&self, kind: Kind) -> Result<(), Error> {
        if self.known().claimed.contains(&kind) {
            let text = "another group uses the catalog under this broker name; stop one of them, and restart the other";
            return Err(Error::new(Cause::Conflict, text));
        }
        Ok(())
    }

    /// Keeps what the catalog says of this name true.
    pub(super) async fn keep_membership(&self) -> Result<(), Error> {
        if self.is_owner_with_other_log() {
            self.check_claim(Kind::Owner)?;
            self.hear_all().await?;
            if self.is_owner_with_other_log() {
                self.set_owner(&self.name, self.next_epoch()).await?;
                self.known().claimed.insert(Kind::Owner);
            }
        }
        let (own, mut members, intent) = {
            let state = self.node.machine.state();
            (
                self.as_member(&state),
                records::members(&state),
                state.catalog.intent(),
            )
        };
        let recorded = members.remove(&self.name);
        if recorded.as_ref() != Some(&own) {
            let is_other_log = recorded
                .as_ref()
                .is_some_and(|one| one.formation != own.formation);
            if is_other_log {
                self.check_claim(Kind::Member)?;
            }
            if recorded.is_none() || is_other_log {
                let is_copy = members
                    .values()
                    .any(|one| are_related(&one.formation, &own.formation));
                self.bring_in(is_copy).await?;
            }
            self.publish(&|draft: &mut Draft<'_>| {
                draft.set(Kind::Member, &self.name, &own);
                Ok(())
            })
            .await?;
            self.known()
                .claimed
                .extend(is_other_log.then_some(Kind::Member));
        }
        if intent != Intent::None {
            self.intend(Intent::None).await?;
        }
        if own.is_draining && self.is_owner() {
            for (name, _) in members.iter().filter(|(_, member)| !member.is_draining) {
                let answer = self.ask(name, Exchange::default()).await;
                if answer.is_ok_and(|answer| answer.standing == Standing::On) {
                    return self.set_owner(name, self.next_epoch()).await;
                }
            }
        }
        Ok(())
    }

    /// Publishes what this name has from before it joined. What a restore has brought back stays here, unless it is a topic.
    async fn bring_in(&self, is_copy: bool) -> Result<(), Error> {
        drop(self.bypass.write().await);
        self.reach_owner().await?;
        let (is_first, intent) = {
            let state = self.node.machine.state();
            (
                !records::has_ever_joined(&state, &self.name),
                state.catalog.intent(),
            )
        };
        self.publish_topics(None, is_first && !is_copy).await?;
        if intent != Intent::Join && self.node.was_restored() {
            return Ok(());
        }
        self.publish_users().await?;
        let (groups, modes) = {
            let state = self.node.machine.state();
            let groups = state.groups.iter().map(|group| group.group_name.clone());
            let is_new = |group: &String| {
                !is_system_group(group) && state.catalog.get(Kind::Group, group).is_none()
            };
            let modes = state.key_values.iter(MODES).map(|(key, _)| key.to_owned());
            (Vec::from_iter(groups.filter(is_new)), Vec::from_iter(modes))
        };
        self.publish_each(&groups, &groups::publish).await?;
        self.publish_each(&modes, &|draft, key| {
            if let (None, Some(mode)) = (
                draft.state.catalog.get(Kind::Mode, key),
                draft.state.key_values.get(MODES, key),
            ) {
                draft.set_text(Kind::Mode, key, mode.to_owned());
            }
        })
        .await
    }

    /// Publishes those of these topics, or of all, that the catalog does not know to be here.
    pub(super) async fn publish_topics(
        &self,
        only: Option<BTreeSet<String>>,
        has_keys: bool,
    ) -> Result<(), Error> {
        let own_topics = self.tables.own_topics();
        let all = only.unwrap_or_else(|| {
            let state = self.node.machine.state();
            state
                .topics
                .iter()
                .map(|topic| topic.config.topic_name.clone())
                .collect()
        });
        let shared = all
            .into_iter()
            .filter(|topic| is_shared_topic(topic) && !own_topics.contains(topic));
        let publish = |draft: &mut Draft<'_>, topic: &str| topics::publish(draft, topic, has_keys);
        self.publish_each(&Vec::from_iter(shared), &publish).await
    }

    pub(super) async fn publish_users(&self) -> Result<(), Error> {
        let table = self.node.machine.state().users.clone();
        let names = Vec::from_iter(table.iter().map(|(name, _)| (**name).to_owned()));
        self.publish_each(&names, &users::publish).await
    }

    /// Makes an edit for each of many objects. The owner is asked only about those that need it.
    async fn publish_each(
        &self,
        names: &[String],
        edit: &(dyn Fn(&mut Draft<'_>, &str) + Sync),
    ) -> Result<(), Error> {
        for some in names.chunks(OBJECTS_MAX) {
            let edit_all = |draft: &mut Draft<'_>| {
                for name in some {
                    edit(draft, name);
                }
                Ok(())
            };
            if !self.draft(&edit_all)?.0.is_empty() {
                self.publish(&edit_all).await?;
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Takes a name that is gone for good out of the catalog and its layouts. Returns whether it was a member.
    pub async fn forget_name(&self, asked: &Authorized<'_, ForgetName<'_>>) -> Result<bool, Error> {
        let name = asked.0;
        if self.bypass().await.is_some() || name == self.name {
            return Ok(false);
        }
        self.known().forgotten.insert(name.to_owned());
        if self.reach_owner().await.is_err() {
            self.pull_all().await;
            let owner = records::owner(&self.node.machine.state()).map(|(_, owner)| owner.name);
            if owner
                .is_some_and(|owner| owner == self.name || self.known().forgotten.contains(&owner))
            {
                self.take_over(false).await?;
            }
        }
        let was_member = records::members(&self.node.machine.state()).contains_key(name);
        // The member goes after its topics: it is reported as absent until then, so an interrupted call is repeated.
        self.forget_places(name).await?;
        self.publish(&|draft: &mut Draft<'_>| {
            if draft.members().contains_key(name) {
                draft.remove(Kind::Member, name);
            }
            Ok(())
        })
        .await?;
        // Topics that were created meanwhile.
        self.forget_places(name).await?;
        self.known().forgotten.remove(name);
        Ok(was_member)
    }

    async fn forget_places(&self, name: &str) -> Result<(), Error> {
        let all = Vec::from_iter(
            self.node
                .machine
                .state()
                .catalog
                .all(Kind::Topic)
                .map(|one| one.name.clone()),
        );
        self.publish_each(&all, &|draft, topic| topics::forget(draft, topic, name))
            .await
    }
}

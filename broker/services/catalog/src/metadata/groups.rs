//! Creates, changes and reads consumer groups.

use std::sync::Arc;

use futures::future::try_join_all;
use raftmq_node::{
    access::{Action, Authorized, Operation, Permission},
    error::{Cause, Error},
};
use raftmq_remoting::{body::SubscriptionGroupConfig, name};
use raftmq_state::{
    Command,
    lane::settings::{self, LaneSettings, Phase},
    lite::GroupSettings,
    retention::{self, UNREAD},
};

use super::{
    MetadataService,
    attributes::{marked, marked_change},
    table::{Listing, Page, ROWS_AT_A_TIME, data_version, read_all},
};
use crate::cluster::{
    expiry::{EXPIRY, NEVER},
    lanes::rules::{self, Find},
};

/// The groups that RocketMQ always lists. Its dashboard fails if a broker name lists none.
const BUILT_IN_GROUPS: [&str; 8] = [
    "CID_ONS-HTTP-PROXY",
    "CID_ONSAPI_OWNER",
    "CID_ONSAPI_PERMISSION",
    "CID_ONSAPI_PULL",
    "CID_RMQ_SYS_TRANS",
    "FILTERSRV_CONSUMER",
    "SELF_TEST_C_GROUP",
    "TOOLS_CONSUMER",
];

/// Creates groups or changes their settings.
#[derive(Debug)]
pub struct PutGroups {
    /// An attribute is removed if its key begins with `-`, and set otherwise. Those that are not named stay.
    pub groups: Vec<SubscriptionGroupConfig>,
}

impl Operation for PutGroups {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        // A lane takes messages from its base, so opening or closing one needs the right to both groups.
        let groups = self.groups.iter().flat_map(|config| {
            let keys = config
                .attributes
                .keys()
                .map(|key| key.trim_start_matches(['+', '-']));
            let lanes = keys.filter_map(Phase::of_key).map(|(lane, _)| lane);
            std::iter::once(config.group_name.as_str()).chain(lanes)
        });
        groups.map(|group| Permission::group(Action::Create, group))
    }
}

/// Reads the settings of a group.
#[derive(Debug)]
pub struct GetGroup<'a> {
    pub group: &'a str,
    /// Whether a missing group that consumers could use counts as one with default settings.
    pub or_default: bool,
}

impl Operation for GetGroup<'_> {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::group(Action::Get, self.group)]
    }
}

/// Reads the settings of all groups, or of one page.
#[derive(Debug)]
pub struct ListGroups {
    pub page: Option<Page>,
}

impl Operation for ListGroups {
    fn permissions(&self) -> impl IntoIterator<Item = Permission<'_>> {
        [Permission::group(Action::List, "*")]
    }
}

impl MetadataService {
    /// Validates all groups before it changes the first.
    pub async fn put_groups(&self, request: Authorized<'_, PutGroups>) -> Result<(), Error> {
        let configs = request.into_inner().groups.into_iter().map(checked);
        let configs = configs.collect::<Result<Vec<_>, _>>()?;
        for config in &configs {
            for (lane, _) in rules::openings(config)? {
                self.catalog
                    .check_opening((&config.group_name, lane), false)
                    .await?;
            }
            for key in config.attributes.keys() {
                if let Some((lane, Phase::Open)) = key.strip_prefix('-').and_then(Phase::of_key) {
                    self.catalog.check_closing(lane).await?;
                }
            }
        }
        let Some(bypass) = self.catalog.bypass().await else {
            return self.catalog.put_groups(&configs).await;
        };
        let (of_lanes, others): (Vec<_>, Vec<_>) = configs
            .into_iter()
            .partition(|config| self.concerns_lanes(config));
        let change = |config| self.node.propose(Command::ChangeGroup { config });
        try_join_all(others.into_iter().map(change)).await?;
        drop(bypass);
        for config in &of_lanes {
            self.catalog
                .edit_groups(&|find: Find<'_>| rules::put(find, config))
                .await?;
        }
        Ok(())
    }

    /// Whether a request, whose attributes are changes, is about a lane or a base.
    fn concerns_lanes(&self, request: &SubscriptionGroupConfig) -> bool {
        let present = self.node.group(&request.group_name);
        present.is_some_and(|present| LaneSettings(&present).has_any())
            || (request.attributes.keys()).any(|key| {
                key.trim_start_matches(['+', '-'])
                    .starts_with(settings::PREFIX)
            })
    }

    pub fn get_group(
        &self,
        request: Authorized<'_, GetGroup<'_>>,
    ) -> Option<Arc<SubscriptionGroupConfig>> {
        let GetGroup { group, or_default } = request.into_inner();
        let config = self.node.machine.state().group(group).cloned();
        config.or_else(|| {
            let may_be_created = self.node.config().auto_create_group
                && name::check_group(group).is_ok()
                || name::is_system_group(group);
            (or_default && may_be_created).then(|| SubscriptionGroupConfig::new(group).into())
        })
    }

    /// Lists the built-in groups first, with default settings unless they have been changed.
    pub fn group_rows(
        &self,
        request: Authorized<'_, ListGroups>,
    ) -> Listing<SubscriptionGroupConfig> {
        let state = self.node.machine.state();
        let version = data_version(state.groups.version());
        let row = |group: &SubscriptionGroupConfig| (group.group_name.clone(), group.clone());
        let built_in = BUILT_IN_GROUPS.map(|name| match state.group(name) {
            Some(changed) => row(changed),
            None => row(&SubscriptionGroupConfig::new(name)),
        });
        let is_own = |name: &str| !BUILT_IN_GROUPS.contains(&name);
        let own = || {
            state
                .groups
                .iter()
                .filter(|group| is_own(&group.group_name))
        };
        let total = built_in.len() + own().count();
        let rows = request.into_inner().page.map(|page| {
            let page = page.range(&version);
            let first = built_in.iter().skip(page.start).cloned();
            let others = own().skip(page.start.saturating_sub(built_in.len()));
            Vec::from_iter(first.chain(others.map(row)).take(page.len()))
        });
        drop(state);
        let all = || {
            let stored = read_all(&self.node, move |state, last| {
                let groups = state.groups.after(last).take(ROWS_AT_A_TIME);
                groups.map(row).collect()
            });
            built_in
                .into_iter()
                .chain(stored.filter(move |(name, _)| is_own(name)))
        };
        Listing {
            version,
            total,
            rows: match rows {
                Some(rows) => Box::new(rows.into_iter()),
                None => Box::new(all()),
            },
        }
    }
}

/// Validates a configuration and turns its attributes into changes, as the command needs them.
fn checked(mut config: SubscriptionGroupConfig) -> Result<SubscriptionGroupConfig, Error> {
    name::check_group(&config.group_name)
        .map_err(|error| Error::new(Cause::InvalidArgument, error.to_string()))?;
    for (key, value) in &config.attributes {
        let key = key.trim_start_matches('+');
        if key == EXPIRY && value != NEVER {
            let text = format!(
                "value of {EXPIRY} must be {NEVER}; the key groupExpiry says which groups expire"
            );
            return Err(Error::new(Cause::InvalidArgument, text));
        }
        let of_retention = (key == UNREAD).then(|| retention::expected_instead(key, value));
        if of_retention.is_none() && key.starts_with("retention.") {
            let text = format!("{key} is no attribute of a group; it has {UNREAD}");
            return Err(Error::new(Cause::InvalidArgument, text));
        }
        if let Some(expected) =
            of_retention.unwrap_or_else(|| GroupSettings::expected_instead(key, value))
        {
            let text = format!("value of {key} must be {expected}, not '{value}'");
            return Err(Error::new(Cause::InvalidArgument, text));
        }
    }
    config.attributes = marked(config.attributes.into_iter().map(marked_change));
    Ok(config)
}

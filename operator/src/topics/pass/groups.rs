//! The parts of a pass that only consumer groups have. `plan::lanes` and `plan::expiry` decide.

use std::collections::BTreeMap;

use futures::future::join_all;

use super::{Pass, problem};
use crate::brokers::BrokerError;
use crate::plan::declared::Problem;
use crate::plan::expiry::exemption;
use crate::plan::lanes::{self, LanePlan, Record, Views};
use crate::topics::kinds::Declared;

impl<K: Declared> Pass<'_, K> {
    pub(super) fn lane_record(&self) -> Option<Record> {
        self.resource.status().and_then(Record::of)
    }

    /// Whether the resource declares a lane, or has yet to close one that it has declared.
    pub(super) fn has_lane(&self) -> bool {
        self.resource.lane().is_some() && self.refusal.is_none()
            || self.lane_record().is_some() && !self.is_foreign
    }

    /// Opens or closes the lane as specified. Returns the state after that.
    pub(super) async fn keep_lane(&self) -> LanePlan {
        let Some(wanted) = self.resource.lane() else {
            return self.withdraw_lane().await;
        };
        let (lane, generation) = ((self.name.as_str(), &wanted), self.generation());
        let known = self
            .resource
            .status()
            .and_then(|status| status.data_id.as_ref());
        let ids = known.zip(self.access.cluster.data_id.as_ref());
        let is_other = ids.is_some_and(|(known, present)| known != present);
        self.follow(|views| {
            let record = self.lane_record().map(|record| match is_other {
                true => record.in_other_data(generation, views),
                false => record,
            });
            let mut plan = lanes::declared(lane, generation, record, views);
            // An opening is recorded before the first call.
            plan.open.retain(|_| record == self.lane_record());
            plan
        })
        .await
    }

    /// Closes the lane of the resource, if it has one.
    pub(super) async fn withdraw_lane(&self) -> LanePlan {
        if !self.has_lane() {
            return LanePlan::default();
        }
        self.follow(|views| lanes::withdrawn(self.lane_record(), views))
            .await
    }

    /// Returns the problem of a deletion that has to wait for the end of a lane.
    pub(super) async fn lane_in_the_way(&self) -> Option<Problem> {
        if !K::HAS_LANES {
            return None;
        }
        lanes::holds_deletion(&self.name, &self.lane_views().await)
    }

    async fn lane_views(&self) -> Views {
        let asked = self.broker_names().iter().map(|broker_name| async move {
            let view = async { self.leader(broker_name)?.lane(&self.name).await };
            let view = view.await.map_err(|error| problem(broker_name, error));
            (broker_name.clone(), view)
        });
        join_all(asked).await.into_iter().collect()
    }

    /// Makes the calls of a plan, and plans again with their result.
    async fn follow(&self, plan: impl Fn(&Views) -> LanePlan) -> LanePlan {
        let first = plan(&self.lane_views().await);
        if first.open.is_empty() && first.close.is_empty() {
            return first;
        }
        let mut failures = BTreeMap::new();
        for broker_name in &first.close {
            let closed = async { self.leader(broker_name)?.close_lane(&self.name).await };
            match closed.await {
                Ok(()) => tracing::info!(lane = self.name, broker_name, "closed"),
                Err(error) => drop(failures.insert(broker_name, problem(broker_name, error))),
            }
        }
        for broker_name in &first.open {
            let wanted = self.resource.lane().unwrap_or_default();
            let opened = async {
                let leader = self.leader(broker_name)?;
                let force = self.lane_record().is_some_and(Record::may_force);
                leader.open_lane(&self.name, wanted, force).await
            };
            let failure = match opened.await {
                Ok(()) => {
                    tracing::info!(lane = self.name, broker_name, "opened");
                    continue;
                }
                Err(BrokerError::Refused { message, .. }) => lanes::refused(broker_name, &message),
                Err(error) => problem(broker_name, error),
            };
            failures.insert(broker_name, failure);
        }
        let mut after = plan(&self.lane_views().await);
        // The catalog may have brought the change to a broker name whose call has failed.
        for (broker_name, problem) in &mut after.problems {
            if let Some(failure) = failures.remove(broker_name) {
                *problem = failure;
            }
        }
        after
    }

    /// Keeps the group from expiring under those of these broker names that can let it expire. Returns whether all of them
    /// have the attribute now.
    pub(super) async fn exempt(&self, broker_names: &[String]) -> bool {
        let mut is_exempt = true;
        for broker_name in broker_names {
            let exempted = async {
                let leader = self.leader(broker_name)?;
                if !leader.lane(&self.name).await?.is_supported {
                    return Ok(false);
                }
                let put = leader.put_group(&self.name, exemption()).await;
                put.map(|()| true)
            };
            is_exempt &= exempted.await.unwrap_or_else(|error| {
                tracing::info!(what = self.what(), broker_name, %error, "not exempt from expiry yet");
                false
            });
        }
        is_exempt
    }
}

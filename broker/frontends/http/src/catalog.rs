//! The gRPC service `Catalog`: changes that one broker name makes for the whole cluster.

use raftmq_api::admin::{self, catalog_server::Catalog};
use raftmq_catalog::cluster::CatalogSummary;
use raftmq_node::names::layout::Absence;
use raftmq_remoting::{body::CatalogRequest, name};
use tonic::{Request, Response, Status};

use super::{
    Admin, AdminError,
    service::{finish, ops_for},
    topics::{check, remove_topic},
};

/// Serves `raftmq.admin.v1.Catalog`.
pub(super) struct CatalogCalls;

/// Returns the broker names that the deletion is for.
async fn delete(ops: &Admin, request: CatalogRequest) -> Result<Vec<String>, AdminError> {
    let members = ops.catalog().map(|catalog| catalog.members);
    match ops.ask_catalog(request).await? {
        Some(_) => Ok(members.unwrap_or_default()),
        None => Err(AdminError::Precondition(
            "this broker name has no catalog".to_owned(),
        )),
    }
}

#[tonic::async_trait]
impl Catalog for CatalogCalls {
    async fn delete_topic(
        &self,
        request: Request<admin::DeleteTopicRequest>,
    ) -> Result<Response<admin::CatalogDeletion>, Status> {
        let (ops, topic) = (ops_for(&request)?, request.into_inner().topic);
        check(name::check_topic(&topic))?;
        tracing::info!(topic, "delete topic in the catalog: asked");
        let deleted = async {
            if name::is_retry_topic(&topic) || name::is_dlq_topic(&topic) {
                return remove_topic(&ops, &topic).await.map(|()| Vec::new());
            }
            let request = CatalogRequest::DeleteTopic {
                topic: topic.clone(),
            };
            let names = delete(&ops, request).await?;
            ops.forget_route(&topic).await;
            Ok(names)
        };
        let broker_names = finish("delete topic in the catalog", deleted).await?;
        Ok(Response::new(admin::CatalogDeletion { broker_names }))
    }

    async fn delete_subscription_group(
        &self,
        request: Request<admin::DeleteSubscriptionGroupRequest>,
    ) -> Result<Response<admin::CatalogDeletion>, Status> {
        let (ops, group) = (ops_for(&request)?, request.into_inner().group);
        check(name::check_group(&group))?;
        tracing::info!(group, "delete subscription group in the catalog: asked");
        let request = CatalogRequest::DeleteGroup {
            group,
            clean_offset: true,
        };
        let deleted = delete(&ops, request);
        let broker_names = finish("delete subscription group in the catalog", deleted).await?;
        Ok(Response::new(admin::CatalogDeletion { broker_names }))
    }

    async fn forget_name(
        &self,
        request: Request<admin::ForgetNameRequest>,
    ) -> Result<Response<admin::ForgetNameResponse>, Status> {
        let (ops, asked) = (ops_for(&request)?, request.into_inner());
        if asked.broker_name.is_empty() {
            return Err(Status::invalid_argument("broker_name must not be empty"));
        }
        let forgotten = ops.forget_name(&asked.broker_name, asked.only_if_drained);
        finish("forget broker name", forgotten).await?;
        Ok(Response::new(admin::ForgetNameResponse {}))
    }
}

pub(super) fn status_message(summary: CatalogSummary) -> admin::CatalogStatus {
    let absent = summary.absent.into_iter().map(|(name, absence)| {
        let absence = match absence {
            Absence::Drained => admin::Absence::Drained,
            Absence::Outside => admin::Absence::Outside,
            _ => admin::Absence::Awaited,
        };
        (name, absence.into())
    });
    admin::CatalogStatus {
        has_joined: summary.has_joined,
        absent: absent.collect(),
        quotas: summary.quotas,
    }
}

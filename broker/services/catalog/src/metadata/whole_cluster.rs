//! Checks the requests that tools make for all broker names at once, as those for one name are checked.

use raftmq_node::{
    access::Authorized,
    autocreate::PERM_READ_WRITE,
    error::{Cause, Error},
};
use raftmq_remoting::{
    body::{CatalogAnswer, CatalogRequest, TopicConfig, TopicPatch},
    name,
};

use super::{
    MetadataService, deletion::refuse_system_group, system::refuse_system_topic, topics::checked,
};
use crate::cluster::{AskCatalog, is_shared_topic};

impl MetadataService {
    pub async fn ask_catalog(
        &self,
        asked: Authorized<'_, AskCatalog>,
    ) -> Result<CatalogAnswer, Error> {
        let mut request = asked.0.clone();
        match &mut request {
            CatalogRequest::PutTopic(patch) => {
                self.check_patch(patch)?;
                self.check_retention(asked.caller(), &patch.topic, &mut patch.attributes)
                    .await?;
            }
            CatalogRequest::DeleteTopic { topic } => self.check_shared(topic)?,
            CatalogRequest::DeleteGroup { group, .. } => {
                name::check_group(group)
                    .map_err(|error| Error::new(Cause::InvalidArgument, error.to_string()))?;
                refuse_system_group(group)?;
            }
            _ => {}
        }
        self.catalog.carry_out_request(&asked, &request).await
    }

    fn check_shared(&self, topic: &str) -> Result<(), Error> {
        name::check_topic(topic)
            .map_err(|error| Error::new(Cause::InvalidArgument, error.to_string()))?;
        refuse_system_topic(&self.node, topic)?;
        if !is_shared_topic(topic) {
            let text = format!("{topic} belongs to each broker name alone");
            return Err(Error::new(Cause::InvalidArgument, text));
        }
        Ok(())
    }

    /// Also marks its attributes as changes.
    fn check_patch(&self, patch: &mut TopicPatch) -> Result<(), Error> {
        self.check_shared(&patch.topic)?;
        let config = TopicConfig {
            attributes: std::mem::take(&mut patch.attributes),
            read_queue_nums: patch.read_queues.unwrap_or(0),
            write_queue_nums: patch.write_queues.unwrap_or(0),
            ..TopicConfig::new(&patch.topic, 0, patch.perm.unwrap_or(PERM_READ_WRITE))
        };
        patch.attributes = checked(&self.node, config.into())?.attributes;
        if patch
            .names
            .as_ref()
            .is_some_and(|names| names.is_empty() || patch.spread == Some(true))
        {
            let text = "a topic has either some broker names, or spreads to all";
            return Err(Error::new(Cause::InvalidArgument, text));
        }
        Ok(())
    }
}

//! Finds topics in this node's copy of the catalog, and changes them.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_formats::peer::catalog_reply::Outcome;
use quipu_formats::stored::catalog_command::Command;
use quipu_formats::stored::{self, change_topic::Change};
use quipu_protocol::kafka_settings::MAX_MESSAGE_BYTES;
use quipu_protocol::{LogId, LogName, NodeId, UserName, v1};
use quipu_state::catalog::{Ancestry, Catalog, LeaderEpoch, Topic};

use super::RaftNode;
use crate::catalog_client;
use crate::errors::{ChangeLogError, CreateLogError};

impl RaftNode {
    /// The topic of that name, if this node knows it.
    pub fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.parts.catalog.view(|catalog| catalog.topic(name)).flatten()
    }

    /// The topic to which `log` belongs, and the number of that partition.
    pub fn topic_of(&self, log: LogId) -> Option<(Arc<Topic>, u32)> {
        self.parts.catalog.view(|catalog| catalog.topic_of(log)).flatten()
    }

    /// The present leader epoch of `log`, if this node knows the log.
    pub fn leader_epoch(&self, log: LogId) -> Option<LeaderEpoch> {
        self.parts.catalog.view(|catalog| catalog.leader_epoch(log)).flatten()
    }

    /// Compares the history of `epoch` with the present one of `log`, if this node knows the log.
    pub fn ancestry(&self, log: LogId, epoch: LeaderEpoch) -> Option<Ancestry> {
        self.parts.catalog.view(|catalog| catalog.ancestry(log, epoch)).flatten()
    }

    /// All topics that this node knows, by name.
    pub fn topics(&self) -> Vec<Arc<Topic>> {
        self.parts.catalog.view(Catalog::topics).unwrap_or_default()
    }

    /// The [defaults of topics](Catalog::topic_defaults) in this node's copy of the catalog.
    pub fn topic_defaults(&self) -> BTreeMap<String, String> {
        self.parts.catalog.view(|catalog| catalog.topic_defaults().clone()).unwrap_or_default()
    }

    /// Refuses the deletion of a single partition, unless its records are lost. Returns the id of the log to delete.
    pub(super) async fn check_partition_is_lost(
        &self,
        name: &LogName,
        id: Option<LogId>,
    ) -> Result<Option<LogId>, ChangeLogError> {
        if name.as_partition().is_none() {
            return Ok(id);
        }
        self.parts.catalog.refresh().await?;
        let id = id.or(self.log_id(name)).ok_or_else(|| ChangeLogError::Unknown { name: name.to_string() })?;
        let refusal = self.parts.catalog.view(|catalog| {
            // A log of which the last recovery found no replica is lost without further proof.
            let was_left_behind = catalog
                .origins()
                .last()
                .is_some_and(|origin| id.get() <= origin.numbered_after && !origin.logs.contains_key(&id));
            if was_left_behind {
                return None;
            }
            catalog.check_no_partition(id, "delete").err()
        });
        let Some(refusal) = refusal.flatten() else { return Ok(Some(id)) };
        let replicas = self.describe_log(name, Some(id)).await.map(|log| log.replicas).unwrap_or_default();
        if replicas.iter().any(|replica| replica.state() == v1::replica_description::State::Lost) {
            Ok(Some(id))
        } else {
            Err(ChangeLogError::Refused(refusal))
        }
    }

    /// Creates a topic, or changes the one with this `id`. New partitions count against the quota of `owner`.
    ///
    /// # Errors
    /// If the catalog refuses the request, or its leader does not answer.
    pub async fn change_topic(
        &self,
        owner: Option<&UserName>,
        id: Option<LogId>,
        mut change: Change,
    ) -> Result<v1::TopicChanged, CreateLogError> {
        let context = &self.parts.context;
        if let Change::Create(request) = &mut change
            && !request.properties.iter().any(|property| property.name == MAX_MESSAGE_BYTES && property.value.is_some())
        {
            request.config.get_or_insert_default().max_batch_bytes.get_or_insert(context.config().default_batch_bytes);
        }
        let command = stored::ChangeTopic {
            change: Some(change),
            // Without a topic's id, the field carries a random number by which the catalog recognizes a retry.
            id: id.map_or_else(|| context.environment().random.next().max(1), LogId::get),
            reachable: self.parts.reports.reachable_nodes().await.into_iter().map(NodeId::get).collect(),
            owner: owner.map(UserName::to_string).unwrap_or_default(),
        };
        match self.parts.catalog.change(Command::ChangeTopic(command)).await? {
            Outcome::TopicChanged(changed) => Ok(changed),
            Outcome::Error(error) => Err(CreateLogError::Refused(error)),
            other => Err(catalog_client::unexpected(&other).into()),
        }
    }
}

//! Finds the coordinator that stores a reader group or a writer session, and this node's replica of it.

use quipu_formats::peer::catalog_reply::Outcome;
use quipu_protocol::{LogId, NodeAddress, ReaderGroupName};
use quipu_state::catalog::{self, Catalog};
use quipu_state::coordinator::CoordinatorReplica;
use quipu_state::shard::number_of;

use super::RaftNode;
use crate::catalog_client;
use crate::errors::CatalogError;
use crate::table::RunState;

/// This node has no usable replica of the coordinator that stores a reader group.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CoordinatorLookupError {
    /// The cluster has never had a reader group or a writer session.
    #[error("there is no reader group yet")]
    None,
    /// The coordinator has its replicas on other nodes.
    #[error("this node has no replica of the coordinator")]
    NoReplicaHere {
        /// Nodes with a replica.
        replicas: Vec<NodeAddress>,
    },
    /// This node's replica is not running yet, or not any more.
    #[error("this node's replica of the coordinator is not running: {reason}")]
    Starting {
        /// The reason.
        reason: String,
        /// Nodes with a replica.
        replicas: Vec<NodeAddress>,
    },
}

impl RaftNode {
    /// This node's replica of the coordinator that is responsible for this reader group. The
    /// group need not exist.
    ///
    /// # Errors
    /// If this node has no running replica of the coordinator. The error names the nodes with one, if they are known.
    pub async fn coordinator_of(&self, group: &ReaderGroupName) -> Result<CoordinatorReplica, CoordinatorLookupError> {
        self.coordinator_of_shard(group.stable_hash()).await
    }

    /// This node's replica of the coordinator that `shard` selects.
    ///
    /// # Errors
    /// If this node has no running replica of the coordinator. The error names the nodes with one, if they are known.
    pub async fn coordinator_of_shard(&self, shard: u64) -> Result<CoordinatorReplica, CoordinatorLookupError> {
        let coordinators = self.coordinators().await?;
        self.coordinator(&coordinators, number_of(shard, &coordinators)).await
    }

    /// Id of the coordinator that `shard` selects. Creates the coordinators if there are none.
    pub async fn coordinator_id(&self, shard: u64) -> Option<LogId> {
        let known_ids = || self.parts.catalog.view(Catalog::coordinators).unwrap_or_default();
        if known_ids().is_empty() {
            // The call only serves to create the coordinators. It fails if this node gets no replica, which does not
            // matter here.
            let _ = Box::pin(self.coordinator_for_shard(shard)).await;
        }
        let coordinators = known_ids();
        coordinators.get(number_of(shard, &coordinators)).copied()
    }

    /// The replicas of coordinators that run on this node.
    pub fn local_coordinators(&self) -> Vec<CoordinatorReplica> {
        let ids = self.parts.catalog.view(Catalog::coordinators).unwrap_or_default();
        ids.into_iter().filter_map(|id| self.parts.table.lock().get(id)?.state.coordinator().cloned()).collect()
    }

    /// Like [`coordinator_of`](Self::coordinator_of), but creates the cluster's coordinators if
    /// there are none. The coordinator then knows every log that was created before the call.
    ///
    /// # Errors
    /// If this node has no running replica of the coordinator. The error names the nodes with one, if they are known.
    pub async fn coordinator_for(&self, group: &ReaderGroupName) -> Result<CoordinatorReplica, CoordinatorLookupError> {
        self.coordinator_for_shard(group.stable_hash()).await
    }

    /// Like [`coordinator_for`](Self::coordinator_for), for the coordinator that `shard` selects.
    ///
    /// # Errors
    /// If this node has no running replica of the coordinator. The error names the nodes with one, if they are known.
    pub async fn coordinator_for_shard(&self, shard: u64) -> Result<CoordinatorReplica, CoordinatorLookupError> {
        let coordinators = self.parts.catalog.view(Catalog::coordinators).unwrap_or_default();
        let updated =
            if coordinators.is_empty() { self.create_coordinators().await } else { self.parts.catalog.refresh().await };
        updated.map_err(|error| starting(error.to_string()))?;
        self.coordinator_of_shard(shard).await
    }

    async fn create_coordinators(&self) -> Result<(), CatalogError> {
        let reachable = self.parts.reports.reachable_nodes().await;
        match self.parts.catalog.change_and_wait(catalog::create_coordinators(reachable)).await? {
            Outcome::Done(_) => Ok(()),
            other => Err(catalog_client::unexpected(&other)),
        }
    }

    /// This node's replica of the coordinator with this number, from 0 on, and the number of
    /// coordinators.
    ///
    /// # Errors
    /// If this node has no running replica of the coordinator. The error names the nodes with one, if they are known.
    /// [`CoordinatorLookupError::None`] also means that the number is too high.
    pub async fn coordinator_numbered(
        &self,
        number: usize,
    ) -> Result<(CoordinatorReplica, usize), CoordinatorLookupError> {
        let coordinators = self.coordinators().await?;
        Ok((self.coordinator(&coordinators, number).await?, coordinators.len()))
    }

    /// Returns this node's replica of `coordinators[number]`, and wakes it if it sleeps.
    async fn coordinator(
        &self,
        coordinators: &[LogId],
        number: usize,
    ) -> Result<CoordinatorReplica, CoordinatorLookupError> {
        let id = *coordinators.get(number).ok_or(CoordinatorLookupError::None)?;
        let listed = self.parts.catalog.view(|catalog| {
            let log = catalog.logs().get(&id)?;
            Some((log.replica_on(self.parts.context.config().node), catalog.peers_of(log)))
        });
        let (local_replica, replicas) = listed.flatten().ok_or_else(|| starting("it is not known here".to_owned()))?;
        let replicas = self.parts.context.located(replicas);
        if local_replica.is_none() {
            return Err(CoordinatorLookupError::NoReplicaHere { replicas });
        }
        match self.parts.replicas.awake(id, None).await.unwrap_or_default() {
            Some(RunState::Coordinator(replica)) => Ok(replica),
            Some(RunState::Failed { reason, .. }) => Err(CoordinatorLookupError::Starting { reason, replicas }),
            _ => Err(CoordinatorLookupError::Starting { reason: "it has not been started yet".to_owned(), replicas }),
        }
    }

    /// Nodes with a replica of this coordinator, as far as this node knows.
    pub fn coordinator_replicas(&self, coordinator: LogId) -> Vec<NodeAddress> {
        let listed =
            self.parts.catalog.view(|catalog| catalog.logs().get(&coordinator).map(|log| catalog.peers_of(log)));
        self.parts.context.located(listed.flatten().unwrap_or_default())
    }

    /// Ids of the coordinators, in order; at least one.
    async fn coordinators(&self) -> Result<Vec<LogId>, CoordinatorLookupError> {
        let known_ids = || self.parts.catalog.view(Catalog::coordinators).unwrap_or_default();
        let listed = known_ids();
        if !listed.is_empty() {
            return Ok(listed);
        }
        // They may have been created through another node just now.
        self.parts.catalog.refresh().await.map_err(|error| starting(error.to_string()))?;
        let listed = known_ids();
        if listed.is_empty() { Err(CoordinatorLookupError::None) } else { Ok(listed) }
    }
}

fn starting(reason: String) -> CoordinatorLookupError {
    CoordinatorLookupError::Starting { reason, replicas: Vec::new() }
}

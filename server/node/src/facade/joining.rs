//! Decisions of an operator about nodes with an empty data directory.

use quipu_protocol::{Incarnation, NodeId, v1};

use super::RaftNode;
use crate::bootstrap;
use crate::context::FoundingPermit;
use crate::errors::PlacementError;

impl RaftNode {
    /// Permits this node for a few seconds to create a cluster, and returns the result of its next attempt. A node with
    /// an address to join needs the number of `nodes` that found the cluster, and any other node needs 0.
    ///
    /// # Errors
    /// If `nodes` does not fit the node's configuration.
    pub async fn create_cluster(&self, nodes: u32) -> Result<v1::CreateClusterResponse, v1::Error> {
        bootstrap::create_on_request(&self.parts.context, nodes).await
    }

    /// Permits this node to create a cluster with the peers that it lists, for as long as it runs.
    pub fn permit_founding(&self) {
        if self.parts.context.config().bootstrap.join.is_none() {
            self.parts.context.progress().grant_for_good(FoundingPermit { nodes: 0 });
        }
    }

    /// Lets `node` replace its former disk by the empty `disk` with which it waits. Without a `disk`, changes nothing.
    /// Returns the waiting disk, and the logs that are lost with the former one.
    ///
    /// # Errors
    /// If the node does not wait with that disk, its former disk answers, or the catalog's leader does not.
    pub async fn confirm_disk_loss(
        &self,
        node: NodeId,
        disk: Option<Incarnation>,
    ) -> Result<v1::ConfirmDiskLossResponse, PlacementError> {
        Box::pin(self.parts.topology.members.confirm_disk_loss(node, disk)).await
    }
}

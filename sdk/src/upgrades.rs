//! The level of a cluster, and the finalization of an upgrade.

use std::sync::Arc;

use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::{ClusterLevel, NodeId, v1};

use crate::cluster::{Cluster, Target};
use crate::errors::{CallError, RequestError, UpgradeError};

/// Result of [`Client::finalize_upgrade`](crate::Client::finalize_upgrade).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FinalizedUpgrade {
    /// Level of the cluster.
    pub level: ClusterLevel,
    /// False if the cluster had the requested level before, also from an earlier attempt of the same call.
    pub changed: bool,
    /// Nodes that have not confirmed that their data directories have the level. They get it with their next contact.
    pub unconfirmed: Vec<NodeId>,
}

pub(crate) async fn level(cluster: &Arc<Cluster>) -> Result<ClusterLevel, RequestError> {
    let request = v1::StatusRequest { addresses_only: true };
    let call = |channel| async move { ClusterClient::new(channel).status(request).await };
    let answer = cluster.call(Target::Any, call).await.map_err(CallError::into_request_error)?;
    Ok(ClusterLevel::new(answer.value.level))
}

pub(crate) async fn finalize(cluster: &Arc<Cluster>, level: ClusterLevel) -> Result<FinalizedUpgrade, UpgradeError> {
    let request = v1::FinalizeUpgradeRequest { level: level.get() };
    let call = |channel| async move { ClusterClient::new(channel).finalize_upgrade(request).await };
    let answer = cluster.call(Target::Any, call).await.map_err(UpgradeError::of)?.value;
    Ok(FinalizedUpgrade {
        level: ClusterLevel::new(answer.level),
        changed: answer.changed,
        unconfirmed: answer.unconfirmed.into_iter().map(NodeId::new).collect(),
    })
}

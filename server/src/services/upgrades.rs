//! The level of the cluster.

use quipu_protocol::{ClusterLevel, lossless, v1};
use quipu_raft::Leveled;

use super::error_mapping;
use super::permit::Permit;
use super::placement::of_placement_error;

pub(super) async fn finalize_upgrade(
    permit: &Permit,
    request: v1::FinalizeUpgradeRequest,
) -> Result<v1::FinalizeUpgradeResponse, v1::Error> {
    if request.level == 0 {
        return Err(v1::Error::invalid_argument("level", "0 is no level: expected 1 or more"));
    }
    let upgrades = permit.node().upgrades();
    Box::pin(upgrades.finalize(ClusterLevel::new(request.level))).await.map_err(of_placement_error)
}

/// Fails unless this node may write what `features` need, which come with the level `required`.
pub(super) async fn require_level(permit: &Permit, features: &str, required: ClusterLevel) -> Result<(), v1::Error> {
    let upgrades = permit.node().upgrades();
    if upgrades.node_level() >= required {
        return Ok(());
    }
    // The finalization may have ended a moment ago.
    Box::pin(permit.node().refresh_catalog()).await.map_err(error_mapping::of_catalog)?;
    match upgrades.cluster_level() {
        Some(level) if level < required => Err(v1::Error::level_too_low(features, level, required)),
        _ if upgrades.node_level() >= required => Ok(()),
        _ => Err(v1::Error::unavailable(format!("the node has not stored level {required} yet"))),
    }
}

/// Decodes a state from a backup. Fails unless the cluster's level allows all of it, since other nodes may run older
/// builds than this one.
pub(super) fn decode_saved_state<M: Leveled>(permit: &Permit, state: bytes::Bytes) -> Result<M, v1::Error> {
    let state: M = lossless::decode(state).map_err(|error| v1::Error::invalid_argument("state", error))?;
    let saved = state.written_at();
    let allowed = permit.node().upgrades().node_level();
    if saved > allowed {
        let why = format!("it has level {saved}, and the cluster only {allowed}: see `quipu upgrade status`");
        return Err(v1::Error::invalid_argument("state", why));
    }
    Ok(state)
}

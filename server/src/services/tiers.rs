//! Checks and repairs of the records that logs have in the object store.

use quipu_node::{ArchiveError, LogReader};
use quipu_protocol::v1;

use super::backups::open_even_if_restoring;
use super::error_mapping;
use super::log::Log;
use super::permit::Permit;

pub(super) async fn check_tier(
    permit: &Permit,
    request: v1::CheckTierRequest,
) -> Result<v1::CheckTierResponse, v1::Error> {
    let mut log = open_newest(permit, request.log_id).await?;
    Box::pin(permit.node().tiers().check(&mut log, request.from, request.reads)).await.map_err(refusal)
}

pub(super) async fn rekey_tier(
    permit: &Permit,
    request: v1::RekeyTierRequest,
) -> Result<v1::CheckTierResponse, v1::Error> {
    let mut log = open_newest(permit, request.log_id).await?;
    Box::pin(permit.node().tiers().rekey(&mut log, request.from)).await.map_err(refusal)
}

pub(super) async fn refill_tier(
    permit: &Permit,
    request: v1::RefillTierRequest,
) -> Result<v1::RefillTierResponse, v1::Error> {
    // The result is not needed: the call fails, and refers the client to another node, if this replica may be outdated.
    open_newest(permit, request.log_id).await?;
    let log = Log::open(permit, request.log_id).await?;
    let is_refilled = Box::pin(permit.node().tiers().refill(log.replica()?, request.start, request.batches)).await;
    Ok(v1::RefillTierResponse { is_refilled: is_refilled.map_err(refusal)? })
}

pub(super) async fn accept_loss(
    permit: &Permit,
    request: v1::AcceptLossRequest,
) -> Result<v1::AcceptLossResponse, v1::Error> {
    let log = Log::open(permit, request.log_id).await?;
    match Box::pin(permit.node().archives().accept_loss(log.replica()?, request.start..request.end)).await {
        Ok(()) => Ok(v1::AcceptLossResponse {}),
        Err(ArchiveError::Propose(error)) => Err(log.refused(error)),
        Err(error) => Err(refusal(error)),
    }
}

pub(super) async fn write_store_identity(
    permit: &Permit,
    request: v1::WriteStoreIdentityRequest,
) -> Result<v1::WriteStoreIdentityResponse, v1::Error> {
    let tiers = permit.node().tiers();
    let written =
        if request.adopts { Box::pin(tiers.adopt_store()).await } else { Box::pin(tiers.rekey_identity()).await };
    written.map_err(refusal)?;
    Ok(v1::WriteStoreIdentityResponse {})
}

/// Opens this node's replica without waking it, and checks that no other one has a newer archive.
async fn open_newest(permit: &Permit, id: u64) -> Result<LogReader, v1::Error> {
    let mut log = open_even_if_restoring(permit, id).await?;
    let confirmed = Box::pin(log.confirm_newest()).await;
    confirmed.map_err(|error| error_mapping::of_range(permit.node(), permit.log(id).name, error))?;
    Ok(log)
}

/// Converts an error of the archives. Problems that an operator has to solve become invalid arguments, which clients do
/// not retry. All others are retriable.
fn refusal(error: ArchiveError) -> v1::Error {
    match error {
        ArchiveError::Refused(reason) => v1::Error::invalid_argument("tier", reason),
        ArchiveError::NoStore(_) | ArchiveError::OtherStore(_) => v1::Error::invalid_argument("archive.store", error),
        error => v1::Error::unavailable(error),
    }
}

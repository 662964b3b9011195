//! Exports for backups, and imports for restores.

use prost::Message as _;
use quipu_formats::stored;
use quipu_protocol::{Offset, Timestamp, v1};
use quipu_raft::{ArchiveError, ImportedRecords};

use super::error_mapping;
use super::log::Log;
use super::permit::{LogRef, Permit};

/// Maximum size of an imported state, which becomes one entry.
const MAX_STATE_BYTES: usize = 3 << 20;

pub(super) async fn export_cluster(
    permit: &Permit,
    _: v1::ExportClusterRequest,
) -> Result<v1::ExportClusterResponse, v1::Error> {
    let state = permit.node().export_cluster().await.map_err(error_mapping::of_catalog)?;
    Ok(v1::ExportClusterResponse { state: state.encode_to_vec().into() })
}

pub(super) async fn import_cluster(
    permit: &Permit,
    request: v1::ImportClusterRequest,
) -> Result<v1::ImportClusterResponse, v1::Error> {
    super::check_length("state", request.state.len(), 0..=MAX_STATE_BYTES)?;
    let state =
        stored::ImportCluster::decode(request.state).map_err(|error| v1::Error::invalid_argument("state", error))?;
    permit
        .node()
        .import_cluster(state, Timestamp::new(request.created_at))
        .await
        .map_err(error_mapping::of_create_log)?;
    Ok(v1::ImportClusterResponse {})
}

pub(super) async fn export_log(
    permit: &Permit,
    request: v1::ExportLogRequest,
) -> Result<v1::ExportLogResponse, v1::Error> {
    let (node, LogRef { name, id, .. }) = (permit.node(), permit.log(request.log_id));
    let open =
        async || node.local_log(name, id).await.map_err(|error| error_mapping::of_lookup_for_leader(name, error));
    Box::pin(open().await?.confirm_newest()).await.map_err(|error| error_mapping::of_range(node, name, error))?;
    // Opened again: the replica may have run and slept meanwhile.
    open().await?.view().export().map_err(|error| error_mapping::of_read(node.id(), Offset::ZERO, error))
}

pub(super) async fn import_records(
    permit: &Permit,
    request: v1::ImportRecordsRequest,
) -> Result<v1::ImportRecordsResponse, v1::Error> {
    let (log, _) = open(permit, request.log_id).await?;
    let v1::ImportRecordsRequest { expected_end, start, gaps_end, batches, .. } = request;
    let records = ImportedRecords { expected_end, start, gaps_end, batches };
    match Box::pin(permit.node().archives().import(log.replica()?, records)).await {
        Ok(end) => Ok(v1::ImportRecordsResponse { end: end.get() }),
        Err(ArchiveError::Invalid(reason)) => Err(v1::Error::invalid_argument("batches", reason)),
        Err(ArchiveError::Propose(error)) => Err(log.refused(error)),
        Err(error) => Err(v1::Error::unavailable(error)),
    }
}

pub(super) async fn import_log(
    permit: &Permit,
    request: v1::ImportLogRequest,
) -> Result<v1::ImportLogResponse, v1::Error> {
    super::check_length("state", request.encoded_len(), 0..=MAX_STATE_BYTES)?;
    let (log, (restored_by, numbered_after)) = open(permit, request.log_id).await?;
    let import =
        stored::ImportLog { restored_by, numbered_after, state: request.state, cursor_logs: request.cursor_logs };
    let outcome = log.replica()?.import(import).await.map_err(|error| log.refused(error))?;
    outcome.map(|()| v1::ImportLogResponse {}).map_err(|reason| v1::Error::invalid_argument("state", reason))
}

async fn open(permit: &Permit, id: u64) -> Result<(Log, (u64, u64)), v1::Error> {
    let log = Log::open_for_restore(permit, id).await?;
    let restore = permit.node().restore_of(log.id());
    Ok((
        log,
        restore
            .ok_or_else(|| v1::Error::invalid_argument("log", "it was not created for a restore, or that has ended"))?,
    ))
}

//! Exports for backups, and imports for restores.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;
use quipu_formats::stored;
use quipu_node::{ArchiveError, ImportedRecords, LogReader};
use quipu_protocol::access::Action;
use quipu_protocol::{ClusterLevel, CursorName, LogId, LogPattern, Offset, Timestamp, UserName, v1};

use super::directory::Directory;
use super::log::Log;
use super::permit::{LogRef, Permit};
use super::upgrades::{decode_saved_state, require_level};
use super::{consumer_groups, error_mapping, queues};
use crate::security::Need;

/// Number of rows after which a request for times returns. Large pages save round trips to a distant cluster.
const TIMES_PAGE_ROWS: usize = 4_096;
/// Number of those rows while clients append. Reading them takes about as long as an append, which may have to wait for
/// the thread meanwhile.
const BUSY_TIMES_PAGE_ROWS: usize = 256;

/// Maximum size of the imported state of a log, which becomes one entry.
const MAX_STATE_BYTES: usize = 3 << 20;

/// Maximum size of the users and their permissions, which are exported and imported in one message.
const MAX_CLUSTER_BYTES: usize = 60 << 20;

/// Checks that the caller may read every topic that the pattern of a backup selects, and that no denial hides a
/// selected log from the listing on which the backup relies.
pub(super) async fn check_readable(
    permit: &Permit,
    request: v1::CheckReadableRequest,
) -> Result<v1::CheckReadableResponse, v1::Error> {
    let pattern = super::parse_optional::<LogPattern>("pattern", &request.pattern)?;
    let Some(pattern) = pattern else { return Ok(v1::CheckReadableResponse {}) };
    if permit.caller().is_unchecked() {
        return Ok(v1::CheckReadableResponse {});
    }

    if pattern.as_name().is_none() {
        permit.for_need(Need::Logs(Action::Monitor, pattern.clone())).await?;
    }
    let directory = Directory::of(permit).await?;
    directory.refresh().await?;
    if pattern.as_topic().is_some() {
        check_all_are_visible(permit, &pattern)?;
    }
    for topic in permit.node().topics() {
        let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        if !topic.is_plain_log && pattern.selects_topic(&topic.name, partitions) {
            for action in [Action::Read, Action::Monitor] {
                permit.for_need(Need::Logs(action, LogPattern::partitions_of(&topic.name))).await?;
            }
        }
    }
    Ok(v1::CheckReadableResponse {})
}

/// Checks that the caller may see all logs of `pattern`, which has the form `T/*`. A permission counts for that pattern
/// by the partitions of `T` alone, but a backup also selects logs such as `T/notes`.
fn check_all_are_visible(permit: &Permit, pattern: &LogPattern) -> Result<(), v1::Error> {
    let selected = permit.node().view_catalog(|catalog| {
        let matching = catalog.names().keys().filter(|log| pattern.matches(log));
        Vec::from_iter(matching.cloned())
    });
    let logs = selected.unwrap_or_default();
    if logs.iter().all(|log| permit.caller().sees(log.as_str())) {
        return Ok(());
    }
    let user = permit.caller().user().map(UserName::to_string).unwrap_or_default();
    let reason = format!("{pattern} matches a log that user {user} may not see: name the topic or the logs instead");
    Err(v1::Error::permission_denied(v1::PermissionDenied { user, ..Default::default() }, reason))
}

pub(super) async fn export_cluster(
    permit: &Permit,
    _: v1::ExportClusterRequest,
) -> Result<v1::ExportClusterResponse, v1::Error> {
    let state = permit.node().export_cluster().await.map_err(error_mapping::of_catalog)?;
    super::check_length("users and permissions", state.encoded_len(), 0..=MAX_CLUSTER_BYTES)?;
    Ok(v1::ExportClusterResponse { state: state.encode_to_vec().into() })
}

pub(super) async fn import_cluster(
    permit: &Permit,
    request: v1::ImportClusterRequest,
) -> Result<v1::ImportClusterResponse, v1::Error> {
    super::check_length("state", request.state.len(), 0..=MAX_CLUSTER_BYTES)?;
    let state: stored::ImportCluster = decode_saved_state(permit, request.state)?;
    if !state.group_settings.is_empty() {
        require_level(permit, "settings of groups", ClusterLevel::QUEUES).await?;
    }
    let created_at = Timestamp::new(request.created_at);
    permit.node().import_cluster(state, created_at).await.map_err(error_mapping::of_create_log)?;
    Ok(v1::ImportClusterResponse {})
}

/// Exports the state of a log without its records. First confirms that this node's replica is up to date.
pub(super) async fn export_log(
    permit: &Permit,
    request: v1::ExportLogRequest,
) -> Result<v1::ExportLogResponse, v1::Error> {
    let node = permit.node();
    let earlier = request.earlier_state.map(decode_state).transpose()?;
    let mut log = open_even_if_restoring(permit, request.log_id).await?;
    let id = log.view().key().group;
    if request.delays_rewrites && log.view().has_transactions() {
        node.archives().delay_rewrites(id);
    }
    let name = permit.log(request.log_id).name;
    Box::pin(log.confirm_newest()).await.map_err(|error| error_mapping::of_range(node, name, error))?;
    // The log is opened again, because the replica may have run and slept meanwhile.
    let log = open_even_if_restoring(permit, request.log_id).await?;
    let state = log.view().export(earlier.as_ref());
    let state = state.map_err(|error| error_mapping::of_read(node.id(), Offset::ZERO, error))?;
    if state.cursors.iter().any(|cursor| cursor.name.starts_with(CursorName::QUEUES)) {
        node.pause_trims_of_queues(id);
    }
    let owner = node.owner_of(id).map(|owner| owner.to_string()).unwrap_or_default();
    Ok(v1::ExportLogResponse { owner, ..state })
}

fn decode_state(state: Bytes) -> Result<stored::LogState, v1::Error> {
    super::check_length("earlier_state", state.len(), 0..=MAX_STATE_BYTES)?;
    stored::LogState::decode(state).map_err(|error| v1::Error::invalid_argument("earlier_state", error))
}

/// Returns a cut: a consistent view of the decided transactions and of the consumer groups' offsets, for a backup.
///
/// Groups and logs that the caller may not see are left out. The response lists the visible logs in which a hidden
/// group has offsets.
pub(super) async fn cut_transactions(
    permit: &Permit,
    request: v1::CutTransactionsRequest,
) -> Result<v1::CutTransactionsResponse, v1::Error> {
    let mut cut = Box::pin(permit.node().transactions().cut(request.max_pause_ms)).await?;
    let directory = Directory::of(permit).await?;
    // An offset may belong to a topic that this node does not know yet.
    directory.refresh().await?;
    let mut with_hidden_groups = BTreeSet::new();
    for mut group in std::mem::take(&mut cut.groups) {
        group.offsets.retain(|offset| directory.name_of(LogId::new(offset.log_id)).is_some());
        if consumer_groups::sees(permit, &group.group) {
            cut.groups.push(group);
        } else {
            with_hidden_groups.extend(group.offsets.iter().map(|offset| offset.log_id));
        }
    }
    cut.logs_with_hidden_groups = Vec::from_iter(with_hidden_groups);
    Ok(cut)
}

pub(super) async fn export_records(
    permit: &Permit,
    request: v1::ExportRecordsRequest,
) -> Result<v1::ExportRecordsResponse, v1::Error> {
    let log = open_even_if_restoring(permit, request.log_id).await?;
    let from = Offset::new(request.from);
    let cut = request.cut.unwrap_or_default();
    let records = Box::pin(log.view().export_records(from..Offset::new(request.end), &cut)).await;
    records.map_err(|error| error_mapping::of_read(permit.node().id(), from, error))
}

pub(super) async fn export_times(
    permit: &Permit,
    request: v1::ExportTimesRequest,
) -> Result<v1::ExportTimesResponse, v1::Error> {
    let log = open_even_if_restoring(permit, request.log_id).await?;
    let from = Offset::new(request.from);
    let page_rows = if permit.node().is_busy() { BUSY_TIMES_PAGE_ROWS } else { TIMES_PAGE_ROWS };
    let spans = log.view().export_times(from..Offset::new(request.end), page_rows);
    let spans = spans.map_err(|error| error_mapping::of_read(permit.node().id(), from, error))?;
    Ok(v1::ExportTimesResponse { spans })
}

/// Opens this node's replica without waking it, even while its log is being restored from a backup.
pub(super) async fn open_even_if_restoring(permit: &Permit, id: u64) -> Result<LogReader, v1::Error> {
    let LogRef { name, id, .. } = permit.log(id);
    permit.node().local_log(name, id).await.map_err(|error| error_mapping::of_lookup_for_leader(name, error))
}

/// Stores records from a backup in a log that is being restored.
pub(super) async fn import_records(
    permit: &Permit,
    request: v1::ImportRecordsRequest,
) -> Result<v1::ImportRecordsResponse, v1::Error> {
    let Restoring { log, .. } = Restoring::open(permit, request.log_id).await?;
    let v1::ImportRecordsRequest { expected_end, start, gaps_end, batches, .. } = request;
    let records = ImportedRecords { expected_end, start, gaps_end, batches };
    match Box::pin(permit.node().archives().import(log.replica()?, records)).await {
        Ok(end) => Ok(v1::ImportRecordsResponse { end: end.get() }),
        Err(ArchiveError::Invalid(reason)) => Err(v1::Error::invalid_argument("batches", reason)),
        Err(ArchiveError::Propose(error)) => Err(log.refused(error)),
        Err(error) => Err(v1::Error::unavailable(error)),
    }
}

/// Sets the owner of a log that is being restored, and imports its state from a backup.
pub(super) async fn import_log(
    permit: &Permit,
    request: v1::ImportLogRequest,
) -> Result<v1::ImportLogResponse, v1::Error> {
    super::check_length("state", request.encoded_len(), 0..=MAX_STATE_BYTES)?;
    let Restoring { log, restored_by, numbered_after } = Restoring::open(permit, request.log_id).await?;
    let v1::ImportLogRequest { state, cursor_logs, omitted_cursors, owner, prefix, lacks_group_settings, .. } = request;
    let mut saved = decode_saved_state::<stored::LogState>(permit, state)?;
    let has_queues = saved.cursors.iter().any(|cursor| cursor.queue.is_some());
    if has_queues {
        require_level(permit, "queues", ClusterLevel::QUEUES).await?;
    }
    // Some cursors get other names below.
    let restored: BTreeSet<u64> = cursor_logs.iter().map(|log| log.original_id).collect();
    queues::omit_cursors(&mut saved, &omitted_cursors, &restored);
    Box::pin(queues::prepare_restore(permit, &mut saved, &prefix, lacks_group_settings)).await?;
    let state = saved.encode_to_vec().into();
    // Without queues the field stays empty, because a lower level does not have it.
    let user = if has_queues { log.user_name() } else { String::new() };
    if let Some(owner) = super::parse_optional::<UserName>("owner", &owner)? {
        permit.node().set_owner(log.id(), &owner).await.map_err(error_mapping::of_catalog)?;
    }
    let import = stored::ImportLog { restored_by, numbered_after, state, cursor_logs, user, ..Default::default() };
    let outcome = log.replica()?.import(import).await.map_err(|error| log.refused(error))?;
    outcome.map_err(|reason| v1::Error::invalid_argument("state", reason))?;
    Ok(v1::ImportLogResponse {})
}

/// A log that is being restored from a backup.
struct Restoring {
    log: Log,
    /// Id of the restore that has created the log.
    restored_by: u64,
    /// New writer epochs and ids start above this number, so that clients of the old cluster are fenced.
    numbered_after: u64,
}

impl Restoring {
    async fn open(permit: &Permit, id: u64) -> Result<Self, v1::Error> {
        let log = Log::open_for_restore(permit, id).await?;
        let Some((restored_by, numbered_after)) = permit.node().restore_of(log.id()) else {
            return Err(v1::Error::invalid_argument("log", "it was not created for a restore, or that has ended"));
        };
        Ok(Self { log, restored_by, numbered_after })
    }
}

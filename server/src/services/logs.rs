//! Logs of the cluster, their trims, ids for their producers, and the status of the cluster.

use std::collections::BTreeSet;

use quipu_protocol::{
    ClusterId, ClusterLevel, LogConfig, LogId, LogName, LogPattern, NodeAddress, Offset, TopicName, UserName,
    WriterEpoch, v1,
};
use quipu_raft::Trimmed;
use quipu_state::{Hold, HoldPolicy, TrimError};

use super::log::Log;
use super::permit::{LogRef, Permit};
use super::{error_mapping, page_size, parse_optional, unless_disk_hangs};
use crate::security::check_audit_alteration;

/// Minimum number of logs that a listing takes from the catalog at a time when access control may hide some of them.
const FILTERED_PAGE: usize = 2_000;

pub(super) async fn create_log(
    permit: &Permit,
    request: v1::CreateLogRequest,
) -> Result<v1::CreateLogResponse, v1::Error> {
    let name = permit.log_name();
    if name.is_audit() {
        return Err(v1::Error::invalid_argument(
            "log",
            format!("{name} is the name of the audit log: choose another one"),
        ));
    }
    check_not_internal_to_kafka(name.as_str())?;
    check_store(permit, request.config.unwrap_or_default())?;
    let created = permit.node().create_log_of(permit.caller().user(), name, request.config.unwrap_or_default());
    created.await.map_err(error_mapping::of_create_log)
}

/// Refuses the names of Kafka's own internal topics, which [`TopicName::check_not_reserved`] lists.
pub(crate) fn check_not_internal_to_kafka(name: &str) -> Result<(), v1::Error> {
    TopicName::check_not_reserved(name).map_err(|reason| v1::Error::invalid_argument("name", reason))
}

pub(super) async fn alter_log(
    permit: &Permit,
    request: v1::AlterLogRequest,
) -> Result<v1::AlterLogResponse, v1::Error> {
    let LogRef { name, id, .. } = permit.log(request.id);
    let change = request.change.unwrap_or_default();
    if name.is_audit() {
        check_audit_alteration(change)?;
    }
    check_store(permit, change.applied_to(LogConfig::default())?)?;
    permit.node().alter_log(name, id, change).await.map_err(|error| error_mapping::of_change_log(name, error))
}

pub(super) async fn delete_log(
    permit: &Permit,
    request: v1::DeleteLogRequest,
) -> Result<v1::DeleteLogResponse, v1::Error> {
    let LogRef { name, id, .. } = permit.log(request.id);
    let deletion = permit.node().delete_log(name, id).await;
    let (id, deleted) = deletion.map_err(|error| error_mapping::of_change_log(name, error))?;
    Ok(v1::DeleteLogResponse { id: id.get(), deleted })
}

/// Lists the logs that the caller may see, by name.
pub(super) async fn list_logs(
    permit: &Permit,
    request: v1::ListLogsRequest,
) -> Result<v1::ListLogsResponse, v1::Error> {
    let limit = page_size(request.limit)?;
    parse_optional::<LogName>("after", &request.after)
        .map_err(|_| v1::Error::invalid_argument("after", "it is not a log name"))?;
    let pattern = parse_optional::<LogPattern>("pattern", &request.pattern)?;
    let size = if permit.caller().is_unchecked() { limit + 1 } else { FILTERED_PAGE.max(limit + 1) };
    let mut after = request.after;
    let mut logs = Vec::new();
    loop {
        let page = permit.node().list_logs(&after, pattern.as_ref(), size).await.map_err(error_mapping::of_catalog)?;
        if let Some(last) = page.logs.last() {
            after.clone_from(&last.name);
        }
        logs.extend(page.logs.into_iter().filter(|log| permit.caller().sees(&log.name)));
        if logs.len() > limit || !page.more {
            let more = logs.len() > limit;
            logs.truncate(limit);
            return Ok(v1::ListLogsResponse { logs, more });
        }
    }
}

pub(super) async fn describe_log(
    permit: &Permit,
    request: v1::DescribeLogRequest,
) -> Result<v1::DescribeLogResponse, v1::Error> {
    let LogRef { name, id, .. } = permit.log(request.id);
    permit.node().describe_log(name, id).await.map_err(|error| error_mapping::of_lookup_for_leader(name, error))
}

/// Moves a log's start forward, as far as the holds of its cursors allow.
pub(super) async fn trim(permit: &Permit, request: v1::TrimRequest) -> Result<v1::TrimResponse, v1::Error> {
    let log = Log::open(permit, request.log_id).await?;
    let holds = match request.deletable {
        _ if !request.force => HoldPolicy::Refuse,
        None => HoldPolicy::End,
        Some(v1::CheckpointIds { ids }) => {
            super::check_length("deletable", ids.len(), 0..=quipu_protocol::MAX_KEPT_CHECKPOINTS as usize)?;
            HoldPolicy::EndWithCheckpoints(ids)
        }
    };
    let replica = log.replica()?;
    let to = Offset::new(request.to);
    // A trim stops at the first open transaction. That transaction may have ended already, so its marker is fetched
    // first.
    if replica.log_range().stable_end < to {
        permit.node().transactions().resolve_open_in(log.id()).await;
    }
    let epoch = request.writer_epoch.map(WriterEpoch::new);
    let mut outcome = replica.trim_as_writer(epoch, to, holds).await;
    if let Err(TrimError::Held(holds)) = &outcome
        && let Some(users) = Box::pin(deleted_owners(permit, holds)).await
    {
        outcome = replica.trim_as_writer(epoch, to, HoldPolicy::EndOf(users)).await;
    }
    let Trimmed { range, ended } = outcome.map_err(|error| match error {
        TrimError::Held(holds) => v1::Error::records_held(holds.into_iter().map(Into::into).collect()),
        TrimError::Command(error) => log.refused_as_writer(error),
    })?;
    Ok(v1::TrimResponse {
        ended_holds: ended.into_iter().map(Into::into).collect(),
        start: range.start().get(),
        end: range.end().get(),
        log_id: log.id().get(),
    })
}

/// Returns the owners of `holds` that were deleted; `None` if there are none, or that cannot be confirmed.
///
/// An explicit trim ends the holds of deleted users. Retention does not: it waits until they expire, so that deleting
/// the wrong user by mistake deletes no records.
async fn deleted_owners(permit: &Permit, holds: &[Hold]) -> Option<Vec<String>> {
    // The catalog's leader is asked only if the local copy lacks an owner.
    unknown_owners(permit, holds)?;
    // The owner may instead be a new user that this node's copy of the catalog does not have yet.
    permit.node().refresh_catalog().await.ok()?;
    unknown_owners(permit, holds)
}

/// Returns the owners of `holds` that the node's copy of the catalog lacks; `None` if there are none.
fn unknown_owners(permit: &Permit, holds: &[Hold]) -> Option<Vec<String>> {
    let owners: BTreeSet<UserName> = holds.iter().filter_map(|hold| hold.owner.parse().ok()).collect();
    let unknown: Vec<String> = permit.node().view_catalog(|catalog| {
        let unknown = owners.iter().filter(|owner| !owner.is_admin() && catalog.access().user(owner).is_none());
        unknown.map(ToString::to_string).collect()
    })?;
    if unknown.is_empty() { None } else { Some(unknown) }
}

pub(super) async fn status(permit: &Permit, request: v1::StatusRequest) -> Result<v1::StatusResponse, v1::Error> {
    if request.addresses_only {
        let node = |NodeAddress { node, address }| v1::NodeStatus { id: node.get(), address, ..Default::default() };
        let nodes = permit.node().addresses().into_iter().map(node).collect();
        return Ok(v1::StatusResponse {
            cluster_id: permit.node().cluster().map_or(0, ClusterId::get),
            level: permit.node().upgrades().cluster_level().map_or(0, ClusterLevel::get),
            nodes,
            ..Default::default()
        });
    }
    let mut answer = permit.node().reports().cluster_status().await;
    hide_unseen_logs(permit, &mut answer);
    Ok(answer)
}

/// Removes the logs that the caller may not see from the status of the cluster.
fn hide_unseen_logs(permit: &Permit, answer: &mut v1::StatusResponse) {
    for node in &mut answer.nodes {
        node.largest_logs.retain(|usage| permit.caller().sees(&usage.log));
    }
    for archive in answer.nodes.iter_mut().flat_map(|node| &mut node.archive) {
        if !permit.caller().sees(&archive.failing_log) {
            archive.failing_log = String::new();
            archive.failure = String::new();
        }
        archive.lost.retain(|lost| permit.caller().sees(&lost.log));
    }
    let absent = answer.nodes.iter_mut().flat_map(|node| &mut node.absent_replicas);
    for problems in absent.chain(&mut answer.without_majority).chain(&mut answer.lost).chain(&mut answer.zone_risks) {
        problems.first.retain(|problem| permit.caller().sees_group(&problem.name));
    }
    answer.moves.retain(|moving| permit.caller().sees_group(&moving.name));
}

pub(super) async fn allocate_idempotent_producer(permit: &Permit) -> Result<v1::AllocateProducerResponse, v1::Error> {
    allocate_producer(permit, v1::AllocateProducerRequest::default()).await
}

pub(super) async fn allocate_producer(
    permit: &Permit,
    request: v1::AllocateProducerRequest,
) -> Result<v1::AllocateProducerResponse, v1::Error> {
    // The allocation may be abandoned if the disk hangs, because an id that no client receives is harmless.
    let allocated = async { permit.node().allocate_producer().await.map_err(error_mapping::of_allocate_producer) };
    let (id, allocated_at) = unless_disk_hangs(permit.shared(), allocated).await?;
    // The local copy of the catalog is at least as new as the allocation.
    let log: Option<LogName> = parse_optional("log", &request.log)?;
    let log_id = log.and_then(|log| permit.node().log_id(&log)).map_or(0, LogId::get);
    Ok(v1::AllocateProducerResponse { producer_id: id.get(), allocated_at: allocated_at.get(), log_id })
}

/// Refuses a local retention on a node without an object store.
pub(super) fn check_store(permit: &Permit, config: LogConfig) -> Result<(), v1::Error> {
    if !config.is_tiered() || permit.node().archives().has_store() {
        return Ok(());
    }
    let setting = if config.local_retention_bytes.is_some() { "local_retention_bytes" } else { "local_retention_ms" };
    Err(v1::Error::invalid_argument(setting, quipu_node::ArchiveError::NoStore(permit.node().id())))
}

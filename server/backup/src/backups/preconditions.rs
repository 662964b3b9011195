//! Checks that a cluster can take the logs and groups of a backup, before a restore creates any of them.

use std::collections::BTreeSet;

use quipu_sdk::{ByteCount, Client, NodePhase, NodeStatus};

use crate::error::BackupError;
use crate::manifest::{Manifest, size};

/// Fails if the cluster has too few `nodes` or too little space for `manifest`, or if one of its groups is in use.
pub(super) async fn check(client: &Client, manifest: &Manifest, nodes: &[NodeStatus]) -> Result<(), BackupError> {
    check_number_of_nodes(client, manifest).await?;
    check_room(manifest, nodes)?;
    check_groups_are_free(client, manifest).await
}

/// Fails if a log of `manifest` has more replicas than the cluster has active nodes.
async fn check_number_of_nodes(client: &Client, manifest: &Manifest) -> Result<(), BackupError> {
    let nodes = client.placement().describe(None).await?.nodes;
    let active = nodes.iter().filter(|node| node.phase == NodePhase::Active).count();
    for log in &manifest.logs {
        if let Some(replicas) = log.config.replicas.filter(|replicas| *replicas as usize > active) {
            return Err(BackupError::TooFewNodes { log: log.name.clone(), replicas, nodes: active });
        }
    }
    Ok(())
}

/// Fails if no placement of the replicas fits the disks. A node whose free space is unknown counts as large enough.
fn check_room(manifest: &Manifest, nodes: &[NodeStatus]) -> Result<(), BackupError> {
    let mut bytes_of_one_copy = 0_u64;
    let mut bytes_of_all_replicas = 0_u64;
    for log in &manifest.logs {
        // The records of a tiered log move to the object store, so they do not count against the disks.
        let records = if log.config.is_tiered() { 0 } else { size(&log.parts) };
        let checkpoints = size(log.checkpoints.iter().flat_map(|checkpoint| &checkpoint.parts));
        let bytes = records.saturating_add(checkpoints);
        let default_replicas = if nodes.len() < 3 { 1 } else { 3 };
        let wanted_replicas = log.config.replicas.unwrap_or(default_replicas);
        let replicas = u64::from(wanted_replicas).min(nodes.len() as u64);
        bytes_of_one_copy = bytes_of_one_copy.saturating_add(bytes);
        bytes_of_all_replicas = bytes_of_all_replicas.saturating_add(bytes.saturating_mul(replicas));
    }
    let room_of = |node: &NodeStatus| {
        let free = node.disk.as_ref().and_then(|disk| Some(disk.free?.saturating_sub(disk.needed_for_uploads)));
        // A node has at most one replica of each log.
        free.unwrap_or(u64::MAX).min(bytes_of_one_copy)
    };
    let room = nodes.iter().map(room_of).fold(0, u64::saturating_add);
    if room < bytes_of_all_replicas {
        return Err(BackupError::Invalid(format!(
            "the replicas need {}, and the nodes have room for {} of that: add space, or restore fewer logs or replicas",
            ByteCount(bytes_of_all_replicas),
            ByteCount(room)
        )));
    }
    Ok(())
}

/// Fails if the offsets of a group of `manifest` cannot be set.
pub(super) async fn check_groups_are_free(client: &Client, manifest: &Manifest) -> Result<(), BackupError> {
    if manifest.groups.is_empty() {
        return Ok(());
    }
    let restored: BTreeSet<&str> = manifest.groups.iter().map(|group| group.group.as_str()).collect();
    for group in client.reader_groups().await? {
        if restored.contains(group.name.as_str()) {
            return Err(BackupError::Invalid(format!(
                "the reader group {} has the name of a consumer group of the backup: delete it, or restore with a prefix",
                group.name
            )));
        }
    }
    for group in client.consumer_groups().await? {
        if group.members > 0 && restored.contains(group.group.as_str()) {
            return Err(BackupError::Invalid(format!(
                "group {} has members, so that its offsets cannot be set: stop them, or restore with a prefix",
                group.group
            )));
        }
    }
    Ok(())
}

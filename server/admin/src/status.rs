//! Words and sentences for the state of a cluster, which `quipu status`, the doctor and the console share.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_sdk::{
    ByteCount, DiskAccount, LowSpace, NodePhase, NodeState, NodeStatus, Offset, ResyncPhase, TimeSpan, Timestamp,
    WaitingNode, WaitingReason,
};

use crate::escape::escaped;

/// A certificate that ends sooner than this is reported.
const EXPIRY_WARNING: Duration = Duration::from_secs(30 * 86_400);

/// Describes a node that cannot join without an operator.
pub fn waiting(WaitingNode { id, reason, .. }: &WaitingNode) -> String {
    match reason {
        WaitingReason::Removed => format!("node {id} was removed, but still runs, and asks to join"),
        WaitingReason::NoMajority => {
            format!("node {id} has started with an empty data directory, and cannot join without a majority")
        }
        WaitingReason::LossNotConfirmed => {
            format!("node {id} has started with an empty data directory, and waits for a confirmation")
        }
        _ => format!("node {id} cannot join, for a reason that only a later release of `quipu` knows"),
    }
}

/// Returns the word for the state of a node.
pub const fn state_name(state: NodeState) -> &'static str {
    match state {
        NodeState::Up => "up",
        NodeState::Down => "down",
        NodeState::Resyncing => "resyncing",
        NodeState::Degraded => "degraded",
        _ => "unknown",
    }
}

/// Returns the word for the phase of a node.
pub const fn node_phase_name(phase: NodePhase) -> &'static str {
    match phase {
        NodePhase::Active => "active",
        NodePhase::Draining => "draining",
        NodePhase::Drained => "drained",
        NodePhase::Removing => "removing",
        _ => "unknown",
    }
}

/// Returns the word for a phase of a resync.
pub const fn phase_name(phase: ResyncPhase) -> &'static str {
    match phase {
        ResyncPhase::Checkpoint => "checkpoint",
        ResyncPhase::Records => "records",
        ResyncPhase::Live => "live",
        _ => "unknown",
    }
}

/// Describes the peers that a node reaches only through others, if it has any.
pub fn cut_links(node: &NodeStatus) -> Option<String> {
    let describe = |detour: &quipu_sdk::Detour| format!("node {} only through node {}", detour.peer, detour.relay);
    let detours: Vec<String> = node.detours.iter().map(describe).collect();
    (!detours.is_empty()).then(|| format!("node {} reaches {}", node.id, detours.join(", and ")))
}

/// Returns a line if the node leaves its leaderships to others, because it keeps failing.
pub fn repeated_outages(node: &NodeStatus) -> Option<String> {
    let probation = node.probation.as_ref()?;
    let left = TimeSpan(Duration::from_secs(probation.left.as_secs().max(1)));
    let outage = probation.last_outage.replace('_', " ");
    Some(format!(
        "node {} keeps failing (last outage: {outage}): reliable nodes lead in its place where they can, for another {left}",
        node.id
    ))
}

/// Returns a line if the node's disk is too full for appends or for checkpoints.
pub fn disk_shortage(node: &NodeStatus) -> Option<String> {
    let (what, free, needed) = match (node.low_space, node.disk) {
        (Some(LowSpace { free_bytes, needed_bytes, .. }), _) => ("appends", free_bytes, needed_bytes),
        (None, Some(DiskAccount { free: Some(free), needed_for_uploads, .. })) if free < needed_for_uploads => {
            ("checkpoints", free, needed_for_uploads)
        }
        _ => return None,
    };
    let why =
        format!("its disk has {} free and needs {} (storage.low_space_bytes)", ByteCount(free), ByteCount(needed));
    let inodes = if free == 0 { "; or it has no free inodes (df -i)" } else { "" };
    Some(format!("node {} is too full for {what}: {why}{inodes}", node.id))
}

/// Returns the name of the log and a sentence for each range of records that the object store has lost. A range that
/// several nodes report appears once.
pub fn archive_losses(nodes: &[NodeStatus]) -> Vec<(String, String)> {
    let reported = nodes.iter().flat_map(|node| &node.archive.lost);
    let ranges: BTreeSet<(&str, Offset, Offset)> =
        reported.map(|lost| (lost.log.as_str(), lost.start, lost.end)).collect();
    let describe = |(log, start, end): (&str, Offset, Offset)| {
        (log.to_owned(), escaped(&format!("the object store has lost the offsets {start}..{end} of {log}")))
    };
    ranges.into_iter().map(describe).collect()
}

/// Describes the first running node that could not read another node's uploads, because it has no object store or lacks
/// the encryption key.
pub fn archive_mismatch(nodes: &[NodeStatus]) -> Option<String> {
    let running = || nodes.iter().filter(|node| node.state != NodeState::Down);
    for writer in running().filter(|node| node.archive.has_store) {
        for reader in running() {
            let reader_keys = &reader.archive.keys;
            let key = writer.archive.keys.first();
            let reader_id = reader.id;
            let writer_id = writer.id;
            if !reader.archive.has_store {
                return Some(format!("node {reader_id} has no archive.store, and node {writer_id} has one"));
            }
            if key.is_some() && reader_keys.is_empty() {
                return Some(format!("node {reader_id} has no archive.key_file, and node {writer_id} has one"));
            }
            if key.is_some_and(|key| !reader_keys.contains(key)) {
                return Some(format!(
                    "the archive.key_file of node {reader_id} lacks the first key of node {writer_id}"
                ));
            }
        }
    }
    None
}

/// Describes when a certificate expires, given its `end`. Returns `None` if it is valid for 30 more days or longer.
pub fn near_end(end: Timestamp, now: Timestamp) -> Option<String> {
    let Ok(left_ms) = u64::try_from(end.get().saturating_sub(now.get())) else { return Some("has expired".to_owned()) };
    let left = Duration::from_millis(left_ms);
    (left < EXPIRY_WARNING).then(|| format!("expires in {}", TimeSpan(left)))
}

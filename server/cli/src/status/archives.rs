//! Key compaction, uploads and the object store in `quipu status`.

use std::collections::BTreeSet;

use quipu_sdk::{ArchiveStatus, ByteCount, NodeState, NodeStatus};
use serde_json::{Value, json};

use crate::escape::escaped;

pub(super) fn problems(NodeStatus { id, archive, .. }: &NodeStatus) -> Vec<String> {
    let lags =
        [(archive.upload_lag_bytes, "uploads to the object store"), (archive.compaction_lag_bytes, "key compaction")];
    let lags = lags.into_iter().filter(|(bytes, _)| *bytes > 0);
    let mut lines: Vec<String> =
        lags.map(|(bytes, work)| format!("node {id} is {} behind with {work}", ByteCount(bytes))).collect();
    if archive.failing_logs > 0 {
        let example =
            (!archive.failure.is_empty()).then(|| escaped(&format!(". {}: {}", archive.failing_log, archive.failure)));
        lines.push(format!(
            "node {id} cannot archive {}{}",
            quipu_output::counted(archive.failing_logs, "log", "logs"),
            example.unwrap_or_default()
        ));
    }
    if !archive.store_problem.is_empty() {
        lines.push(escaped(&format!("node {id} cannot use the object store: {}", archive.store_problem)));
    }
    lines
}

/// One sentence for each range of lost records, with the name of its log.
pub(crate) fn losses(nodes: &[NodeStatus]) -> Vec<(String, String)> {
    let reported = nodes.iter().flat_map(|node| &node.archive.lost);
    let ranges: BTreeSet<(&str, u64, u64)> = reported.map(|lost| (lost.log.as_str(), lost.start, lost.end)).collect();
    let describe = |(log, start, end): (&str, u64, u64)| {
        (log.to_owned(), escaped(&format!("the object store has lost the offsets {start}..{end} of {log}")))
    };
    ranges.into_iter().map(describe).collect()
}

/// Describes a node that cannot read what another one would upload, if there is one.
pub(crate) fn mismatch(nodes: &[NodeStatus]) -> Option<String> {
    let running = || nodes.iter().filter(|node| node.state != NodeState::Down);
    for writer in running().filter(|node| node.archive.has_store) {
        for reader in running() {
            let its_keys = &reader.archive.keys;
            let key = writer.archive.keys.first();
            let (reader_id, writer_id) = (reader.id, writer.id);
            if !reader.archive.has_store {
                return Some(format!("node {reader_id} has no archive.store, and node {writer_id} has one"));
            }
            if key.is_some() && its_keys.is_empty() {
                return Some(format!("node {reader_id} has no archive.key_file, and node {writer_id} has one"));
            }
            if key.is_some_and(|key| !its_keys.contains(key)) {
                return Some(format!(
                    "the archive.key_file of node {reader_id} lacks the first key of node {writer_id}"
                ));
            }
        }
    }
    None
}

pub(super) fn to_json(archive: &ArchiveStatus) -> Option<Value> {
    let lost = archive.lost.iter().map(|lost| json!({ "log": lost.log, "start": lost.start, "end": lost.end }));
    let json = json!({
        "has_store": archive.has_store,
        "upload_lag_bytes": archive.upload_lag_bytes,
        "compaction_lag_bytes": archive.compaction_lag_bytes,
        "failing_logs": archive.failing_logs,
        "failing_log": archive.failing_log,
        "failure": archive.failure,
        "keys": Value::from_iter(archive.keys.iter().map(|key| format!("{key:016x}"))),
        "store_problem": archive.store_problem,
        "lost_offsets": archive.lost_offsets,
        "lost": Value::from_iter(lost),
    });
    (*archive != ArchiveStatus::default()).then_some(json)
}

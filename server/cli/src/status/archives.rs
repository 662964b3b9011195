//! Key compaction, uploads and the object store in `quipu status`.

use quipu_admin::escape::escaped;
use quipu_sdk::{ArchiveStatus, ByteCount, NodeStatus};
use serde_json::{Value, json};

/// Returns one line for each backlog or failure of a node's uploads and key compaction.
pub(super) fn problems(NodeStatus { id, archive, .. }: &NodeStatus) -> Vec<String> {
    let mut lines = Vec::new();
    if archive.upload_lag_bytes > 0 {
        lines.push(format!(
            "node {id} is {} behind with uploads to the object store",
            ByteCount(archive.upload_lag_bytes)
        ));
    }
    if archive.compaction_lag_bytes > 0 {
        lines.push(format!("node {id} is {} behind with key compaction", ByteCount(archive.compaction_lag_bytes)));
    }
    if archive.failing_logs > 0 {
        let mut line =
            format!("node {id} cannot archive {}", quipu_output::counted(archive.failing_logs, "log", "logs"));
        if !archive.failure.is_empty() {
            line += &escaped(&format!(". {}: {}", archive.failing_log, archive.failure));
        }
        lines.push(line);
    }
    if !archive.store_problem.is_empty() {
        lines.push(escaped(&format!("node {id} cannot use the object store: {}", archive.store_problem)));
    }
    lines
}

/// Returns `archive` as JSON, or `None` if the node has nothing to report.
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

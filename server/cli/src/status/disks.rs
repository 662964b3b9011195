//! The part of `quipu status` that shows what takes the space on a node's disk.

use quipu_admin::status::disk_shortage;
use quipu_sdk::{DiskAccount, NodeStatus};
use serde_json::{Value, json};

/// Returns indented lines with the use of the node's file system, and with its largest logs.
pub(super) fn details(node: &NodeStatus) -> impl Iterator<Item = String> {
    let logs = node.largest_logs.iter().map(|usage| format!("  {usage}"));
    node.disk.iter().map(|account| format!("  {account}")).chain(logs)
}

/// Returns the lines that `--disks` prints for `node`. Returns none if its disk is too full, because the report of that
/// problem already includes them.
pub(super) fn account(node: &NodeStatus) -> Vec<String> {
    if node.disk.is_none() || disk_shortage(node).is_some() {
        return Vec::new();
    }
    std::iter::once(format!("the disk of node {}:", node.id)).chain(details(node)).collect()
}

/// Returns `account` as JSON. All numbers are bytes. `free` is null if the file system reports no size.
pub(super) fn to_json(account: DiskAccount) -> Value {
    json!({
        "records": account.records,
        "checkpoints": account.checkpoints,
        "reclaimable": account.reclaimable,
        "reserved": account.reserved,
        "metadata": account.metadata,
        "other_files": account.other_files,
        "free": account.free,
        "needed_for_uploads": account.needed_for_uploads,
    })
}

//! The benchmarks of key compaction, tiering and backups, and the steps that they share.

pub(crate) mod background;
pub(crate) mod compaction;
pub(crate) mod tiering;

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use quipu_sdk::system;
use quipu_tests::{Cluster, Minio};
use serde_json::Value;

use crate::harness::{CommonArguments, POLL_INTERVAL, quipu, wait_until};

/// Size of a value, so that a thousand records are one megabyte.
const VALUE_BYTES: usize = 1_000;

/// Starts MinIO, and three nodes that use it as their object store.
async fn start_with_store(common: &CommonArguments) -> (Minio, Cluster) {
    let minio = Minio::find().await.expect("this benchmark needs MinIO, and a quipu with cloud stores");
    let store = ("QUIPU_ARCHIVE_STORE".to_owned(), Minio::STORE.to_owned());
    let cluster = common.cluster_of(3).variables(minio.variables()).variables([store]).start().await;
    (minio, cluster)
}

/// Appends one record with a random value for each of the keys `0..keys`.
async fn update_keys(cluster: &Cluster, log: &str, keys: u32, value_bytes: usize) {
    let random = system::environment().random;
    let mut lines = String::new();
    for key in 0..keys {
        write!(lines, "{key}=").expect("a string can be written");
        let value_end = lines.len() + value_bytes;
        while lines.len() < value_end {
            write!(lines, "{:016x}", random.next()).expect("a string can be written");
        }
        lines.truncate(value_end);
        lines.push('\n');
    }
    quipu(cluster, &format!("append {log} --key-separator = --compression none")).input(lines).succeeds().await;
}

async fn describe(cluster: &Cluster, log: &str) -> Value {
    quipu(cluster, &format!("log describe {log} --json")).succeeds().await.json()
}

/// Returns true if a node has records that are due for key compaction or for an upload.
async fn has_backlog(cluster: &Cluster) -> bool {
    let status = quipu(cluster, "status --json").succeeds().await.json();
    let nodes = status["nodes"].as_array().unwrap_or_else(|| panic!("no nodes in {status}"));
    let lags = |node: &Value, field: &str| node["archive"][field].as_u64().is_some_and(|bytes| bytes > 0);
    nodes.iter().any(|node| lags(node, "upload_lag_bytes") || lags(node, "compaction_lag_bytes"))
}

/// Waits until `log` has an archive, and no node has a backlog.
async fn wait_until_archived(cluster: &Cluster, log: &str) {
    let is_archived = async || describe(cluster, log).await["archive"].is_object() && !has_backlog(cluster).await;
    wait_until("the log is archived", POLL_INTERVAL, is_archived).await;
}

/// Returns all files below `directory`, which a running node may change meanwhile.
fn files_below(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            files.extend(files_below(&path));
        } else {
            files.push(path);
        }
    }
    files
}

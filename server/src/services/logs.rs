//! Logs of the cluster, from its catalog, and ids for their producers.

use quipu_protocol::{LogId, LogName, LogPattern, v1};
use quipu_raft::node::{AllocatedProducer, AlteredLog, CreatedLog, LogDescription, LogPage};

use super::log::LogRef;
use super::{SharedNode, error_mapping};

/// Creates a log. Succeeds if it exists with an equal configuration.
pub(crate) async fn create(
    shared: &SharedNode,
    name: &LogName,
    config: v1::LogConfig,
) -> Result<CreatedLog, v1::Error> {
    shared.node.create_log(name, config).await.map_err(error_mapping::of_create_log)
}

/// Changes the configuration of a log.
pub(crate) async fn alter(
    shared: &SharedNode,
    log: LogRef,
    change: v1::LogAlteration,
) -> Result<AlteredLog, v1::Error> {
    let altered = shared.node.alter_log(&log.name, log.id, change).await;
    altered.map_err(|error| error_mapping::of_change_log(&log.name, error))
}

/// Deletes a log with its records. Returns its id, and false if it was deleted before.
pub(crate) async fn delete(shared: &SharedNode, log: LogRef) -> Result<(LogId, bool), v1::Error> {
    let deleted = shared.node.delete_log(&log.name, log.id).await;
    deleted.map_err(|error| error_mapping::of_change_log(&log.name, error))
}

/// Lists at most `limit` logs by name, from the first name after `after` on.
pub(crate) async fn list(
    shared: &SharedNode,
    after: &str,
    pattern: Option<&LogPattern>,
    limit: usize,
) -> Result<LogPage, v1::Error> {
    shared.node.list_logs(after, pattern, limit).await.map_err(error_mapping::of_catalog)
}

/// Describes a log and its replicas.
pub(crate) async fn describe(shared: &SharedNode, log: LogRef) -> Result<LogDescription, v1::Error> {
    let described = shared.node.describe_log(&log.name, log.id).await;
    described.map_err(|error| error_mapping::of_lookup_for_leader(&log.name, error))
}

/// Returns a producer id that was never used before.
pub(crate) async fn allocate_producer(shared: &SharedNode) -> Result<AllocatedProducer, v1::Error> {
    shared.node.allocate_producer().await.map_err(error_mapping::of_allocate_producer)
}

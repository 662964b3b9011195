//! Logs of the cluster, from its catalog, and ids for their producers.

use quipu_protocol::{LogId, LogName, LogPattern, v1};
use quipu_raft::node::{AllocatedProducer, AlteredLog, CreatedLog, LogDescription, LogPage};

use super::log::LogRef;
use super::{SharedNode, error_mapping};
use crate::security::{Caller, check_audit_alteration};

/// Least number of logs that are taken from the catalog at a time, if some may be hidden.
const FILTERED_PAGE: usize = 2_000;

/// Creates a log. Succeeds if it exists with an equal configuration.
pub(crate) async fn create(
    shared: &SharedNode,
    caller: &Caller,
    name: &LogName,
    config: v1::LogConfig,
) -> Result<CreatedLog, v1::Error> {
    if name.is_audit() {
        return Err(v1::Error::invalid_argument(
            "log",
            format!("{name} is the name of the audit log: choose another one"),
        ));
    }
    shared.node.create_log_of(caller.user(), name, config).await.map_err(error_mapping::of_create_log)
}

/// Changes the configuration of a log.
pub(crate) async fn alter(
    shared: &SharedNode,
    log: LogRef,
    change: v1::LogAlteration,
) -> Result<AlteredLog, v1::Error> {
    if log.name.is_audit() {
        check_audit_alteration(change)?;
    }
    let altered = shared.node.alter_log(&log.name, log.id, change).await;
    altered.map_err(|error| error_mapping::of_change_log(&log.name, error))
}

/// Deletes a log with its records. Returns its id, and false if it was deleted before.
pub(crate) async fn delete(shared: &SharedNode, log: LogRef) -> Result<(LogId, bool), v1::Error> {
    let deleted = shared.node.delete_log(&log.name, log.id).await;
    deleted.map_err(|error| error_mapping::of_change_log(&log.name, error))
}

/// Lists at most `limit` logs that the caller may see, by name, from the first name after `after` on.
pub(crate) async fn list(
    shared: &SharedNode,
    caller: &Caller,
    after: &str,
    pattern: Option<&LogPattern>,
    limit: usize,
) -> Result<LogPage, v1::Error> {
    if caller.is_unchecked() {
        return shared.node.list_logs(after, pattern, limit).await.map_err(error_mapping::of_catalog);
    }
    let (mut after, mut logs) = (after.to_owned(), Vec::new());
    loop {
        let page = shared
            .node
            .list_logs(&after, pattern, FILTERED_PAGE.max(limit + 1))
            .await
            .map_err(error_mapping::of_catalog)?;
        after = page.logs.last().map_or(after, |last| last.name.to_string());
        logs.extend(page.logs.into_iter().filter(|log| caller.sees(log.name.as_str())));
        if logs.len() > limit || !page.more {
            let more = logs.len() > limit;
            logs.truncate(limit);
            return Ok(LogPage { logs, more });
        }
    }
}

/// Describes a log and its replicas.
pub(crate) async fn describe(shared: &SharedNode, log: LogRef) -> Result<LogDescription, v1::Error> {
    let described = shared.node.describe_log(&log.name, log.id).await;
    described.map_err(|error| error_mapping::of_lookup_for_leader(&log.name, error))
}

/// Returns a producer id that was never used before.
pub(crate) async fn allocate_producer(shared: &SharedNode) -> Result<AllocatedProducer, v1::Error> {
    // An id that nobody gets is harmless.
    let allocated = async { shared.node.allocate_producer().await.map_err(error_mapping::of_allocate_producer) };
    super::unless_disk_hangs(shared, allocated).await
}

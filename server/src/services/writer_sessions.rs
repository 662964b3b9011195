//! Writer sessions, at the coordinators that store them.

use std::time::Duration;

use quipu_protocol::{MAX_SESSION_MS, MIN_SESSION_MS, WriterSessionId, v1};
use quipu_raft::coordinator::{CoordinatorError, CoordinatorReplica, Refused, WriterSession};

use super::reader_groups::{of_coordinator, of_lookup};
use super::{SharedNode, shutting_down};
use crate::security::{Caller, Need};

/// Opens a session at the coordinator that `shard` selects. Creates the coordinators if there are none.
pub(crate) async fn open(
    shared: &SharedNode,
    caller: &Caller,
    shard: u32,
    timeout_ms: u64,
) -> Result<WriterSessionId, v1::Error> {
    if !(MIN_SESSION_MS..=MAX_SESSION_MS).contains(&timeout_ms) {
        let reason = format!("{timeout_ms} is not from {MIN_SESSION_MS} to {MAX_SESSION_MS}");
        return Err(v1::Error::invalid_argument("timeout_ms", reason));
    }
    let found = shared.node.coordinator_for_shard(shard.into()).await;
    let missing = || v1::Error::unavailable("the coordinators do not exist yet");
    let replica = found.map_err(|error| of_lookup(error).unwrap_or_else(missing))?;
    let (number, fence_key) = at_leader(shared, &replica, replica.open_session(timeout_ms, &caller.owner())).await?;
    Ok(WriterSessionId { shard, number, fence_key })
}

/// Renews a session, and returns it; `None` if it has ended.
pub(crate) async fn renew(
    shared: &SharedNode,
    caller: &Caller,
    id: WriterSessionId,
) -> Result<Option<WriterSession>, v1::Error> {
    let Some(replica) = find(shared, id).await? else { return Ok(None) };
    if !is_own(shared, caller, &replica, id).await? {
        return Ok(None);
    }
    at_leader(shared, &replica, replica.renew_session(id.number)).await
}

/// Returns a session after `wait`, or `None` as soon as it has ended.
pub(crate) async fn watch(
    shared: &SharedNode,
    id: WriterSessionId,
    wait: Duration,
) -> Result<Option<WriterSession>, v1::Error> {
    let Some(replica) = find(shared, id).await? else { return Ok(None) };
    super::unless_disk_hangs(shared, at_leader(shared, &replica, replica.watch_session(id.number, wait))).await
}

/// Records that a writer epoch of a session was fenced.
pub(crate) async fn report_fence(shared: &SharedNode, id: WriterSessionId) -> Result<(), v1::Error> {
    let Some(replica) = find(shared, id).await? else { return Ok(()) };
    at_leader(shared, &replica, replica.report_fence(id.number, id.fence_key)).await
}

/// Ends a session.
pub(crate) async fn close(shared: &SharedNode, caller: &Caller, id: WriterSessionId) -> Result<(), v1::Error> {
    let Some(replica) = find(shared, id).await? else { return Ok(()) };
    if !is_own(shared, caller, &replica, id).await? {
        return Ok(());
    }
    at_leader(shared, &replica, replica.close_session(id.number)).await
}

/// Checks that a session belongs to the caller; false if it has ended. Another user could otherwise end
/// a lease whose holder may still answer.
async fn is_own(
    shared: &SharedNode,
    caller: &Caller,
    replica: &CoordinatorReplica,
    id: WriterSessionId,
) -> Result<bool, v1::Error> {
    if caller.is_unchecked() {
        return Ok(true);
    }
    let Some(owner) = at_leader(shared, replica, replica.session_owner(id.number)).await? else { return Ok(false) };
    caller.authorize(&Need::Owner(owner)).await.map(|()| true)
}

/// Finds the coordinator of a session; `None` if the cluster has no coordinators.
async fn find(shared: &SharedNode, id: WriterSessionId) -> Result<Option<CoordinatorReplica>, v1::Error> {
    match shared.node.coordinator_of_shard(id.shard.into()).await {
        Ok(replica) => Ok(Some(replica)),
        Err(error) => of_lookup(error).map_or(Ok(None), Err),
    }
}

/// Executes a request, after a short wait during an election. A shutdown ends it, since each may be repeated.
async fn at_leader<T>(
    shared: &SharedNode,
    replica: &CoordinatorReplica,
    request: impl Future<Output = Result<T, CoordinatorError>>,
) -> Result<T, v1::Error> {
    replica.group().wait_for_leader().await;
    let answer = shared.shutdown.run_until_cancelled(request).await.ok_or_else(shutting_down)?;
    answer.map_err(|error| match error {
        CoordinatorError::Refused(Refused::TooMany { bound, limit, .. }) => v1::Error::overloaded(bound, limit),
        CoordinatorError::Refused(refused @ Refused::WrongFenceKey) => v1::Error::invalid_argument("session", refused),
        error => of_coordinator(&shared.node, replica, error),
    })
}

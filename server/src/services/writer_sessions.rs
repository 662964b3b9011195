//! The calls about writer sessions. A writer keeps its session alive with heartbeats, and its leases on logs last as
//! long as the session. A coordinator stores the session.

use quipu_protocol::v1;
use quipu_state::{CoordinatorError, CoordinatorReplica, Refused, WriterSession};

use super::error_mapping::{of_coordinator, of_coordinator_lookup};
use super::permit::Permit;
use super::{SharedNode, check_session_timeout, shutting_down, unless_disk_hangs, wait};
use crate::security::Need;

/// Opens a session at the coordinator that its shard selects. Creates the coordinators if there are none.
pub(super) async fn open_session(
    permit: &Permit,
    request: v1::OpenWriterSessionRequest,
) -> Result<v1::OpenWriterSessionResponse, v1::Error> {
    let v1::OpenWriterSessionRequest { shard, timeout_ms } = request;
    check_session_timeout("timeout_ms", timeout_ms)?;
    let replica = permit.node().coordinator_for_shard(shard.into()).await;
    let missing = || v1::Error::unavailable("the coordinators do not exist yet");
    let replica = replica.map_err(|error| of_coordinator_lookup(error).unwrap_or_else(missing))?;
    let owner = permit.caller().owner();
    let opened = at_leader(permit.shared(), &replica, replica.open_session(timeout_ms, &owner)).await?;
    Ok(v1::OpenWriterSessionResponse {
        session: Some(v1::WriterSessionId { shard, number: opened.number, fence_key: opened.fence_key }),
    })
}

/// Receives a heartbeat of a session, and reports if it is still alive.
pub(super) async fn renew_session(
    permit: &Permit,
    request: v1::WriterHeartbeatRequest,
) -> Result<v1::WriterSessionState, v1::Error> {
    let Some((replica, id)) = find_own(permit, request.session).await? else { return Ok(state(None)) };
    at_leader(permit.shared(), &replica, replica.renew_session(id.number)).await.map(state)
}

/// Returns a session after a wait, or as soon as it has ended.
pub(super) async fn watch_session(
    permit: &Permit,
    request: v1::WatchWriterSessionRequest,
) -> Result<v1::WriterSessionState, v1::Error> {
    let wait = wait(request.wait_ms)?;
    let Some((replica, id)) = find(permit, request.session).await? else { return Ok(state(None)) };
    let watched = at_leader(permit.shared(), &replica, replica.watch_session(id.number, wait));
    unless_disk_hangs(permit.shared(), watched).await.map(state)
}

/// Records that a writer epoch of a session was fenced.
pub(super) async fn report_fence(
    permit: &Permit,
    request: v1::ReportFenceRequest,
) -> Result<v1::ReportFenceResponse, v1::Error> {
    if let Some((replica, id)) = find(permit, request.session).await? {
        at_leader(permit.shared(), &replica, replica.report_fence(id.number, id.fence_key)).await?;
    }
    Ok(v1::ReportFenceResponse {})
}

/// Ends a session at once. It is no error if it has ended.
pub(super) async fn close_session(
    permit: &Permit,
    request: v1::CloseWriterSessionRequest,
) -> Result<v1::CloseWriterSessionResponse, v1::Error> {
    if let Some((replica, id)) = find_own(permit, request.session).await? {
        at_leader(permit.shared(), &replica, replica.close_session(id.number)).await?;
    }
    Ok(v1::CloseWriterSessionResponse {})
}

/// A session's coordinator, and its id; `None` if the session is known not to exist.
type Located = Option<(CoordinatorReplica, v1::WriterSessionId)>;

/// Finds a session, and checks that it belongs to the caller. Another user could otherwise end a
/// lease whose holder may still answer.
async fn find_own(permit: &Permit, id: Option<v1::WriterSessionId>) -> Result<Located, v1::Error> {
    let Some((replica, id)) = find(permit, id).await? else { return Ok(None) };
    if !permit.caller().is_unchecked() {
        let Some(owner) = at_leader(permit.shared(), &replica, replica.session_owner(id.number)).await? else {
            return Ok(None);
        };
        permit.caller().authorize(&Need::Owner(owner)).await?;
    }
    Ok(Some((replica, id)))
}

async fn find(permit: &Permit, id: Option<v1::WriterSessionId>) -> Result<Located, v1::Error> {
    let id = id.ok_or_else(|| v1::Error::invalid_argument("session", "it is missing"))?;
    match permit.node().coordinator_of_shard(id.shard.into()).await {
        Ok(replica) => Ok(Some((replica, id))),
        Err(error) => match of_coordinator_lookup(error) {
            Some(error) => Err(error),
            None => Ok(None),
        },
    }
}

/// Executes a request at the coordinator. Waits briefly if an election is running. A shutdown cancels the request,
/// which is safe because the client may repeat every one of them.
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

/// Converts a session for a response. `None` is reported as a session that is not alive.
fn state(session: Option<WriterSession>) -> v1::WriterSessionState {
    let alive = |session: WriterSession| v1::WriterSessionState {
        alive: true,
        fences: session.fences,
        timeout_ms: u64::try_from(session.timeout().as_millis()).unwrap_or(u64::MAX),
    };
    session.map(alive).unwrap_or_default()
}

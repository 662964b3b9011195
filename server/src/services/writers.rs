//! Writer epochs, and appends whose outcome is unknown.

use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::access::Action;
use quipu_protocol::batch::Producer;
use quipu_protocol::{LogId, LogName, OffsetRange, stored, v1};
use quipu_raft::{Acquired, EpochMismatch, MAX_HOLDER_BYTES, REQUEST_ID_BYTES, Resolution, WriterLease, WriterStatus};

use super::log::{Log, LogRef};
use super::{SharedNode, shutting_down};
use crate::security::{Caller, Need};

/// Raises a log's writer epoch.
pub(crate) async fn acquire(
    shared: &SharedNode,
    log: LogRef,
    request: stored::AcquireWriter,
) -> Result<(LogId, Acquired), v1::Error> {
    if request.holder.is_empty() || request.holder.len() > MAX_HOLDER_BYTES {
        let reason = format!("it has {} bytes: expected 1 to {MAX_HOLDER_BYTES}", request.holder.len());
        return Err(v1::Error::invalid_argument("holder", reason));
    }
    check_request_id(&request.request_id)?;
    if request.session.is_some() && request.if_epoch.is_none() {
        return Err(v1::Error::invalid_argument("if_epoch", "it is required with a session"));
    }
    let log = Log::find(shared, log).await?;
    match log.replica()?.acquire_writer(request).await.map_err(|error| log.refused(error))? {
        Ok(acquired) => Ok((log.id(), acquired)),
        Err(EpochMismatch { current, holder }) => Err(v1::Error::epoch_mismatch(current, &holder)),
    }
}

/// Ends a log's lease, if the request with this id has acquired it. Its holder needs no permission.
pub(crate) async fn release(
    shared: &SharedNode,
    caller: &Caller,
    log: LogRef,
    request_id: Bytes,
) -> Result<(), v1::Error> {
    let need = Need::Log(&[Action::Append], log.name.clone());
    if !caller.is_authorized(&need) && !holds_lease(shared, caller, &log).await {
        caller.authorize(&need).await?;
    }
    check_request_id(&request_id)?;
    let log = Log::find(shared, log).await?;
    log.replica()?.release_writer(request_id).await.map_err(|error| log.refused(error))
}

/// Returns true if this node's replica of `log` shows a lease of the caller.
async fn holds_lease(shared: &SharedNode, caller: &Caller, log: &LogRef) -> bool {
    let Ok(replica) = shared.node.local_log(&log.name, log.id).await else { return false };
    replica.view().local_writer().lease.and_then(|lease| lease.user).is_some_and(|user| caller.user() == Some(&user))
}

/// Returns true if the user that has acquired `lease` may no longer append to `log`.
pub(crate) async fn is_revoked(shared: &SharedNode, log: &LogName, lease: Option<&WriterLease>) -> bool {
    let (Some(security), Some(user)) = (&shared.security, lease.and_then(|lease| lease.user.as_ref())) else {
        return false;
    };
    security.denies(user, Action::Append, log).await
}

fn check_request_id(request_id: &[u8]) -> Result<(), v1::Error> {
    if request_id.len() != REQUEST_ID_BYTES {
        let reason = format!("it has {} bytes: expected {REQUEST_ID_BYTES}", request_id.len());
        return Err(v1::Error::invalid_argument("request_id", reason));
    }
    Ok(())
}

/// Returns a log's writer and its readable range. Waits up to `wait` while the writer `is_known`.
pub(crate) async fn describe(
    shared: &SharedNode,
    log: LogRef,
    is_known: impl Fn(&WriterStatus) -> bool,
    wait: Duration,
) -> Result<(LogId, WriterStatus, OffsetRange), v1::Error> {
    let log = Log::find(shared, log).await?;
    let described = shared.shutdown.run_until_cancelled(log.replica()?.writer_unless(is_known, wait));
    let described = super::unless_disk_hangs(shared, async { Ok(described.await) }).await?;
    let (writer, range) = described.ok_or_else(shutting_down)?.map_err(|error| log.unanswered(error))?;
    Ok((log.id(), writer, range))
}

/// Settles the outcome of the append that begins with the sequence in `append`.
pub(crate) async fn resolve(
    shared: &SharedNode,
    log: LogRef,
    append: Producer,
) -> Result<(LogId, Resolution), v1::Error> {
    let log = Log::find(shared, log).await?;
    let resolved = log.replica()?.resolve(append).await.map_err(|error| log.refused(error))?;
    Ok((log.id(), resolved))
}

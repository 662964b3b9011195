//! Writer epochs, and appends whose outcome is unknown.

use quipu_formats::stored;
use quipu_protocol::access::Action;
use quipu_protocol::batch::Producer;
use quipu_protocol::{ProducerEpoch, ProducerId, Resolution, Sequence, WriterSessionId, v1};
use quipu_raft::{Acquired, EpochMismatch};
use quipu_state::{MAX_HOLDER_BYTES, REQUEST_ID_BYTES, WriterStatus};
use v1::resolve_response::{Appended, Forgotten, NotAppended, Outcome};

use super::log::Log;
use super::permit::Permit;
use super::{check_length, parse, shutting_down, unless_disk_hangs, wait};

/// Raises a log's writer epoch.
pub(super) async fn acquire_writer(
    permit: &Permit,
    request: v1::AcquireWriterRequest,
) -> Result<v1::AcquireWriterResponse, v1::Error> {
    check_length("holder", request.holder.len(), 1..=MAX_HOLDER_BYTES)?;
    check_length("request_id", request.request_id.len(), REQUEST_ID_BYTES..=REQUEST_ID_BYTES)?;
    let v1::AcquireWriterRequest { holder, request_id, if_epoch, session, .. } = request;
    if session.is_some() && if_epoch.is_none() {
        return Err(v1::Error::invalid_argument("if_epoch", "it is required with a session"));
    }
    let user = permit.caller().user().map(ToString::to_string).unwrap_or_default();
    let log = Log::open(permit, request.log_id).await?;
    let acquired =
        log.replica()?.acquire_writer(stored::AcquireWriter { holder, request_id, if_epoch, session, user }).await;
    match acquired.map_err(|error| log.refused(error))? {
        Ok(Acquired { epoch, end, fenced_session }) => Ok(v1::AcquireWriterResponse {
            epoch: epoch.get(),
            end: end.get(),
            log_id: log.id().get(),
            fenced_session: fenced_session.map(Into::into),
        }),
        Err(EpochMismatch { current, holder }) => Err(v1::Error::epoch_mismatch(current, &holder)),
    }
}

/// Ends a log's lease, if the request with this id has acquired it.
pub(super) async fn release_writer(
    permit: &Permit,
    request: v1::ReleaseWriterRequest,
) -> Result<v1::ReleaseWriterResponse, v1::Error> {
    let permit = &permit.for_lease(parse("log", &request.log)?, request.log_id).await?;
    check_length("request_id", request.request_id.len(), REQUEST_ID_BYTES..=REQUEST_ID_BYTES)?;
    let log = Log::open(permit, request.log_id).await?;
    log.replica()?.release_writer(request.request_id).await.map_err(|error| log.refused(error))?;
    Ok(v1::ReleaseWriterResponse {})
}

/// Returns a log's current writer. While it equals the writer that the client already knows, the call waits for a
/// change, up to `wait_ms`.
pub(super) async fn describe_writer(
    permit: &Permit,
    request: v1::DescribeWriterRequest,
) -> Result<v1::DescribeWriterResponse, v1::Error> {
    let shared = permit.shared();
    let wait = wait(request.wait_ms)?;
    let is_unchanged = |status: &WriterStatus| {
        status.epoch.get() == request.known_epoch && status.lease.is_some() == request.known_has_lease
    };
    let log = Log::open(permit, request.log_id).await?;
    let described = shared.shutdown.run_until_cancelled(log.replica()?.writer_unless(is_unchanged, wait));
    let described = unless_disk_hangs(shared, async { described.await.ok_or_else(shutting_down) }).await?;
    let (writer, range) = described.map_err(|error| log.unanswered(error))?;
    // A lease is revoked if its holder has lost the permission to append.
    let is_revoked = match (&shared.security, writer.lease.as_ref().and_then(|lease| lease.user.as_ref())) {
        (Some(security), Some(user)) => security.denies(user, Action::Append, permit.log_name()).await,
        _ => false,
    };
    Ok(v1::DescribeWriterResponse {
        epoch: writer.epoch.get(),
        holder: writer.holder,
        acquired_at: writer.acquired_at.get(),
        start: range.start().get(),
        end: range.end().get(),
        log_id: log.id().get(),
        lease: writer.lease.map(|lease| v1::WriterLease {
            epoch: lease.epoch.get(),
            // The fence key is hidden, because it allows a client to report a fence for the session.
            session: Some(WriterSessionId { fence_key: 0, ..lease.session }.into()),
            is_revoked,
        }),
    })
}

/// Determines for good whether an append with an unknown outcome was stored.
pub(super) async fn resolve(permit: &Permit, request: v1::ResolveRequest) -> Result<v1::ResolveResponse, v1::Error> {
    let append = producer(&request)?;
    let log = Log::open(permit, request.log_id).await?;
    let outcome = match log.resolve(append).await? {
        Resolution::Appended(range) => {
            Outcome::Appended(Appended { start: range.start().get(), end: range.end().get() })
        }
        Resolution::NotAppended => Outcome::NotAppended(NotAppended {}),
        Resolution::Forgotten => Outcome::Forgotten(Forgotten {}),
    };
    Ok(v1::ResolveResponse { outcome: Some(outcome), log_id: log.id().get() })
}

/// Returns the identity of the append to resolve. Fails if no batch can have it.
fn producer(request: &v1::ResolveRequest) -> Result<Producer, v1::Error> {
    let &v1::ResolveRequest { producer_id, producer_epoch, sequence, .. } = request;
    let invalid = |field, value: i64, bounds| v1::Error::invalid_argument(field, format!("{value} is not {bounds}"));
    if producer_id <= 0 {
        return Err(invalid("producer_id", producer_id, "positive"));
    }
    let epoch = i16::try_from(producer_epoch).ok().filter(|epoch| *epoch >= 0);
    let epoch = epoch.ok_or_else(|| invalid("producer_epoch", producer_epoch.into(), "from 0 to 32767"))?;
    if sequence < 0 {
        return Err(invalid("sequence", sequence.into(), "from 0 to 2147483647"));
    }
    let id = ProducerId::new(producer_id);
    let sequence = Sequence::new(sequence);
    Ok(Producer { id, epoch: ProducerEpoch::new(epoch), sequence })
}

//! Writer epochs and resolved appends of the service `quipu.v1.Records`.

use quipu_protocol::batch::Producer;
use quipu_protocol::{ProducerEpoch, ProducerId, Sequence, WriterSessionId, stored, v1};
use quipu_raft::{Resolution, WriterStatus};

use super::log_ref;
use crate::security::Caller;
use crate::services::{SharedNode, wait, writers};

pub(super) async fn acquire(
    shared: &SharedNode,
    caller: &Caller,
    request: v1::AcquireWriterRequest,
) -> Result<v1::AcquireWriterResponse, v1::Error> {
    let v1::AcquireWriterRequest { log, holder, request_id, log_id, if_epoch, session } = request;
    let session = session.map(|session| WriterSessionId::from(session).into());
    let user = caller.user().map(ToString::to_string).unwrap_or_default();
    let request = stored::AcquireWriter { holder, request_id, if_epoch, session, user };
    let (log, acquired) = writers::acquire(shared, log_ref(&log, log_id)?, request).await?;
    Ok(v1::AcquireWriterResponse {
        epoch: acquired.epoch.get(),
        end: acquired.end.get(),
        log_id: log.get(),
        fenced_session: acquired.fenced_session.map(Into::into),
    })
}

pub(super) async fn release(
    shared: &SharedNode,
    caller: &Caller,
    request: v1::ReleaseWriterRequest,
) -> Result<v1::ReleaseWriterResponse, v1::Error> {
    writers::release(shared, caller, log_ref(&request.log, request.log_id)?, request.request_id).await?;
    Ok(v1::ReleaseWriterResponse {})
}

pub(super) async fn describe(
    shared: &SharedNode,
    request: v1::DescribeWriterRequest,
) -> Result<v1::DescribeWriterResponse, v1::Error> {
    let v1::DescribeWriterRequest { log, log_id, wait_ms, known_epoch, known_has_lease } = request;
    let is_known =
        |writer: &WriterStatus| (writer.epoch.get(), writer.lease.is_some()) == (known_epoch, known_has_lease);
    let named = log_ref(&log, log_id)?;
    let (log, writer, range) = writers::describe(shared, named.clone(), is_known, wait(wait_ms)?).await?;
    let is_revoked = writers::is_revoked(shared, &named.name, writer.lease.as_ref()).await;
    Ok(v1::DescribeWriterResponse {
        epoch: writer.epoch.get(),
        holder: writer.holder,
        acquired_at: writer.acquired_at.get(),
        start: range.start().get(),
        end: range.end().get(),
        log_id: log.get(),
        lease: writer.lease.map(|lease| v1::WriterLease {
            epoch: lease.epoch.get(),
            session: Some(WriterSessionId { fence_key: 0, ..lease.session }.into()),
            is_revoked,
        }),
    })
}

pub(super) async fn resolve(
    shared: &SharedNode,
    request: v1::ResolveRequest,
) -> Result<v1::ResolveResponse, v1::Error> {
    use v1::resolve_response::{Appended, Forgotten, NotAppended, Outcome};
    let append = producer(&request)?;
    let (log, resolved) = writers::resolve(shared, log_ref(&request.log, request.log_id)?, append).await?;
    let outcome = match resolved {
        Resolution::Appended(range) => {
            Outcome::Appended(Appended { start: range.start().get(), end: range.end().get() })
        }
        Resolution::NotAppended => Outcome::NotAppended(NotAppended {}),
        Resolution::Forgotten => Outcome::Forgotten(Forgotten {}),
    };
    Ok(v1::ResolveResponse { outcome: Some(outcome), log_id: log.get() })
}

/// Identity of the append to resolve. Fails if no batch can have it.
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
    let (id, sequence) = (ProducerId::new(producer_id), Sequence::new(sequence));
    Ok(Producer { id, epoch: ProducerEpoch::new(epoch), sequence })
}

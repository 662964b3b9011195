//! The calls of workers: they receive jobs, and acknowledge them.

use std::time::Duration;

use prost::Message;
use quipu_formats::stored;
use quipu_protocol::access::Action;
use quipu_protocol::queues::MAX_JOBS;
use quipu_protocol::{LogId, QueueName, v1};
use quipu_state::{Delivered, DeliveredJob, Holder};

use super::lines::Claim;
use super::{checked_name, owner_of, unknown};
use crate::security::{Need, Traffic};
use crate::services::log::{Log, in_memory, open_local};
use crate::services::permit::Permit;
use crate::services::read::answer_limit;
use crate::services::read_buffers::{Buffer, Buffered};
use crate::services::{error_mapping, shutting_down, unless_disk_hangs, wait};

pub(in crate::services) async fn receive(
    permit: &Permit,
    request: v1::ReceiveRequest,
) -> Result<Buffered<v1::Jobs>, v1::Error> {
    let name = checked_name(permit, &request.queue, Action::Read).await?;
    let wanted = request.jobs.unwrap_or_default();
    let work = checked_work(request.worker, Some(wanted))?;
    let holder = Holder { worker: work.worker, lock: work.lock };
    let clock = &permit.shared().environment.clock;
    let deadline = clock.monotonic() + wait(request.wait_ms)?;
    loop {
        let left = deadline.saturating_sub(clock.monotonic());
        let (log_id, claim) = wait_for_jobs(permit, request.log_id, &name, holder, work.max_jobs, left).await?;
        let Some(_claim) = claim else {
            return Ok(buffered(permit, None, jobs_message(Delivered::default(), log_id)).await);
        };
        // The permission may have ended during the wait.
        permit.for_need(Need::Log(&[Action::Read], permit.log_name().clone())).await?;
        checked_name(permit, &request.queue, Action::Read).await?;
        let log = Log::open(permit, log_id.get()).await?;
        let (delivered, buffer) = step(permit, &log, &name, work.clone(), wanted.max_bytes).await?;
        if !delivered.jobs.is_empty() || clock.monotonic() >= deadline {
            return Ok(buffered(permit, buffer, jobs_message(delivered, log_id)).await);
        }
    }
}

pub(in crate::services) async fn acknowledge(
    permit: &Permit,
    request: v1::AcknowledgeRequest,
) -> Result<Buffered<v1::AcknowledgeResponse>, v1::Error> {
    let name = checked_name(permit, &request.queue, Action::Read).await?;
    let mut work = checked_work(request.worker, request.jobs)?;
    check_acknowledgements(&request.acknowledgements)?;
    work.acknowledgements = request.acknowledgements;
    if request.leaves {
        work.set_remaining(v1::Verdict::Return);
    }
    // A quota holds back only the new jobs. If the acknowledgements waited for it, their locks could expire.
    if request.jobs.is_some() && permit.caller().reserve(Traffic::Read, 0) != Ok(Duration::ZERO) {
        work.max_jobs = 0;
    }
    let log = Log::open(permit, request.log_id).await?;
    let max_bytes = request.jobs.unwrap_or_default().max_bytes;
    let (mut delivered, buffer) = step(permit, &log, &name, work, max_bytes).await?;
    let outcomes = delivered.outcomes.drain(..).map(Into::into).collect();
    let response = v1::AcknowledgeResponse { outcomes, jobs: Some(jobs_message(delivered, log.id())) };
    Ok(buffered(permit, buffer, response).await)
}

/// Waits for up to `limit` until the queue `name` has jobs for `holder`, without waking its log. Returns the log's id, and
/// a claim unless the time has passed.
async fn wait_for_jobs(
    permit: &Permit,
    log_id: u64,
    name: &QueueName,
    holder: Holder,
    max_jobs: u32,
    limit: Duration,
) -> Result<(LogId, Option<Claim>), v1::Error> {
    let shared = permit.shared();
    let clock = &*shared.environment.clock;
    let log_name = permit.log_name();
    // A node without a replica refers the worker to the leader, as for any other call.
    let mut replica = match open_local(permit, log_id).await {
        Ok(replica) => replica,
        Err(_) => shared.node.reader_of(Log::open(permit, log_id).await?.replica()?.clone()),
    };
    let log = replica.view().key().group;
    let line = shared.worker_lines.line(log, name.cursor());
    let waited = async {
        match clock.timeout(limit, line.claim(&mut replica, holder, max_jobs, clock)).await {
            Ok(claim) => claim.map(Some),
            Err(_) => line.check(&mut replica, clock).await.map(|()| None),
        }
    };
    let waited = async { waited.await.map_err(|error| error_mapping::of_range(&shared.node, log_name, error)) };
    tokio::select! {
        biased;
        claim = unless_disk_hangs(shared, Box::pin(waited)) => Ok((log, claim?)),
        () = shared.shutdown.cancelled() => Err(shutting_down()),
    }
}

/// Applies a worker's step. If it locks jobs, also returns the memory that was reserved for them. `max_bytes` is the
/// worker's limit for their size; 0 for none.
async fn step(
    permit: &Permit,
    log: &Log,
    name: &QueueName,
    work: stored::QueueWork,
    max_bytes: u32,
) -> Result<(Delivered, Option<Buffer>), v1::Error> {
    let shared = permit.shared();
    let replica = log.replica()?;
    // A request for a queue that does not exist should cost no entry.
    if replica.available_jobs(&name.cursor()).is_none() && owner_of(log, name).await?.is_none() {
        return Err(unknown(name));
    }
    let node_limit = shared.settings.read_response_bytes.min(answer_limit(shared, permit.caller()));
    let max_bytes = if max_bytes == 0 { node_limit } else { node_limit.min(max_bytes.into()) };
    let user = log.user_name();
    let applied = replica.apply_step(name, work, &user).await.map_err(|error| log.refused_by_queue(name, error))?;
    let buffer = if applied.has_locks() { Some(shared.read_buffers.reserve(max_bytes).await) } else { None };
    let delivered = Box::pin(replica.deliver(name, applied, &user, in_memory(max_bytes))).await;
    Ok((delivered.map_err(|error| log.refused_by_queue(name, error))?, buffer))
}

/// Checks the worker's number and its request for jobs, and converts them to a step.
fn checked_work(worker: u64, jobs: Option<v1::JobRequest>) -> Result<stored::QueueWork, v1::Error> {
    if worker == 0 {
        return Err(v1::Error::invalid_argument("worker", "it is 0: expected a random number"));
    }
    let Some(v1::JobRequest { lock, max_jobs, .. }) = jobs else {
        return Ok(stored::QueueWork { worker, ..stored::QueueWork::default() });
    };
    if !(1..=MAX_JOBS).contains(&max_jobs) {
        return Err(v1::Error::invalid_argument("max_jobs", format!("{max_jobs} is not from 1 to {MAX_JOBS}")));
    }
    Ok(stored::QueueWork { worker, lock, max_jobs, ..stored::QueueWork::default() })
}

/// Checks each acknowledgement, and bounds the work that all of them cause on every replica.
fn check_acknowledgements(acknowledgements: &[v1::Acknowledgement]) -> Result<(), v1::Error> {
    let jobs: u64 = acknowledgements.iter().map(|answer| u64::from(answer.following) + 1).sum();
    if jobs > MAX_JOBS.into() {
        return Err(v1::Error::too_large("max_acknowledged_jobs", MAX_JOBS.into(), jobs));
    }
    acknowledgements.iter().try_for_each(v1::Acknowledgement::check)
}

/// Gives `message` the memory that it occupies until it is sent, out of the `reserved` one if that suffices.
async fn buffered<M: Message>(permit: &Permit, reserved: Option<Buffer>, message: M) -> Buffered<M> {
    let buffers = &permit.shared().read_buffers;
    let bytes = message.encoded_len() as u64;
    let buffer = match reserved.and_then(|reserved| buffers.resize(reserved, bytes)) {
        Some(buffer) => buffer,
        None => buffers.reserve(bytes).await,
    };
    Buffered { message, buffer }
}

fn jobs_message(delivered: Delivered, log: LogId) -> v1::Jobs {
    let Delivered { jobs, lock_ms, max_attempts, .. } = delivered;
    if jobs.is_empty() {
        return v1::Jobs { log_id: log.get(), ..v1::Jobs::default() };
    }
    v1::Jobs { jobs: jobs.into_iter().map(job_message).collect(), lock_ms, max_attempts, log_id: log.get() }
}

fn job_message(job: DeliveredJob) -> v1::Job {
    let DeliveredJob { offset, attempt, record, .. } = job;
    let headers = record.headers.into_iter().map(|header| v1::JobHeader { key: header.key, value: header.value });
    v1::Job {
        offset: offset.get(),
        attempt,
        timestamp: record.timestamp.get(),
        key: record.key,
        value: record.value,
        headers: headers.collect(),
    }
}

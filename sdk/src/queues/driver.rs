//! The task that sends a worker's calls.
//!
//! It has at most two in flight: one that acknowledges and asks for the next jobs, and one that waits for jobs. A busy
//! worker needs only the first kind, so that a job costs one round trip. Answers that arrive during a call share the next.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::OptionFuture;
use quipu_protocol::Offset;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::refusals::Changed;
use quipu_protocol::v1::queues_client::QueuesClient;
use quipu_protocol::v1::{self, AcknowledgementOutcome as Outcome, Verdict};

use super::address::{QueueAddress, explain_old_node};
use super::state::{Acknowledging, Answer, Shared};
use crate::cluster::{Channel, NodeResponse};
use crate::{QueueError, RequestError};

/// Longest wait of one request for jobs.
const WAIT_MS: u32 = 10_000;

/// Maximum size of a response: the largest record that a node can be set to decompress, and some room.
const MAX_RESPONSE_BYTES: usize = (1 << 30) + (1 << 20);

pub(super) struct Driver {
    pub(super) queue: QueueAddress,
    /// The worker's number.
    pub(super) worker: u64,
    pub(super) shared: Arc<Shared>,
}

/// The answer to a call that acknowledges.
struct Acknowledged {
    response: v1::AcknowledgeResponse,
    /// True if an earlier attempt of the call may have been applied.
    is_repeated: bool,
}

impl Driver {
    /// Runs until the worker has left.
    pub(super) async fn run(self) {
        let cluster = &self.queue.cluster;
        let mut acknowledging: Option<BoxFuture<'_, ()>> = None;
        let mut receiving: Option<BoxFuture<'_, ()>> = None;
        loop {
            let stale_at = {
                let mut state = self.shared.state.lock();
                state.return_stale(cluster.now());
                if state.is_closing() {
                    // If this request has locked jobs, the worker's last call returns them.
                    receiving = None;
                }
                if let Some(call) = state.begin_acknowledging() {
                    acknowledging = Some(Box::pin(self.acknowledge(call)));
                }
                if receiving.is_none()
                    && let Some(request) = state.begin_receiving()
                {
                    receiving = Some(Box::pin(self.receive(request)));
                }
                if state.has_left() {
                    break;
                }
                state.next_stale_at()
            };
            let until_stale = stale_at.map(|at| cluster.environment.clock.sleep(at.saturating_sub(cluster.now())));
            tokio::select! {
                biased;
                Some(()) = OptionFuture::from(acknowledging.as_mut()) => acknowledging = None,
                Some(()) = OptionFuture::from(receiving.as_mut()) => receiving = None,
                Some(()) = OptionFuture::from(until_stale) => {}
                () = self.shared.for_driver.notified() => {}
            }
        }
        self.shared.for_program.notify_waiters();
    }

    /// Waits for jobs, and adds the result to the state.
    async fn receive(&self, jobs: v1::JobRequest) {
        let received = self.send_receive(jobs).await;
        let mut state = self.shared.state.lock();
        let received = received.unwrap_or_else(|error| {
            state.fail(error);
            v1::Jobs::default()
        });
        state.end_request(jobs, received, self.queue.cluster.now());
        drop(state);
        self.shared.for_program.notify_waiters();
    }

    async fn send_receive(&self, jobs: v1::JobRequest) -> Result<v1::Jobs, QueueError> {
        let QueueAddress { cluster, log, name, .. } = &self.queue;
        let request = v1::ReceiveRequest {
            log: log.to_string(),
            queue: name.to_string(),
            worker: self.worker,
            jobs: Some(jobs),
            wait_ms: WAIT_MS,
            log_id: self.queue.log_ref().id_on_wire(),
        };
        let call = |channel| async { client(channel).receive(request.clone()).await.map_err(explain_old_node) };
        let limit = cluster.config.request_timeout + Duration::from_millis(WAIT_MS.into());
        let answer = cluster.call_within(limit, self.queue.leader(), call).await;
        // Locks that an earlier attempt has taken only expire, so they count as no effect.
        let jobs = answer.map_err(|error| QueueError::of(log, error.with_maybe_done(false)))?.value;
        self.queue.on_log_id(jobs.log_id);
        Ok(jobs)
    }

    /// Sends acknowledgements, adds the new jobs to the state, and confirms each acknowledgement.
    async fn acknowledge(&self, mut call: Acknowledging) {
        let mut acknowledged = self.send_acknowledge(&call).await;
        let mut state = self.shared.state.lock();
        if let Some(request) = call.jobs {
            let jobs = acknowledged.as_mut().ok().and_then(|acknowledged| acknowledged.response.jobs.take());
            state.end_request(request, jobs.unwrap_or_default(), self.queue.cluster.now());
        }
        if matches!(acknowledged, Err(QueueError::Request(RequestError::Unavailable { .. }))) {
            call.answers = state.repeat(call.answers);
        }
        state.end_acknowledging(acknowledged.as_ref().err().cloned());
        drop(state);
        self.shared.for_program.notify_waiters();

        for (position, Answer { acknowledgement, confirm, is_repeated: was_sent, .. }) in
            call.answers.into_iter().enumerate()
        {
            let Some(confirm) = confirm else { continue };
            let result = match &acknowledged {
                Ok(Acknowledged { response, is_repeated }) => {
                    let outcome = Outcome::try_from(response.outcomes[position]).unwrap_or_default();
                    result_of(&acknowledgement, outcome, *is_repeated || was_sent)
                }
                Err(error) => Err(error.clone()),
            };
            // The program need not wait for the confirmation.
            let _ = confirm.send(result);
        }
    }

    async fn send_acknowledge(&self, call: &Acknowledging) -> Result<Acknowledged, QueueError> {
        let QueueAddress { cluster, log, name, .. } = &self.queue;
        let request = v1::AcknowledgeRequest {
            log: log.to_string(),
            queue: name.to_string(),
            worker: self.worker,
            acknowledgements: call.answers.iter().map(|answer| answer.acknowledgement.clone()).collect(),
            leaves: call.leaves,
            jobs: call.jobs,
            log_id: self.queue.log_ref().id_on_wire(),
        };
        // An attempt counts as possibly applied from its start, because it may be cancelled at any time.
        let maybe_applied = AtomicBool::new(false);
        let attempt = |channel| async {
            let is_repeated = maybe_applied.swap(true, Ordering::Relaxed);
            let answer = client(channel).acknowledge(request.clone()).await.map_err(explain_old_node);
            let refusal = answer.as_ref().err().and_then(v1::Error::from_status);
            if refusal.is_some_and(|refusal| refusal.effect() == Changed::Nothing) {
                maybe_applied.store(is_repeated, Ordering::Relaxed);
            }
            Ok(answer?.map(|response| Acknowledged { response, is_repeated }))
        };
        let answer = cluster.call(self.queue.leader(), attempt).await;
        let NodeResponse { address, value } = answer.map_err(|error| QueueError::of(log, error))?;
        if value.response.outcomes.len() != call.answers.len() {
            let violation =
                format!("{} acknowledgements have {} outcomes", call.answers.len(), value.response.outcomes.len());
            return Err(RequestError::Protocol { address, violation }.into());
        }
        Ok(value)
    }
}

fn client(channel: Channel) -> QueuesClient {
    QueuesClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES)
}

/// Converts the `outcome` of an acknowledgement.
///
/// If the call `is_repeated`, its first attempt may have ended the lock. It has then succeeded if the job is in a state that
/// its verdict leads to.
fn result_of(acknowledgement: &v1::Acknowledgement, outcome: Outcome, is_repeated: bool) -> Result<(), QueueError> {
    let is_as_requested = match (outcome, acknowledgement.verdict()) {
        (Outcome::Applied, _) => true,
        (Outcome::Finished, Verdict::Accept | Verdict::Reject) | (_, Verdict::Release | Verdict::Return) => is_repeated,
        _ => false,
    };
    if is_as_requested { Ok(()) } else { Err(QueueError::LockLost { offset: Offset::new(acknowledgement.offset) }) }
}

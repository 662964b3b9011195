//! Appends the commands of a replica, or of its leadership, and settles their outcomes.
//!
//! ```text
//!   callers ─▶ channel ─▶ one batch of all that waits ─▶ Producer ─▶ settled ─▶ Waiters
//! ```
//!
//! It makes the batches itself, so that an unknown outcome is resolved once for all their commands.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::stream::{FuturesOrdered, StreamExt as _};
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{Offset, OffsetRange, WriterEpoch};
use tokio::sync::{OwnedSemaphorePermit, SetOnce, mpsc, oneshot};

use super::waiters::{self, Batch, Content, Proposal};
use super::{Shared, StateMachine};
use crate::{AppendError, Producer, ProducerConfig, ProposeError, Record, ReplicaError};

/// Number of proposals that wait for a batch. Further callers wait before the channel.
const QUEUED_PROPOSALS: usize = 4_096;
/// Upper bound for the size of a record without its value, in bytes.
const RECORD_OVERHEAD: usize = 32;

/// Handle of a task that appends commands.
pub(super) struct Proposer<M: StateMachine> {
    shared: Arc<Shared<M>>,
    proposals: mpsc::Sender<Proposal<M::Output>>,
    /// Error for all proposals after the end.
    refusal: Arc<SetOnce<ProposeError>>,
}

impl<M: StateMachine> Proposer<M> {
    /// Starts to append under `writer_epoch`, until `end` returns the error for all further proposals.
    pub(super) fn start(
        shared: &Arc<Shared<M>>,
        writer_epoch: Option<WriterEpoch>,
        end: impl Future<Output = ProposeError> + Send + 'static,
    ) -> Result<Self, ReplicaError> {
        // `MAX_BATCHES` already bounds the memory. The buffer is unlimited, since a wait for space would keep the task
        // from noticing `end`.
        let buffer_bytes = u32::MAX as usize;
        let config = ProducerConfig {
            writer_epoch,
            buffer_bytes,
            idempotent: true,
            gapless: false,
            // A replica applies its own commands without reading them back, so the log must store them as they are.
            keeps_timestamps: true,
            ..shared.producer.clone()
        };
        let (sender, proposals) = mpsc::channel(QUEUED_PROPOSALS);
        let refusal = Arc::new(SetOnce::new());
        let task = Appender {
            shared: Arc::clone(shared),
            batch_bytes: config.batch_bytes,
            producer: shared.client.producer(shared.log(), config)?,
            proposals,
            waiting: Vec::new(),
            sent: VecDeque::new(),
        };
        shared.environment().tasks.spawn("replica-proposer", Box::pin(task.run(end, Arc::clone(&refusal)))).detach();
        Ok(Self { shared: Arc::clone(shared), proposals: sender, refusal })
    }

    pub(super) async fn propose(
        &self,
        expected_end: Option<Offset>,
        command: Content,
    ) -> Result<M::Output, ProposeError> {
        let record = waiters::record(Offset::ZERO, self.shared.environment().clock.wall(), command);
        M::decode(&record).map_err(|error| ProposeError::Undecodable(error.into()))?;
        let command = Content { key: record.key, value: record.value };
        let (reply, output) = oneshot::channel();
        if self.proposals.send(Proposal { command, expected_end, reply }).await.is_err() {
            return Err(self.refusal.get().cloned().unwrap_or(ProposeError::Stopped(ReplicaError::Closed)));
        }
        // The reply is dropped unanswered if the runtime shuts down. The command may have been sent by then.
        output.await.unwrap_or(Err(ProposeError::OutcomeUnknown { append: None }))
    }
}

type Outcomes = FuturesOrdered<BoxFuture<'static, Result<OffsetRange, AppendError>>>;

struct Appender<M: StateMachine> {
    shared: Arc<Shared<M>>,
    producer: Producer,
    /// Size at which a batch is full. Shrinks if the log rejects a batch as too large.
    batch_bytes: usize,
    proposals: mpsc::Receiver<Proposal<M::Output>>,
    /// Proposals that were taken from the channel, and are in no batch yet.
    waiting: Vec<Proposal<M::Output>>,
    /// Unsettled batches, in the order of their outcomes.
    sent: VecDeque<Batch<M::Output>>,
}

impl<M: StateMachine> Appender<M> {
    /// Sends batches until `end` completes. Then it fails the proposals that were not sent, and waits one
    /// `request_timeout` for the outcomes of the others. Those that remain have an unknown outcome.
    async fn run(mut self, end: impl Future<Output = ProposeError>, refusal: Arc<SetOnce<ProposeError>>) {
        let mut end = pin!(end);
        let mut outcomes = Outcomes::new();
        let error = loop {
            tokio::select! {
                biased;
                error = &mut end => break error,
                Some(outcome) = outcomes.next() => self.on_settled(outcome),
                Some(permit) = self.turn() => outcomes.push_back(self.send(permit).await),
            }
        };
        let _ = refusal.set(error.clone());
        self.proposals.close();
        while self.proposals.recv_many(&mut self.waiting, QUEUED_PROPOSALS).await > 0 {}
        fail(self.waiting.drain(..), &error);
        let cluster = Arc::clone(self.shared.client.cluster());
        let settled = async {
            while let Some(outcome) = outcomes.next().await {
                self.on_settled(outcome);
            }
        };
        let _ = cluster.environment.clock.timeout(cluster.config.request_timeout, settled).await;
        fail(self.waiting, &error);
        for batch in self.sent {
            self.shared.waiters.lock().on_settled(batch.timestamp);
            fail(batch.proposals, &ProposeError::OutcomeUnknown { append: None });
        }
    }

    /// Waits until some proposal still has a waiting caller, and another batch may be sent. Returns the permit for that
    /// batch, or `None` once no more proposals can arrive.
    async fn turn(&mut self) -> Option<OwnedSemaphorePermit> {
        loop {
            if self.waiting.is_empty() && self.proposals.recv_many(&mut self.waiting, QUEUED_PROPOSALS).await == 0 {
                return None;
            }
            let permit = Arc::clone(&self.shared.batches).acquire_owned().await.ok()?;
            let room = QUEUED_PROPOSALS.saturating_sub(self.waiting.len());
            self.proposals.recv_many(&mut self.waiting, room).now_or_never();
            self.waiting.retain(|proposal| !proposal.reply.is_closed());
            if !self.waiting.is_empty() {
                return Some(permit);
            }
        }
    }

    /// Returns the number of waiting proposals that form the next batch. A conditional or a large one is sent alone.
    fn size_of_next_batch(&self) -> usize {
        let mut count = 0;
        let mut bytes = 0;
        for proposal in self.waiting.iter().take(self.shared.producer.batch_records as usize) {
            bytes += size(proposal);
            if proposal.expected_end.is_some() || bytes > self.batch_bytes {
                break;
            }
            count += 1;
        }
        count.max(1)
    }

    /// Sends the first waiting proposals as a batch. Returns its final outcome.
    async fn send(&mut self, permit: OwnedSemaphorePermit) -> BoxFuture<'static, Result<OffsetRange, AppendError>> {
        let count = self.size_of_next_batch();
        let proposals: Vec<_> = self.waiting.drain(..count).collect();
        let timestamp = self.shared.environment().clock.wall();
        let record = |Content { key, value }| Record { timestamp, key, value, headers: Vec::new() };
        let records = proposals.iter().map(|proposal| record(proposal.command.clone())).collect();
        let expected_end = proposals[0].expected_end;
        self.shared.waiters.lock().on_sent(timestamp);
        self.sent.push_back(Batch { timestamp, proposals, permit });
        let append = match expected_end {
            Some(expected) => self.producer.enqueue_at(expected, records).await,
            None => self.producer.enqueue(records).await,
        };
        let producer = self.producer.clone();
        Box::pin(async move {
            match append?.await {
                // This future is boxed, since it is large and rarely needed.
                unknown @ Err(AppendError::OutcomeUnknown { .. }) => Box::pin(producer.settle(unknown)).await,
                known => known,
            }
        })
    }

    /// Handles the outcome of the oldest batch.
    fn on_settled(&mut self, outcome: Result<OffsetRange, AppendError>) {
        let Some(batch) = self.sent.pop_front() else { unreachable!("every outcome has a batch") };
        let error = match outcome {
            Ok(range) => {
                self.shared.waiters.lock().on_appended(batch, range);
                self.shared.on_end(range.end());
                return;
            }
            Err(error) => error,
        };
        self.shared.waiters.lock().on_settled(batch.timestamp);
        let is_too_large =
            matches!(error, AppendError::TooLarge { .. } | AppendError::NotSent(crate::SendError::TooLarge { .. }));
        if is_too_large && batch.proposals.len() > 1 {
            // The proposals are sent again, ahead of all others, in batches of at most half the size.
            let rejected_bytes: usize = batch.proposals.iter().map(size).sum();
            self.batch_bytes = self.batch_bytes.min(rejected_bytes / 2);
            self.waiting.splice(..0, batch.proposals);
        } else {
            fail(batch.proposals, &error.into());
        }
    }
}

fn size<O>(proposal: &Proposal<O>) -> usize {
    proposal.command.key.iter().chain(&proposal.command.value).map(bytes::Bytes::len).sum::<usize>() + RECORD_OVERHEAD
}

fn fail<O>(proposals: impl IntoIterator<Item = Proposal<O>>, error: &ProposeError) {
    for proposal in proposals {
        let _ = proposal.reply.send(Err(error.clone()));
    }
}

//! Sends a step of a transaction to the node that leads its group, and answers the steps that arrive here.
//!
//! | step | goes to | asks it to |
//! |---|---|---|
//! | `Add`, `Verify` | the coordinator | return the number of the open transaction |
//! | `Resolve` | the coordinator | return the outcome |
//! | `Cancel` | the coordinator | abort the transaction unless it is decided, and return the outcome |
//! | `Commit`, `Abort` | participants | append a [marker](super::markers) |
//! | `Pause`, `Offsets`, `Resume` | each coordinator | take part in a [cut](super::cuts) |

use std::time::Duration;

use quipu_formats::peer::transact_request::Step;
use quipu_formats::peer::{TransactReply, TransactRequest};
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::{self, TransactionKey};
use quipu_protocol::{LogId, NodeId, Timestamp};
use quipu_state::coordinator::CoordinatorError;
use quipu_state::participant::Decision;

use super::{MAX_STEPS, Transactions};

/// Time within which a node answers a step.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which the caller waits for that answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of leaders that a question to a coordinator tries. The first leader comes from the cache, and may be
/// outdated.
const MAX_ATTEMPTS: usize = 2;
/// Connection number for a request whose order the coordinator need not check.
const ANY_CONNECTION: u64 = 0;

impl Transactions {
    /// Sends a step to the leader of the coordinator of `key`.
    pub(super) async fn ask_coordinator(
        &self,
        step: Step,
        key: &TransactionKey,
        participants: &[LogId],
    ) -> Result<TransactReply, v1::Error> {
        let Some(coordinator) = self.coordinator_id(&key.transactional_id) else {
            return Err(no_coordinator("it is not known here"));
        };
        for _ in 0..MAX_ATTEMPTS {
            let Some((node, _)) = self.leaders.by_leader(&[coordinator].into()).await.pop_first() else { break };
            let error = match self.call(node, request(step, key, participants)).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            self.leaders.invalidate(coordinator);
            if !matches!(error.kind, Some(Kind::NotLeader(_))) {
                return Err(error);
            }
        }
        Err(no_coordinator("it has no leader"))
    }

    /// Sends a step to `node`, which may be this one.
    ///
    /// The error for an unreachable node speaks of the coordinator, even if the step is a marker for a participant. No
    /// client sees it in that case: the sender of markers discards errors, and counts the participants as unmarked.
    pub(super) async fn call(&self, node: NodeId, request: TransactRequest) -> Result<TransactReply, v1::Error> {
        let mut reply = if self.context.is_me(node) {
            Box::pin(self.answer(request)).await
        } else {
            let _step = self.steps.try_acquire().map_err(|_| too_many_steps())?;
            Box::pin(self.context.peers().transact(node, request, CALL_TIMEOUT)).await.map_err(no_coordinator)?
        };
        match reply.error.take() {
            None => Ok(reply),
            Some(error) => Err(error),
        }
    }

    /// Answers a step from a peer, or from this node.
    pub(crate) async fn answer(&self, request: TransactRequest) -> TransactReply {
        let Ok(_step) = self.steps.try_acquire() else { return failed(too_many_steps()) };
        let decision = match request.step() {
            Step::Commit => Decision::Commit { at: Timestamp::new(request.decided_at) },
            Step::Abort => Decision::Abort,
            _ => return self.answer_as_coordinator(request).await,
        };
        let key = request.transaction.unwrap_or_default();
        let marked = self.write_markers(&key, decision, request.participants, STEP_TIMEOUT).await;
        TransactReply { marked, ..TransactReply::default() }
    }

    async fn answer_as_coordinator(&self, request: TransactRequest) -> TransactReply {
        let outcome = self.context.clock().timeout(STEP_TIMEOUT, self.run_on_coordinator(request)).await;
        match outcome.unwrap_or(Err(CoordinatorError::OutcomeUnknown)) {
            Ok(reply) => reply,
            Err(CoordinatorError::Refused(refused)) => failed(refused.into()),
            Err(CoordinatorError::NotLeader { .. }) => failed(v1::Error::not_leader(None, Vec::new())),
            Err(error) => failed(no_coordinator(error)),
        }
    }

    async fn run_on_coordinator(&self, request: TransactRequest) -> Result<TransactReply, CoordinatorError> {
        let step = request.step();
        if let Step::Pause | Step::Offsets | Step::Resume = step {
            return Box::pin(self.answer_for_cut(request)).await;
        }
        let key = request.transaction.unwrap_or_default();
        let coordinator = self.coordinator_id(&key.transactional_id).and_then(|group| self.local_coordinator(group));
        let coordinator = coordinator.ok_or(CoordinatorError::NotLeader { leader: None })?;
        let mut reply = TransactReply::default();
        match step {
            Step::Add => {
                reply.number = coordinator.add_participants(&key, request.participants, ANY_CONNECTION).await?;
            }
            Step::Verify => reply.number = coordinator.verify_participants(&key, &request.participants).await?,
            Step::Resolve | Step::Cancel => {
                let (state, decided_at) = if step == Step::Cancel {
                    coordinator.cancel_transaction(&key).await?
                } else {
                    coordinator.resolve_transaction(&key).await?
                };
                reply.set_state(state);
                reply.decided_at = decided_at;
            }
            Step::Commit | Step::Abort | Step::Pause | Step::Offsets | Step::Resume => {
                unreachable!("the step {step:?} was answered before")
            }
        }
        Ok(reply)
    }
}

pub(super) fn request(step: Step, key: &TransactionKey, participants: &[LogId]) -> TransactRequest {
    let participants = participants.iter().map(|group| group.get()).collect();
    TransactRequest { step: step.into(), transaction: Some(key.clone()), participants, ..Default::default() }
}

fn failed(error: v1::Error) -> TransactReply {
    TransactReply { error: Some(error), ..TransactReply::default() }
}

pub(super) fn no_coordinator(reason: impl std::fmt::Display) -> v1::Error {
    v1::Error::unavailable(format!("the transaction's coordinator does not answer: {reason}"))
}

fn too_many_steps() -> v1::Error {
    v1::Error::overloaded("transaction_steps", MAX_STEPS as u64)
}

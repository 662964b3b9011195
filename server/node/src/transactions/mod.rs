//! The steps of transactions between a coordinator and the participants, wherever their leaders are.
//!
//! ```text
//!   coordinator   open: number n, participants ──▶ decision ──▶ answer to the client      complete
//!                   ▲                                  │                                     ▲
//!   participant   asks for n ─▶ writes with n          └─▶ marker with n ────────────────────┘
//! ```
//!
//! Every step is an entry, and may be repeated. The memory of this component is only a cache.

mod completion;
mod cuts;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_formats::peer::transact_request::Step;
use quipu_formats::peer::{TransactReply, TransactRequest};
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::{self, TransactionKey};
use quipu_protocol::{LogId, NodeId, Timestamp, TransactionalId};
use quipu_raft::gauge::Gauge;
use quipu_state::catalog::Catalog;
use quipu_state::coordinator::{CoordinatorError, CoordinatorReplica};
use quipu_state::participant::{Decision, Participant};
use tokio::sync::Semaphore;

use crate::catalog_client::CatalogClient;
use crate::context::NodeContext;
use crate::leaders::Leaders;
use crate::replicas::Replicas;
use crate::table::{ReplicaTable, RunState};

/// Time in which a node answers a step, and for which its caller waits.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of steps that a node requests or answers at a time.
const MAX_STEPS: usize = 16_384;

/// See the module.
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub struct Transactions {
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
    #[new(value = "Semaphore::new(MAX_STEPS)")]
    steps: Semaphore,
}

/// The unfinished transactions on one node.
#[derive(Clone, Copy, Debug, Default)]
pub struct TransactionLoad {
    /// Number of those that it coordinates.
    pub unfinished: usize,
    /// Age of the oldest of these.
    pub oldest: Duration,
    /// Offsets from the last stable one to the end, in the logs that it leads.
    pub unstable_records: u64,
    /// Readers that wait on this node for such offsets, once for each log.
    pub held_up_readers: usize,
}

impl Transactions {
    /// Returns `key` with the number under which it may write to `participants`. If it `adds` them, that may begin
    /// the transaction.
    ///
    /// # Errors
    /// The call may be repeated.
    pub async fn enlist(
        &self,
        key: TransactionKey,
        participants: &[LogId],
        adds: bool,
    ) -> Result<TransactionKey, v1::Error> {
        let known = |group: &LogId| participant(&self.state(*group)?, |transactions| transactions.number_of(&key))?;
        let numbers: BTreeSet<_> = participants.iter().map(known).collect();
        let number = match Vec::from_iter(numbers)[..] {
            // A participant refuses a number that is outdated.
            [Some(number)] => number,
            _ => self.ask_coordinator(if adds { Step::Add } else { Step::Verify }, &key, participants).await?.number,
        };
        Ok(TransactionKey { number, ..key })
    }

    /// Numbers for metrics.
    pub fn load(&self) -> TransactionLoad {
        let mut load = TransactionLoad::default();
        for transaction in self.led_coordinators().iter().flat_map(CoordinatorReplica::unfinished_transactions) {
            load.unfinished += 1;
            load.oldest = load.oldest.max(Duration::from_millis(transaction.age_ms));
        }
        for log in self.running().iter().filter_map(|(_, state)| state.log()) {
            let range = log.log_range();
            load.unstable_records += if log.group().leads() { range.end().since(range.stable_end) } else { 0 };
            load.held_up_readers += log.held_up_readers();
        }
        load
    }

    pub(crate) fn gauge(&self) -> Gauge {
        Gauge {
            name: "transaction-steps",
            value: (MAX_STEPS - self.steps.available_permits()) as u64,
            bound: MAX_STEPS as u64,
        }
    }

    /// Answers a peer, or this node.
    pub(crate) async fn answer(&self, request: TransactRequest) -> TransactReply {
        let failed = |error| TransactReply { error: Some(error), ..TransactReply::default() };
        let Ok(_step) = self.steps.try_acquire() else { return failed(too_many_steps()) };
        let step = request.step();
        let key = &request.transaction.clone().unwrap_or_default();
        if let Step::Commit | Step::Abort = step {
            let at = Timestamp::new(request.decided_at);
            let decision = if step == Step::Commit { Decision::Commit { at } } else { Decision::Abort };
            let marked = request.participants.into_iter().map(|group| async move {
                let written = self.write_marker(LogId::new(group), key, decision);
                self.context.clock().timeout(STEP_TIMEOUT, written).await.ok()?.map(|()| group)
            });
            return TransactReply {
                marked: join_all(marked).await.into_iter().flatten().collect(),
                ..TransactReply::default()
            };
        }
        let answered = async {
            if let Step::Pause | Step::Offsets | Step::Resume = step {
                return Box::pin(self.answer_for_cut(request)).await;
            }
            let coordinator =
                self.local_coordinator(&key.transactional_id).ok_or(CoordinatorError::NotLeader { leader: None })?;
            let mut reply = TransactReply::default();
            match step {
                Step::Add => reply.number = coordinator.add_participants(key, request.participants, 0).await?,
                Step::Verify => reply.number = coordinator.verify_participants(key, &request.participants).await?,
                _ => {
                    let (state, decided_at) = coordinator.resolve_transaction(key).await?;
                    reply.set_state(state);
                    reply.decided_at = decided_at;
                }
            }
            Ok(reply)
        };
        match self
            .context
            .clock()
            .timeout(STEP_TIMEOUT, answered)
            .await
            .unwrap_or(Err(CoordinatorError::OutcomeUnknown))
        {
            Ok(reply) => reply,
            Err(CoordinatorError::Refused(refused)) => failed(refused.into()),
            Err(CoordinatorError::NotLeader { .. }) => failed(v1::Error::not_leader(None, Vec::new())),
            Err(error) => failed(unreachable(error)),
        }
    }

    async fn write_marker(&self, group: LogId, key: &TransactionKey, decision: Decision) -> Option<()> {
        match self.replicas.awake(group, None).await.ok()?? {
            RunState::Running(log) => {
                log.wait_for_leader().await;
                log.write_marker(key, decision).await.ok()
            }
            RunState::Coordinator(coordinator) => coordinator.write_marker(key, decision).await.ok(),
            _ => None,
        }
    }

    async fn ask_coordinator(
        &self,
        step: Step,
        key: &TransactionKey,
        participants: &[LogId],
    ) -> Result<TransactReply, v1::Error> {
        let coordinator =
            self.coordinator_id(&key.transactional_id).ok_or_else(|| unreachable("it is not known here"))?;
        // The first leader may be an outdated one from the cache.
        for _ in 0..2 {
            let Some((node, _)) = self.leaders.by_leader(&[coordinator].into()).await.pop_first() else { break };
            match self
                .call(node, request(step, key, participants))
                .await
                .inspect_err(|_| self.leaders.invalidate(coordinator))
            {
                Err(v1::Error { kind: Some(Kind::NotLeader(_)), .. }) => {}
                answer => return answer,
            }
        }
        Err(unreachable("it has no leader"))
    }

    async fn call(&self, node: NodeId, request: TransactRequest) -> Result<TransactReply, v1::Error> {
        let mut reply = if self.context.is_me(node) {
            Box::pin(self.answer(request)).await
        } else {
            let _step = self.steps.try_acquire().map_err(|_| too_many_steps())?;
            Box::pin(self.context.peers().transact(node, request, CALL_TIMEOUT)).await.map_err(unreachable)?
        };
        reply.error.take().map_or(Ok(reply), Err)
    }

    fn coordinator_id(&self, transactional_id: &str) -> Option<LogId> {
        let hash = transactional_id.parse::<TransactionalId>().ok()?.stable_hash();
        let all = self.catalog.view(Catalog::coordinators)?;
        all.get(quipu_state::shard::number_of(hash, &all)).copied()
    }

    fn local_coordinator(&self, transactional_id: &str) -> Option<CoordinatorReplica> {
        self.state(self.coordinator_id(transactional_id)?)?.coordinator().cloned()
    }

    fn led_coordinators(&self) -> Vec<CoordinatorReplica> {
        let all = self.catalog.view(Catalog::coordinators).unwrap_or_default().into_iter();
        all.filter_map(|id| self.state(id)?.coordinator().filter(|coordinator| coordinator.group().leads()).cloned())
            .collect()
    }

    fn state(&self, group: LogId) -> Option<RunState> {
        Some(self.table.lock().get(group)?.state)
    }

    fn running(&self) -> Vec<(LogId, RunState)> {
        self.table.lock().active().iter().map(|(id, here)| (*id, here.state.clone())).collect()
    }
}

fn request(step: Step, key: &TransactionKey, participants: &[LogId]) -> TransactRequest {
    let participants = participants.iter().map(|group| group.get()).collect();
    TransactRequest { step: step.into(), transaction: Some(key.clone()), participants, ..Default::default() }
}

/// Calls `look` with the open transactions of a replica that leads.
fn participant<T>(state: &RunState, look: impl FnOnce(&Participant) -> T) -> Option<T> {
    match state {
        RunState::Running(log) if log.group().leads() => Some(log.group().view(|machine| look(machine.transactions()))),
        RunState::Coordinator(replica) if replica.group().leads() => {
            Some(replica.group().view(|machine| look(machine.offset_transactions())))
        }
        _ => None,
    }
}

fn unreachable(reason: impl std::fmt::Display) -> v1::Error {
    v1::Error::unavailable(format!("the transaction's coordinator does not answer: {reason}"))
}

fn too_many_steps() -> v1::Error {
    v1::Error::overloaded("transaction_steps", MAX_STEPS as u64)
}

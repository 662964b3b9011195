//! Carries transactions between their coordinator and their participants, wherever the leaders of these are.
//!
//! The *coordinator* of a transactional id is the Raft group that stores the outcome. A *participant* is a log that the
//! transaction writes to, or a coordinator with consumer groups whose offsets it commits.
//!
//! # From the first write to a readable commit
//!
//! 1. **Enlist.** Before the first write to a participant, the coordinator records that participant and returns the
//!    transaction's number: [`Transactions::enlist`].
//! 2. **Write.** The participant stores the batches with that number. The first one fixes its
//!    [last stable offset](quipu_state::LogRange::stable_end), at which readers of committed records wait.
//! 3. **Decide.** The client's commit becomes one entry of the coordinator: [`CoordinatorReplica::change_transaction`].
//!    Once that is applied, the outcome is final, and a Kafka client gets its answer.
//! 4. **Notice.** The coordinator's leader watches the applied entries, and finds the decision: [`completion`]. A new
//!    leader finds the decisions of its predecessors in the same way.
//! 5. **Mark.** It sends a marker to the leader of each participant, which appends it: [`markers`] and
//!    [`LogReplica::write_marker`](quipu_state::LogReplica::write_marker).
//! 6. **Read.** A replica that applies the marker closes the transaction in its [`Participant`]. Its last stable offset
//!    advances, which ends the [wait of its readers](quipu_state::LogReplica::wait_for).
//! 7. **Complete.** After the last marker, a further entry of the coordinator lets the id begin its next transaction.
//!
//! An abort passes the same stages. A participant that misses its marker asks for the outcome: [`overdue`]. Backups need
//! one view of all coordinators: [`cuts`]. Each request between nodes for any of this is a *step*: [`steps`].
//!
//! Invariant: Each change is an entry of a group, and may be repeated. This component keeps nothing that a crash could lose.

mod completion;
mod cuts;
mod markers;
mod overdue;
mod steps;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use quipu_formats::peer::transact_request::Step;
use quipu_protocol::v1::{self, TransactionKey};
use quipu_protocol::{LogId, TransactionalId};
use quipu_raft::gauge::Gauge;
use quipu_state::catalog::Catalog;
use quipu_state::coordinator::CoordinatorReplica;
use quipu_state::participant::Participant;
use tokio::sync::Semaphore;

use crate::catalog_client::CatalogClient;
use crate::context::NodeContext;
use crate::leaders::Leaders;
use crate::replicas::Replicas;
use crate::table::{ReplicaTable, RunState};

/// Maximum number of [step messages](steps) that a node sends or answers at a time.
const MAX_STEPS: usize = 16_384;
/// Maximum number of transactions for which one task has markers or questions in flight.
const MAX_IN_FLIGHT: usize = 256;

/// A node's part in transactions, as the leader of coordinators and of participants.
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub struct Transactions {
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
    /// One permit for each step message in progress.
    #[new(value = "Semaphore::new(MAX_STEPS)")]
    steps: Semaphore,
}

/// The way in which a write obtains the number of its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Enlistment {
    /// The write adds its participants, and begins a transaction if none is open.
    Add,
    /// The client has added the participants before. The coordinator only verifies that.
    Verify,
}

/// The unfinished transactions on one node.
#[derive(Clone, Copy, Debug, Default)]
pub struct TransactionLoad {
    /// Number of unfinished transactions whose coordinator this node leads.
    pub unfinished: usize,
    /// Age of the oldest of these transactions.
    pub oldest: Duration,
    /// Number of offsets between the last stable offset and the end, summed over the logs that this node leads.
    pub unstable_records: u64,
    /// Number of readers on this node that wait for unstable records. A reader counts once for each log.
    pub held_up_readers: usize,
}

impl Transactions {
    /// Completes transactions until the node ends.
    pub(crate) async fn run(self: Arc<Self>) {
        join(self.supervise_coordinators(), self.resolve_overdue()).await;
    }

    /// Returns `key` with the number under which it may write to `participants`.
    ///
    /// # Errors
    /// If the coordinator refuses the request or does not answer. The call may be repeated.
    pub async fn enlist(
        &self,
        key: TransactionKey,
        participants: &[LogId],
        enlistment: Enlistment,
    ) -> Result<TransactionKey, v1::Error> {
        // The local number may be outdated. That is safe, because a participant refuses a write after its marker.
        if let Some(number) = self.number_in_all(&key, participants) {
            return Ok(TransactionKey { number, ..key });
        }
        let step = match enlistment {
            Enlistment::Add => Step::Add,
            Enlistment::Verify => Step::Verify,
        };
        let reply = self.ask_coordinator(step, &key, participants).await?;
        Ok(TransactionKey { number: reply.number, ..key })
    }

    /// Returns the number of the transaction if this node leads all `participants`, and it is open in each of them
    /// under that same number.
    fn number_in_all(&self, key: &TransactionKey, participants: &[LogId]) -> Option<u64> {
        let mut numbers = BTreeSet::new();
        for group in participants {
            let state = self.state(*group)?;
            let number = view_if_leader(&state, |participant| participant.number_of(key)).flatten()?;
            numbers.insert(number);
        }
        if numbers.len() == 1 { numbers.pop_first() } else { None }
    }

    /// Counts the unfinished transactions and their effects, for metrics.
    pub fn load(&self) -> TransactionLoad {
        let mut load = TransactionLoad::default();
        for coordinator in self.led_coordinators() {
            for transaction in coordinator.unfinished_transactions() {
                load.unfinished += 1;
                load.oldest = load.oldest.max(Duration::from_millis(transaction.age_ms));
            }
        }
        for (_, state) in self.awake_replicas() {
            let Some(log) = state.log() else { continue };
            if log.group().leads() {
                let range = log.log_range();
                load.unstable_records += range.end().since(range.stable_end);
            }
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

    /// The coordinator that is responsible for `transactional_id`, by the local copy of the catalog.
    fn coordinator_id(&self, transactional_id: &str) -> Option<LogId> {
        let id: TransactionalId = transactional_id.parse().ok()?;
        let coordinators = self.catalog.view(Catalog::coordinators)?;
        coordinators.get(quipu_state::shard::number_of(id.stable_hash(), &coordinators)).copied()
    }

    /// This node's replica of the coordinator `group`, if it runs.
    fn local_coordinator(&self, group: LogId) -> Option<CoordinatorReplica> {
        self.state(group)?.coordinator().cloned()
    }

    fn led_coordinators(&self) -> Vec<CoordinatorReplica> {
        let ids = self.catalog.view(Catalog::coordinators).unwrap_or_default();
        let local = ids.into_iter().filter_map(|id| self.local_coordinator(id));
        local.filter(|coordinator| coordinator.group().leads()).collect()
    }

    fn state(&self, group: LogId) -> Option<RunState> {
        Some(self.table.lock().get(group)?.state)
    }

    fn awake_replicas(&self) -> Vec<(LogId, RunState)> {
        self.table.lock().active().iter().map(|(id, here)| (*id, here.state.clone())).collect()
    }
}

/// Calls `look` with the transactions that are open in a replica. Returns `None` unless the replica leads.
fn view_if_leader<T>(state: &RunState, look: impl FnOnce(&Participant) -> T) -> Option<T> {
    match state {
        RunState::Running(log) if log.group().leads() => Some(log.group().view(|machine| look(machine.transactions()))),
        RunState::Coordinator(replica) if replica.group().leads() => {
            Some(replica.group().view(|machine| look(machine.offset_transactions())))
        }
        _ => None,
    }
}

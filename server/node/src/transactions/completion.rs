//! Takes decided transactions to their end, on the node that leads their coordinator. No client has to ask for that.
//!
//! 1. The node [supervises](Transactions::supervise) each of its replicas of a coordinator, and waits until it leads.
//! 2. The [leader](Transactions::lead) looks for new decisions after each applied entry.
//! 3. It [finishes](Transactions::finish) each of them: it repeats the [markers](super::markers) until all
//!    participants have one, and then records that in a further entry.
//!
//! The leader also aborts a transaction that is still open after its timeout. The end of its term cancels all this
//! work. The next leader finds the unfinished transactions in the coordinator's state.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use futures_util::future::OptionFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quipu_formats::stored::TransactionRow;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::v1::{TransactionKey, TransactionState};
use quipu_protocol::{LogId, point};
use quipu_state::coordinator::CoordinatorReplica;
use tokio::sync::Semaphore;

use super::{MAX_IN_FLIGHT, Transactions};

/// Interval at which a coordinator's leader looks for timeouts, while it has unfinished transactions.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// First pause before markers are repeated. It doubles up to [`TIMEOUT_CHECK_INTERVAL`].
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(10);

/// A transaction that its coordinator's leader has to complete.
struct Job {
    transactional_id: String,
    number: u64,
}

/// The jobs of a coordinator's leader during one term. Dropping it cancels them.
#[derive(derive_new::new)]
struct Jobs<'a> {
    transactions: &'a Transactions,
    coordinator: &'a CoordinatorReplica,
    turns: &'a Semaphore,
    /// The coordinator's `TransactionCounts::decisions` at the last search for decided transactions.
    #[new(default)]
    seen_decisions: Option<u64>,
    /// The timeout of each unfinished transaction, by its number. The times are monotonic, so that a clock that is set
    /// back delays no abort.
    #[new(default)]
    deadlines: BTreeMap<u64, Duration>,
    /// Numbers of the transactions that have a future in `futures`. They may be many while a participant lacks a
    /// majority, so the searches for further jobs copy nothing of them.
    #[new(default)]
    running: BTreeSet<u64>,
    #[new(default)]
    futures: FuturesUnordered<BoxFuture<'a, u64>>,
}

impl Jobs<'_> {
    /// Starts the jobs of the decided transactions, if `decisions` has changed since the last search.
    fn start_decided(&mut self, decisions: u64) {
        if self.seen_decisions == Some(decisions) {
            return;
        }
        self.seen_decisions = Some(decisions);
        for (transactional_id, number) in self.coordinator.decided_transactions_except(&self.running) {
            self.start(Job { transactional_id, number });
        }
    }

    /// Starts the jobs of the transactions that are open after their timeout, and of decided ones whose job has failed.
    fn start_due(&mut self) {
        let now = self.transactions.context.clock().monotonic();
        let mut without_job = BTreeSet::new();
        for transaction in self.coordinator.unfinished_transactions_except(&self.running) {
            let number = transaction.number;
            without_job.insert(number);
            let left = Duration::from_millis(transaction.timeout_ms.saturating_sub(transaction.age_ms));
            let deadline = *self.deadlines.entry(number).or_insert(now.saturating_add(left));
            if transaction.state().is_ending() || deadline <= now {
                self.start(Job { transactional_id: transaction.transactional_id, number });
            }
        }
        // A running job keeps its deadline, since its abort may fail.
        self.deadlines.retain(|number, _| without_job.contains(number) || self.running.contains(number));
    }

    /// Starts `job`, unless it is running.
    fn start(&mut self, job: Job) {
        if !self.running.insert(job.number) {
            return;
        }
        let Self { transactions, coordinator, turns, .. } = *self;
        self.futures.push(Box::pin(async move {
            transactions.finish(coordinator, &job, turns).await;
            job.number
        }));
    }

    /// Runs the jobs until one of them ends. Never completes if there is none. Cancelling the call loses nothing.
    async fn finish_next(&mut self) {
        let Some(number) = self.futures.next().await else { return std::future::pending().await };
        let was_running = self.running.remove(&number);
        assert!(was_running, "transaction {number} was completed twice at once");
    }
}

impl Transactions {
    /// Supervises each replica of a coordinator from its start to its stop.
    pub(super) async fn supervise_coordinators(&self) {
        // Limits the transactions that have markers in flight, across all coordinators of this node.
        let turns = Semaphore::new(MAX_IN_FLIGHT);
        let mut supervised = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                started = self.table.started_coordinators() => {
                    for coordinator in started {
                        supervised.push(self.supervise(coordinator, &turns));
                    }
                }
                Some(()) = supervised.next() => {}
            }
        }
    }

    /// Completes the transactions of `coordinator` during each term in which it leads, until it stops.
    async fn supervise(&self, coordinator: CoordinatorReplica, turns: &Semaphore) {
        let group = coordinator.group();
        let mut roles = group.watch_roles();
        loop {
            let leader = roles.leader();
            let leads = leader.is_some_and(|(_, node)| self.context.is_me(node));
            let next_leader = async {
                while roles.changed().await {
                    if roles.leader() != leader {
                        return ControlFlow::Continue(());
                    }
                }
                ControlFlow::Break(())
            };
            let flow = tokio::select! {
                biased;
                _ = group.stopped() => ControlFlow::Break(()),
                flow = next_leader => flow,
                () = self.lead(&coordinator, turns), if leads => ControlFlow::Break(()),
            };
            if flow.is_break() {
                return;
            }
        }
    }

    /// Does the work of one term. Returns only if the replica stops.
    ///
    /// Each applied entry may be a decision, from any proposer. The first round finds the decisions of earlier
    /// leaders. A timer runs only while there are unfinished transactions. It finds timeouts, and repeats failed
    /// attempts.
    async fn lead(&self, coordinator: &CoordinatorReplica, turns: &Semaphore) {
        let mut applied = coordinator.group().applied();
        let mut jobs = Jobs::new(self, coordinator, turns);
        let mut timer = None;
        loop {
            applied.mark_unchanged();
            let counts = coordinator.transaction_counts();
            jobs.start_decided(counts.decisions);
            if timer.is_none() && counts.unfinished > 0 {
                timer = Some(self.context.clock().sleep(TIMEOUT_CHECK_INTERVAL));
            }
            tokio::select! {
                biased;
                Some(()) = OptionFuture::from(timer.as_mut()) => {
                    timer = None;
                    jobs.start_due();
                }
                () = jobs.finish_next() => {}
                changed = applied.changed() => if changed.is_err() {
                    return;
                },
            }
        }
    }

    /// Takes one transaction to its end. After a failure, the next check finds it again.
    ///
    /// 1. A transaction that is still open is aborted. [`Jobs::start_due`] starts the job of an open transaction only
    ///    after its timeout.
    /// 2. The markers are repeated until each participant has confirmed its own.
    /// 3. The coordinator records the completion, and the id may begin its next transaction.
    async fn finish(&self, coordinator: &CoordinatorReplica, job: &Job, turns: &Semaphore) {
        let Job { transactional_id: id, number } = job;
        let current_row = || coordinator.local_transaction(id).filter(|row| row.number == *number);
        let is_open = || current_row().is_some_and(|row| row.state() == TransactionState::Open);
        if is_open() {
            if coordinator.abort_transaction(id, *number).await.is_err() {
                return;
            }
            assert!(!is_open(), "transaction {number} is open after its abort was applied");
            tracing::info!(transactional_id = id, "a transaction has exceeded its timeout");
            point!("transaction-timed-out");
        }

        let Some(decided) = current_row().filter(|row| row.state().is_ending()) else { return };
        point!("transaction-decided");
        self.mark_all_participants(&decided, turns).await;

        if coordinator.complete_transaction(id, *number).await.is_err() {
            return;
        }
        // The id may have begun its next transaction already.
        if let Some(completed) = current_row() {
            let marked = decided.state();
            let recorded = completed.state();
            assert!(!recorded.is_unfinished(), "transaction {number} is {recorded:?} after its completion was applied");
            assert!(recorded.commits() == marked.commits(), "transaction {number} was {marked:?}, and is {recorded:?}");
        }
    }

    /// Repeats the markers of a decided transaction until each participant has one.
    async fn mark_all_participants(&self, decided: &TransactionRow, turns: &Semaphore) {
        let key =
            TransactionKey { transactional_id: decided.id.clone(), producer: decided.begun_by, number: decided.number };
        let mut unmarked = decided.participants.iter().copied().map(LogId::new).collect();
        let mut delay = FIRST_RETRY_DELAY;
        loop {
            let turn = turns.acquire().await;
            self.send_markers(&key, decided.state(), decided.decided_at, &mut unmarked).await;
            drop(turn);
            if unmarked.is_empty() {
                return;
            }
            point!("markers-repeated");
            self.context.clock().sleep(delay).await;
            delay = TIMEOUT_CHECK_INTERVAL.min(delay * 2);
        }
    }
}

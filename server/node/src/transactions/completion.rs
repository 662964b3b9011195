//! Ends transactions without their clients.
//!
//! | leader of | finds | does |
//! |---|---|---|
//! | a coordinator | a decided transaction | writes markers until all participants have one |
//! | a coordinator | an open one after its timeout | aborts it |
//! | a participant | one that stays open | asks the coordinator, and ends it unless it is open there |

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{OptionFuture, join, join_all};
use futures_util::stream::{self, FuturesUnordered, StreamExt as _};
use quipu_formats::peer::TransactRequest;
use quipu_formats::peer::transact_request::Step;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::v1::{TransactionDescription, TransactionKey, TransactionState};
use quipu_protocol::{LogId, point};
use quipu_state::coordinator::CoordinatorReplica;
use quipu_state::participant::Participant;
use tokio::sync::Semaphore;

use super::{Transactions, participant, request};

/// Interval at which a coordinator's leader looks for timeouts, while it has unfinished transactions.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The same for a participant. It asks about those that it finds twice.
const ASK_INTERVAL: Duration = Duration::from_secs(5);
/// First pause before markers are repeated. It doubles up to [`CHECK_INTERVAL`].
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(10);
/// Number of transactions whose markers or questions are in flight.
const AT_ONCE: usize = 256;

/// Longest wait of a request for late markers, which covers an election or a cut link, and the pause between its attempts.
const FETCH_TIMEOUT: Duration = Duration::from_secs(4);
const FETCH_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A transaction that its coordinator's leader has to complete.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Job {
    transactional_id: String,
    number: u64,
}

impl Job {
    fn of(transaction: TransactionDescription) -> Self {
        Self { transactional_id: transaction.transactional_id, number: transaction.number }
    }
}

impl Transactions {
    pub(crate) async fn run(self: Arc<Self>) {
        join(self.follow_coordinators(), self.resolve_overdue()).await;
    }

    /// Follows each replica of a coordinator from its start to its stop.
    async fn follow_coordinators(&self) {
        let turns = Semaphore::new(AT_ONCE);
        let mut followed = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                started = self.table.started_coordinators() => {
                    for coordinator in started {
                        followed.push(self.follow(coordinator, &turns));
                    }
                }
                Some(()) = followed.next() => {}
            }
        }
    }

    /// Completes the transactions of `coordinator` during each term in which it leads, until it stops.
    async fn follow(&self, coordinator: CoordinatorReplica, turns: &Semaphore) {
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
    /// Each applied entry may be a decision, whoever has proposed it. The first round finds those of earlier leaders.
    /// A timer runs only while there are unfinished transactions. It finds timeouts, and repeats failed attempts.
    async fn lead(&self, coordinator: &CoordinatorReplica, turns: &Semaphore) {
        let mut applied = coordinator.group().applied();
        let mut seen_decisions = None;
        let mut deadlines = BTreeMap::new();
        let mut check = None;
        let mut due = Vec::new();
        let mut begun = BTreeSet::new();
        let mut running = FuturesUnordered::new();
        loop {
            applied.mark_unchanged();
            let counts = coordinator.transaction_counts();
            if seen_decisions != Some(counts.decisions) {
                seen_decisions = Some(counts.decisions);
                due.extend(coordinator.decided_transactions().into_iter().map(Job::of));
            }
            if check.is_none() && counts.unfinished > 0 {
                check = Some(self.context.clock().sleep(CHECK_INTERVAL));
            }
            for job in due.drain(..) {
                if begun.insert(job.clone()) {
                    running.push(async move {
                        self.complete(coordinator, &job, turns).await;
                        job
                    });
                }
            }
            tokio::select! {
                biased;
                Some(()) = OptionFuture::from(check.as_mut()) => {
                    check = None;
                    due = self.due(coordinator, &mut deadlines);
                }
                Some(job) = running.next() => {
                    begun.remove(&job);
                }
                changed = applied.changed() => if changed.is_err() {
                    return;
                },
            }
        }
    }

    /// Returns the transactions that are decided, or open after their timeout.
    ///
    /// The `deadlines` are monotonic times, so that a clock that is set back delays no abort.
    fn due(&self, coordinator: &CoordinatorReplica, deadlines: &mut BTreeMap<Job, Duration>) -> Vec<Job> {
        let now = self.context.clock().monotonic();
        let known = std::mem::take(deadlines);
        let mut due = Vec::new();
        for transaction in coordinator.unfinished_transactions() {
            let is_decided = transaction.state().is_ending();
            let left = Duration::from_millis(transaction.timeout_ms.saturating_sub(transaction.age_ms));
            let job = Job::of(transaction);
            let deadline = known.get(&job).copied().unwrap_or(now.saturating_add(left));
            if is_decided || deadline <= now {
                due.push(job.clone());
            }
            deadlines.insert(job, deadline);
        }
        due
    }

    /// Takes one transaction to its end. After a failure, the next check finds it again.
    ///
    /// 1. A transaction that is still open has exceeded its timeout, and is aborted.
    /// 2. The markers are repeated until each participant has confirmed its own.
    /// 3. The coordinator records the completion, and the id may begin its next transaction.
    async fn complete(&self, coordinator: &CoordinatorReplica, job: &Job, turns: &Semaphore) {
        let Job { transactional_id: id, number } = job;
        let current_row = || coordinator.local_transaction(id).filter(|row| row.number == *number);
        if current_row().is_some_and(|row| row.state() == TransactionState::Open) {
            if coordinator.abort_transaction(id, *number).await.is_err() {
                return;
            }
            tracing::info!(transactional_id = id, "a transaction has exceeded its timeout");
            point!("transaction-timed-out");
        }

        let Some(row) = current_row().filter(|row| row.state().is_ending()) else { return };
        point!("transaction-decided");
        let key = TransactionKey { transactional_id: id.clone(), producer: row.begun_by, number: *number };
        let mut unmarked = row.participants.iter().copied().map(LogId::new).collect();
        let mut delay = FIRST_RETRY_DELAY;
        loop {
            let turn = turns.acquire().await;
            self.send_markers(&key, row.state(), row.decided_at, &mut unmarked).await;
            drop(turn);
            if unmarked.is_empty() {
                break;
            }
            point!("markers-repeated");
            self.context.clock().sleep(delay).await;
            delay = CHECK_INTERVAL.min(delay * 2);
        }

        let _ = coordinator.complete_transaction(id, *number).await;
    }

    /// Removes the participants that need no marker any more from `left`.
    async fn send_markers(
        &self,
        key: &TransactionKey,
        outcome: TransactionState,
        decided_at: i64,
        left: &mut BTreeSet<LogId>,
    ) {
        let step = if outcome.commits() { Step::Commit } else { Step::Abort };
        self.catalog.view(|catalog| left.retain(|group| !catalog.is_deleted(*group)));
        let leaders = self.leaders.by_leader(left).await;
        let markers = |groups| TransactRequest { decided_at, ..request(step, key, groups) };
        let replies = join_all(leaders.iter().map(|(node, groups)| self.call(*node, markers(groups)))).await;
        for group in replies.into_iter().flatten().flat_map(|reply| reply.marked) {
            left.remove(&LogId::new(group));
        }
        for group in &*left {
            self.leaders.invalidate(*group);
        }
    }

    async fn resolve_overdue(&self) {
        let mut seen = BTreeSet::new();
        loop {
            self.context.clock().sleep(ASK_INTERVAL).await;
            let mut open = BTreeMap::<_, (TransactionKey, BTreeSet<LogId>)>::new();
            for (group, state) in self.running() {
                for key in participant(&state, Participant::keys).unwrap_or_default() {
                    open.entry((key.producer_id(), key.number)).or_insert((key, BTreeSet::new())).1.insert(group);
                }
            }
            let before = std::mem::replace(&mut seen, open.keys().copied().collect());
            open.retain(|transaction, _| before.contains(transaction));
            stream::iter(open.into_values())
                .for_each_concurrent(AT_ONCE, |(key, groups)| async move {
                    self.resolve(key, groups).await;
                })
                .await;
        }
    }

    /// Fetches the markers of the decided transactions that are still open in `group`, which this node leads.
    ///
    /// Kafka's clients learn of a commit before its markers are written. Their next request must not fail for that.
    pub fn fetch_markers(&self, group: LogId) -> BoxFuture<'_, ()> {
        let here = self.table.lock().get(group);
        let open = here.and_then(|here| participant(&here.state, Participant::keys)).unwrap_or_default();
        let fetch = move |key: TransactionKey| async move {
            while !self.resolve(key.clone(), BTreeSet::from([group])).await {
                self.context.clock().sleep(FETCH_RETRY_DELAY).await;
            }
        };
        let all = stream::iter(open).for_each_concurrent(AT_ONCE, fetch).boxed();
        Box::pin(async move {
            // Without their coordinator, the transactions count as open.
            let _ = self.context.clock().timeout(FETCH_TIMEOUT, all).await;
        })
    }

    /// Asks the coordinator about a transaction. Returns true if that is open, or if the `participants` have its markers.
    async fn resolve(&self, key: TransactionKey, mut participants: BTreeSet<LogId>) -> bool {
        let Ok(reply) = self.ask_coordinator(Step::Resolve, &key, &[]).await else { return false };
        if reply.state() == TransactionState::Open {
            return true;
        }
        point!("overdue-transaction-ended");
        self.send_markers(&key, reply.state(), reply.decided_at, &mut participants).await;
        participants.is_empty()
    }
}

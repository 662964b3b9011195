//! Ends transactions without their clients.
//!
//! | leader of | finds | does |
//! |---|---|---|
//! | a coordinator | a decided transaction | writes markers until all participants have one |
//! | a coordinator | an open one after its timeout | aborts it |
//! | a participant | one that stays open | asks the coordinator, and ends it unless it is open there |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join, join_all};
use futures_util::stream::{self, FuturesUnordered, StreamExt as _};
use quipu_formats::peer::TransactRequest;
use quipu_formats::peer::transact_request::Step;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::v1::{TransactionKey, TransactionState};
use quipu_protocol::{LogId, point};
use quipu_state::coordinator::CoordinatorReplica;
use quipu_state::participant::Participant;
use tokio::sync::Semaphore;

use super::{Transactions, participant, request};

/// Interval at which a coordinator's leader looks at its unfinished transactions.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The same for a participant. It asks about those that it finds twice.
const ASK_INTERVAL: Duration = Duration::from_secs(5);
/// First pause before markers are repeated. It doubles up to [`CHECK_INTERVAL`].
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(10);
/// Number of transactions whose markers or questions are in flight.
const AT_ONCE: usize = 256;

/// A transactional id, and the number of its transaction.
type Job = (String, u64);
/// Longest wait of a request for late markers, which covers an election or a cut link, and the pause between its attempts.
const FETCH_TIMEOUT: Duration = Duration::from_secs(4);
const FETCH_RETRY_DELAY: Duration = Duration::from_millis(200);

impl Transactions {
    pub(crate) async fn run(self: Arc<Self>) {
        join(self.complete_due(), self.resolve_overdue()).await;
    }

    async fn complete_due(&self) {
        let clock = self.context.clock();
        let turns = &Semaphore::new(AT_ONCE);
        let mut running = FuturesUnordered::new();
        let mut begun = BTreeSet::new();
        let mut deadlines = BTreeMap::new();
        let mut check = clock.sleep(CHECK_INTERVAL);
        loop {
            let due: Vec<Job> = tokio::select! {
                biased;
                () = &mut check => {
                    check = clock.sleep(CHECK_INTERVAL);
                    self.due(&mut deadlines)
                }
                Some(job) = running.next() => {
                    begun.remove(&job);
                    continue;
                }
                () = self.on_decided.notified() => self.take_decided(),
            };
            for job in due {
                if begun.insert(job.clone()) {
                    running.push(async move {
                        // After a failure, the next check finds it again.
                        let _ = self.complete(&job, turns).await;
                        job
                    });
                }
            }
        }
    }

    fn take_decided(&self) -> Vec<Job> {
        let decided = std::mem::take(&mut *self.decided.lock()).into_iter();
        let rows = decided.filter_map(|id| self.local_coordinator(&id)?.local_transaction(&id));
        rows.filter(|row| row.state().is_ending()).map(|row| (row.id, row.number)).collect()
    }

    /// The `deadlines` are monotonic times, so that a clock that is set back delays no abort.
    fn due(&self, deadlines: &mut BTreeMap<Job, Duration>) -> Vec<Job> {
        let now = self.context.clock().monotonic();
        let known = std::mem::take(deadlines);
        let mut due = Vec::new();
        for transaction in self.led_coordinators().iter().flat_map(CoordinatorReplica::unfinished_transactions) {
            let is_decided = transaction.state().is_ending();
            let job = (transaction.transactional_id, transaction.number);
            let left = Duration::from_millis(transaction.timeout_ms.saturating_sub(transaction.age_ms));
            let deadline = known.get(&job).copied().unwrap_or(now.saturating_add(left));
            if is_decided || deadline <= now {
                due.push(job.clone());
            }
            deadlines.insert(job, deadline);
        }
        due
    }

    async fn complete(&self, (id, number): &Job, turns: &Semaphore) -> Option<()> {
        let coordinator = self.local_coordinator(id)?;
        let row = || coordinator.local_transaction(id).filter(|row| row.number == *number);
        if row()?.state() == TransactionState::Open {
            coordinator.abort_transaction(id, *number).await.ok()?;
            tracing::info!(transactional_id = id, "a transaction has exceeded its timeout");
            point!("transaction-timed-out");
        }
        let row = row().filter(|row| row.state().is_ending())?;
        point!("transaction-decided");
        let key = TransactionKey { transactional_id: id.clone(), producer: row.begun_by, number: *number };
        let mut left = row.participants.iter().copied().map(LogId::new).collect();
        let mut delay = FIRST_RETRY_DELAY;
        while coordinator.group().leads() && !coordinator.group().is_stopped() {
            let turn = turns.acquire().await;
            self.send_markers(&key, row.state(), row.decided_at, &mut left).await;
            drop(turn);
            if left.is_empty() {
                return coordinator.complete_transaction(id, *number).await.ok();
            }
            point!("markers-repeated");
            self.context.clock().sleep(delay).await;
            delay = CHECK_INTERVAL.min(delay * 2);
        }
        None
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

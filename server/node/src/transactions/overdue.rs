//! Ends transactions that stay open in a participant, on the node that leads it.
//!
//! The coordinator's markers may be late. There may also be none to come: a delayed write can open a transaction again
//! after the participant has forgotten its marker. So the participant's leader asks the coordinator for the outcome, and
//! sends the marker itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::stream::{self, StreamExt as _};
use quipu_formats::peer::transact_request::Step;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::v1::{self, TransactionKey, TransactionState};
use quipu_protocol::{LogId, point};
use quipu_state::participant::Participant;

use super::{MAX_IN_FLIGHT, Transactions, view_if_leader};

/// Interval at which a node lists the open transactions. A transaction that is in two lists in a row is overdue.
const ASK_INTERVAL: Duration = Duration::from_secs(5);
/// Longest wait of a request for late markers. It covers an election or a cut link.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(4);
/// Pause between the attempts of such a request.
const RESOLVE_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A transaction, and those of its participants that this node leads.
struct OpenTransaction {
    key: TransactionKey,
    participants: BTreeSet<LogId>,
}

impl Transactions {
    /// Asks about overdue transactions, until the node ends. Visits only the replicas that are awake.
    pub(super) async fn resolve_overdue(&self) {
        let mut open_before = BTreeSet::new();
        loop {
            self.context.clock().sleep(ASK_INTERVAL).await;
            let mut open = self.open_transactions();
            let open_now = open.keys().copied().collect();
            open.retain(|id, _| open_before.contains(id));
            open_before = open_now;
            let resolve = |transaction| async move {
                self.resolve(transaction).await;
            };
            stream::iter(open.into_values()).for_each_concurrent(MAX_IN_FLIGHT, resolve).await;
        }
    }

    /// The transactions that are open in the participants that this node leads, by producer id and number.
    fn open_transactions(&self) -> BTreeMap<(i64, u64), OpenTransaction> {
        let mut open = BTreeMap::new();
        for (group, state) in self.awake_replicas() {
            for key in view_if_leader(&state, Participant::keys).unwrap_or_default() {
                let id = (key.producer_id(), key.number);
                let transaction = open.entry(id).or_insert(OpenTransaction { key, participants: BTreeSet::new() });
                transaction.participants.insert(group);
            }
        }
        open
    }

    /// Asks the coordinators about the transactions that are open in `group`, which this node leads, and writes the
    /// markers of the decided ones.
    ///
    /// Kafka's clients learn of a commit before its markers are written. A trim or the deletion of a consumer group
    /// that comes next must not fail because the transaction still looks open, so these two requests call this method.
    pub fn resolve_open_in(&self, group: LogId) -> BoxFuture<'_, ()> {
        let open = self.state(group).and_then(|state| view_if_leader(&state, Participant::keys)).unwrap_or_default();
        let resolve = move |key: TransactionKey| async move {
            while !self.resolve(OpenTransaction { key: key.clone(), participants: BTreeSet::from([group]) }).await {
                self.context.clock().sleep(RESOLVE_RETRY_DELAY).await;
            }
        };
        let resolve_all = stream::iter(open).for_each_concurrent(MAX_IN_FLIGHT, resolve).boxed();
        Box::pin(async move {
            // Without an answer of their coordinator, the transactions count as open.
            let _ = self.context.clock().timeout(RESOLVE_TIMEOUT, resolve_all).await;
        })
    }

    /// Aborts the transaction `key` for an operator, in all its participants, unless it is committed. Then ends it in
    /// `participants` at once, instead of waiting for the coordinator's markers.
    ///
    /// Returns true if the transaction is aborted, and false if it has ended by its commit.
    ///
    /// # Errors
    /// If the coordinator or one of the participants does not answer. The call may then be repeated. Also if the
    /// coordinator has forgotten the transaction, and so its outcome.
    pub async fn cancel(&self, key: &TransactionKey, participants: &BTreeSet<LogId>) -> Result<bool, v1::Error> {
        let reply = self.ask_coordinator(Step::Cancel, key, &[]).await?;
        let mut unmarked = participants.clone();
        if reply.state() != TransactionState::Open {
            self.send_markers(key, reply.state(), reply.decided_at, &mut unmarked).await;
        }
        if !unmarked.is_empty() {
            return Err(v1::Error::unavailable("the transaction's markers are not written yet"));
        }
        Ok(!reply.state().commits())
    }

    /// Asks the coordinator about a transaction, and ends it here if it is decided. Returns true if the participants
    /// then agree with the coordinator.
    async fn resolve(&self, transaction: OpenTransaction) -> bool {
        let OpenTransaction { key, participants: mut unmarked } = transaction;
        let Ok(reply) = self.ask_coordinator(Step::Resolve, &key, &[]).await else { return false };
        if reply.state() == TransactionState::Open {
            return true;
        }
        point!("overdue-transaction-ended");
        self.send_markers(&key, reply.state(), reply.decided_at, &mut unmarked).await;
        unmarked.is_empty()
    }
}

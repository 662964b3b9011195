//! Transactional ids, each with its producer and its last transaction.
//!
//! A transaction writes to *participants*: logs, and the consumer groups of a coordinator. It is committed in two phases.
//! One entry of its coordinator makes the decision. Afterwards a *marker* carries the decision to each participant.
//!
//! ```text
//!                     ┌─ End(commit) ─────────────▶ committing ─ Complete ─▶ committed ─┐
//!   empty ─ Add ─▶ open                                                                 │
//!                  ▲  └─ End(abort), Abort, Init ─▶ aborting ─── Complete ─▶ aborted ───┤
//!                  └────────────────────────────── Add ─────────────────────────────────┘
//! ```
//!
//! | command | proposed for | effect |
//! |---|---|---|
//! | `Init` | a producer that starts, or recovers from an error | fences earlier producers, and aborts their open transaction |
//! | `Add` | a producer that is about to write to a new participant | opens a transaction if none is open, and records the participant |
//! | `End` | a producer | decides its transaction |
//! | `Abort` | the leader after the timeout, or an operator | aborts the transaction, and fences its epoch |
//! | `Complete` | the leader, once all participants have their markers | frees the id for its next transaction |
//!
//! A transaction that is committing or aborting is also called *decided*, or *ending*.
//!
//! # The path of a commit
//! 1. `Add` gives the transaction a number that no other one of this coordinator has.
//! 2. The producer writes under this number. Each [participant](crate::participant) records that the transaction is open
//!    there, and hides its writes from readers of committed data.
//! 3. `End` is applied. This is the commit: from here on, no failure can abort the transaction.
//! 4. The node of the coordinator's leader finds the decision in the applied state, and sends markers until every
//!    participant has one (`transactions::completion` in `quipu-node`). A new leader finds it in the same way.
//! 5. That node proposes `Complete`.
//!
//! # Invariants
//! - A decision is final. The next transaction of an id begins only after all participants have it.
//! - A producer that another one has replaced never learns a valid epoch.

mod row;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use quipu_formats::stored::transaction_command::Action;
use quipu_formats::stored::{TransactionCommand, TransactionRow};
use quipu_protocol::access::Quota;
use quipu_protocol::v1::transaction_refused::Reason;
use quipu_protocol::v1::{CommittingTransaction, CoordinatorCut, TransactionState};
use quipu_protocol::{Term, Timestamp};

use super::{MAX_PARTICIPANTS, MAX_TRANSACTIONAL_IDS, Owner, Refused, TransactionAnswer, check_limit};
use row::Row;

/// Time after which an id without transactions may be removed, in ms: 7 days, as in Kafka.
const EXPIRY_MS: i64 = 7 * 24 * 60 * 60 * 1_000;
/// Time after which an unused id may be removed if a new one needs its place, in ms. Flink may use a new id for each
/// checkpoint.
const IDLE_MS: i64 = 60_000;

/// The transactional ids of one coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TransactionalIds {
    /// The *row* of each transactional id: its producer and its last transaction.
    rows: BTreeMap<String, TransactionRow>,
    /// Number of the newest transaction of any id.
    pub(super) last_number: u64,
    /// Number of transactions that were ever committed.
    pub(super) commits: u64,
    /// The ids whose transactions are open, or wait for their markers. Derived from `rows`.
    unfinished: BTreeSet<String>,
    /// The unfinished ids that wait for their markers, with the numbers of their transactions. Derived from `rows`.
    decided: BTreeMap<String, u64>,
}

/// Numbers that show in constant time if a coordinator's transactions need its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionCounts {
    /// Number of transactions that are open, or wait for their markers.
    pub unfinished: usize,
    /// Changes with each transaction that is committed or aborted. Only a change has a meaning, the value has none.
    pub decisions: u64,
}

impl TransactionalIds {
    pub(super) fn all(&self) -> &BTreeMap<String, TransactionRow> {
        &self.rows
    }

    pub(super) fn unfinished(&self) -> impl Iterator<Item = &TransactionRow> {
        self.unfinished.iter().map(|id| &self.rows[id])
    }

    /// Returns the id and the number of each transaction that waits for its markers, unless its number is `skipped`.
    pub(super) fn decided_except(&self, skipped: &BTreeSet<u64>) -> Vec<(String, u64)> {
        let wanted = self.decided.iter().filter(|(_, number)| !skipped.contains(number));
        wanted.map(|(id, number)| (id.clone(), *number)).collect()
    }

    pub(super) fn counts(&self) -> TransactionCounts {
        // A new transaction raises both `last_number` and `open` by one, and a decision lowers only `open`. So their
        // difference grows with each decision, and the state needs no counter for the decisions.
        let open = self.unfinished.len() - self.decided.len();
        TransactionCounts { unfinished: self.unfinished.len(), decisions: self.last_number.wrapping_sub(open as u64) }
    }

    /// This coordinator's part of a [cut](crate::cut) at this moment.
    pub(super) fn cut(&self) -> CoordinatorCut {
        let mut cut = CoordinatorCut { last_number: self.last_number, ..CoordinatorCut::default() };
        for row in self.unfinished() {
            if row.state().commits() {
                let producer_id = row.begun_by.unwrap_or_default().id;
                cut.committing.push(CommittingTransaction {
                    number: row.number,
                    producer_id,
                    decided_at: row.decided_at,
                });
            } else {
                cut.uncommitted.push(row.number);
            }
        }
        cut.committing.sort_unstable_by_key(|committing| committing.number);
        cut.uncommitted.sort_unstable();
        cut
    }

    /// Applies a command of the leader of `term`. It changes a copy of the row, so that a refused one changes nothing.
    pub(super) fn apply(
        &mut self,
        command: TransactionCommand,
        term: Term,
        now: Timestamp,
    ) -> Result<TransactionAnswer, Refused> {
        let mut sender = command.producer;
        let mut row = match self.rows.get(&command.transactional_id) {
            Some(row) => Row::from(row.clone()),
            None if matches!(command.action, Some(Action::Init(_))) => {
                // A producer whose id has expired starts like a new one.
                sender = None;
                Row::new(command.transactional_id)
            }
            None => return Err(Reason::UnknownId.into()),
        };
        let was_open = row.state() == TransactionState::Open;

        let mut answer = TransactionAnswer::default();
        match command.action.ok_or(Reason::NotOpen)? {
            Action::Init(init) => {
                row.init(sender, init)?;
                answer.next = Some(row.issue(command.spare_producer)?);
                self.make_space_for(&row, now)?;
            }
            Action::Add(add) => {
                row.add(sender, add.participants, self.last_number + 1, now)?;
                row.on_connection(term, command.connection);
                self.check_participants(&row)?;
            }
            Action::End(end) => {
                row.check_connection(term, command.connection)?;
                answer.is_committed = row.end(sender, end, command.proposed_at)?;
                if row.may_continue(sender) {
                    answer.next = Some(row.issue(command.spare_producer)?);
                }
            }
            Action::Abort(number) => row.abort(number),
            Action::Complete(number) => row.complete(number),
        }
        answer.number = row.number;

        if was_open && row.state().commits() {
            self.commits = self.commits.wrapping_add(1);
        }
        self.last_number = self.last_number.max(row.number);
        row.used_at = now.get();
        self.put(row.into());
        Ok(answer)
    }

    /// Checks the limits for the id `new`, if it is added or passes to another user. At a limit, the least recently
    /// used idle id is removed to make space. The call fails if no id is idle. A successful check also removes all
    /// expired ids.
    fn make_space_for(&mut self, new: &TransactionRow, now: Timestamp) -> Result<(), Refused> {
        if self.rows.get(&new.id).is_some_and(|present| user_of(present) == user_of(new)) {
            return Ok(());
        }
        let others = || self.rows.values().filter(|row| row.id != new.id);
        let own = || others().filter(|row| user_of(row) == user_of(new));
        let owner = Owner::from_stored(new.owner.clone());
        let mut evicted = None;
        if let Err(refused) = owner.may_have(Quota::TransactionalIds, || own().count() + 1) {
            evicted = Some(longest_idle(own(), now).ok_or(refused)?);
        } else if let Err(refused) = check_limit("transactional_ids", MAX_TRANSACTIONAL_IDS, others().count() + 1) {
            evicted = Some(longest_idle(others(), now).ok_or(refused)?);
        }
        if let Some(id) = evicted {
            assert!(!self.unfinished.contains(&id), "the id {id:?} is removed during its transaction");
            self.rows.remove(&id);
        }
        self.rows.retain(|_, row| !is_idle_for(row, EXPIRY_MS, now));
        Ok(())
    }

    /// Checks the number of participants in all unfinished transactions, after one of them has `grown`.
    fn check_participants(&self, grown: &TransactionRow) -> Result<(), Refused> {
        let mut all = grown.participants.len();
        let mut own = grown.participants.len();
        for row in self.unfinished().filter(|row| row.id != grown.id) {
            all += row.participants.len();
            if user_of(row) == user_of(grown) {
                own += row.participants.len();
            }
        }
        // Participants have no quota of their own. Instead, a user with a quota of transactional ids may use only a
        // quarter of the coordinator's participants.
        if Owner::from_stored(grown.owner.clone()).is_limited_by(Quota::TransactionalIds) {
            check_limit("a user's share of transaction_participants", MAX_PARTICIPANTS / 4, own)?;
        }
        check_limit("transaction_participants", MAX_PARTICIPANTS, all)
    }

    /// Stores a row, and updates what is derived from it.
    fn put(&mut self, row: TransactionRow) {
        assert!(
            row.number <= self.last_number,
            "transaction {} is above the last one, {}",
            row.number,
            self.last_number
        );
        if row.state().is_unfinished() {
            self.unfinished.insert(row.id.clone());
        } else {
            self.unfinished.remove(&row.id);
        }
        if row.state().is_ending() {
            self.decided.insert(row.id.clone(), row.number);
        } else {
            self.decided.remove(&row.id);
        }
        self.rows.insert(row.id.clone(), row);
    }

    /// Takes over the transactional ids of the `former` coordinator, in a recovery of the cluster. Decisions are kept,
    /// open transactions are aborted, and all producers are fenced.
    pub(super) fn inherit(&mut self, former: Self) {
        self.last_number = self.last_number.max(former.last_number);
        for row in former.rows.into_values() {
            self.put(Row::from(row).recovered());
        }
    }

    pub(super) fn from_stored(rows: Vec<TransactionRow>, last_number: u64, commits: u64) -> Self {
        let mut ids = Self { last_number, commits, ..Self::default() };
        for row in rows {
            ids.put(TransactionRow { number: row.number.min(last_number), ..row });
        }
        ids
    }
}

pub(super) fn user_of(row: &TransactionRow) -> &str {
    row.owner.as_ref().map_or("", |owner| &owner.user)
}

/// Returns the least recently used id among `rows`, if it is idle.
fn longest_idle<'a>(rows: impl Iterator<Item = &'a TransactionRow>, now: Timestamp) -> Option<String> {
    let idle = rows.filter(|row| is_idle_for(row, IDLE_MS, now));
    idle.min_by_key(|row| row.used_at).map(|row| row.id.clone())
}

fn is_idle_for(row: &TransactionRow, ms: i64, now: Timestamp) -> bool {
    !row.state().is_unfinished() && now.get().saturating_sub(row.used_at) > ms
}

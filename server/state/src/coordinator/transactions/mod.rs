//! Transactional ids, each with its producer and its last transaction.
//!
//! ```text
//!   empty ─ a participant ─▶ open ─┬─ commit ───────────────────────▶ committing ─ all markers ─▶ committed
//!                                  └─ abort, timeout, new producer ─▶ aborting ─── all markers ─▶ aborted
//! ```
//!
//! Invariants:
//! - A decision is final. The next transaction of an id begins only after all participants have it.
//! - A producer that another one has replaced never learns a valid epoch.

mod row;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use quipu_formats::stored::transaction_command::Action;
use quipu_formats::stored::{TransactionCommand, TransactionalId};
use quipu_protocol::access::Quota;
use quipu_protocol::v1::transaction_refused::Reason;
use quipu_protocol::v1::{CommittingTransaction, CoordinatorCut, TransactionState};
use quipu_protocol::{Term, Timestamp};

use super::{MAX_PARTICIPANTS, MAX_TRANSACTIONAL_IDS, Owner, Refused, TransactionAnswer};
use row::Row;

/// Time after which an id without transactions may be removed, in ms: 7 days, as in Kafka.
const EXPIRY_MS: i64 = 7 * 24 * 60 * 60 * 1_000;
/// The same if a new id needs its place. Flink may use a new one for each checkpoint.
const IDLE_MS: i64 = 60_000;

/// The transactional ids of one coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TransactionalIds {
    rows: BTreeMap<String, TransactionalId>,
    pub(super) last_number: u64,
    /// Number of transactions that were ever committed.
    pub(super) commits: u64,
    /// Derived from `rows`.
    unfinished: BTreeSet<String>,
    /// The unfinished ids that wait for their markers. Derived from `rows`.
    decided: BTreeSet<String>,
}

/// Numbers that show in constant time if a coordinator's transactions need its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionCounts {
    /// Number of transactions that are open, or wait for their markers.
    pub unfinished: usize,
    /// Grows with each transaction that is committed or aborted.
    pub decisions: u64,
}

impl TransactionalIds {
    pub(super) fn all(&self) -> &BTreeMap<String, TransactionalId> {
        &self.rows
    }

    pub(super) fn unfinished(&self) -> impl Iterator<Item = &TransactionalId> {
        self.unfinished.iter().map(|id| &self.rows[id])
    }

    pub(super) fn decided(&self) -> impl Iterator<Item = &TransactionalId> {
        self.decided.iter().map(|id| &self.rows[id])
    }

    pub(super) fn counts(&self) -> TransactionCounts {
        // Each number was given to one transaction, which is either still open or was decided.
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

    /// Applies a command of the leader of `term`. A refused one changes nothing.
    pub(super) fn apply(
        &mut self,
        command: TransactionCommand,
        term: Term,
        now: Timestamp,
    ) -> Result<TransactionAnswer, Refused> {
        let TransactionCommand {
            transactional_id: id,
            producer: sender,
            spare_producer,
            connection,
            action,
            proposed_at,
        } = command;
        let (mut row, sender) = match (self.rows.get(&id), &action) {
            (Some(row), _) => (Row(row.clone()), sender),
            (None, Some(Action::Init(_))) => (Row::new(id), None),
            (None, _) => return Err(Reason::UnknownId.into()),
        };
        let mut answer = TransactionAnswer::default();
        let mut commits = self.commits;
        match action.ok_or(Reason::NotOpen)? {
            Action::Init(init) => {
                row.init(sender, init)?;
                answer.next = Some(row.issue(spare_producer)?);
                self.make_room(&row, now)?;
            }
            Action::Add(add) => {
                row.add(sender, add.participants, self.last_number + 1, now)?;
                row.on_connection(term, connection);
                self.check_participants(&row)?;
            }
            Action::End(end) => {
                row.check_connection(term, connection)?;
                let was_open = row.state() == TransactionState::Open;
                answer.is_committed = row.end(sender, end)?;
                if was_open && row.state().commits() {
                    row.decided_at = proposed_at;
                    commits = self.commits.wrapping_add(1);
                }
                answer.next = row.may_continue(sender).then(|| row.issue(spare_producer)).transpose()?;
            }
            Action::Abort(number) => row.abort(number),
            Action::Complete(number) => row.complete(number),
        }
        answer.number = row.number;
        row.used_at = now.get();
        self.last_number = self.last_number.max(row.number);
        self.commits = commits;
        self.put(row.0);
        Ok(answer)
    }

    /// Removes expired ids for a `new` one, and the least recently used one at a limit.
    fn make_room(&mut self, new: &TransactionalId, now: Timestamp) -> Result<(), Refused> {
        if self.rows.get(&new.id).is_some_and(|before| user_of(before) == user_of(new)) {
            return Ok(());
        }
        let is_idle =
            |row: &TransactionalId, ms| !row.state().is_unfinished() && now.get().saturating_sub(row.used_at) > ms;
        let others = || self.rows.values().filter(|row| row.id != new.id);
        let is_own = |row: &&TransactionalId| user_of(row) == user_of(new);
        let quota = Owner::from_stored(new.owner.clone())
            .may_have(Quota::TransactionalIds, || others().filter(is_own).count() + 1);
        if let Err(refused) =
            quota.clone().and(within("transactional_ids", MAX_TRANSACTIONAL_IDS, others().count() + 1))
        {
            let idle = others().filter(|row| is_idle(row, IDLE_MS) && (quota.is_ok() || is_own(row)));
            let oldest = idle.min_by_key(|row| row.used_at).ok_or(refused)?.id.clone();
            self.rows.remove(&oldest);
        }
        self.rows.retain(|_, row| !is_idle(row, EXPIRY_MS));
        Ok(())
    }

    fn check_participants(&self, grown: &TransactionalId) -> Result<(), Refused> {
        let rows = || self.unfinished().filter(|row| row.id != grown.id).chain([grown]);
        if Owner::from_stored(grown.owner.clone()).limit(Quota::TransactionalIds) < usize::MAX {
            let own = rows().filter(|row| user_of(row) == user_of(grown)).map(|row| row.participants.len()).sum();
            within("a user's share of transaction_participants", MAX_PARTICIPANTS / 4, own)?;
        }
        within("transaction_participants", MAX_PARTICIPANTS, rows().map(|row| row.participants.len()).sum())
    }

    fn put(&mut self, row: TransactionalId) {
        if row.state().is_unfinished() {
            self.unfinished.insert(row.id.clone());
        } else {
            self.unfinished.remove(&row.id);
        }
        if row.state().is_ending() {
            self.decided.insert(row.id.clone());
        } else {
            self.decided.remove(&row.id);
        }
        self.rows.insert(row.id.clone(), row);
    }

    /// Takes the outcomes of a coordinator from before a recovery, and fences all its producers.
    pub(super) fn inherit(&mut self, former: Self) {
        self.last_number = self.last_number.max(former.last_number);
        for row in former.rows.into_values() {
            self.put(Row(row).recovered());
        }
    }

    pub(super) fn from_stored(rows: Vec<TransactionalId>, last_number: u64, commits: u64) -> Self {
        let mut ids = Self { last_number, commits, ..Self::default() };
        for row in rows {
            ids.put(TransactionalId { number: row.number.min(last_number), ..row });
        }
        ids
    }
}

pub(super) fn user_of(row: &TransactionalId) -> &str {
    row.owner.as_ref().map_or("", |owner| &owner.user)
}

fn within(bound: &'static str, limit: usize, actual: usize) -> Result<(), Refused> {
    if actual > limit { Err(Refused::TooMany { bound, limit: limit as u64, actual: actual as u64 }) } else { Ok(()) }
}

//! Consumer groups of Kafka's clients, with their committed offsets. `reconciliation` has the protocol of
//! Kafka 4. This is the classic one:
//!
//! ```text
//!            a join               all have joined,             the leading member
//!   empty ──────────▶ preparing ── or time is up ─▶ completing ── has assigned ──▶ stable
//!     ▲                 │  ▲       (new generation)     │                            │
//!     └── nobody left ──┘  └────── a member comes, changes, leaves or expires ───────┘
//! ```
//!
//! Every step is an entry, so that a rebalance continues under the coordinator's next leader. Only the
//! heartbeats and the timers are in the leader's memory. Subscriptions and assignments are opaque.
//!
//! # Invariants
//! - The member and the generation of a commit are checked when it is applied.
//! - Of the commits that take effect, the one that arrived last sets the offset. The order of markers does not matter.
//! - A generation has one set of assignments, which members get only after its entry is committed.

mod group;
mod reconciliation;
mod targets;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::{BTreeMap, BTreeSet};

use quipu_formats::stored::{self, consumer_group_command::Action};
use quipu_protocol::{LogId, Offset, Timestamp, v1};

use super::{ConsumerRefusal, CoordinatorAnswer, Owner, Refused};
use crate::cut::{self, AtCut};
use crate::participant::Participant;
use usage::Accounts;

pub use group::ConsumerGroup;
pub use targets::ASSIGNORS;
pub(crate) use usage::Usage;

/// The consumer groups of one coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ConsumerGroups {
    groups: BTreeMap<String, ConsumerGroup>,
    /// Derived from `groups`.
    accounts: Accounts,
    /// Those with pending offsets.
    pub(super) transactions: Participant,
}

impl ConsumerGroups {
    pub(super) fn all(&self) -> &BTreeMap<String, ConsumerGroup> {
        &self.groups
    }

    pub(super) fn usage(&self) -> Usage {
        self.accounts.total()
    }

    /// Applies a command at the coordinator's time `now`. A refused one changes nothing.
    pub(super) fn apply(
        &mut self,
        command: stored::ConsumerGroupCommand,
        now: Timestamp,
    ) -> Result<CoordinatorAnswer, Refused> {
        let stored::ConsumerGroupCommand { group: id, sender, owner, action } = command;
        let action = action.ok_or(Refused::UnknownGroup)?;
        let owner = Owner::from_stored(owner);
        let exists = self.groups.contains_key(&id);
        let leaves_a_group = match &action {
            Action::Delete(_) => false,
            Action::Commit(commit) => exists || !commit.offsets.is_empty(),
            _ => true,
        };
        if !exists && !matches!(action, Action::Join(_) | Action::Commit(_) | Action::Reconcile(_)) {
            return Err(Refused::UnknownGroup);
        }
        let transaction = if let Action::Commit(commit) = &action { commit.transaction.clone() } else { None };
        if transaction.as_ref().is_some_and(|key| !self.transactions.admits(key)) {
            return Err(Refused::TransactionEnding);
        }
        let mut group = self.take(&id).unwrap_or_else(|| ConsumerGroup::new(&id, owner.clone()));
        // A command of the group's owner has its present quotas.
        let owner = if owner.user() == group.owner.user() { owner } else { group.owner.clone() };
        let before = if exists { group.usage() } else { Usage::default() };
        let fits = |after: Usage| self.accounts.check(&owner, before, after);
        let answer = match action {
            Action::Join(join) => group.join(join, &fits).map(CoordinatorAnswer::Admitted),
            Action::Assign(assign) => {
                group.assign(&sender.unwrap_or_default(), assign.assignments, &fits).map(CoordinatorAnswer::Done)
            }
            Action::Commit(commit) => group.commit(sender.as_ref(), commit, &fits).map(CoordinatorAnswer::Done),
            Action::Reconcile(heartbeat) => {
                group.reconcile(&sender.unwrap_or_default(), &heartbeat, &fits).map(|()| CoordinatorAnswer::Done(1))
            }
            Action::Leave(leave) => Ok(CoordinatorAnswer::Done(group.remove(&leave.members))),
            Action::TimeOut(step) => Ok(CoordinatorAnswer::Done(group.time_out(step))),
            Action::DeleteOffsets(delete) => {
                Ok(CoordinatorAnswer::Done(group.delete_offsets(&delete.logs.into_iter().collect())))
            }
            Action::Delete(_) if group.members.is_empty() && group.pending.is_empty() => Ok(CoordinatorAnswer::Done(1)),
            Action::Delete(_) => Err(ConsumerRefusal::NotEmpty.into()),
        };
        if answer.is_ok() {
            group.used_at = now;
            group.owner = owner;
            if let Some(open) = transaction.map(|key| self.transactions.on_write(key, 0, String::new()))
                && !open.groups.contains(&id)
            {
                open.groups.push(id.clone());
            }
        }
        let is_kept = if answer.is_ok() { leaves_a_group } else { exists };
        if is_kept {
            self.put(id, group);
        }
        answer
    }

    /// Commits or drops the pending offsets of a transaction.
    pub(super) fn end_transaction(&mut self, marker: stored::Marker, now: Timestamp) -> CoordinatorAnswer {
        let key = marker.transaction.unwrap_or_default();
        let groups = self.transactions.end(&key).unwrap_or_default().groups;
        for id in &groups {
            let Some(mut group) = self.take(id) else { continue };
            group.date_pending(key.producer_id(), marker.decided_at);
            group.settle(key.producer_id(), marker.commits);
            group.used_at = now;
            self.put(id.clone(), group);
        }
        CoordinatorAnswer::Done(groups.len())
    }

    /// The offsets of all groups, including those of the transactions that were committed at `cut` and lack their markers.
    pub(super) fn offsets_at(&self, cut: &v1::TransactionCut) -> Vec<v1::GroupOffsets> {
        let decided_at = |producer: i64| {
            let key = self.transactions.open().get(&producer)?.key.as_ref()?;
            match cut::state_at(cut, key) {
                AtCut::Committing { decided_at } => Some(decided_at),
                AtCut::Ended | AtCut::Uncommitted => None,
            }
        };
        let export = |committed: stored::CommittedOffset| {
            let stored::CommittedOffset { log, offset, metadata, committed_at, .. } = committed;
            Some(v1::GroupOffset { log_id: log, offset: offset.try_into().ok()?, metadata, committed_at })
        };
        let offsets_of = |(id, group): (&String, &ConsumerGroup)| v1::GroupOffsets {
            group: id.clone(),
            offsets: group.offsets_after(decided_at).into_iter().filter_map(export).collect(),
        };
        self.groups.iter().map(offsets_of).collect()
    }

    /// Removes the groups that have expired by `now`, and the offsets of deleted logs.
    pub(super) fn sweep(&mut self, deleted_logs: &[u64], now: Timestamp) -> CoordinatorAnswer {
        let deleted: BTreeSet<u64> = deleted_logs.iter().copied().collect();
        let before = self.groups.len();
        self.accounts = Accounts::default();
        for (id, mut group) in std::mem::take(&mut self.groups) {
            group.delete_offsets(&deleted);
            if !group.has_expired(now) {
                self.put(id, group);
            }
        }
        CoordinatorAnswer::Done(before - self.groups.len())
    }

    /// The groups without their members, and with no offset above the `end` of its log.
    pub(super) fn recovered(self, now: Timestamp, end: impl Fn(LogId) -> Offset) -> Self {
        let mut groups = self.to_stored();
        for group in &mut groups {
            group.members = Vec::new();
            group.state = 0;
            group.used_at = now.get();
            let pending_offsets = group.pending.iter_mut().flat_map(|pending| &mut pending.offset);
            for committed in group.offsets.iter_mut().chain(pending_offsets) {
                committed.offset = committed.offset.min(end(LogId::new(committed.log)).get().cast_signed());
            }
        }
        Self::from_stored(groups, self.transactions)
    }

    fn take(&mut self, id: &str) -> Option<ConsumerGroup> {
        let group = self.groups.remove(id)?;
        self.accounts.subtract(&group.owner, group.usage());
        Some(group)
    }

    fn put(&mut self, id: String, group: ConsumerGroup) {
        self.accounts.add(&group.owner, group.usage());
        self.groups.insert(id, group);
    }

    pub(super) fn to_stored(&self) -> Vec<stored::ConsumerGroup> {
        self.groups.iter().map(|(id, group)| group.to_stored(id)).collect()
    }

    pub(super) fn from_stored(stored: Vec<stored::ConsumerGroup>, transactions: Participant) -> Self {
        let mut groups = Self { transactions, ..Self::default() };
        for group in stored {
            groups.take(&group.id);
            groups.put(group.id.clone(), ConsumerGroup::from_stored(group));
        }
        groups
    }
}

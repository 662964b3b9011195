//! Consumer groups of Kafka's clients, with their committed offsets.
//!
//! A consumer group uses one of two protocols. In the `classic` protocol, a member computes the assignments. In the
//! protocol of Kafka 4, the coordinator computes them, and `reconciliation` moves the partitions. Both store `offsets`
//! in the same way. While a consumer group changes its protocol, its members are `mixed`. The members of a share group
//! need neither an assignor nor offsets, and follow `sharing`.
//!
//! Every step is an entry, so that a rebalance continues under the coordinator's next leader. Only the timers are in the
//! leader's memory.
//!
//! # Invariants
//! - The member and the generation of a commit are checked when it is applied.
//! - Of the commits that take effect, the one that arrived last sets the offset. The order of markers does not matter.
//! - A generation has one set of assignments, which members get only after its entry is committed.

mod classic;
mod group;
mod mixed;
mod offsets;
mod reconciliation;
mod sharing;
mod snapshot;
mod targets;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::{BTreeMap, BTreeSet};

use quipu_formats::stored::{self, consumer_group_command::Action};
use quipu_protocol::{LogId, Offset, Timestamp, v1};

use super::{CoordinatorAnswer, Owner, Refused};
use crate::cut::{self, AtCut};
use crate::participant::{Decision, Participant};
use usage::Accounts;

pub use group::{ConsumerGroup, is_classic};
pub use targets::ASSIGNORS;
pub(crate) use usage::Usage;

/// The consumer groups of one coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ConsumerGroups {
    groups: BTreeMap<String, ConsumerGroup>,
    /// The sizes of all consumer groups, in total and by user, for the limits. Derived from `groups`.
    accounts: Accounts,
    /// The transactions that have pending offsets.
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
    ///
    /// 1. Commands for unknown consumer groups, and offsets of ended transactions, are refused.
    /// 2. The consumer group is taken out of the accounts, or created, and applies the action within its limits.
    /// 3. It is put back, unless it was deleted, or created for a command that has stored nothing.
    pub(super) fn apply(
        &mut self,
        command: stored::ConsumerGroupCommand,
        now: Timestamp,
    ) -> Result<CoordinatorAnswer, Refused> {
        let stored::ConsumerGroupCommand { group: id, sender, owner, action } = command;
        let action = action.ok_or(Refused::UnknownGroup)?;
        let exists = self.groups.contains_key(&id);
        let may_create = matches!(
            action,
            Action::Join(_)
                | Action::Commit(_)
                | Action::Reconcile(_)
                | Action::ShareHeartbeat(_)
                | Action::ChangeSharedTopics(_)
        );
        match self.groups.get(&id) {
            Some(group) => group.check_kind(&action)?,
            None if may_create => {}
            None => return Err(Refused::UnknownGroup),
        }
        let transaction = if let Action::Commit(commit) = &action { commit.transaction.clone() } else { None };
        if transaction.as_ref().is_some_and(|key| !self.transactions.admits(key)) {
            return Err(Refused::TransactionEnding);
        }
        let exists_after_success = match &action {
            Action::Delete(_) => false,
            Action::Commit(commit) => exists || !commit.offsets.is_empty(),
            _ => true,
        };

        let caller = Owner::from_stored(owner);
        let mut group = self.take(&id).unwrap_or_else(|| ConsumerGroup::new(&id, caller.clone()));
        // Commands carry the quotas of their sender. If that is the owner, its stored quotas are refreshed.
        let owner = if caller.user() == group.owner.user() { caller } else { group.owner.clone() };
        let before = if exists { group.usage() } else { Usage::default() };
        let fits = |after: Usage| self.accounts.check(&owner, before, after);
        let answer = match group.apply(sender, action, &fits) {
            Ok(answer) => answer,
            Err(refused) => {
                if exists {
                    self.put(id, group);
                }
                return Err(refused);
            }
        };

        group.used_at = now;
        group.owner = owner;
        if let Some(key) = transaction {
            self.add_to_transaction(key, &id);
        }
        if exists_after_success {
            self.put(id, group);
        }
        Ok(answer)
    }

    /// Records that the marker of the transaction `key` has to reach the consumer group `id`.
    fn add_to_transaction(&mut self, key: v1::TransactionKey, id: &str) {
        // The first offset and the user matter only in a log.
        let open = self.transactions.on_write(key, 0, String::new());
        if !open.groups.iter().any(|known| known == id) {
            open.groups.push(id.to_owned());
        }
    }

    /// Commits or drops the pending offsets of a transaction. A marker of one that is not open here changes no offset.
    pub(super) fn end_transaction(&mut self, marker: stored::MarkerCommand, now: Timestamp) -> CoordinatorAnswer {
        let key = marker.transaction.unwrap_or_default();
        let decision =
            if marker.commits { Decision::Commit { at: Timestamp::new(marker.decided_at) } } else { Decision::Abort };
        let Some(ended) = self.transactions.end(&key) else { return CoordinatorAnswer::Done(0) };
        for id in &ended.groups {
            let Some(mut group) = self.take(id) else { continue };
            group.end_transaction(key.producer_id(), decision);
            group.used_at = now;
            self.put(id.clone(), group);
        }
        CoordinatorAnswer::Done(ended.groups.len())
    }

    /// Returns the offsets of all consumer groups for a backup. They include the pending offsets of transactions that
    /// were committed at `cut`, but whose markers have not arrived yet.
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
            // A client may commit a negative number, which is no position in a log.
            let offset = offset.try_into().ok()?;
            Some(v1::GroupOffset { log_id: log, offset, metadata, committed_at })
        };
        let mut exported = Vec::new();
        // The queues of a share group are saved with their logs.
        for (id, group) in self.groups.iter().filter(|(_, group)| !group.is_share_group()) {
            let offsets = group.offsets_after(decided_at).into_iter().filter_map(export).collect();
            exported.push(v1::GroupOffsets { group: id.clone(), offsets });
        }
        exported
    }

    /// Removes the consumer groups that have expired by `now`, and the offsets of deleted logs.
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

    /// Returns the consumer groups for a recovered cluster. Their members are removed, and each offset is lowered to
    /// the `end` of its log, so that no consumer skips the records that reuse lost offsets.
    pub(super) fn recovered(self, now: Timestamp, end: impl Fn(LogId) -> Offset) -> Self {
        let mut groups = self.to_stored();
        for group in &mut groups {
            group.members = Vec::new();
            group.set_state(v1::ConsumerGroupState::Empty);
            group.used_at = now.get();
            let pending_offsets = group.pending.iter_mut().flat_map(|pending| &mut pending.offset);
            for committed in group.offsets.iter_mut().chain(pending_offsets) {
                committed.offset = committed.offset.min(end(LogId::new(committed.log)).get().cast_signed());
            }
        }
        Self::from_stored(groups, self.transactions)
    }

    /// Removes a consumer group from the state and from the accounts, so that it can change its size.
    fn take(&mut self, id: &str) -> Option<ConsumerGroup> {
        let group = self.groups.remove(id)?;
        self.accounts.subtract(&group.owner, group.usage());
        Some(group)
    }

    /// Adds a consumer group to the state and to the accounts. It must be new, or come from [`Self::take`].
    fn put(&mut self, id: String, group: ConsumerGroup) {
        self.accounts.add(&group.owner, group.usage());
        let replaced = self.groups.insert(id, group);
        assert!(replaced.is_none(), "the accounts count a consumer group twice");
    }

    pub(super) fn to_stored(&self) -> Vec<stored::ConsumerGroup> {
        self.groups.iter().map(|(id, group)| group.to_stored(id)).collect()
    }

    pub(super) fn from_stored(stored: Vec<stored::ConsumerGroup>, transactions: Participant) -> Self {
        let mut groups = Self { transactions, ..Self::default() };
        for group in stored {
            // The accounts must count an id once, even if a damaged snapshot repeats it.
            groups.take(&group.id);
            groups.put(group.id.clone(), ConsumerGroup::from_stored(group));
        }
        groups
    }
}

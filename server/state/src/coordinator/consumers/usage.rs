//! The size of the consumer groups of a coordinator, in all and for each user, and its limits.

use std::collections::BTreeMap;

use quipu_protocol::access::Quota;

use crate::coordinator::{
    MAX_CONSUMER_BYTES, MAX_GROUPS, MAX_MEMBERS, MAX_MEMBERS_IN_ALL, MAX_OFFSETS, Owner, Refused,
};

/// Size of some consumer groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub groups: usize,
    pub members: usize,
    pub offsets: usize,
    /// Names, metadata and assignments.
    pub bytes: usize,
}

/// Sums of [`Usage`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Accounts {
    total: Usage,
    /// Only users with a group.
    by_user: BTreeMap<String, Usage>,
}

impl Usage {
    fn combine(self, other: Self, with: fn(usize, usize) -> usize) -> Self {
        Self {
            groups: with(self.groups, other.groups),
            members: with(self.members, other.members),
            offsets: with(self.offsets, other.offsets),
            bytes: with(self.bytes, other.bytes),
        }
    }
}

impl Accounts {
    pub(super) fn total(&self) -> Usage {
        self.total
    }

    pub(super) fn add(&mut self, owner: &Owner, usage: Usage) {
        self.change(owner, usage, |sum, part| sum + part);
    }

    pub(super) fn subtract(&mut self, owner: &Owner, usage: Usage) {
        self.change(owner, usage, |sum, part| sum - part);
    }

    fn change(&mut self, owner: &Owner, usage: Usage, with: fn(usize, usize) -> usize) {
        self.total = self.total.combine(usage, with);
        let own = self.by_user.remove(owner.user()).unwrap_or_default().combine(usage, with);
        if own.groups > 0 {
            self.by_user.insert(owner.user().to_owned(), own);
        }
    }

    /// Checks that a group of `owner`, which the sums do not include, may grow from `before` to `after`. A
    /// lowered quota stops only growth.
    pub(super) fn check(&self, owner: &Owner, before: Usage, after: Usage) -> Result<(), Refused> {
        let growth = after.combine(before, usize::saturating_sub);
        let grown =
            |sum: Usage| sum.combine(after, |sum, part| sum + part).combine(growth, |sum, growth| sum * growth.min(1));
        let all = grown(self.total);
        let own = grown(self.by_user.get(owner.user()).copied().unwrap_or_default());
        owner.may_have(Quota::ReaderGroups, || own.groups)?;
        owner.may_have(Quota::GroupMembers, || own.members)?;
        owner.may_have(Quota::GroupLogs, || own.offsets)?;
        let share = if owner.limit(Quota::GroupMembers) == usize::MAX { 1 } else { 4 };
        let limits = [
            ("consumer_groups", MAX_GROUPS, all.groups),
            ("consumer_group_members", MAX_MEMBERS, after.members),
            ("consumers", MAX_MEMBERS_IN_ALL, all.members),
            ("committed_offsets", MAX_OFFSETS, all.offsets),
            ("consumer_bytes", MAX_CONSUMER_BYTES, all.bytes),
            ("a user's share of consumer_bytes", MAX_CONSUMER_BYTES / share, own.bytes),
        ];
        match limits.into_iter().find(|(_, limit, actual)| actual > limit) {
            Some((bound, limit, actual)) => Err(Refused::TooMany { bound, limit: limit as u64, actual: actual as u64 }),
            None => Ok(()),
        }
    }
}

//! The size of the consumer groups of a coordinator, in all and for each user, and its limits.

use std::collections::BTreeMap;

use quipu_protocol::access::Quota;

use crate::coordinator::{
    MAX_CONSUMER_BYTES, MAX_GROUPS, MAX_MEMBERS, MAX_MEMBERS_IN_ALL, MAX_OFFSETS, Owner, Refused, check_limit,
};

/// Size of some consumer groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub groups: usize,
    pub members: usize,
    pub offsets: usize,
    /// Size of the names, metadata and assignments.
    pub bytes: usize,
}

/// Sums of [`Usage`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Accounts {
    total: Usage,
    /// The sum for each user that owns a consumer group.
    by_user: BTreeMap<String, Usage>,
}

impl Usage {
    fn plus(self, other: Self) -> Self {
        self.combine(other, |sum, part| sum + part)
    }

    fn minus(self, other: Self) -> Self {
        self.combine(other, |sum, part| {
            assert!(part <= sum, "a consumer group counts {part}, which exceeds the sum {sum} that includes it");
            sum - part
        })
    }

    /// Returns `self` with 0 in each field that does not grow from `before` to `after`. A check of the result therefore
    /// ignores these fields.
    fn where_growing(self, before: Self, after: Self) -> Self {
        let growth = after.combine(before, usize::saturating_sub);
        self.combine(growth, |amount, growth| if growth > 0 { amount } else { 0 })
    }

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
        self.total = self.total.plus(usage);
        self.set_own(owner, self.own(owner).plus(usage));
    }

    pub(super) fn subtract(&mut self, owner: &Owner, usage: Usage) {
        self.total = self.total.minus(usage);
        self.set_own(owner, self.own(owner).minus(usage));
    }

    fn own(&self, owner: &Owner) -> Usage {
        self.by_user.get(owner.user()).copied().unwrap_or_default()
    }

    fn set_own(&mut self, owner: &Owner, usage: Usage) {
        if usage.groups == 0 {
            self.by_user.remove(owner.user());
        } else {
            self.by_user.insert(owner.user().to_owned(), usage);
        }
    }

    /// Checks that a consumer group of `owner` may change its size from `before` to `after`. The caller has subtracted
    /// this consumer group from the sums.
    ///
    /// Only the amounts that grow are checked, so that a lowered quota stops no running consumer.
    pub(super) fn check(&self, owner: &Owner, before: Usage, after: Usage) -> Result<(), Refused> {
        let all = self.total.plus(after).where_growing(before, after);
        let own = self.own(owner).plus(after).where_growing(before, after);
        owner.may_have(Quota::ReaderGroups, || own.groups)?;
        owner.may_have(Quota::GroupMembers, || own.members)?;
        owner.may_have(Quota::GroupLogs, || own.offsets)?;

        check_limit("consumer_groups", MAX_GROUPS, all.groups)?;
        check_limit("consumer_group_members", MAX_MEMBERS, after.members)?;
        check_limit("consumers", MAX_MEMBERS_IN_ALL, all.members)?;
        check_limit("committed_offsets", MAX_OFFSETS, all.offsets)?;
        check_limit("consumer_bytes", MAX_CONSUMER_BYTES, all.bytes)?;
        // Bytes have no quota of their own. Instead, a user with a quota of members may use only a quarter of the
        // coordinator's bytes.
        let max_own_bytes =
            if owner.is_limited_by(Quota::GroupMembers) { MAX_CONSUMER_BYTES / 4 } else { MAX_CONSUMER_BYTES };
        check_limit("a user's share of consumer_bytes", max_own_bytes, own.bytes)
    }
}

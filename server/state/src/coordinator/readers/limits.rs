//! Limits of reader groups: the quotas of users, and the bounds of a coordinator.
//!
//! A join is refused if it would exceed one. A reader group that has members is never refused for its logs: those
//! beyond a limit are left out instead.

use quipu_protocol::ReaderGroupName;
use quipu_protocol::access::Quota;

use super::ReaderGroups;
use super::group::ReaderGroup;
use crate::coordinator::{
    MAX_GROUP_LOGS, MAX_GROUPS, MAX_LOGS_IN_ALL, MAX_MEMBERS, MAX_MEMBERS_IN_ALL, Matched, Owner, Refused, check_limit,
};

impl ReaderGroups {
    /// Checks that the quotas of `owner` allow one more member. For the first member, the reader group and its logs
    /// begin to count too.
    pub(super) fn check_quotas(
        &self,
        name: &ReaderGroupName,
        joined: &ReaderGroup,
        matched: &Matched,
        owner: &Owner,
    ) -> Result<(), Refused> {
        let members = self.by_name.values().flat_map(|readers| readers.members.values());
        let own_members = members.filter(|member| member.user == owner.user());
        owner.may_have(Quota::GroupMembers, || own_members.count() + 1)?;
        if joined.members.is_empty() {
            owner.may_have(Quota::ReaderGroups, || self.others_of(owner, name).count() + 1)?;
            owner.may_have(Quota::GroupLogs, || count_logs(self.others_of(owner, name)) + matched.logs.len())?;
        }
        Ok(())
    }

    /// Checks that the coordinator's limits allow one more member. For the first member, the logs of the reader group
    /// begin to count too.
    pub(super) fn check_bounds(
        &self,
        name: &ReaderGroupName,
        joined: &ReaderGroup,
        matched: &Matched,
    ) -> Result<(), Refused> {
        if !self.by_name.contains_key(name) {
            check_limit("reader_groups", MAX_GROUPS, self.by_name.len() + 1)?;
        }
        check_limit("reader_group_members", MAX_MEMBERS, joined.members.len() + 1)?;
        let members: usize = self.by_name.values().map(|readers| readers.members.len()).sum();
        check_limit("reader_members", MAX_MEMBERS_IN_ALL, members + 1)?;
        if joined.members.is_empty() {
            let left_out = usize::try_from(matched.left_out).unwrap_or(usize::MAX);
            check_limit("reader_group_logs", MAX_GROUP_LOGS, matched.logs.len().saturating_add(left_out))?;
            check_limit("reader_logs", MAX_LOGS_IN_ALL, count_logs(self.others(name)) + matched.logs.len())?;
        }
        Ok(())
    }

    /// Returns the number of logs that the reader group `name` of `owner` may have: the part of the coordinator's limit
    /// and of the owner's quota that the other reader groups leave free.
    pub(super) fn max_logs(&self, name: &ReaderGroupName, owner: &Owner) -> usize {
        let free_in_coordinator = MAX_LOGS_IN_ALL.saturating_sub(count_logs(self.others(name)));
        let free_in_quota = owner.limit(Quota::GroupLogs).saturating_sub(count_logs(self.others_of(owner, name)));
        free_in_coordinator.min(free_in_quota)
    }

    /// Returns all reader groups but `name`.
    fn others(&self, name: &ReaderGroupName) -> impl Iterator<Item = &ReaderGroup> {
        self.by_name.iter().filter(move |(other, _)| *other != name).map(|(_, readers)| readers)
    }

    /// Returns all reader groups of `owner` but `name`.
    fn others_of(&self, owner: &Owner, name: &ReaderGroupName) -> impl Iterator<Item = &ReaderGroup> {
        self.others(name).filter(move |readers| readers.owner.user() == owner.user())
    }
}

fn count_logs<'a>(reader_groups: impl Iterator<Item = &'a ReaderGroup>) -> usize {
    reader_groups.map(|readers| readers.logs.len()).sum()
}

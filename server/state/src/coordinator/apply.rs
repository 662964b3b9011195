//! Applies commands to a coordinator.
//!
//! A command either takes full effect, or is refused in its reply and changes nothing. In both
//! cases, a join first removes groups that have been empty for long. Only a command of a newer
//! version stops the replica.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use quipu_formats::stored;
use quipu_formats::stored::coordinator_command::Command;
use quipu_protocol::access::Quota;
use quipu_protocol::{Generation, LogId, LogPattern, MemberId, ReaderGroupName, Timestamp};
use quipu_raft::clocks::Stamp;
use quipu_raft::machine::{CompactionPoint, Machine, MachineError, check_rules};
use quipu_storage::journal::EntryId;

use super::{
    COMPACTION_POINT, CoordinatorAnswer, EMPTY_GROUP_EXPIRY_MS, GroupCoordinator, MAX_CLIENT_BYTES, MAX_GROUP_LOGS,
    MAX_GROUPS, MAX_LOGS_IN_ALL, MAX_MEMBERS, MAX_MEMBERS_IN_ALL, MAX_SESSION_MS, MIN_SESSION_MS, Matched, Member,
    Owner, ReaderGroup, Refused,
};

impl Machine for GroupCoordinator {
    type Reply = CoordinatorAnswer;

    const COMPACTION_POINT: CompactionPoint = COMPACTION_POINT;

    fn blank(&self) -> Self {
        Self::default()
    }

    fn apply(&mut self, id: EntryId, command: &Bytes) -> Result<CoordinatorAnswer, MachineError> {
        let unreadable =
            |reason: String| MachineError::new("a command to a coordinator", format!("entry {id:?}: {reason}"));
        let command =
            stored::CoordinatorCommand::decode(command.clone()).map_err(|error| unreadable(error.to_string()))?;
        check_rules("a command to a coordinator", command.rules)?;
        self.time.advance(Stamp { at: Timestamp::new(command.stamp), steady_ms: command.steady_ms });
        self.number_after(command.numbered_after.min(1 << 53));
        let answer = match command.command {
            Some(Command::Join(join)) => self.join(join),
            Some(Command::DropMembers(stored::DropMembers { group, members })) => {
                self.change(&group, |group, _| Ok(group.drop_members(&members)))
            }
            Some(Command::ReturnLogs(stored::ReturnLogs { group, member, logs })) => {
                self.change(&group, |group, _| group.return_logs(MemberId::new(member), &logs))
            }
            Some(Command::TakeLogs(stored::TakeLogs { group, logs })) => {
                self.change(&group, |group, _| Ok(group.take_logs(&logs)))
            }
            Some(Command::MatchLogs(stored::MatchLogs { group, matched, pattern })) => {
                let matched = Matched::from_stored(matched.unwrap_or_default());
                self.change(&group, |group, room| {
                    let is_its = group.pattern.as_str() == pattern;
                    Ok(if is_its { group.match_logs(matched, room) } else { 0 })
                })
            }
            Some(Command::ConsumerGroup(command))
                if command.group.parse().is_ok_and(|name| self.groups.contains_key(&name)) =>
            {
                CoordinatorAnswer::Refused(Refused::OtherKind)
            }
            Some(Command::ConsumerGroup(command)) => {
                self.consumers.apply(command, self.time.now()).unwrap_or_else(CoordinatorAnswer::Refused)
            }
            Some(Command::SweepConsumerGroups(sweep)) => self.consumers.sweep(&sweep.deleted_logs, self.time.now()),
            Some(Command::Transaction(command)) => self
                .transactions
                .apply(command, id.term, self.time.now())
                .map_or_else(CoordinatorAnswer::Refused, CoordinatorAnswer::Transaction),
            Some(Command::Marker(marker)) => self.consumers.end_transaction(marker, self.time.now()),
            Some(Command::DeleteGroups(deletion)) => self.delete(&deletion),
            Some(Command::OpenSession(stored::OpenWriterSession { timeout_ms, owner, fence_key })) => {
                self.sessions.open(timeout_ms, &Owner::from_stored(owner), fence_key)
            }
            Some(Command::EndSessions(end)) => self.sessions.end(&end, id.term),
            Some(Command::ReportFence(stored::ReportFence { number })) => self.sessions.report_fence(number),
            None => return Err(unreadable("its kind is unknown to this version: upgrade this node".to_owned())),
        };
        Ok(answer)
    }

    fn snapshot(&self) -> Bytes {
        self.to_snapshot()
    }

    fn install(&mut self, snapshot: &Bytes) -> Result<(), MachineError> {
        *self = Self::from_snapshot(snapshot)?;
        Ok(())
    }
}

impl GroupCoordinator {
    fn join(&mut self, join: stored::JoinReaders) -> CoordinatorAnswer {
        // Expired groups must not take the room of a new one.
        self.forget_empty();
        let parsed = (join.group.parse::<ReaderGroupName>(), join.pattern.parse::<LogPattern>());
        let (Ok(name), Ok(pattern)) = parsed else { return CoordinatorAnswer::Refused(Refused::UnknownGroup) };
        if self.consumers.all().contains_key(name.as_str()) {
            return CoordinatorAnswer::Refused(Refused::OtherKind);
        }
        let mut group = match self.groups.get(&name) {
            Some(group) if group.members.is_empty() => ReaderGroup { pattern, ..group.clone() },
            Some(group) if group.pattern != pattern => {
                return CoordinatorAnswer::Refused(Refused::OtherPattern {
                    pattern: group.pattern.as_str().to_owned(),
                });
            }
            Some(group) => group.clone(),
            None => ReaderGroup::new(pattern),
        };
        if let Some((member, known)) = group.members.iter().find(|(_, known)| known.request_id == join.request_id) {
            return CoordinatorAnswer::Joined {
                member: *member,
                generation: known.joined,
                session_ms: known.session_ms,
            };
        }
        let matched = Matched::from_stored(join.matched.unwrap_or_default());
        let owner = Owner::from_stored(join.owner);
        // That also brings its quotas up to date.
        if group.members.is_empty() || group.owner.user() == owner.user() {
            group.owner = owner.clone();
        }
        let checked = self.is_within_quotas(&name, &group, &matched, &owner);
        if let Err(refused) = checked.and_then(|()| self.has_room(&name, &group, &matched)) {
            return CoordinatorAnswer::Refused(refused);
        }
        let room = self.room_beside(&name, &group.owner);
        group.match_logs(matched, room);
        if group.logs.is_empty() && !join.may_wait {
            return CoordinatorAnswer::Refused(Refused::NoLogs);
        }
        let generation = self.next_generation();
        let session_ms = join.session_ms.clamp(MIN_SESSION_MS, MAX_SESSION_MS);
        let mut client = join.client;
        client.truncate((0..=MAX_CLIENT_BYTES).rev().find(|at| client.is_char_boundary(*at)).unwrap_or(0));
        let member = MemberId::new(self.next_member);
        self.next_member += 1;
        let request_id = join.request_id;
        let user = owner.user().to_owned();
        group.members.insert(member, Member { client, session_ms, joined: generation, request_id, user });
        group.rebalance(generation);
        group.generation = generation;
        self.generation = generation;
        self.groups.insert(name, group);
        CoordinatorAnswer::Joined { member, generation, session_ms }
    }

    /// Checks that `owner` may have one more member, and the group if that has no members yet.
    fn is_within_quotas(
        &self,
        name: &ReaderGroupName,
        group: &ReaderGroup,
        matched: &Matched,
        owner: &Owner,
    ) -> Result<(), Refused> {
        let members = self.groups.values().flat_map(|group| group.members.values());
        owner.may_have(Quota::GroupMembers, || members.filter(|member| member.user == owner.user()).count() + 1)?;
        if group.members.is_empty() {
            let own = || self.beside(name).filter(|other| other.owner.user() == owner.user());
            owner.may_have(Quota::ReaderGroups, || own().count() + 1)?;
            owner.may_have(Quota::GroupLogs, || {
                own().map(|other| other.logs.len()).sum::<usize>() + matched.logs.len()
            })?;
        }
        Ok(())
    }

    /// Checks that one more member and these logs are within the limits.
    fn has_room(&self, name: &ReaderGroupName, group: &ReaderGroup, matched: &Matched) -> Result<(), Refused> {
        let within = |bound, limit: usize, actual: usize| {
            if actual > limit {
                Err(Refused::TooMany { bound, limit: limit as u64, actual: actual as u64 })
            } else {
                Ok(())
            }
        };
        if !self.groups.contains_key(name) {
            within("reader_groups", MAX_GROUPS, self.groups.len() + 1)?;
        }
        within("reader_group_members", MAX_MEMBERS, group.members.len() + 1)?;
        let members: usize = self.groups.values().map(|group| group.members.len()).sum();
        within("reader_members", MAX_MEMBERS_IN_ALL, members + 1)?;
        // If the group has members, surplus logs are left out instead.
        if group.members.is_empty() {
            let left_out = usize::try_from(matched.left_out).unwrap_or(usize::MAX);
            within("reader_group_logs", MAX_GROUP_LOGS, matched.logs.len().saturating_add(left_out))?;
            let others: usize = self.beside(name).map(|other| other.logs.len()).sum();
            within("reader_logs", MAX_LOGS_IN_ALL, others + matched.logs.len())?;
        }
        Ok(())
    }

    /// Number of logs that a group of `owner` may share, given those of all other groups.
    fn room_beside(&self, name: &ReaderGroupName, owner: &Owner) -> usize {
        let mut all = 0;
        let mut own = 0;
        for other in self.beside(name) {
            all += other.logs.len();
            own += if other.owner.user() == owner.user() { other.logs.len() } else { 0 };
        }
        MAX_LOGS_IN_ALL.saturating_sub(all).min(owner.limit(Quota::GroupLogs).saturating_sub(own))
    }

    fn beside(&self, name: &ReaderGroupName) -> impl Iterator<Item = &ReaderGroup> {
        self.groups.iter().filter(move |(other, _)| *other != name).map(|(_, group)| group)
    }

    fn delete(&mut self, deletion: &stored::DeleteGroups) -> CoordinatorAnswer {
        let is_meant = |group: &ReaderGroup| {
            deletion.pattern.as_ref().is_none_or(|pattern| pattern == group.pattern.as_str())
                && (group.members.is_empty() || !deletion.if_empty)
        };
        let before = self.groups.len();
        for name in deletion.groups.iter().filter_map(|name| name.parse::<ReaderGroupName>().ok()) {
            if self.groups.get(&name).is_some_and(is_meant) {
                self.groups.remove(&name);
                self.generation = self.next_generation();
            }
        }
        CoordinatorAnswer::Done(before - self.groups.len())
    }

    /// Changes a group, and assigns its logs anew.
    fn change(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut ReaderGroup, usize) -> Result<usize, Refused>,
    ) -> CoordinatorAnswer {
        let Ok(name) = name.parse::<ReaderGroupName>() else {
            return CoordinatorAnswer::Refused(Refused::UnknownGroup);
        };
        let room = self.groups.get(&name).map_or(0, |group| self.room_beside(&name, &group.owner));
        let generation = self.next_generation();
        let Some(group) = self.groups.get_mut(&name) else { return CoordinatorAnswer::Refused(Refused::UnknownGroup) };
        let changed = match change(group, room) {
            Ok(changed) => changed,
            Err(refused) => return CoordinatorAnswer::Refused(refused),
        };
        if group.members.is_empty() && changed > 0 {
            group.empty_since = self.time.now();
        }
        if group.rebalance(generation) || changed > 0 {
            group.generation = generation;
            self.generation = generation;
        }
        CoordinatorAnswer::Done(changed)
    }

    /// Removes groups that have had no members for long.
    fn forget_empty(&mut self) {
        let now = self.time.now().get();
        let is_old = |group: &ReaderGroup| now.saturating_sub(group.empty_since.get()) > EMPTY_GROUP_EXPIRY_MS;
        self.groups.retain(|_, group| !group.members.is_empty() || !is_old(group));
    }

    fn next_generation(&self) -> Generation {
        Generation::new(self.generation.get() + 1)
    }
}

impl ReaderGroup {
    fn drop_members(&mut self, gone: &[u64]) -> usize {
        let mut removed = 0;
        for member in gone {
            if self.members.remove(&MemberId::new(*member)).is_some() {
                removed += 1;
            }
        }
        removed
    }

    fn return_logs(&mut self, member: MemberId, returned: &[stored::AssignedLog]) -> Result<usize, Refused> {
        if !self.members.contains_key(&member) {
            return Err(Refused::UnknownMember);
        }
        Ok(self.free(returned, |held| held.member == member))
    }

    /// Takes back logs that members were asked to return and have not returned.
    fn take_logs(&mut self, due: &[stored::AssignedLog]) -> usize {
        self.free(due, |held| held.returning)
    }

    /// Frees those of `logs` that are still assigned as stated and fulfil `is_meant`. Returns
    /// their number.
    fn free(&mut self, logs: &[stored::AssignedLog], is_meant: impl Fn(&super::LogAssignment) -> bool) -> usize {
        let mut freed = 0;
        for &stored::AssignedLog { log, generation } in logs {
            let Some(shared_log) = self.logs.get_mut(&LogId::new(log)) else { continue };
            let is_this = |held: &super::LogAssignment| held.generation.get() == generation && is_meant(held);
            if shared_log.held.as_ref().is_some_and(is_this) {
                shared_log.held = None;
                freed += 1;
            }
        }
        freed
    }

    /// Shares the logs in `matched`, at most `room`, unless the group's logs belong to a newer
    /// version of the catalog.
    fn match_logs(&mut self, matched: Matched, room: usize) -> usize {
        if matched.version < self.version {
            return 0;
        }
        let logs: BTreeSet<LogId> = matched.logs.into_iter().collect();
        let many = logs.len();
        let logs: BTreeSet<LogId> = logs.into_iter().take(MAX_GROUP_LOGS.min(room)).collect();
        let before = self.logs.len();
        self.version = matched.version;
        self.left_out = matched.left_out + (many - logs.len()) as u64;
        self.logs.retain(|log, _| logs.contains(log));
        let gone = before - self.logs.len();
        let kept = self.logs.len();
        for log in logs {
            self.logs.entry(log).or_default();
        }
        gone + self.logs.len() - kept
    }
}

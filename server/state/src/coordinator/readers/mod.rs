//! Reader groups: members that share the logs of a pattern.
//!
//! ```text
//!   join ─────────▶ members ─┐
//!   leave, timeout ─▶  │     ├─▶ plan: a member for each log
//!   logs match ─────▶ logs ──┘     │ log is free      ──▶ assigned, at a new generation
//!                      ▲           │ log has a holder ──▶ holder is asked to return it
//!                      └───────────┘    returned, or taken back after a timeout ──▶ free
//! ```
//!
//! A coordinator stores only who reads what. The positions of the members are cursors in the logs.
//!
//! Generations fence a member that has lost a log. The generation rises with every change, and a log is always
//! reassigned at a higher one. The log refuses positions under a lower generation than the highest that it has received.
//!
//! # Invariants
//! - A generation belongs to one change of one reader group. It is never reused, not even by a later reader group of the
//!   same name.
//! - A member's number is never reused.

mod group;
mod limits;
mod snapshot;

use std::collections::BTreeMap;

use quipu_formats::stored;
use quipu_protocol::{Generation, LogPattern, MemberId, ReaderGroupName, Timestamp};

use super::{
    CoordinatorAnswer, EMPTY_GROUP_EXPIRY_MS, MAX_CLIENT_BYTES, MAX_SESSION_MS, MIN_SESSION_MS, Matched, Owner, Refused,
};

pub use group::{LogAssignment, Member, ReaderGroup, SharedLog};
pub(super) use snapshot::InvalidReaderGroup;

/// The reader groups of one coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReaderGroups {
    pub(super) by_name: BTreeMap<ReaderGroupName, ReaderGroup>,
    /// Id for the next member of any reader group.
    pub(super) next_member: u64,
    /// Generation of the last change of any reader group.
    pub(super) generation: Generation,
}

impl Default for ReaderGroups {
    fn default() -> Self {
        Self { by_name: BTreeMap::new(), next_member: 1, generation: Generation::default() }
    }
}

impl ReaderGroups {
    /// Gives new members and generations numbers above `last`.
    pub(super) fn number_after(&mut self, last: u64) {
        self.next_member = self.next_member.max(last + 1);
        self.generation = self.generation.max(Generation::new(last));
    }

    /// Adds a member to the reader group `name`, which is created if it does not exist.
    ///
    /// 1. The reader group is copied, so that a refusal changes nothing.
    /// 2. A repeated request gets its first answer.
    /// 3. The limits are checked, and the copy gets the logs that match now.
    /// 4. The member is added, and the copy replaces the reader group.
    pub(super) fn join(
        &mut self,
        name: ReaderGroupName,
        pattern: LogPattern,
        join: stored::JoinReaders,
    ) -> Result<CoordinatorAnswer, Refused> {
        let mut readers = self.copy_for_join(&name, pattern)?;

        let repeated = readers.members.iter().find(|(_, member)| member.request_id == join.request_id);
        if let Some((id, member)) = repeated {
            return Ok(joined(*id, member));
        }

        let matched = Matched::from_stored(join.matched.unwrap_or_default());
        let owner = Owner::from_stored(join.owner);
        // A join of the present owner brings its quotas up to date.
        if readers.members.is_empty() || readers.owner.user() == owner.user() {
            readers.owner = owner.clone();
        }
        self.check_quotas(&name, &readers, &matched, &owner)?;
        self.check_bounds(&name, &readers, &matched)?;
        let max_logs = self.max_logs(&name, &readers.owner);
        readers.match_logs(matched, max_logs);
        if readers.logs.is_empty() && !join.may_wait {
            return Err(Refused::NoLogs);
        }

        let generation = self.next_generation();
        let id = MemberId::new(self.next_member);
        let member = Member {
            client: truncated(join.client, MAX_CLIENT_BYTES),
            session_ms: join.session_ms.clamp(MIN_SESSION_MS, MAX_SESSION_MS),
            joined: generation,
            request_id: join.request_id,
            user: owner.user().to_owned(),
        };
        let answer = joined(id, &member);
        let replaced = readers.members.insert(id, member);
        assert!(replaced.is_none(), "the number of member {id} was issued before");
        readers.rebalance(generation);
        readers.generation = generation;
        self.next_member += 1;
        self.generation = generation;
        self.by_name.insert(name, readers);
        Ok(answer)
    }

    /// Returns a copy of the reader group `name`, or a new one. Fails if the reader group has members and a different
    /// `pattern`.
    fn copy_for_join(&self, name: &ReaderGroupName, pattern: LogPattern) -> Result<ReaderGroup, Refused> {
        match self.by_name.get(name) {
            None => Ok(ReaderGroup::new(pattern)),
            Some(readers) if readers.members.is_empty() => Ok(ReaderGroup { pattern, ..readers.clone() }),
            Some(readers) if readers.pattern == pattern => Ok(readers.clone()),
            Some(readers) => Err(Refused::OtherPattern { pattern: readers.pattern.as_str().to_owned() }),
        }
    }

    /// Removes members that have left or miss heartbeats, and returns their number.
    pub(super) fn drop_members(&mut self, command: &stored::DropMembers, now: Timestamp) -> Result<usize, Refused> {
        let name = parse_name(&command.group)?;
        self.change(&name, now, |readers| Ok(readers.drop_members(&command.members)))
    }

    /// Frees logs that their holder has returned, and returns their number.
    pub(super) fn return_logs(&mut self, command: &stored::ReturnLogs, now: Timestamp) -> Result<usize, Refused> {
        let name = parse_name(&command.group)?;
        self.change(&name, now, |readers| readers.return_logs(MemberId::new(command.member), &command.logs))
    }

    /// Frees logs that were not returned in time, and returns their number.
    pub(super) fn take_logs(&mut self, command: &stored::TakeLogs, now: Timestamp) -> Result<usize, Refused> {
        let name = parse_name(&command.group)?;
        self.change(&name, now, |readers| Ok(readers.take_logs(&command.logs)))
    }

    /// Replaces the logs of a reader group, unless its pattern has changed since they were matched.
    pub(super) fn match_logs(&mut self, command: stored::MatchLogs, now: Timestamp) -> Result<usize, Refused> {
        let name = parse_name(&command.group)?;
        let readers = self.by_name.get(&name).ok_or(Refused::UnknownGroup)?;
        let has_same_pattern = readers.pattern.as_str() == command.pattern;
        let max_logs = self.max_logs(&name, &readers.owner);
        let matched = Matched::from_stored(command.matched.unwrap_or_default());
        self.change(&name, now, |readers| Ok(if has_same_pattern { readers.match_logs(matched, max_logs) } else { 0 }))
    }

    /// Applies `change`, which returns the number of members or logs that it has changed. Then assigns the logs anew.
    fn change(
        &mut self,
        name: &ReaderGroupName,
        now: Timestamp,
        change: impl FnOnce(&mut ReaderGroup) -> Result<usize, Refused>,
    ) -> Result<usize, Refused> {
        let generation = self.next_generation();
        let readers = self.by_name.get_mut(name).ok_or(Refused::UnknownGroup)?;
        let changes = change(readers)?;
        if readers.members.is_empty() && changes > 0 {
            readers.empty_since = now;
        }
        let has_reassigned = readers.rebalance(generation);
        if has_reassigned || changes > 0 {
            readers.generation = generation;
            self.generation = generation;
        }
        Ok(changes)
    }

    /// Deletes the named reader groups that fulfil the conditions of `deletion`, and returns their number.
    pub(super) fn delete(&mut self, deletion: &stored::DeleteGroups) -> usize {
        let meets_conditions = |readers: &ReaderGroup| {
            let has_pattern = deletion.pattern.as_ref().is_none_or(|pattern| pattern == readers.pattern.as_str());
            has_pattern && (readers.members.is_empty() || !deletion.if_empty)
        };
        let before = self.by_name.len();
        for name in &deletion.groups {
            let Ok(name) = parse_name(name) else { continue };
            if self.by_name.get(&name).is_some_and(meets_conditions) {
                self.by_name.remove(&name);
                self.generation = self.next_generation();
            }
        }
        before - self.by_name.len()
    }

    /// Removes the reader groups that have had no members for [`EMPTY_GROUP_EXPIRY_MS`].
    pub(super) fn remove_expired(&mut self, now: Timestamp) {
        let has_expired = |readers: &ReaderGroup| {
            readers.members.is_empty() && now.get().saturating_sub(readers.empty_since.get()) > EMPTY_GROUP_EXPIRY_MS
        };
        self.by_name.retain(|_, readers| !has_expired(readers));
    }

    fn next_generation(&self) -> Generation {
        Generation::new(self.generation.get() + 1)
    }
}

/// Parses the name of a reader group. An invalid name is reported as unknown, since no reader group can have it.
pub(super) fn parse_name(name: &str) -> Result<ReaderGroupName, Refused> {
    name.parse().map_err(|_| Refused::UnknownGroup)
}

fn joined(id: MemberId, member: &Member) -> CoordinatorAnswer {
    CoordinatorAnswer::Joined { member: id, generation: member.joined, session_ms: member.session_ms }
}

/// Shortens `text` to at most `max_bytes`, without splitting a character.
fn truncated(mut text: String, max_bytes: usize) -> String {
    let end = (0..=max_bytes).rfind(|end| text.is_char_boundary(*end));
    text.truncate(end.unwrap_or(0));
    text
}

//! One reader group: its members, its logs, and the holder of each log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quipu_formats::stored;
use quipu_protocol::{Generation, LogId, LogPattern, MemberId, Timestamp};

use crate::coordinator::assignor::{Assignor, Pool};
use crate::coordinator::{MAX_GROUP_LOGS, Matched, Owner, Refused};

/// A reader group.
///
/// # Invariants
/// - Logs are assigned only to members of this reader group.
/// - While it has members, every log is assigned. Without members, it has no logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReaderGroup {
    /// Pattern of the shared logs.
    pub pattern: LogPattern,
    /// Generation of the last change of its members or of an assignment.
    pub generation: Generation,
    /// The members, by id.
    pub members: BTreeMap<MemberId, Member>,
    /// The logs and their holders.
    pub logs: BTreeMap<LogId, SharedLog>,
    /// Version of the catalog to which the logs belong.
    pub version: u64,
    /// Number of further matching logs, which exceed the limit.
    pub left_out: u64,
    /// Time at which the last member has left. It has no meaning while there are members.
    pub empty_since: Timestamp,
    /// The last user that has joined while it had no members. The reader group and its logs count against this user.
    pub owner: Owner,
}

/// A member of a reader group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Name that the client has given itself.
    pub client: String,
    /// Session timeout in ms. A member that sends no heartbeat for this long is removed.
    pub session_ms: u64,
    /// The generation at which it joined.
    pub joined: Generation,
    /// Id of the request by which it joined.
    pub request_id: Bytes,
    /// The user whose quota the member counts against; empty without a login.
    pub user: String,
}

/// A log of a reader group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SharedLog {
    /// The member that has the log. It is `None` only in the middle of a change, until the next rebalance.
    pub held: Option<LogAssignment>,
}

/// Assignment of a log to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogAssignment {
    /// The member.
    pub member: MemberId,
    /// Generation at which the log was assigned.
    pub generation: Generation,
    /// True if the member has been asked to return the log.
    pub returning: bool,
}

impl ReaderGroup {
    pub(super) fn new(pattern: LogPattern) -> Self {
        Self {
            pattern,
            generation: Generation::default(),
            members: BTreeMap::new(),
            logs: BTreeMap::new(),
            version: 0,
            left_out: 0,
            empty_since: Timestamp::default(),
            owner: Owner::default(),
        }
    }

    /// The logs that `member` has.
    pub fn logs_of(&self, member: MemberId) -> impl Iterator<Item = (LogId, LogAssignment)> {
        let held = self.logs.iter().filter_map(|(log, shared_log)| Some((*log, shared_log.held?)));
        held.filter(move |(_, held)| held.member == member)
    }

    /// Assigns the logs as planned, as far as that is possible before members return some of them. Returns true if
    /// anything has changed.
    ///
    /// 1. The logs of removed members become free.
    /// 2. The assignor plans a member for each log.
    /// 3. A free log goes to its planned member, at `generation`. The holder of any other log keeps it, and is asked to
    ///    return it if the plan names another member.
    pub(in crate::coordinator) fn rebalance(&mut self, generation: Generation) -> bool {
        assert!(generation > self.generation, "generation {generation:?} does not follow {:?}", self.generation);
        if self.members.is_empty() {
            let had_logs = !self.logs.is_empty();
            self.logs.clear();
            self.version = 0;
            self.left_out = 0;
            return had_logs;
        }
        for shared_log in self.logs.values_mut() {
            if shared_log.held.is_some_and(|held| !self.members.contains_key(&held.member)) {
                shared_log.held = None;
            }
        }
        let planned = self.plan();
        assert_eq!(planned.len(), self.logs.len(), "the plan lacks a member for some log");
        let mut has_changed = false;
        for (log, shared_log) in &mut self.logs {
            let member = planned[log];
            let assignment = match shared_log.held {
                None => LogAssignment { member, generation, returning: false },
                Some(held) => LogAssignment { returning: held.member != member, ..held },
            };
            has_changed |= shared_log.held != Some(assignment);
            shared_log.held = Some(assignment);
        }
        has_changed
    }

    /// Returns the member that is to have each log.
    fn plan(&self) -> BTreeMap<LogId, MemberId> {
        let members: Vec<MemberId> = self.members.keys().copied().collect();
        let shares = (0..members.len()).map(|position| (position, Vec::new())).collect();
        let mut pool = Pool { free: Vec::new(), shares };
        // A member with too many logs first loses those that it is returning already, and then its newest ones.
        let mut logs: Vec<(&LogId, &SharedLog)> = self.logs.iter().collect();
        logs.sort_by_key(|(_, shared_log)| shared_log.held.map(|held| (held.returning, held.generation)));
        for (log, shared_log) in logs {
            let holder = shared_log.held.and_then(|held| members.binary_search(&held.member).ok());
            match holder {
                Some(position) => pool.shares.entry(position).or_default().push(*log),
                None => pool.free.push(*log),
            }
        }
        Assignor::Uniform.assign(std::slice::from_mut(&mut pool), members.len());
        let mut planned = BTreeMap::new();
        for (position, share) in pool.shares {
            for log in share {
                planned.insert(log, members[position]);
            }
        }
        planned
    }

    /// Removes `members`, and returns the number of those that existed.
    pub(super) fn drop_members(&mut self, members: &[u64]) -> usize {
        let before = self.members.len();
        for member in members {
            self.members.remove(&MemberId::new(*member));
        }
        before - self.members.len()
    }

    /// Frees the logs that `member` has returned, and returns their number.
    pub(super) fn return_logs(&mut self, member: MemberId, returned: &[stored::AssignedLog]) -> Result<usize, Refused> {
        if !self.members.contains_key(&member) {
            return Err(Refused::UnknownMember);
        }
        Ok(self.free(returned, |held| held.member == member))
    }

    /// Takes back logs that members were asked to return and have not returned.
    pub(super) fn take_logs(&mut self, overdue: &[stored::AssignedLog]) -> usize {
        self.free(overdue, |held| held.returning)
    }

    /// Frees each of `logs` that is still assigned at the stated generation, if `may_free` is true for its assignment.
    /// Returns the number of freed logs.
    fn free(&mut self, logs: &[stored::AssignedLog], may_free: impl Fn(LogAssignment) -> bool) -> usize {
        let mut freed = 0;
        for &stored::AssignedLog { log, generation } in logs {
            let Some(shared_log) = self.logs.get_mut(&LogId::new(log)) else { continue };
            if shared_log.held.is_some_and(|held| held.generation.get() == generation && may_free(held)) {
                shared_log.held = None;
                freed += 1;
            }
        }
        freed
    }

    /// Replaces the logs of the reader group with the first `max_logs` of `matched`. Does nothing if the present logs
    /// come from a newer version of the catalog. Returns the number of logs that were added or removed.
    pub(super) fn match_logs(&mut self, matched: Matched, max_logs: usize) -> usize {
        if matched.version < self.version {
            return 0;
        }
        let matching: BTreeSet<LogId> = matched.logs.into_iter().collect();
        let shared: BTreeSet<LogId> = matching.iter().copied().take(MAX_GROUP_LOGS.min(max_logs)).collect();
        self.version = matched.version;
        self.left_out = matched.left_out + (matching.len() - shared.len()) as u64;

        let before = self.logs.len();
        self.logs.retain(|log, _| shared.contains(log));
        let removed = before - self.logs.len();
        let added = shared.len() - self.logs.len();
        for log in shared {
            self.logs.entry(log).or_default();
        }
        removed + added
    }
}

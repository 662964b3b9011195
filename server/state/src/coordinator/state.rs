//! State of a coordinator, in memory and as a snapshot.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quipu_formats::stored;
use quipu_protocol::{Generation, LogId, LogPattern, MemberId, Offset, ReaderGroupName, Timestamp};
use quipu_raft::machine::{GroupTime, MachineError};

use super::assignor::{Assignor, Pool};
use super::consumers::ConsumerGroups;
use super::transactions::TransactionalIds;
use super::writer_sessions::WriterSessions;
use super::{MAX_CLIENT_BYTES, MAX_SESSION_MS, MIN_SESSION_MS, Owner};
use crate::participant::Participant;

/// A coordinator's state.
///
/// # Invariants
/// - A generation belongs to one change of one group. It is never reused, not even by a later
///   group of the same name.
/// - A member's number is never reused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupCoordinator {
    pub(super) time: GroupTime,
    pub(super) next_member: u64,
    pub(super) generation: Generation,
    pub(super) groups: BTreeMap<ReaderGroupName, ReaderGroup>,
    pub(super) sessions: WriterSessions,
    pub(super) consumers: ConsumerGroups,
    pub(super) transactions: TransactionalIds,
}

/// A reader group.
///
/// # Invariants
/// - Only members of the group have its logs.
/// - While the group has members, every log is assigned. Without members, it has no logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReaderGroup {
    /// Pattern of the shared logs.
    pub pattern: LogPattern,
    /// Generation of the last change of its members or of an assignment.
    pub generation: Generation,
    /// Its members.
    pub members: BTreeMap<MemberId, Member>,
    /// The logs and their holders.
    pub logs: BTreeMap<LogId, SharedLog>,
    /// Version of the catalog to which the logs belong.
    pub version: u64,
    /// Number of further matching logs, which exceed the limit.
    pub left_out: u64,
    /// Time since which the group has had no members, if it has none.
    pub empty_since: Timestamp,
    /// The last user that has joined while it had no members. The group and its logs count against it.
    pub owner: Owner,
}

/// A member of a reader group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Name that the client has given itself.
    pub client: String,
    /// Session timeout in ms. A member without heartbeats for so long is removed.
    pub session_ms: u64,
    /// The generation at which it joined.
    pub joined: Generation,
    /// Id of the request by which it joined.
    pub request_id: Bytes,
    /// The user that it counts against; empty without a login.
    pub user: String,
}

/// A log of a reader group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SharedLog {
    /// Current holder.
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

/// Upper bound of all counters. Larger values are corrupt.
const MAX_COUNTER: u64 = 1 << 62;

impl Default for GroupCoordinator {
    fn default() -> Self {
        Self {
            time: GroupTime::default(),
            next_member: 1,
            generation: Generation::default(),
            groups: BTreeMap::new(),
            sessions: WriterSessions::default(),
            consumers: ConsumerGroups::default(),
            transactions: TransactionalIds::default(),
        }
    }
}

impl GroupCoordinator {
    /// The reader groups.
    pub fn groups(&self) -> &BTreeMap<ReaderGroupName, ReaderGroup> {
        &self.groups
    }

    /// A coordinator without groups, in place of one whose state is lost. Its generations and the
    /// numbers of its members and writer sessions begin after `last`.
    pub fn numbered_after(last: u64) -> Self {
        let mut coordinator = Self::default();
        coordinator.number_after(last);
        coordinator
    }

    pub(super) fn number_after(&mut self, last: u64) {
        self.next_member = self.next_member.max(last + 1);
        self.generation = self.generation.max(Generation::new(last));
        self.sessions.number_after(last);
        self.transactions.last_number = self.transactions.last_number.max(last);
    }

    /// Takes the offsets and transactions of a coordinator from before a recovery. No offset stays above the `end` of its log.
    pub fn inherit(&mut self, former: Self, end: impl Fn(LogId) -> Offset) {
        self.transactions.inherit(former.transactions);
        self.time = former.time;
        self.consumers = former.consumers.recovered(former.time.now(), end);
    }

    /// The transactions with pending offsets.
    pub fn offset_transactions(&self) -> &Participant {
        &self.consumers.transactions
    }

    /// The last generation of any group.
    pub fn generation(&self) -> Generation {
        self.generation
    }

    pub(super) fn to_snapshot(&self) -> Bytes {
        let groups = self.groups.iter().map(|(name, group)| group.to_stored(name));
        let (time, last_stamp) = self.time.snapshot();
        let (last_session, sessions) = self.sessions.snapshot();
        let snapshot = stored::GroupCoordinator {
            last_session,
            sessions,
            time,
            last_stamp,
            next_member: self.next_member,
            generation: self.generation.get(),
            groups: groups.collect(),
            consumer_groups: self.consumers.to_stored(),
            offset_transactions: self.consumers.transactions.snapshot(),
            transactional_ids: self.transactions.all().values().cloned().collect(),
            last_transaction: self.transactions.last_number,
            commits: self.transactions.commits,
        };
        snapshot.encode_to_vec().into()
    }

    pub(super) fn from_snapshot(snapshot: &Bytes) -> Result<Self, MachineError> {
        let bad = |reason: String| MachineError::new("a coordinator's snapshot", reason);
        let snapshot = stored::GroupCoordinator::decode(snapshot.clone()).map_err(|error| bad(error.to_string()))?;
        for (what, number) in [
            ("member", snapshot.next_member),
            ("generation", snapshot.generation),
            ("writer session", snapshot.last_session),
            ("transaction", snapshot.last_transaction),
        ] {
            if number > MAX_COUNTER {
                return Err(bad(format!("its next {what} is {number}, which no cluster comes to")));
            }
        }
        let mut groups = BTreeMap::new();
        for group in snapshot.groups {
            let name = group.name.clone();
            let parsed = name.parse().map_err(|error| bad(format!("{name:?}: {error}")))?;
            let group = ReaderGroup::from_stored(group).map_err(|why| bad(format!("{name:?}: {why}")))?;
            let newest = group.members.keys().max().map_or(0, |member| member.get());
            let given = group.logs.values().filter_map(|shared_log| shared_log.held.map(|held| held.generation));
            let last = given.chain([group.generation]).max().unwrap_or_default();
            if newest >= snapshot.next_member || last.get() > snapshot.generation {
                return Err(bad(format!("{name:?} has a member or a generation that there never was")));
            }
            groups.insert(parsed, group);
        }
        let transactions =
            TransactionalIds::from_stored(snapshot.transactional_ids, snapshot.last_transaction, snapshot.commits);
        Ok(Self {
            time: GroupTime::from_snapshot(snapshot.time, snapshot.last_stamp),
            next_member: snapshot.next_member,
            generation: Generation::new(snapshot.generation),
            groups,
            sessions: WriterSessions::from_snapshot(snapshot.last_session, &snapshot.sessions).map_err(bad)?,
            consumers: ConsumerGroups::from_stored(
                snapshot.consumer_groups,
                Participant::from_snapshot(snapshot.offset_transactions),
            ),
            transactions,
        })
    }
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

    /// Assigns the logs as planned, as far as that is possible before members return some of them.
    /// `generation` is that of new assignments. Returns true if anything has changed.
    pub(super) fn rebalance(&mut self, generation: Generation) -> bool {
        if self.members.is_empty() {
            self.version = 0;
            self.left_out = 0;
            return !std::mem::take(&mut self.logs).is_empty();
        }
        for shared_log in self.logs.values_mut() {
            shared_log.held = shared_log.held.filter(|held| self.members.contains_key(&held.member));
        }
        let wanted = self.plan();
        let mut changed = false;
        for (log, shared_log) in &mut self.logs {
            let member = wanted[log];
            let before = shared_log.held;
            let held = before.unwrap_or(LogAssignment { member, generation, returning: false });
            shared_log.held = Some(LogAssignment { returning: held.member != member, ..held });
            changed |= shared_log.held != before;
        }
        changed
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

    fn to_stored(&self, name: &ReaderGroupName) -> stored::ReaderGroup {
        let member = |(id, member): (&MemberId, &Member)| stored::ReaderMember {
            id: id.get(),
            client: member.client.clone(),
            session_ms: member.session_ms,
            joined: member.joined.get(),
            request_id: member.request_id.clone(),
            user: member.user.clone(),
        };
        let assignment = |(log, shared_log): (&LogId, &SharedLog)| {
            let held = shared_log.held.as_ref();
            stored::LogAssignment {
                log: log.get(),
                member: held.map_or(0, |held| held.member.get()),
                generation: held.map_or(0, |held| held.generation.get()),
                returning: held.is_some_and(|held| held.returning),
            }
        };
        stored::ReaderGroup {
            name: name.as_str().to_owned(),
            pattern: self.pattern.as_str().to_owned(),
            generation: self.generation.get(),
            members: self.members.iter().map(member).collect(),
            assignments: self.logs.iter().map(assignment).collect(),
            version: self.version,
            left_out: self.left_out,
            empty_since: self.empty_since.get(),
            owner: self.owner.to_stored(),
        }
    }

    fn from_stored(group: stored::ReaderGroup) -> Result<Self, String> {
        let mut members = BTreeMap::new();
        for stored::ReaderMember { id, client, session_ms, joined, request_id, user } in group.members {
            if !(MIN_SESSION_MS..=MAX_SESSION_MS).contains(&session_ms) || client.len() > MAX_CLIENT_BYTES {
                return Err(format!(
                    "member {id} has a session of {session_ms} ms and a name of {} bytes",
                    client.len()
                ));
            }
            let member = Member { client, session_ms, joined: Generation::new(joined), request_id, user };
            members.insert(MemberId::new(id), member);
        }
        let mut logs = BTreeMap::new();
        for stored::LogAssignment { log, member, generation, returning } in group.assignments {
            let member = MemberId::new(member);
            let generation = Generation::new(generation);
            // While there are members, every log is assigned.
            if !members.contains_key(&member) {
                return Err(format!("log {log} is assigned to {member}, which is not a member"));
            }
            logs.insert(LogId::new(log), SharedLog { held: Some(LogAssignment { member, generation, returning }) });
        }
        Ok(Self {
            pattern: group.pattern.parse().map_err(|error| format!("{:?}: {error}", group.pattern))?,
            generation: Generation::new(group.generation),
            members,
            logs,
            version: group.version,
            left_out: group.left_out,
            empty_since: Timestamp::new(group.empty_since),
            owner: Owner::from_stored(group.owner),
        })
    }
}

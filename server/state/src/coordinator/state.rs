//! State of a coordinator, in memory and as a snapshot.

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_formats::stored;
use quipu_protocol::{Generation, LogId, Offset, ReaderGroupName};
use quipu_raft::machine::{GroupLevel, GroupTime, NodeLevel};

use super::consumers::ConsumerGroups;
use super::readers::{InvalidReaderGroup, ReaderGroup, ReaderGroups};
use super::transactions::TransactionalIds;
use super::writer_sessions::{InvalidWriterSession, WriterSessions};
use crate::participant::Participant;

/// Upper bound of all counters. Larger values are corrupt.
const MAX_COUNTER: u64 = 1 << 62;

/// A coordinator's state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupCoordinator {
    pub(super) level: GroupLevel,
    pub(super) time: GroupTime,
    pub(super) readers: ReaderGroups,
    pub(super) sessions: WriterSessions,
    pub(super) consumers: ConsumerGroups,
    pub(super) transactions: TransactionalIds,
}

/// A defect in a snapshot of a coordinator.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidSnapshot {
    #[error("its next {counter} is {number}, which no cluster comes to")]
    Counter { counter: &'static str, number: u64 },
    #[error(transparent)]
    ReaderGroup(#[from] InvalidReaderGroup),
    #[error(transparent)]
    WriterSession(#[from] InvalidWriterSession),
}

impl GroupCoordinator {
    /// Returns an empty coordinator, in place of one whose state is lost. Its generations, and the numbers of its
    /// members, writer sessions and transactions, begin after `last`.
    pub fn numbered_after(last: u64) -> Self {
        let mut coordinator = Self::default();
        coordinator.number_after(last);
        coordinator
    }

    /// Makes a new state that of a replica on the node with this level.
    #[must_use]
    pub fn on(self, node: NodeLevel) -> Self {
        Self { level: GroupLevel::on(node), ..self }
    }

    /// Makes all new generations, members, writer sessions and transactions get numbers above `last`.
    pub(super) fn number_after(&mut self, last: u64) {
        self.readers.number_after(last);
        self.sessions.number_after(last);
        self.transactions.last_number = self.transactions.last_number.max(last);
    }

    /// Takes over the committed offsets and the transactions of the `former` coordinator, in a recovery of the cluster.
    /// Each offset is lowered to the `end` of its log.
    pub fn inherit(&mut self, former: Self, end: impl Fn(LogId) -> Offset) {
        self.transactions.inherit(former.transactions);
        self.level = former.level;
        self.time = former.time;
        self.consumers = former.consumers.recovered(former.time.now(), end);
    }

    /// Returns the reader groups by their names.
    pub fn reader_groups(&self) -> &BTreeMap<ReaderGroupName, ReaderGroup> {
        &self.readers.by_name
    }

    /// Returns the last generation of any reader group.
    pub fn generation(&self) -> Generation {
        self.readers.generation
    }

    /// Returns the transactions that have pending offsets in consumer groups.
    pub fn offset_transactions(&self) -> &Participant {
        &self.consumers.transactions
    }

    pub(super) fn to_snapshot(&self) -> Bytes {
        let (time, last_stamp) = self.time.snapshot();
        let (last_session, sessions) = self.sessions.snapshot();
        let snapshot = stored::GroupCoordinator {
            level: self.level.get().get(),
            last_session,
            sessions,
            time,
            last_stamp,
            next_member: self.readers.next_member,
            generation: self.readers.generation.get(),
            groups: self.readers.to_stored(),
            consumer_groups: self.consumers.to_stored(),
            offset_transactions: self.consumers.transactions.snapshot(),
            transactional_ids: self.transactions.all().values().cloned().collect(),
            last_transaction: self.transactions.last_number,
            commits: self.transactions.commits,
        };
        self.level.encode_snapshot(&snapshot)
    }

    pub(super) fn from_snapshot(
        snapshot: stored::GroupCoordinator,
        level: GroupLevel,
    ) -> Result<Self, InvalidSnapshot> {
        let counters = [
            ("member", snapshot.next_member),
            ("generation", snapshot.generation),
            ("writer session", snapshot.last_session),
            ("transaction", snapshot.last_transaction),
        ];
        for (counter, number) in counters {
            if number > MAX_COUNTER {
                return Err(InvalidSnapshot::Counter { counter, number });
            }
        }
        let generation = Generation::new(snapshot.generation);
        let offset_transactions = Participant::from_snapshot(snapshot.offset_transactions);
        let transactions =
            TransactionalIds::from_stored(snapshot.transactional_ids, snapshot.last_transaction, snapshot.commits);
        Ok(Self {
            level,
            time: GroupTime::from_snapshot(snapshot.time, snapshot.last_stamp),
            readers: ReaderGroups::from_stored(snapshot.groups, snapshot.next_member, generation)?,
            sessions: WriterSessions::from_snapshot(snapshot.last_session, &snapshot.sessions)?,
            consumers: ConsumerGroups::from_stored(snapshot.consumer_groups, offset_transactions),
            transactions,
        })
    }
}

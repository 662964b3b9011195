//! One partition of a fetch session, and its [`State`].
//!
//! A partition's *range* is its start and end offsets. The range is *confirmed* once this node has checked that it
//! includes every acknowledged record.
//!
//! ```text
//!                                    ┌─ not wanted ───────────────────────▶ Idle
//!                                    ├─ has records or an error ──────────▶ Ready ────── answered ──────┐
//!   Idle ─ wanted ─▶ Due ─ examined ─┼─ at the end of its log ────────────▶ Waiting ──── wait ends ─────┤
//!                     ▲              └─ range unknown, or offset outside ─▶ Confirming ─ check ends ────┤
//!                     └─────────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! A request that names another offset or leader epoch makes the partition due in any state. A confirmed partition is
//! also ready if its consumer is [referred](super::racks) to another replica.
//!
//! The fields `opened`, `range` and `error` decide the result of an examination:
//!
//! | partition | fields | the examination |
//! |---|---|---|
//! | unopened | no `opened` | opens it, or stores an error, and continues with a row below |
//! | failed | an `error` | makes it ready. The report of the error makes it unopened again |
//! | unconfirmed | no `range` | begins a confirmation, which ends with an error or with a range that admits the offset |
//! | confirmed | a `range` | takes the local range, and makes the partition ready or waiting |
//!
//! A confirmed partition becomes unconfirmed if this replica may no longer serve the consumer, if the offset is outside
//! of the local range, or if a wait ends in doubt.
//!
//! Invariant: An offset is reported as out of range only against a range that was confirmed after the client named that
//! offset.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::AbortHandle;
use quipu_kafka::{ErrorCode, fetch};
use quipu_node::WaitEnd;
use quipu_protocol::access::Action;
use quipu_protocol::batch::PlacedBatch;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{LogId, NodeId, Offset};
use quipu_state::{Isolation, LeaderEpoch, LogRange};

use super::racks::{Locality, Referrals, Refusals};
use crate::kafka::call::{Call, TopicKey};
use crate::kafka::failure::Failure;
use crate::kafka::leader_epochs::{NO_EPOCH, check_epoch};
use crate::services::{Partition, PartitionRead, ReadLimit};

/// A partition that a client has named in a Fetch request.
pub(super) struct TrackedPartition {
    topic: Arc<TopicKey>,
    number: i32,
    state: State,

    /// The last round in which the client asked for this partition; `None` after the client has removed it.
    wanted_in: Option<Round>,
    /// Offset of the first record that the client wants.
    offset: Offset,
    /// The client's size limit for the records of this partition in one response.
    max_bytes: u64,
    /// The leader epoch that the client knows from its metadata.
    client_epoch: i32,

    /// `None` before the first examination, and after an error was reported.
    opened: Option<Partition>,
    /// Leader epoch of the log that was opened last.
    leader_epoch: Option<LeaderEpoch>,
    /// `None` while the range needs a confirmation. After one, it follows the local replica.
    range: Option<LogRange>,
    /// The error to report in the next response.
    error: Option<ErrorCode>,
    /// The replica to which the next response refers the consumer.
    referred_to: Option<NodeId>,
    referrals: Referrals,
    refusals: Refusals,

    /// Range in the last response.
    reported_range: Option<LogRange>,
    /// True if [`Self::take_range_news`] has returned true since the last report.
    is_range_news_taken: bool,
}

/// A *round* lasts from one full request to the next. A *full* request names all wanted partitions, so those of earlier
/// rounds are no longer wanted. An incremental request names only changes, and continues the round.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Round(u64);

impl Round {
    pub(super) const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The states of the module's diagram.
pub(super) enum State {
    /// Nothing happens until the client asks for the partition.
    Idle,
    /// The partition is in the session's queue, to be examined.
    Due,
    /// The partition has records or an error for the current response.
    Ready,
    /// The partition waits for records, or for another range. The handle cancels the wait.
    Waiting(AbortHandle),
    /// The partition's range is being confirmed. The handle cancels the confirmation.
    Confirming(AbortHandle),
}

/// The result of an examination.
pub(super) enum Examined {
    /// The partition has records or an error.
    Ready,
    /// The partition has no readable record at the wanted offset yet.
    AtEnd(BoxFuture<'static, Event>),
    /// The range has to be confirmed, because it is unknown or does not contain the wanted offset.
    Unconfirmed(BoxFuture<'static, Event>),
}

/// The end of the state `Confirming` or `Waiting`.
pub(super) enum Event {
    /// There is no range if this node may not serve the partition.
    ConfirmationEnded(Option<LogRange>),
    WaitEnded(WaitEnd),
}

/// The result of a read.
pub(super) enum Read {
    Batches(Vec<PlacedBatch>),
    /// The next batch exceeds the limit.
    TooLarge,
    /// The partition has an error, which the response reports.
    Failed,
}

/// The state of a partition, as a response gives it.
pub(super) struct Report {
    pub(super) topic: Arc<TopicKey>,
    pub(super) number: i32,
    pub(super) error: Option<ErrorCode>,
    pub(super) range: Option<LogRange>,
    pub(super) leader_epoch: Option<LeaderEpoch>,
    pub(super) referred_to: Option<NodeId>,
}

impl TrackedPartition {
    pub(super) fn new(topic: Arc<TopicKey>, number: i32) -> Self {
        Self {
            topic,
            number,
            state: State::Idle,
            wanted_in: None,
            offset: Offset::ZERO,
            max_bytes: 0,
            client_epoch: NO_EPOCH,
            opened: None,
            leader_epoch: None,
            range: None,
            error: None,
            referred_to: None,
            referrals: Referrals::default(),
            refusals: Refusals::default(),
            reported_range: None,
            is_range_news_taken: false,
        }
    }

    pub(super) const fn state(&self) -> &State {
        &self.state
    }

    pub(super) const fn max_bytes(&self) -> u64 {
        self.max_bytes
    }

    pub(super) fn is_wanted_in(&self, round: Round) -> bool {
        self.wanted_in == Some(round)
    }

    /// Changes the state, and cancels the wait or the confirmation of the previous one.
    pub(super) fn enter(&mut self, state: State) {
        if let State::Waiting(running) | State::Confirming(running) = &self.state {
            running.abort();
        }
        self.state = state;
    }

    /// Stores the offset and the size limit of a request. Returns true if the partition has to be examined, which is
    /// unnecessary while it waits for the same offset.
    pub(super) fn want(&mut self, round: Round, wanted: &fetch::RequestPartition) -> bool {
        let offset = Offset::new(wanted.fetch_offset.cast_unsigned());
        let has_same_epoch = self.client_epoch == wanted.current_leader_epoch;
        if !has_same_epoch {
            // The epoch is checked when the partition is opened.
            self.client_epoch = wanted.current_leader_epoch;
            self.close();
        }
        let is_unchanged = self.offset == offset && has_same_epoch;
        let keeps_waiting = is_unchanged && matches!(self.state, State::Waiting(_) | State::Confirming(_));
        self.wanted_in = Some(round);
        self.max_bytes = wanted.partition_max_bytes.try_into().unwrap_or(0);
        self.offset = offset;
        if !keeps_waiting {
            self.error = None;
        }
        !keeps_waiting
    }

    /// Records that the client no longer wants the partition.
    pub(super) const fn forget(&mut self) {
        self.wanted_in = None;
    }

    /// Opens the partition if necessary, and compares its range with the wanted offset.
    pub(super) async fn examine(&mut self, call: &Call, isolation: Isolation, locality: Locality) -> Examined {
        if self.opened.is_none() {
            match Box::pin(self.open(call)).await {
                Ok((partition, leader_epoch)) => {
                    self.opened = Some(partition.with_isolation(isolation).with_read_from(locality.read_from()));
                    self.leader_epoch = Some(leader_epoch);
                    self.error = None;
                }
                Err(failure) => self.error = Some(failure.or_retry_with(ErrorCode::NOT_LEADER_OR_FOLLOWER).code),
            }
        }
        // An error is ready for the response, like records.
        let (Some(partition), None) = (&self.opened, self.error) else { return Examined::Ready };
        // After one confirmation, the local range is good enough as long as it admits the offset.
        if self.range.is_some() {
            self.range = partition.served_range().await.filter(|range| range.admits(self.offset));
        }
        let Some(range) = self.range else {
            let confirmation = partition.range_for_fetch(self.offset).map(Event::ConfirmationEnded);
            return Examined::Unconfirmed(confirmation.boxed());
        };
        if self.offset < range.end_for(isolation) {
            return Examined::Ready;
        }
        Examined::AtEnd(partition.wait_for_change(self.offset, range).map(Event::WaitEnded).boxed())
    }

    async fn open(&self, call: &Call) -> Result<(Partition, LeaderEpoch), Failure> {
        let topic = call.topic_for(Action::Read, &self.topic).await?;
        let partition = call.partition(&[Action::Read], &topic, self.number).await?;
        let leader_epoch = check_epoch(call, &partition, self.client_epoch).await?;
        Ok((partition, leader_epoch))
    }

    /// Makes the next examination open and confirm the partition again.
    fn close(&mut self) {
        self.opened = None;
        self.range = None;
    }

    /// Records a fetch from another zone. Returns the partition's log if its consumer is to be referred now.
    ///
    /// The range has to be confirmed first, so that this node reports an offset outside of it, which a follower may not.
    pub(super) fn log_to_refer(&mut self, now: Duration, examined: &Examined) -> Option<LogId> {
        let log = self.readable()?.id();
        let has_records = match examined {
            Examined::Ready => true,
            Examined::AtEnd(_) => false,
            Examined::Unconfirmed(_) => return None,
        };
        self.referrals.on_fetch(now, self.offset, has_records);
        self.referrals.is_due(now).then_some(log)
    }

    /// Stores the result of the search for a `replica` in the consumer's rack.
    pub(super) fn refer(&mut self, now: Duration, replica: Option<NodeId>) {
        self.referred_to = replica;
        match replica {
            Some(_) => self.referrals.on_referred(now, self.offset),
            None => self.referrals.on_none_found(now),
        }
    }

    /// Stores the result of a confirmation or a wait, for the next examination.
    pub(super) fn on_event(&mut self, event: &Event) {
        match *event {
            Event::ConfirmationEnded(range) => {
                self.range = range;
                self.error = match range {
                    Some(range) if range.admits(self.offset) => None,
                    Some(_) => Some(ErrorCode::OFFSET_OUT_OF_RANGE),
                    None => Some(ErrorCode::NOT_LEADER_OR_FOLLOWER),
                };
            }
            Event::WaitEnded(WaitEnd::Changed) => {}
            Event::WaitEnded(WaitEnd::InDoubt) => self.range = None,
        }
    }

    /// Returns true if the client does not know the present range, but only once for each response. The caller then
    /// adds the partition to the response. While a transaction is open, the log's end may move many times during one
    /// request without any record becoming readable.
    pub(super) fn take_range_news(&mut self) -> bool {
        if self.is_range_news_taken || self.reported_range == self.range {
            return false;
        }
        self.is_range_news_taken = true;
        true
    }

    /// Size of the records that the next response could have. `None` if it is unknown, or the partition has an error.
    pub(super) async fn available_bytes(&self) -> Option<u64> {
        let bytes = self.readable()?.bytes_from(self.offset).await?;
        Some(bytes.min(self.max_bytes))
    }

    /// Returns true if the next response has an error or a referral, instead of records.
    pub(super) const fn is_turned_away(&self) -> bool {
        self.error.is_some() || self.referred_to.is_some()
    }

    /// Announces the read of the wanted offset to the journal.
    pub(super) async fn announce_read(&self) {
        if let Some(partition) = self.readable() {
            partition.announce_read(self.offset).await;
        }
    }

    /// Reads the batches at the wanted offset.
    pub(super) async fn read(&mut self, limit: ReadLimit) -> Read {
        let Some(partition) = self.readable() else { return Read::Failed };
        match partition.read(self.offset, limit).await {
            Ok(PartitionRead::Batches(read)) => {
                // The log may have grown since the examination, and the reported range must include the batches.
                if self.range.is_none_or(|known| known.end() < read.range.end()) {
                    self.range = Some(read.range);
                }
                Read::Batches(read.batches)
            }
            Ok(PartitionRead::TooLarge) => Read::TooLarge,
            Err(error) => {
                self.error = Some(Failure::from(error).or_retry_with(ErrorCode::NOT_LEADER_OR_FOLLOWER).code);
                Read::Failed
            }
        }
    }

    /// Returns the partition if it is open, and its consumer is not turned away.
    fn readable(&self) -> Option<&Partition> {
        self.opened.as_ref().filter(|_| !self.is_turned_away())
    }

    /// Records the outcome that the next response has. Returns the partition's log if the consumer is stuck: it keeps
    /// asking although it is refused.
    pub(super) fn note_outcome(&mut self, now: Duration) -> Option<LogId> {
        if self.error != Some(ErrorCode::NOT_LEADER_OR_FOLLOWER) {
            self.refusals = Refusals::default();
            return None;
        }
        let is_stuck = self.refusals.add(now);
        self.opened.as_ref().filter(|_| is_stuck).map(Partition::id)
    }

    /// Replaces the error of the next response by a referral to `leader`.
    pub(super) fn refer_back(&mut self, leader: NodeId) {
        self.error = None;
        self.referred_to = Some(leader);
        self.refusals = Refusals::default();
        self.close();
    }

    /// Returns the state for a response, and records that the client has it.
    pub(super) fn report(&mut self) -> Report {
        let error = self.error.take();
        if error.is_some() {
            self.close();
        }
        self.reported_range = self.range;
        self.is_range_news_taken = false;
        Report {
            topic: Arc::clone(&self.topic),
            number: self.number,
            error,
            range: self.range,
            leader_epoch: self.leader_epoch,
            referred_to: self.referred_to.take(),
        }
    }
}

//! The partitions that a connection fetches, remembered from one Fetch request to the next. A request then costs work
//! only for the partitions that have changed.
//!
//! A partition's *range* is its start and end offsets. The range is *confirmed* once this node has checked that it
//! includes every acknowledged record. A partition is *due* while it is queued to be examined.
//!
//! ```text
//!   new ─▶ confirming ─▶ due ─┬─ has records or an error: answered, and due again
//!              ▲          ▲   └─ at its end ─▶ waiting ─┐
//!              │          └─────── another range ───────┤
//!              └─ offset out of range; leader in doubt ─┘
//! ```
//!
//! Confirmations and waits keep running after their request is answered. This also helps clients that do not use
//! Kafka's fetch sessions and repeat all partitions in each request.
//!
//! Invariant: An offset is reported as out of range only against a range that was confirmed after the client named that
//! offset.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use futures_util::future::{AbortHandle, Abortable, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quipu_kafka::{ErrorCode, fetch};
use quipu_protocol::Offset;
use quipu_protocol::access::Action;
use quipu_protocol::environment::BoxFuture;
use quipu_state::{Isolation, LogRange};

use crate::kafka::call::{Call, TopicKey, isolation};
use crate::kafka::failure::Failure;
use crate::services::Partition;

/// Number of remembered partitions above which the session is discarded. The client then has to name all its partitions
/// again.
const MAX_PARTITIONS: usize = 50_000;
/// Total size of the remembered topic names above which the session is discarded. A client may send names of any
/// length, because invalid names are remembered too.
const MAX_NAME_BYTES: usize = 4 << 20;

/// The partitions that one connection fetches. They are named by their position in `partitions`.
#[derive(Default)]
pub(in crate::kafka) struct Session {
    /// Id of Kafka's fetch session; 0 for none.
    pub(super) id: i32,
    /// Epoch that the next incremental request must carry.
    next_epoch: i32,
    isolation: Isolation,
    /// Number of full requests so far. A full request names all wanted partitions, so it begins a new round in which
    /// earlier ones are no longer wanted.
    round: u64,
    /// Positions by topic and partition number.
    positions: BTreeMap<Arc<TopicKey>, BTreeMap<i32, usize>>,
    /// Total size of the topic names in `positions`.
    name_bytes: usize,
    pub(super) partitions: Vec<TrackedPartition>,
    /// The partitions that have to be examined. Those that were answered last come last, so that none starves.
    due: VecDeque<usize>,
    /// The confirmations and the waits for records.
    waits: FuturesUnordered<Abortable<Wait>>,
    /// Number of confirmations that the current request still waits for. It is reset for each request. A confirmation
    /// of an earlier request also lowers it when it ends, so the number may be too low.
    pub(super) confirming: usize,
}

/// One partition of a session. Its fields encode the states of the module's diagram:
///
/// | state | fields |
/// |---|---|
/// | due | `is_due` is true, and `wait` is `None` |
/// | confirming | `wait` is set, and `range` is `None` |
/// | waiting | `wait` and `range` are set |
/// | ready to be answered, or no longer wanted | `is_due` is false, and `wait` is `None` |
#[derive(Default)]
pub(super) struct TrackedPartition {
    pub(super) topic: Arc<TopicKey>,
    pub(super) number: i32,
    /// Offset of the first record that the client wants.
    pub(super) offset: Offset,
    pub(super) max_bytes: u64,
    /// The last round in which the client asked for this partition; `None` after the client has removed it. The
    /// partition is wanted only while this equals the session's round.
    wanted_in_round: Option<u64>,
    /// `None` before the first examination, and after an error was reported.
    pub(super) opened: Option<Partition>,
    /// The partition's start and end offsets; `None` until they are confirmed.
    pub(super) range: Option<LogRange>,
    /// Range in the last response.
    pub(super) sent: Option<LogRange>,
    /// True if the present request already knows that `range` differs from `sent`.
    pub(super) has_news: bool,
    /// The error to report in the next response.
    pub(super) error: Option<ErrorCode>,
    /// True while the partition is in [`Session::due`]. `wait` is `None` then.
    is_due: bool,
    /// Cancels the partition's entry in [`Session::waits`].
    wait: Option<AbortHandle>,
}

/// The partitions that belong into a response, by position.
pub(super) struct ResponsePartitions {
    /// Partitions with records or an error.
    pub(super) ready: Vec<usize>,
    /// Partitions that are new to the session, or have another range.
    pub(super) to_report: Vec<usize>,
}

/// Ends with the position of a partition, and the event that makes it due.
type Wait = BoxFuture<'static, (usize, Event)>;

enum Event {
    /// The confirmation has ended; without a range if this node may not serve the partition.
    Confirmed(Option<LogRange>),
    /// The partition has new records, or another range.
    Changed,
    /// Another node may lead now, so the range has to be confirmed again.
    InDoubt,
}

/// The result of the examination of one partition.
enum Examined {
    /// The partition has records or an error.
    Ready,
    /// The partition has no readable record at the wanted offset yet.
    AtEnd(Wait),
    /// The partition's range has to be confirmed, because it is unknown or does not contain the wanted offset.
    Unconfirmed(Wait),
}

impl Session {
    /// Applies a request. Returns the added partitions, which the response has to name even if they have no news.
    pub(super) fn update(&mut self, request: fetch::Request) -> Result<Vec<usize>, ErrorCode> {
        let isolation = isolation(request.isolation_level);
        if isolation != self.isolation || self.partitions.len() > MAX_PARTITIONS || self.name_bytes > MAX_NAME_BYTES {
            *self = Self { isolation, ..Self::default() };
        }
        self.advance_epoch(request.session_id, request.session_epoch)?;
        self.confirming = 0;
        for topic in request.forgotten_topics_data {
            self.forget(&TopicKey { name: topic.topic, id: topic.topic_id.0 }, &topic.partitions);
        }
        let mut added = Vec::new();
        for topic in request.topics {
            if !topic.partitions.is_empty() {
                self.want_topic(TopicKey { name: topic.topic, id: topic.topic_id.0 }, &topic.partitions, &mut added);
            }
        }
        Ok(added)
    }

    /// Follows Kafka's fetch sessions (KIP-227). Epoch 0 begins a session, and a negative one asks for none: both
    /// name all their partitions. Any other request names only changes, and must be the next one of its session.
    fn advance_epoch(&mut self, id: i32, epoch: i32) -> Result<(), ErrorCode> {
        let is_full = epoch <= 0;
        if is_full {
            self.round += 1;
            self.id = if epoch == 0 { self.id % i32::MAX + 1 } else { 0 };
        } else if self.id == 0 || id != self.id {
            return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        } else if epoch != self.next_epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        self.next_epoch = epoch % i32::MAX + 1;
        Ok(())
    }

    /// Records that the client no longer wants these partitions. They keep their positions.
    fn forget(&mut self, topic: &TopicKey, numbers: &[i32]) {
        let Some(positions) = self.positions.get(topic) else { return };
        for position in numbers.iter().filter_map(|number| positions.get(number)) {
            self.partitions[*position].wanted_in_round = None;
        }
    }

    /// Records that the client wants these partitions. Appends those to `added` that it did not want in this round.
    fn want_topic(&mut self, topic: TopicKey, partitions: &[fetch::RequestPartition], added: &mut Vec<usize>) {
        let (topic, mut positions) = match self.positions.remove_entry(&topic) {
            Some(known) => known,
            None => {
                self.name_bytes += topic.name.len();
                (Arc::new(topic), BTreeMap::new())
            }
        };
        for wanted in partitions {
            let position = *positions.entry(wanted.partition).or_insert(self.partitions.len());
            let is_new = position == self.partitions.len();
            if is_new {
                self.partitions.push(TrackedPartition {
                    topic: Arc::clone(&topic),
                    number: wanted.partition,
                    ..TrackedPartition::default()
                });
            }
            if self.partitions[position].wanted_in_round != Some(self.round) {
                added.push(position);
            }
            self.want(position, wanted);
        }
        self.positions.insert(topic, positions);
    }

    /// Stores the offset and the size limit that the client wants for one partition, and queues the partition if
    /// necessary.
    fn want(&mut self, position: usize, wanted: &fetch::RequestPartition) {
        let tracked = &mut self.partitions[position];
        let offset = Offset::new(wanted.fetch_offset.cast_unsigned());
        // A partition that still waits for the same offset costs nothing.
        let keeps_waiting = tracked.offset == offset && tracked.wait.is_some();
        tracked.wanted_in_round = Some(self.round);
        tracked.max_bytes = wanted.partition_max_bytes.try_into().unwrap_or(0);
        tracked.offset = offset;
        if !keeps_waiting {
            tracked.error = None;
            self.make_due(position);
        }
    }

    /// Cancels the wait of a partition, and queues it for the next examination.
    pub(super) fn make_due(&mut self, position: usize) {
        let tracked = &mut self.partitions[position];
        if let Some(wait) = tracked.wait.take() {
            wait.abort();
        }
        if !tracked.is_due {
            tracked.is_due = true;
            self.due.push_back(position);
        }
    }

    /// Waits until one confirmation or wait ends, stores its result in the partition, and makes the partition due. The
    /// future may be cancelled without losing an event.
    pub(super) async fn handle_next_event(&mut self) {
        let (position, event) = loop {
            match self.waits.next().await {
                Some(Ok(ended)) => break ended,
                Some(Err(_aborted)) => {}
                None => std::future::pending().await,
            }
        };
        let tracked = &mut self.partitions[position];
        match event {
            Event::Confirmed(range) => {
                self.confirming = self.confirming.saturating_sub(1);
                tracked.range = range;
                tracked.error = match range {
                    Some(range) if reaches(range, tracked.offset) => None,
                    Some(_) => Some(ErrorCode::OFFSET_OUT_OF_RANGE),
                    None => Some(ErrorCode::NOT_LEADER_OR_FOLLOWER),
                };
            }
            Event::Changed => {}
            Event::InDoubt => tracked.range = None,
        }
        self.make_due(position);
    }

    /// Handles the confirmations and waits that have already ended, without waiting for others.
    fn handle_pending_events(&mut self) {
        while self.handle_next_event().now_or_never().is_some() {}
    }

    /// Examines the partitions that are due. Each one begins a wait, or becomes ready. The caller makes the ready ones
    /// due again once it has read them.
    pub(super) async fn examine(&mut self, call: &Call, selected: &mut ResponsePartitions) {
        self.handle_pending_events();
        while let Some(position) = self.due.pop_front() {
            let tracked = &mut self.partitions[position];
            assert!(tracked.is_due && tracked.wait.is_none(), "a queued partition is not due, or still waits");
            tracked.is_due = false;
            let is_wanted = tracked.wanted_in_round == Some(self.round);
            if !is_wanted {
                continue;
            }
            let wait = match tracked.examine(call, self.isolation, position).await {
                Examined::Ready => {
                    selected.ready.push(position);
                    continue;
                }
                Examined::AtEnd(wait) => {
                    // While a transaction is open, the log's end may move many times during one request without any
                    // record becoming readable. `has_news` ensures that the partition is listed only once.
                    if tracked.sent != tracked.range && !tracked.has_news {
                        tracked.has_news = true;
                        selected.to_report.push(position);
                    }
                    wait
                }
                Examined::Unconfirmed(wait) => {
                    self.confirming += 1;
                    wait
                }
            };
            let (wait, handle) = abortable(wait);
            tracked.wait = Some(handle);
            self.waits.push(wait);
        }
    }
}

impl TrackedPartition {
    /// Returns the partition if it is open and has no error.
    pub(super) fn readable(&self) -> Option<&Partition> {
        self.opened.as_ref().filter(|_| self.error.is_none())
    }

    /// Opens the partition if necessary, and compares its range with the wanted offset.
    async fn examine(&mut self, call: &Call, isolation: Isolation, position: usize) -> Examined {
        if self.opened.is_none() {
            match Box::pin(self.open(call)).await {
                Ok(partition) => {
                    self.opened = Some(partition.with_isolation(isolation));
                    self.error = None;
                }
                Err(failure) => self.error = Some(failure.code),
            }
        }
        let (Some(partition), None) = (&self.opened, self.error) else { return Examined::Ready };
        // After one confirmation, the local range is good enough as long as it reaches the offset.
        if self.range.is_some() {
            self.range = partition.served_range().await.filter(|range| reaches(*range, self.offset));
        }
        let Some(range) = self.range else {
            let confirmation = partition.confirmed_range().map(move |range| (position, Event::Confirmed(range.ok())));
            return Examined::Unconfirmed(confirmation.boxed());
        };
        if self.offset < range.end_for(isolation) {
            return Examined::Ready;
        }
        let event = move |has_changed| (position, if has_changed { Event::Changed } else { Event::InDoubt });
        Examined::AtEnd(partition.wait_for_change(self.offset, range).map(event).boxed())
    }

    async fn open(&self, call: &Call) -> Result<Partition, Failure> {
        let topic = call.topic(&self.topic).await?;
        call.partition(&[Action::Read], &topic, self.number).await
    }
}

/// Returns true if a fetch may begin at `offset`.
fn reaches(range: LogRange, offset: Offset) -> bool {
    (range.start()..=range.end()).contains(&offset)
}

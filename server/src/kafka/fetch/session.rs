//! The partitions that a connection fetches. A request costs work only for those that have changed.
//!
//! ```text
//!   new ─▶ confirming ─▶ due ─┬─ has records or an error: answered, and due again
//!              ▲          ▲   └─ at its end ─▶ waiting ─┐
//!              │          └─────── another range ───────┤
//!              └─ offset out of range; leader in doubt ─┘
//! ```
//!
//! Confirmations and waits outlast their request. So clients without Kafka's fetch sessions, which repeat
//! all partitions in each request, get the same treatment.
//!
//! Invariant: Only a range that was confirmed after the client named an offset makes it "out of range".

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

/// Number of partitions above which a connection begins anew with those of its next full request.
const MAX_PARTITIONS: usize = 50_000;
/// Size of the names of their topics above which it does so too. The names need not be valid.
const MAX_NAME_BYTES: usize = 4 << 20;

/// The partitions that one connection fetches. They are named by their position in `partitions`.
#[derive(Default)]
pub(in crate::kafka) struct Session {
    /// Id of Kafka's fetch session; 0 for none.
    pub(super) id: i32,
    next_epoch: i32,
    isolation: Isolation,
    /// Number of full requests. Each one replaces the set of wanted partitions.
    round: u64,
    /// Positions by topic and partition number.
    positions: BTreeMap<Arc<TopicKey>, BTreeMap<i32, usize>>,
    name_bytes: usize,
    pub(super) partitions: Vec<Fetched>,
    /// The partitions that have to be examined. Those that were answered last come last, so that none starves.
    due: VecDeque<usize>,
    /// The confirmations and the waits for records.
    waits: FuturesUnordered<Abortable<Wait>>,
    /// Number of confirmations that the present request has begun, and that have not ended.
    pub(super) confirming: usize,
}

/// One partition of a session.
#[derive(Default)]
pub(super) struct Fetched {
    pub(super) topic: Arc<TopicKey>,
    pub(super) number: i32,
    pub(super) offset: Offset,
    pub(super) max_bytes: u64,
    /// The client wants it while this is the session's round.
    round: u64,
    pub(super) opened: Option<Partition>,
    /// `None` until it is confirmed.
    pub(super) range: Option<LogRange>,
    /// Range in the last response.
    pub(super) sent: Option<LogRange>,
    /// True if the present request already knows that `range` differs from `sent`.
    pub(super) has_news: bool,
    pub(super) error: Option<ErrorCode>,
    /// True while it is in the session's queue. It has no `wait` then.
    is_due: bool,
    wait: Option<AbortHandle>,
}

/// The partitions that belong into a response, by position.
pub(super) struct Findings {
    /// Partitions with records or an error.
    pub(super) ready: Vec<usize>,
    /// Partitions that are new to the session, or have another range.
    pub(super) named: Vec<usize>,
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
    /// It has records or an error.
    Ready,
    /// It has no record at the wanted offset.
    AtEnd(Wait),
    /// Its range is unknown, or does not reach the wanted offset.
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
            self.partitions[*position].round = 0;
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
                self.partitions.push(Fetched {
                    topic: Arc::clone(&topic),
                    number: wanted.partition,
                    ..Fetched::default()
                });
            }
            if self.partitions[position].round != self.round {
                added.push(position);
            }
            self.want(position, wanted);
        }
        self.positions.insert(topic, positions);
    }

    fn want(&mut self, position: usize, wanted: &fetch::RequestPartition) {
        let fetched = &mut self.partitions[position];
        let offset = Offset::new(wanted.fetch_offset.cast_unsigned());
        // A partition that still waits for the same offset costs nothing.
        let keeps_waiting = fetched.offset == offset && fetched.wait.is_some();
        fetched.round = self.round;
        fetched.max_bytes = wanted.partition_max_bytes.try_into().unwrap_or(0);
        fetched.offset = offset;
        if !keeps_waiting {
            fetched.error = None;
            self.make_due(position);
        }
    }

    /// Cancels the wait of a partition, and queues it for the next examination.
    pub(super) fn make_due(&mut self, position: usize) {
        let fetched = &mut self.partitions[position];
        if let Some(wait) = fetched.wait.take() {
            wait.abort();
        }
        if !fetched.is_due {
            fetched.is_due = true;
            self.due.push_back(position);
        }
    }

    /// Waits until a partition is due. May be cancelled.
    pub(super) async fn changed(&mut self) {
        let (position, event) = loop {
            match self.waits.next().await {
                Some(Ok(ended)) => break ended,
                Some(Err(_aborted)) => {}
                None => std::future::pending().await,
            }
        };
        let fetched = &mut self.partitions[position];
        match event {
            Event::Confirmed(range) => {
                self.confirming = self.confirming.saturating_sub(1);
                fetched.range = range;
                fetched.error = match range {
                    Some(range) if reaches(range, fetched.offset) => None,
                    Some(_) => Some(ErrorCode::OFFSET_OUT_OF_RANGE),
                    None => Some(ErrorCode::NOT_LEADER_OR_FOLLOWER),
                };
            }
            Event::Changed => {}
            Event::InDoubt => fetched.range = None,
        }
        self.make_due(position);
    }

    /// Examines the partitions that are due. Each one begins a wait, or becomes ready. The caller makes the ready ones
    /// due again once it has read them.
    pub(super) async fn examine(&mut self, call: &Call, findings: &mut Findings) {
        // All waits that have ended make their partitions due.
        while self.changed().now_or_never().is_some() {}
        while let Some(position) = self.due.pop_front() {
            let fetched = &mut self.partitions[position];
            assert!(fetched.is_due && fetched.wait.is_none(), "a queued partition is not due, or still waits");
            fetched.is_due = false;
            let is_wanted = fetched.round == self.round;
            if !is_wanted {
                continue;
            }
            let wait = match fetched.examine(call, self.isolation, position).await {
                Examined::Ready => {
                    findings.ready.push(position);
                    continue;
                }
                Examined::AtEnd(wait) => {
                    // Behind an open transaction, the range may change any number of times during one request.
                    if fetched.sent != fetched.range && !fetched.has_news {
                        fetched.has_news = true;
                        findings.named.push(position);
                    }
                    wait
                }
                Examined::Unconfirmed(wait) => {
                    self.confirming += 1;
                    wait
                }
            };
            let (wait, handle) = abortable(wait);
            fetched.wait = Some(handle);
            self.waits.push(wait);
        }
    }
}

impl Fetched {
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

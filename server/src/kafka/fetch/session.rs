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
use crate::services::Partition;

/// Number of partitions above which a connection begins anew with those of its next full request.
const MAX_PARTITIONS: usize = 50_000;
/// The same for the size of the names of their topics, which need not be valid.
const MAX_NAME_BYTES: usize = 4 << 20;

/// See the module. Partitions are named by their position in `partitions`.
#[derive(Default)]
pub(in crate::kafka) struct Session {
    /// Id of Kafka's fetch session; 0 for none.
    pub(super) id: i32,
    next_epoch: i32,
    isolation: Isolation,
    /// Number of full requests.
    round: u64,
    positions: BTreeMap<Arc<TopicKey>, BTreeMap<i32, usize>>,
    name_bytes: usize,
    pub(super) partitions: Vec<Fetched>,
    /// Those that were answered last come last, so that none starves.
    due: VecDeque<usize>,
    waits: FuturesUnordered<Abortable<BoxFuture<'static, (usize, Event)>>>,
    /// Number of confirmations that the present request has begun, and that have not ended.
    pub(super) confirming: usize,
}

/// One partition.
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
    is_due: bool,
    wait: Option<AbortHandle>,
}

enum Event {
    Confirmed(Option<LogRange>),
    Changed,
    InDoubt,
}

impl Session {
    /// Applies a request. Returns the partitions that the response has to name even if they have no news.
    pub(super) fn update(&mut self, request: fetch::Request) -> Result<Vec<usize>, ErrorCode> {
        let isolation = isolation(request.isolation_level);
        if isolation != self.isolation || self.partitions.len() > MAX_PARTITIONS || self.name_bytes > MAX_NAME_BYTES {
            *self = Self { isolation, ..Self::default() };
        }
        let is_full = request.session_epoch <= 0;
        if is_full {
            self.round += 1;
            self.id = if request.session_epoch == 0 { self.id % i32::MAX + 1 } else { 0 };
        } else if self.id == 0 || request.session_id != self.id {
            return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        } else if request.session_epoch != self.next_epoch {
            return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH);
        }
        self.next_epoch = request.session_epoch % i32::MAX + 1;
        self.confirming = 0;
        for topic in request.forgotten_topics_data {
            let known = self.positions.get(&TopicKey { name: topic.topic, id: topic.topic_id.0 });
            for at in topic.partitions.iter().filter_map(|number| known?.get(number)) {
                self.partitions[*at].round = 0;
            }
        }
        let mut named = Vec::new();
        for topic in request.topics.into_iter().filter(|topic| !topic.partitions.is_empty()) {
            let key = Arc::new(TopicKey { name: topic.topic, id: topic.topic_id.0 });
            let (key, mut positions) = self.positions.remove_entry(&key).unwrap_or_else(|| {
                self.name_bytes += key.name.len();
                (key, BTreeMap::new())
            });
            for wanted in topic.partitions {
                let at = *positions.entry(wanted.partition).or_insert_with(|| {
                    self.partitions.push(Fetched {
                        topic: Arc::clone(&key),
                        number: wanted.partition,
                        ..Fetched::default()
                    });
                    self.partitions.len() - 1
                });
                if self.partitions[at].round != self.round {
                    named.push(at);
                }
                self.want(at, &wanted);
            }
            self.positions.insert(key, positions);
        }
        Ok(named)
    }

    fn want(&mut self, at: usize, wanted: &fetch::RequestPartition) {
        let fetched = &mut self.partitions[at];
        let offset = Offset::new(wanted.fetch_offset.cast_unsigned());
        fetched.round = self.round;
        fetched.max_bytes = wanted.partition_max_bytes.try_into().unwrap_or(0);
        if std::mem::replace(&mut fetched.offset, offset) != offset || fetched.wait.is_none() {
            fetched.error = None;
            self.make_due(at);
        }
    }

    pub(super) fn make_due(&mut self, at: usize) {
        let fetched = &mut self.partitions[at];
        if let Some(wait) = fetched.wait.take() {
            wait.abort();
        }
        if !fetched.is_due {
            fetched.is_due = true;
            self.due.push_back(at);
        }
    }

    /// Waits until a partition is due. May be cancelled.
    pub(super) async fn changed(&mut self) {
        let (at, event) = loop {
            match self.waits.next().await {
                Some(Ok(ended)) => break ended,
                Some(Err(_aborted)) => {}
                None => std::future::pending().await,
            }
        };
        let fetched = &mut self.partitions[at];
        match event {
            Event::Confirmed(range) => {
                self.confirming = self.confirming.saturating_sub(1);
                fetched.range = range;
                fetched.error = match range {
                    Some(range) => (!reaches(range, fetched.offset)).then_some(ErrorCode::OFFSET_OUT_OF_RANGE),
                    None => Some(ErrorCode::NOT_LEADER_OR_FOLLOWER),
                };
            }
            Event::Changed => {}
            Event::InDoubt => fetched.range = None,
        }
        self.make_due(at);
    }

    /// Examines the partitions that are due. Adds those with records or an error to `ready`, and those with only
    /// another range to `named`. The caller makes the former due again.
    pub(super) async fn examine(&mut self, call: &Call, ready: &mut Vec<usize>, named: &mut Vec<usize>) {
        while self.changed().now_or_never().is_some() {}
        while let Some(at) = self.due.pop_front() {
            let fetched = &mut self.partitions[at];
            fetched.is_due = false;
            if fetched.round != self.round {
                continue;
            }
            if fetched.opened.is_none() {
                let opened = async {
                    call.partition(&[Action::Read], &*call.topic(&fetched.topic).await?, fetched.number).await
                };
                let opened = Box::pin(opened).await.map(|partition| partition.with_isolation(self.isolation));
                fetched.error = opened.as_ref().err().map(|failure| failure.code);
                fetched.opened = opened.ok();
            }
            let (Some(partition), None) = (&fetched.opened, fetched.error) else {
                ready.push(at);
                continue;
            };
            if fetched.range.is_some() {
                fetched.range = partition.served_range().await.filter(|range| reaches(*range, fetched.offset));
            }
            let wait = match fetched.range {
                Some(range) if fetched.offset < range.end_for(self.isolation) => {
                    ready.push(at);
                    continue;
                }
                Some(range) => {
                    // Behind an open transaction, the range may change any number of times during one request.
                    if fetched.sent != fetched.range && !fetched.has_news {
                        fetched.has_news = true;
                        named.push(at);
                    }
                    let event = move |has_changed| (at, if has_changed { Event::Changed } else { Event::InDoubt });
                    partition.wait_for_change(fetched.offset, range).map(event).boxed()
                }
                None => {
                    self.confirming += 1;
                    partition.confirmed_range().map(move |range| (at, Event::Confirmed(range.ok()))).boxed()
                }
            };
            let (wait, handle) = abortable(wait);
            fetched.wait = Some(handle);
            self.waits.push(wait);
        }
    }
}

/// Returns true if a fetch may begin at `offset`.
fn reaches(range: LogRange, offset: Offset) -> bool {
    (range.start()..=range.end()).contains(&offset)
}

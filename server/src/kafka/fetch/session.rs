//! The partitions that a connection fetches, remembered from one Fetch request to the next. A request then costs work
//! only for the partitions that have changed.
//!
//! The session queues the partitions that are due, and runs their confirmations and waits. [`tracked`](super::tracked)
//! shows the states of one partition.
//!
//! Confirmations and waits outlive their request. They are not polled until the next request, which continues them.
//! This also helps clients that do not use Kafka's fetch sessions and repeat all partitions in each request.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use futures_util::future::{AbortHandle, Abortable, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quipu_kafka::{ErrorCode, fetch};
use quipu_protocol::LogId;
use quipu_protocol::environment::BoxFuture;
use quipu_state::Isolation;

use super::racks::Locality;
use super::tracked::{Event, Examined, Round, State, TrackedPartition};
use crate::kafka::call::{Call, TopicKey, isolation};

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
    id: i32,
    /// Epoch that the next incremental request must carry.
    next_epoch: i32,
    isolation: Isolation,
    locality: Locality,
    round: Round,
    /// Positions by topic and partition number.
    positions: BTreeMap<Arc<TopicKey>, BTreeMap<i32, usize>>,
    /// Total size of the topic names in `positions`.
    name_bytes: usize,
    partitions: Vec<TrackedPartition>,
    /// The partitions that have to be examined. Those that were answered last come last, so that none starves.
    due: VecDeque<usize>,
    /// The confirmations and the waits for records.
    waits: FuturesUnordered<Abortable<Wait>>,
    /// The partitions whose confirmation the current request has begun, and still waits for.
    confirming: BTreeSet<usize>,
}

/// The partitions that belong in a response, by position. The response reports those of both lists.
pub(super) struct ResponsePartitions {
    /// Partitions with records, an error or a referral. Only these are read.
    pub(super) ready: Vec<usize>,
    /// Partitions that are new to the session, or have another range.
    pub(super) to_report: Vec<usize>,
}

/// An examined partition whose consumer may be referred to another replica.
struct Referable {
    position: usize,
    log: LogId,
    examined: Examined,
}

/// Ends with the position of a partition, and the event that makes it due.
type Wait = BoxFuture<'static, (usize, Event)>;

impl Session {
    pub(super) const fn id(&self) -> i32 {
        self.id
    }

    pub(super) fn partition(&mut self, position: usize) -> &mut TrackedPartition {
        &mut self.partitions[position]
    }

    /// Returns true while a confirmation that the current request has begun is running.
    pub(super) fn is_confirming(&self) -> bool {
        !self.confirming.is_empty()
    }

    /// The partitions whose range is being confirmed, for this request or an earlier one. Visits all partitions.
    pub(super) fn unconfirmed(&self) -> Vec<usize> {
        let is_unconfirmed = |position: &usize| matches!(self.partitions[*position].state(), State::Confirming(_));
        (0..self.partitions.len()).filter(is_unconfirmed).collect()
    }

    /// Applies a request. Returns the added partitions, which the response has to name even if they have no news.
    pub(super) fn update(&mut self, request: fetch::Request, locality: Locality) -> Result<Vec<usize>, ErrorCode> {
        let isolation = isolation(request.isolation_level);
        let is_other_consumer = isolation != self.isolation || locality != self.locality;
        if is_other_consumer || self.partitions.len() > MAX_PARTITIONS || self.name_bytes > MAX_NAME_BYTES {
            *self = Self { isolation, locality, ..Self::default() };
        }
        self.advance_epoch(request.session_id, request.session_epoch)?;
        self.confirming.clear();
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
            self.round = self.round.next();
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
            self.partitions[*position].forget();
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
                self.partitions.push(TrackedPartition::new(Arc::clone(&topic), wanted.partition));
            }
            let tracked = &mut self.partitions[position];
            if !tracked.is_wanted_in(self.round) {
                added.push(position);
            }
            let needs_examination = tracked.want(self.round, wanted);
            if needs_examination {
                self.make_due(position);
            }
        }
        self.positions.insert(topic, positions);
    }

    /// Cancels the wait of a partition, and queues it for the next examination.
    pub(super) fn make_due(&mut self, position: usize) {
        let tracked = &mut self.partitions[position];
        if !matches!(tracked.state(), State::Due) {
            tracked.enter(State::Due);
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
        self.confirming.remove(&position);
        self.partitions[position].on_event(&event);
        self.make_due(position);
    }

    /// Handles the confirmations and waits that have already ended, without waiting for others.
    fn handle_pending_events(&mut self) {
        while self.handle_next_event().now_or_never().is_some() {}
    }

    /// Examines the partitions that are due. Each one begins a wait, or becomes ready. The caller makes the ready ones
    /// due again once it has read them.
    pub(super) async fn examine(&mut self, call: &Call, rack: &str, selected: &mut ResponsePartitions) {
        self.handle_pending_events();
        let mut referable = Vec::new();
        while let Some(position) = self.due.pop_front() {
            let tracked = &mut self.partitions[position];
            assert!(matches!(tracked.state(), State::Due), "a queued partition is not due");
            // The partition stays idle only if it is not wanted. Otherwise `on_examined` sets its next state.
            tracked.enter(State::Idle);
            if !tracked.is_wanted_in(self.round) {
                continue;
            }
            let examined = tracked.examine(call, self.isolation, self.locality).await;
            if self.locality == Locality::OtherZone
                && let Some(log) = tracked.log_to_refer(call.clock().monotonic(), &examined)
            {
                referable.push(Referable { position, log, examined });
            } else {
                self.on_examined(position, examined, selected);
            }
        }
        if !referable.is_empty() {
            self.refer(call, rack, referable, selected).await;
        }
    }

    /// Refers the consumer to the replicas in its `rack`. Partitions without a current one continue as they were
    /// examined. All partitions share one question to each node of the rack.
    async fn refer(&mut self, call: &Call, rack: &str, referable: Vec<Referable>, selected: &mut ResponsePartitions) {
        let logs = referable.iter().map(|partition| partition.log).collect();
        let replicas = call.directory.current_replicas_in(rack, call.listener.name(), &logs).await;
        let now = call.clock().monotonic();
        for Referable { position, log, examined } in referable {
            // The catalog may still list this node in a former zone.
            let replica = replicas.get(&log).copied().filter(|node| *node != call.shared().node_id);
            self.partitions[position].refer(now, replica);
            if replica.is_some() {
                call.shared().metrics.fetches.referrals.add(1);
                self.on_examined(position, Examined::Ready, selected);
            } else {
                self.on_examined(position, examined, selected);
            }
        }
    }

    /// Replaces the refusal of each of the `ready` partitions by a referral to its leader, if the consumer keeps asking
    /// here.
    pub(super) async fn refer_stuck_to_leaders(&mut self, call: &Call, ready: &[usize]) {
        let now = call.clock().monotonic();
        let mut stuck = BTreeMap::new();
        for position in ready {
            if let Some(log) = self.partitions[*position].note_outcome(now) {
                stuck.insert(log, *position);
            }
        }
        if stuck.is_empty() {
            return;
        }
        let logs: BTreeSet<LogId> = stuck.keys().copied().collect();
        let locations = call.locate(&logs).await;
        for (log, position) in stuck {
            let leader = locations.logs.get(&log).and_then(|location| location.leader);
            if let Some(leader) = leader.filter(|leader| *leader != call.shared().node_id) {
                self.partitions[position].refer_back(leader);
            }
        }
    }

    /// Moves a partition to the state that its examination calls for.
    fn on_examined(&mut self, position: usize, examined: Examined, selected: &mut ResponsePartitions) {
        let state = match examined {
            Examined::Ready => {
                selected.ready.push(position);
                State::Ready
            }
            Examined::AtEnd(wait) => {
                if self.partitions[position].take_range_news() {
                    selected.to_report.push(position);
                }
                State::Waiting(self.add_wait(position, wait))
            }
            Examined::Unconfirmed(confirmation) => {
                self.confirming.insert(position);
                State::Confirming(self.add_wait(position, confirmation))
            }
        };
        self.partitions[position].enter(state);
    }

    /// Adds the future of a partition to `waits`. Returns the handle that cancels it.
    fn add_wait(&self, position: usize, wait: BoxFuture<'static, Event>) -> AbortHandle {
        let (wait, handle) = abortable(wait.map(move |event| (position, event)).boxed());
        self.waits.push(wait);
        handle
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    /// Applies a request that names one partition, and lets that partition begin `confirmation`.
    fn request(session: &mut Session, partition: i32, confirmation: BoxFuture<'static, Event>) {
        let partitions = vec![fetch::RequestPartition { partition, ..Default::default() }];
        let topics = vec![fetch::RequestTopic { partitions, ..Default::default() }];
        let request = fetch::Request { topics, ..Default::default() };
        let added = session.update(request, Locality::Unknown).expect("a full request");
        let position = session.due.pop_front().expect("a new partition is due");
        let mut selected = ResponsePartitions { ready: Vec::new(), to_report: added };
        session.on_examined(position, Examined::Unconfirmed(confirmation), &mut selected);
    }

    #[test]
    fn confirmation_of_an_earlier_request_does_not_count_for_the_current_one() {
        let mut session = Session::default();
        request(&mut session, 0, ready(Event::ConfirmationEnded(None)).boxed());
        request(&mut session, 1, pending().boxed());
        session.handle_pending_events();
        assert_eq!(session.due, [0], "the first confirmation has ended");
        assert!(session.is_confirming());
    }
}

//! The steps in the queues of a session that one ShareFetch or ShareAcknowledge request takes.
//!
//! A fetch repeats the following until it has records, or its time is up:
//!
//! 1. **Configure.** Missing queues are created, and the others follow the group's settings.
//! 2. **Wait** until some partitions offer jobs. A request with acknowledgements does not wait the first time.
//! 3. **Plan.** The request's limits are divided among these partitions.
//! 4. **Step.** Each partition with acknowledgements or an offer gets one entry. All partitions do that concurrently.
//!    Memory for the records is reserved only once an entry is committed, so that a log without a majority takes none.
//!
//! So a busy member costs one entry for each request and partition, and a waiting one costs none.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quipu_kafka::share_fetch::AcquiredRecords;
use quipu_kafka::{ErrorCode, Uuid};
use quipu_protocol::access::Action;
use quipu_protocol::queues::MAX_JOBS;
use quipu_protocol::v1::Acknowledgement;
use quipu_state::Delivered;
use tokio::sync::OnceCell;

use super::session::{PartitionKey, Session};
use super::{acknowledgements, batches};
use crate::kafka::call::{ByPartition, Call, TopicKey};
use crate::kafka::failure::Failure;
use crate::kafka::fetch::Memory;
use crate::services::read_buffers::Buffer;
use crate::services::{Offer, ShareQueue, ShareStep};

/// Maximum number of partitions with records in one response. Each may exceed its part of the size limit by one record.
const MAX_DELIVERING_PARTITIONS: usize = 16;

/// Longest wait for other partitions once one has failed. Clients repeat a fetch at once, whatever its errors.
const WAIT_AFTER_FAILURE: Duration = Duration::from_millis(50);

/// The limits of a fetch, within those of the node.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) max_wait: Duration,
    pub(super) max_records: u32,
    pub(super) max_bytes: u64,
}

/// The result of a request in one partition.
#[derive(Default)]
pub(super) struct Outcome {
    /// The reason why the partition cannot be fetched from.
    pub(super) fetch_failure: Option<Failure>,
    /// The reason why its acknowledgements are not confirmed.
    pub(super) acknowledgement_failure: Option<Failure>,
    pub(super) batches: Vec<Bytes>,
    pub(super) acquired: Vec<AcquiredRecords>,
}

/// One request in a session.
pub(super) struct Exchange<'a> {
    call: &'a Call,
    session: &'a mut Session,
    /// The acknowledgements that were not proposed yet.
    pending: BTreeMap<PartitionKey, Vec<Acknowledgement>>,
    /// The partitions that the response names.
    outcomes: BTreeMap<PartitionKey, Outcome>,
}

impl<'a> Exchange<'a> {
    /// Begins a request that has these acknowledgements for the partitions that it names. The session has all of them.
    pub(super) fn new(
        call: &'a Call,
        session: &'a mut Session,
        named: BTreeMap<PartitionKey, Result<Vec<Acknowledgement>, Failure>>,
    ) -> Self {
        let mut pending = BTreeMap::new();
        let mut outcomes = BTreeMap::new();
        for (key, acknowledgements) in named {
            let mut outcome = Outcome::default();
            match acknowledgements {
                Ok(acknowledgements) if acknowledgements.is_empty() => {}
                Ok(acknowledgements) => _ = pending.insert(key, acknowledgements),
                Err(failure) => outcome.acknowledgement_failure = Some(failure),
            }
            outcomes.insert(key, outcome);
        }
        Self { call, session, pending, outcomes }
    }

    /// Applies the acknowledgements, and acquires nothing. If the session `ends`, also releases all other records.
    pub(super) async fn acknowledge(mut self, ends: bool) -> BTreeMap<PartitionKey, Outcome> {
        self.open_queues().await;
        let mut steps = BTreeMap::new();
        for (key, partition) in &self.session.partitions {
            if ends && partition.queue.as_ref().is_some_and(ShareQueue::may_have_locks) {
                steps.insert(*key, ShareStep { releases_rest: true, ..ShareStep::default() });
            }
        }
        self.take_steps(steps, 0).await;
        self.outcomes
    }

    /// Applies the acknowledgements, and acquires records. The caller keeps the memory until the response is sent.
    pub(super) async fn fetch(mut self, limits: Limits) -> (BTreeMap<PartitionKey, Outcome>, Option<Memory>) {
        let clock = self.call.clock();
        let buffers = &self.call.shared().read_buffers;
        let mut deadline = clock.monotonic() + limits.max_wait;
        self.open_queues().await;
        loop {
            self.configure_queues().await;
            if self.outcomes.values().any(|outcome| outcome.fetch_failure.is_some()) {
                deadline = deadline.min(clock.monotonic() + WAIT_AFTER_FAILURE);
            }
            let acknowledges = !self.pending.is_empty();
            let wait = if acknowledges { Duration::ZERO } else { deadline.saturating_sub(clock.monotonic()) };
            let offers = self.wait_for_offers(limits.max_records, wait).await;

            let (bytes, reserved) = self.take_steps(plan(&offers, limits), limits.max_bytes).await;
            drop(offers);
            if bytes > 0 {
                let buffer = match reserved.and_then(|reserved| buffers.resize(reserved, bytes)) {
                    Some(buffer) => buffer,
                    None => buffers.reserve(bytes).await,
                };
                return (self.outcomes, Some(Memory { bytes, buffer }));
            }
            // Acknowledgements may have released records, or made room for new ones.
            if !acknowledges && clock.monotonic() >= deadline {
                return (self.outcomes, None);
            }
            tokio::task::consume_budget().await;
        }
    }

    /// Opens the partitions that the request needs, with the sender's permissions.
    async fn open_queues(&mut self) {
        let mut unopened = BTreeMap::<TopicKey, Vec<(i32, ())>>::new();
        for (key @ (Uuid(id), number), partition) in &self.session.partitions {
            if partition.queue.is_none() && (partition.is_fetched || self.outcomes.contains_key(key)) {
                unopened.entry(TopicKey { name: String::new(), id: *id }).or_default().push((*number, ()));
            }
        }
        if unopened.is_empty() {
            return;
        }
        let group = self.session.group.clone();
        let worker = self.session.worker;
        let requested: ByPartition<()> = unopened.into_iter().collect();
        let opened = self.call.for_partitions(&[Action::Read], requested, |partition, ()| {
            let opening = ShareQueue::open(partition, group.clone(), worker);
            Box::pin(async move { Ok(opening.await?) })
        });
        for (topic, partitions) in opened.await {
            for (number, opened) in partitions {
                let key = (Uuid(topic.id), number);
                match opened {
                    Ok(queue) => self.session.partitions.entry(key).or_default().queue = Some(queue),
                    Err(failure) => {
                        let failure = for_fetch(failure);
                        let outcome = self.outcomes.entry(key).or_default();
                        if self.pending.remove(&key).is_some() {
                            outcome.acknowledgement_failure = Some(failure.clone());
                        }
                        outcome.fetch_failure = Some(failure);
                    }
                }
            }
        }
    }

    /// Creates and alters the queues that were not compared with the present catalog yet.
    async fn configure_queues(&mut self) {
        let directory = &self.call.directory;
        let version = self.call.shared().node.catalog_version();
        let mut configurations = Vec::new();
        for (key, queue) in fetched_queues(self.session, &self.outcomes) {
            if !queue.is_configured_at(version) {
                configurations.push(async move { (key, queue.configure(directory, version).await) });
            }
        }
        for (key, configured) in join_all(configurations).await {
            if let Err(error) = configured {
                self.outcomes.entry(key).or_default().fetch_failure = Some(for_fetch(error.into()));
            }
        }
    }

    /// Waits for up to `limit` until a partition offers jobs or fails. Returns its offer, and those of the other partitions
    /// that have jobs at that moment.
    async fn wait_for_offers(&mut self, max_records: u32, limit: Duration) -> Vec<(PartitionKey, Offer)> {
        let last_served = self.session.last_served;
        let mut queues = fetched_queues(self.session, &self.outcomes);
        let served = queues.partition_point(|(key, _)| *key <= last_served);
        queues.rotate_left(served);
        let mut waits = FuturesUnordered::new();
        for (key, queue) in queues {
            waits.push(async move { (key, queue.wait_for_jobs(max_records.min(MAX_JOBS)).await) });
        }

        // `unconstrained` keeps the runtime from interrupting the look at partitions that have jobs already.
        let mut next = tokio::task::unconstrained(waits.next()).now_or_never().flatten();
        if next.is_none() && !limit.is_zero() {
            let clock = self.call.clock();
            if waits.is_empty() {
                clock.sleep(limit).await;
            } else {
                next = clock.timeout(limit, waits.next()).await.ok().flatten();
            }
        }
        let mut offers = Vec::new();
        let mut offered = 0;
        while let Some((key, offer)) = next {
            match offer {
                Ok(offer) => {
                    offered += u64::from(offer.jobs);
                    offers.push((key, offer));
                }
                Err(error) => self.outcomes.entry(key).or_default().fetch_failure = Some(for_fetch(error.into())),
            }
            if offers.len() == MAX_DELIVERING_PARTITIONS || offered >= max_records.into() {
                break;
            }
            next = tokio::task::unconstrained(waits.next()).now_or_never().flatten();
        }
        drop(waits);
        if let Some((key, _)) = offers.last() {
            self.session.last_served = *key;
        }
        offers
    }

    /// Takes `steps` together with the pending acknowledgements. Returns the size of the acquired records, and the
    /// `max_bytes` of memory that were reserved for them.
    async fn take_steps(
        &mut self,
        mut steps: BTreeMap<PartitionKey, ShareStep>,
        max_bytes: u64,
    ) -> (u64, Option<Buffer>) {
        for (key, acknowledgements) in std::mem::take(&mut self.pending) {
            steps.entry(key).or_default().acknowledgements = acknowledgements;
        }
        let buffers = &self.call.shared().read_buffers;
        let reserved = OnceCell::new();
        let mut running = Vec::new();
        for (key, partition) in &mut self.session.partitions {
            if let Some(step) = steps.remove(key) {
                let queue = partition.queue.as_mut().expect("a partition that could not be opened has no step");
                let memory = reserved.get_or_init(|| buffers.reserve(max_bytes)).map(|_| ());
                running.push(take_step(queue, step, memory).map(|taken| (*key, taken)));
            }
        }
        assert!(steps.is_empty(), "{} partitions have a step, and are not in the session", steps.len());

        let mut bytes = 0;
        for (key, taken) in join_all(running).await {
            if taken.acquired.is_empty() && taken.fetch_failure.is_none() && taken.acknowledgement_failure.is_none() {
                continue;
            }
            bytes += taken.batches.iter().map(|batch| batch.len() as u64).sum::<u64>();
            let outcome = self.outcomes.entry(key).or_default();
            *outcome = Outcome {
                fetch_failure: taken.fetch_failure.or(outcome.fetch_failure.take()),
                acknowledgement_failure: taken.acknowledgement_failure.or(outcome.acknowledgement_failure.take()),
                ..taken
            };
        }
        (bytes, reserved.into_inner())
    }
}

/// Returns the open queues that the member fetches from and that have not failed in this request, sorted by partition.
fn fetched_queues<'s>(
    session: &'s mut Session,
    outcomes: &BTreeMap<PartitionKey, Outcome>,
) -> Vec<(PartitionKey, &'s mut ShareQueue)> {
    let mut queues = Vec::new();
    for (key, partition) in &mut session.partitions {
        let has_failed = outcomes.get(key).is_some_and(|outcome| outcome.fetch_failure.is_some());
        if let Some(queue) = &mut partition.queue
            && partition.is_fetched
            && !has_failed
        {
            queues.push((*key, queue));
        }
    }
    queues
}

/// Divides the `limits` among `offers`: the records in their order, and the bytes in proportion to the records.
fn plan(offers: &[(PartitionKey, Offer)], limits: Limits) -> BTreeMap<PartitionKey, ShareStep> {
    let mut steps = BTreeMap::new();
    let mut planned = 0;
    for (key, offer) in offers {
        let max_jobs = offer.jobs.min(limits.max_records - planned);
        if max_jobs > 0 {
            planned += max_jobs;
            steps.insert(*key, ShareStep { max_jobs, ..ShareStep::default() });
        }
    }
    for step in steps.values_mut() {
        step.max_bytes = limits.max_bytes * u64::from(step.max_jobs) / u64::from(planned);
    }
    steps
}

async fn take_step(queue: &mut ShareQueue, step: ShareStep, memory: impl Future<Output = ()>) -> Outcome {
    let fetches = step.max_jobs > 0;
    let acknowledges = !step.acknowledgements.is_empty();
    let may_be_finished = acknowledgements::may_be_finished(&step.acknowledgements);
    match queue.step(step, memory).await {
        Ok(Delivered { outcomes, jobs, .. }) => {
            let leader_epoch = queue.leader_epoch().map_or(0, |epoch| epoch.get().unsigned_abs());
            Outcome {
                fetch_failure: None,
                acknowledgement_failure: acknowledgements::result_of(&outcomes, may_be_finished).err(),
                batches: batches::encode(&jobs, leader_epoch),
                acquired: batches::acquired(&jobs),
            }
        }
        Err(error) => Outcome {
            fetch_failure: fetches.then(|| for_fetch(error.clone().into())),
            acknowledgement_failure: acknowledges.then(|| acknowledgements::failure_of(error)),
            ..Outcome::default()
        },
    }
}

/// Chooses among the few codes that clients expect for a partition of a fetch. Any other one would end Java's consumer.
fn for_fetch(failure: Failure) -> Failure {
    let code = match failure.code {
        ErrorCode::CORRUPT_MESSAGE
        | ErrorCode::KAFKA_STORAGE_ERROR
        | ErrorCode::NOT_LEADER_OR_FOLLOWER
        | ErrorCode::TOPIC_AUTHORIZATION_FAILED
        | ErrorCode::UNKNOWN_TOPIC_ID
        | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => failure.code,
        ErrorCode::NOT_ENOUGH_REPLICAS | ErrorCode::REQUEST_TIMED_OUT => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        // The id 0 stands for no topic.
        ErrorCode::INVALID_TOPIC_EXCEPTION => ErrorCode::UNKNOWN_TOPIC_ID,
        _ => ErrorCode::UNKNOWN_SERVER_ERROR,
    };
    Failure { code, ..failure }
}

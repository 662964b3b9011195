//! Kafka's clients: producers, fetchers and members of groups, on connections of their own.
//!
//! Their calls are not in the run's history: [`KafkaHistory`] judges them. `--log quipu_simulation=debug` prints them.
//! A partition is named by its position in [`PARTITIONS`]. A step returns `None` if it needs a new connection.

mod calm;
mod connection;
mod fetch;
mod member;
pub(super) mod operator;
mod produce;
pub(super) mod transactions;

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_kafka::{ErrorCode, Uuid};
use quipu_protocol::environment::BoxFuture;

use super::{Context, until_finish};
use crate::checkers::kafka::{GroupHistory, KafkaHistory, PartitionHistory, about};
use crate::environment::clock::now;
use crate::scenario::KafkaRole;
use crate::scenario::names::PARTITIONS;
use crate::violation::Violation;

pub(crate) use calm::{TASK_LIMIT, Task, execute};

/// Longest pause before a new connection, in milliseconds.
const RETRY_MS: u64 = 200;
/// Errors that faults may cause, and after which Kafka's clients try again.
const RETRIABLE: [ErrorCode; 8] = [
    ErrorCode::LEADER_NOT_AVAILABLE,
    ErrorCode::NOT_LEADER_OR_FOLLOWER,
    ErrorCode::REQUEST_TIMED_OUT,
    ErrorCode::NOT_ENOUGH_REPLICAS,
    ErrorCode::KAFKA_STORAGE_ERROR,
    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode::COORDINATOR_NOT_AVAILABLE,
    ErrorCode::NOT_COORDINATOR,
];

/// State that Kafka's clients share.
#[derive(Default)]
pub(crate) struct KafkaClients {
    pub(crate) history: KafkaHistory,
    topic_ids: BTreeMap<String, Uuid>,
    /// The judge's producer, between its tasks.
    idle_producer: Option<produce::Idempotent>,
}

/// Works in `role` until the clients have to finish.
pub(super) async fn run(context: Context, role: KafkaRole, pause_ms: u64) {
    let client = &Client { context: &context, pause_ms };
    let work = match role {
        // It has to deliver its last batches.
        KafkaRole::IdempotentProducer => return produce::run_idempotent(client).await,
        KafkaRole::Producer => client.repeat(|| produce::send_once(client)),
        KafkaRole::Fetcher => client.repeat(|| fetch::follow(client)),
        KafkaRole::OffsetLister => client.repeat(|| fetch::poll_ends(client)),
        KafkaRole::Member => Box::pin(member::run(client)),
        KafkaRole::EvictedMember => client.repeat(|| member::commit_during_eviction(client)),
    };
    until_finish(&context, work).await;
}

/// One job.
struct Client<'a> {
    context: &'a Context,
    /// Longest pause between two steps.
    pause_ms: u64,
}

impl Client<'_> {
    /// Runs `step` until it returns a value.
    async fn retry<T, F: Future<Output = Option<T>>>(&self, step: impl Fn() -> F) -> T {
        loop {
            if let Some(value) = step().await {
                return value;
            }
            self.sleep_up_to(RETRY_MS).await;
        }
    }

    /// Runs `step` for ever.
    fn repeat<'a, F: Future<Output = Option<()>> + Send>(
        &'a self,
        step: impl Fn() -> F + Send + 'a,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            loop {
                step().await;
                self.sleep_up_to(RETRY_MS).await;
            }
        })
    }

    /// Ignores breaks, so that readers meet sleeping logs.
    async fn sleep_up_to(&self, longest_ms: u64) {
        self.context.environment.clock.sleep(Duration::from_millis(self.context.below(longest_ms))).await;
    }

    fn once_in(&self, times: u64) -> bool {
        self.context.below(times) == 0
    }

    /// Random position in a list of this length.
    fn position(&self, length: usize) -> usize {
        usize::try_from(self.context.below(length as u64)).expect("below a length")
    }

    /// Returns a number that is unique in the run.
    fn unique(&self) -> u64 {
        self.context.shared.counters.producer()
    }

    /// Name and id of the topic of a partition, and its number.
    fn address_of(&self, partition: usize) -> (String, Uuid, i32) {
        let (topic, number) = PARTITIONS[partition];
        (topic.to_owned(), self.context.shared.kafka.lock().topic_ids[topic], number)
    }

    fn partition<T>(&self, partition: usize, change: impl FnOnce(&mut PartitionHistory) -> T) -> T {
        change(&mut self.context.shared.kafka.lock().history.partitions[partition])
    }

    fn group<T>(&self, id: &str, change: impl FnOnce(&mut GroupHistory) -> T) -> T {
        change(self.context.shared.kafka.lock().history.groups.entry(id.to_owned()).or_default())
    }

    fn mark(&self, mark: &str) {
        self.context.shared.recorder.mark(now(), mark);
    }

    /// Records a broken promise about `subject`, if there is one.
    fn check(&self, subject: &str, outcome: Result<(), Violation>) {
        if let Err(violation) = outcome {
            self.context.shared.recorder.violated(now(), about(subject, violation), None);
        }
    }

    /// Returns `None` for an error, and checks that it would not stop a real client.
    fn succeeded(&self, request: &str, code: ErrorCode) -> Option<()> {
        if code != ErrorCode::NONE && !RETRIABLE.contains(&code) {
            self.check(request, Err(Violation::new("kafka-errors-are-retriable", format!("{code:?}"))));
        }
        (code == ErrorCode::NONE).then_some(())
    }
}

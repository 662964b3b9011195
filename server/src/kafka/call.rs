//! One request after its login, and the way from the topics that it names to their partitions.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, ready};
use quipu_kafka::{ErrorCode, RequestHeader, Uuid};
use quipu_protocol::access::Action;
use quipu_protocol::environment::{BoxFuture, Clock};
use quipu_protocol::{ClusterId, LogId, v1};
use quipu_state::{Isolation, Topic};

use super::failure::{Close, Failure};
use crate::config::Settings;
use crate::services::{Directory, GroupHandle, Partition, Sender, Services, TransactionHandle};

/// Number of partitions of one request that are handled at a time.
const CONCURRENT_PARTITIONS: usize = 4_096;

/// Number of topics or groups in a request whose answers are much larger than their names.
const MAX_RESOURCES: usize = 10_000;

/// Longest wait for the newest catalog. After it, known topics are described as they were.
const REFRESH_WAIT: Duration = Duration::from_millis(100);

/// A request's sender, and its access to the node.
pub(super) struct Call {
    pub(super) services: Services,
    pub(super) sender: Sender,
    pub(super) directory: Directory,
    pub(super) header: RequestHeader,
    pub(super) from: SocketAddr,
    /// Higher for each later connection to this process, from 1.
    pub(super) connection: u64,
}

/// A topic in a request: its id, or its name if that is 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TopicKey {
    pub(super) name: String,
    pub(super) id: u128,
}

impl From<String> for TopicKey {
    fn from(name: String) -> Self {
        Self { name, id: 0 }
    }
}

/// A value for each partition of a request, with the partition's number.
pub(super) type ByPartition<T> = Vec<(TopicKey, Vec<(i32, T)>)>;

impl Call {
    pub(super) async fn new(
        services: Services,
        sender: Sender,
        header: RequestHeader,
        from: SocketAddr,
        connection: u64,
    ) -> Result<Self, v1::Error> {
        Ok(Self { directory: services.directory(sender.clone()).await?, services, sender, header, from, connection })
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.services.0.settings
    }

    pub(super) fn clock(&self) -> &dyn Clock {
        &*self.services.0.environment.clock
    }

    /// Updates the node's copy of the catalog, unless its leader is slow or unknown.
    pub(super) async fn refresh_briefly(&self) {
        if self.services.0.node.follows_catalog() {
            let _ = self.clock().timeout(REFRESH_WAIT, self.directory.refresh()).await;
        }
    }

    pub(super) fn cluster(&self) -> ClusterId {
        self.services.0.node.cluster().unwrap_or_default()
    }

    /// The id of a topic for Kafka: that of the cluster, and then that of its first log.
    pub(super) fn topic_id(&self, log: LogId) -> Uuid {
        Uuid(u128::from(self.cluster().get()) << 64 | u128::from(log.get()))
    }

    /// The reverse of [`topic_id`](Self::topic_id). That of another cluster becomes the id of no log.
    pub(super) fn first_log(&self, topic: Uuid) -> LogId {
        LogId::new(u64::try_from(topic.0 ^ self.topic_id(LogId::new(0)).0).unwrap_or(u64::MAX))
    }

    /// Finds a topic that the sender may see.
    pub(super) async fn topic(&self, key: &TopicKey) -> Result<Arc<Topic>, Failure> {
        self.topic_for(Action::Monitor, key).await
    }

    /// Like [`topic`](Self::topic). A denial by name asks for the permission `action`.
    async fn topic_for(&self, action: Action, key: &TopicKey) -> Result<Arc<Topic>, Failure> {
        if key.id == 0 {
            return Ok(self.directory.topic(action, &key.name).await?);
        }

        self.directory.topic_with_id(self.first_log(Uuid(key.id))).await.map_err(|error| match Failure::from(error) {
            Failure { code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message } => {
                Failure { code: ErrorCode::UNKNOWN_TOPIC_ID, message }
            }
            other => other,
        })
    }

    pub(super) async fn partition(
        &self,
        actions: &'static [Action],
        topic: &Topic,
        number: i32,
    ) -> Result<Partition, Failure> {
        Ok(self.directory.partition(actions, topic, number.cast_unsigned()).await?)
    }

    /// Opens each partition for one of `actions`, and calls `handle` with it. The calls run concurrently.
    pub(super) async fn for_partitions<'a, T, R>(
        &self,
        actions: &'static [Action],
        request: ByPartition<T>,
        handle: impl Fn(Partition, T) -> BoxFuture<'a, Result<R, Failure>>,
    ) -> ByPartition<Result<R, Failure>> {
        let mut numbers = Vec::new();
        let mut running = Vec::new();
        let mut outcomes = Vec::new();
        for (key, partitions) in request {
            let mut topic = self.topic_for(actions[0], &key).await;
            numbers.push((key, partitions.iter().map(|(number, _)| *number).collect::<Vec<_>>()));
            for (number, value) in partitions {
                let opened = match &topic {
                    Ok(topic) => self.partition(actions, topic, number).await,
                    Err(failure) => Err(failure.clone()),
                };
                // Each denial waits for the newest rules, and is audited.
                if let Err(denied @ Failure { code: ErrorCode::TOPIC_AUTHORIZATION_FAILED, .. }) = &opened {
                    topic = Err(denied.clone());
                }
                let handled = opened.map(|partition| handle(partition, value));
                running.push(async { handled?.await });
                if running.len() == CONCURRENT_PARTITIONS {
                    outcomes.extend(join_all(std::mem::take(&mut running)).await);
                }
            }
        }
        let mut outcomes = outcomes.into_iter().chain(join_all(running).await);
        numbers.into_iter().map(|(key, numbers)| (key, numbers.into_iter().zip(&mut outcomes).collect())).collect()
    }

    /// Opens a transactional id that the sender may see.
    pub(super) async fn transaction(&self, id: &str) -> Result<TransactionHandle, Failure> {
        TransactionHandle::open(&self.directory, id).await.map_err(Failure::of_transaction)
    }

    /// The log of each of these partitions, by topic and numbers.
    pub(super) async fn logs_of(
        &self,
        actions: &'static [Action],
        asked: Vec<(TopicKey, Vec<i32>)>,
    ) -> ByPartition<Result<LogId, Failure>> {
        let asked = asked
            .into_iter()
            .map(|(key, numbers)| (key, numbers.into_iter().map(|number| (number, ())).collect()))
            .collect();
        self.for_partitions(actions, asked, |partition, ()| Box::pin(ready(Ok(partition.id())))).await
    }

    /// Opens a consumer group that the sender may see.
    pub(super) async fn group(&self, id: &str) -> Result<GroupHandle, Failure> {
        GroupHandle::open(&self.directory, id).await.map_err(Failure::of_group)
    }
}

/// Builds the topics of a response.
pub(super) fn respond<T, P, R>(
    outcomes: ByPartition<T>,
    partition: impl Fn(i32, T) -> P,
    topic: impl Fn(TopicKey, Vec<P>) -> R,
) -> Vec<R> {
    let partitions =
        |outcomes: Vec<(i32, T)>| outcomes.into_iter().map(|(number, outcome)| partition(number, outcome)).collect();
    outcomes.into_iter().map(|(key, outcomes)| topic(key, partitions(outcomes))).collect()
}

/// Checks the number of topics or groups in a request.
pub(super) fn check_count(resources: usize) -> Result<(), Close> {
    if resources > MAX_RESOURCES {
        Err(Close(format!("a request names {resources} resources: the limit is {MAX_RESOURCES}")))
    } else {
        Ok(())
    }
}

/// Converts a number for the wire, which has signed ones only.
pub(super) fn int(number: impl TryInto<i32>) -> i32 {
    number.try_into().unwrap_or(i32::MAX)
}

pub(super) fn successes<T: Clone>(outcomes: &ByPartition<Result<T, Failure>>) -> Vec<T> {
    outcomes.iter().flat_map(|(_, partitions)| partitions).flat_map(|(_, outcome)| outcome).cloned().collect()
}

pub(super) const fn isolation(level: i8) -> Isolation {
    if level == 0 { Isolation::Uncommitted } else { Isolation::Committed }
}

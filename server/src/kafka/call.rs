//! The context of one request from a logged-in client.
//!
//! A [`Call`] resolves the names in a request to topics, partitions, consumer groups and transactional ids, and checks
//! the sender's permissions for each of them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, ready};
use quipu_kafka::{ErrorCode, RequestHeader, Uuid};
use quipu_node::Locations;
use quipu_protocol::access::Action;
use quipu_protocol::environment::{BoxFuture, Clock};
use quipu_protocol::{ClusterId, LogId, v1};
use quipu_state::{Isolation, Topic};

use super::failure::{Close, Failure};
use crate::config::Settings;
use crate::security::{KafkaListener, Need};
use crate::services::{ConsumerGroupHandle, Directory, Partition, Sender, Services, Shared, TransactionHandle};

/// Number of partitions of one request that are handled at a time.
const CONCURRENT_PARTITIONS: usize = 4_096;

/// Maximum number of topics or groups in one request. The limit applies where a short name causes a much larger answer.
const MAX_RESOURCES: usize = 10_000;

/// Longest wait for an update of this node's copy of the catalog. After that time, the request uses the older copy.
const REFRESH_WAIT: Duration = Duration::from_millis(100);

/// The context that every handler gets: the request's header, its sender, and the services that it may call.
pub(super) struct Call {
    pub(super) services: Services,
    pub(super) sender: Sender,
    /// Looks up topics with the sender's permissions.
    pub(super) directory: Directory,
    pub(super) header: RequestHeader,
    pub(super) from: SocketAddr,
    /// The listener on which the client came. It has this node's advertised address for that client.
    pub(super) listener: Arc<KafkaListener>,
    /// Number of the connection. The process counts its connections from 1, so a later one has a higher number.
    pub(super) connection: u64,
}

/// A topic as a request names it: by `id`, or by `name` if `id` is 0.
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
        listener: Arc<KafkaListener>,
        connection: u64,
    ) -> Result<Self, v1::Error> {
        let directory = services.directory(sender.clone()).await?;
        Ok(Self { services, sender, directory, header, from, listener, connection })
    }

    /// The parts of the node that all requests share.
    pub(super) fn shared(&self) -> &Shared {
        &self.services.0
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.shared().settings
    }

    pub(super) fn clock(&self) -> &dyn Clock {
        &*self.shared().environment.clock
    }

    /// Updates the node's copy of the catalog, unless its leader is slow or unknown.
    pub(super) async fn refresh_briefly(&self) {
        if self.shared().node.follows_catalog() {
            let _ = self.clock().timeout(REFRESH_WAIT, self.directory.refresh()).await;
        }
    }

    /// Returns the leaders of logs or coordinators, and the available nodes with their addresses on the client's
    /// listener. Every address in a response comes from here.
    pub(super) async fn locate(&self, groups: &BTreeSet<LogId>) -> Locations {
        self.directory.locate(groups, self.listener.name()).await
    }

    /// Returns this node's listeners in the form of Kafka's setting `advertised.listeners`. Tools expect the protocol
    /// in the place of a missing name.
    pub(super) fn advertised_listeners(&self) -> String {
        let mut entries = Vec::new();
        for listener in &self.shared().kafka_listeners {
            let name =
                if listener.config.has_name() { listener.name().to_owned() } else { listener.protocol().to_string() };
            entries.push(format!("{name}://{}", listener.advertised));
        }
        entries.join(",")
    }

    /// Returns the id of the cluster. A node accepts Kafka's connections only once it is ready, and so knows the id.
    pub(super) fn cluster(&self) -> ClusterId {
        self.shared().node.cluster().unwrap_or_default()
    }

    /// Returns Kafka's id of the topic whose first partition is `log`. Its upper half is the id of the cluster, and its
    /// lower half is the id of the log.
    pub(super) fn topic_id(&self, log: LogId) -> Uuid {
        Uuid(u128::from(self.cluster().get()) << 64 | u128::from(log.get()))
    }

    /// Reverses [`topic_id`](Self::topic_id). For a topic of another cluster, it returns an id that no log has.
    pub(super) fn first_log(&self, topic: Uuid) -> LogId {
        let Uuid(id) = topic;
        let Uuid(cluster_bits) = self.topic_id(LogId::new(0));
        // The upper half becomes 0 only if it is the id of this cluster.
        let log = u64::try_from(id ^ cluster_bits).unwrap_or(u64::MAX);
        LogId::new(log)
    }

    /// Finds a topic that the sender may see.
    pub(super) async fn topic(&self, key: &TopicKey) -> Result<Arc<Topic>, Failure> {
        self.topic_for(Action::Describe, key).await
    }

    /// Finds a topic on which the sender may perform `action`.
    pub(super) async fn topic_for(&self, action: Action, key: &TopicKey) -> Result<Arc<Topic>, Failure> {
        if key.id == 0 {
            return Ok(self.directory.topic(action, &key.name).await?);
        }

        let found = self.directory.topic_with_id(action, self.first_log(Uuid(key.id))).await;
        found.map_err(|error| {
            Failure::from(error).replacing(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, ErrorCode::UNKNOWN_TOPIC_ID)
        })
    }

    /// Opens the partition `number` of `topic`, if the sender has the permission for one of `actions`.
    pub(super) async fn partition(
        &self,
        actions: &'static [Action],
        topic: &Topic,
        number: i32,
    ) -> Result<Partition, Failure> {
        Ok(self.directory.partition(actions, topic, number.cast_unsigned()).await?)
    }

    /// Opens each partition for one of `actions`, and calls `handle` with it. Returns the outcomes in the order of
    /// `request`.
    ///
    /// 1. The partitions are opened one after the other. One that cannot be opened has that failure as its outcome.
    /// 2. Their handlers run concurrently, in rounds of [`CONCURRENT_PARTITIONS`].
    /// 3. The outcomes are grouped by topic again.
    pub(super) async fn for_partitions<'a, T, R>(
        &self,
        actions: &'static [Action],
        request: ByPartition<T>,
        handle: impl Fn(Partition, T) -> BoxFuture<'a, Result<R, Failure>>,
    ) -> ByPartition<Result<R, Failure>> {
        let mut requested = Vec::new();
        let mut round = Vec::new();
        let mut outcomes = Vec::new();
        for (key, partitions) in request {
            let mut topic = self.topic_for(actions[0], &key).await;
            let numbers: Vec<i32> = partitions.iter().map(|(number, _)| *number).collect();
            requested.push((key, numbers));
            for (number, value) in partitions {
                let opened = match &topic {
                    Ok(topic) => self.partition(actions, topic, number).await,
                    Err(failure) => Err(failure.clone()),
                };
                // A denial is expensive: it waits for the newest access rules, and is audited. So the remaining
                // partitions of the topic reuse the first denial.
                if let Err(denied @ Failure { code: ErrorCode::TOPIC_AUTHORIZATION_FAILED, .. }) = &opened {
                    topic = Err(denied.clone());
                }
                let handler = opened.map(|partition| handle(partition, value));
                round.push(async { handler?.await });
                if round.len() == CONCURRENT_PARTITIONS {
                    let full_round = std::mem::take(&mut round);
                    outcomes.extend(join_all(full_round).await);
                }
            }
        }
        outcomes.extend(join_all(round).await);
        group_by_topic(requested, outcomes)
    }

    /// Works like [`for_partitions`](Self::for_partitions), for a sender that has `need` on the cluster instead of a
    /// permission on each topic. Without it, each partition has the denial as its outcome.
    pub(super) async fn operate_partitions<'a, T, R>(
        &self,
        need: Need,
        request: ByPartition<T>,
        handle: impl Fn(Partition, T) -> BoxFuture<'a, Result<R, Failure>>,
    ) -> ByPartition<Result<R, Failure>> {
        match self.require_on_cluster(need).await {
            Ok(()) => self.for_partitions(&[Action::ClusterAction], request, handle).await,
            Err(denial) => {
                respond(request, |number, _| (number, Err(denial.clone())), |key, partitions| (key, partitions))
            }
        }
    }

    /// Opens a transactional id that the sender may use.
    pub(super) async fn transaction(&self, id: &str) -> Result<TransactionHandle, Failure> {
        TransactionHandle::open(&self.directory, Need::Transaction, id).await.map_err(Failure::of_transaction)
    }

    /// Opens a transactional id that the sender may see.
    pub(super) async fn visible_transaction(&self, id: &str) -> Result<TransactionHandle, Failure> {
        TransactionHandle::open(&self.directory, Need::SeeTransaction, id).await.map_err(Failure::of_transaction)
    }

    /// Looks up the log of each partition. `requested` lists each topic with the numbers of its partitions.
    pub(super) async fn logs_of(
        &self,
        actions: &'static [Action],
        requested: Vec<(TopicKey, Vec<i32>)>,
    ) -> ByPartition<Result<LogId, Failure>> {
        let mut request = Vec::new();
        for (key, numbers) in requested {
            let partitions = numbers.into_iter().map(|number| (number, ())).collect();
            request.push((key, partitions));
        }
        self.for_partitions(actions, request, |partition, ()| Box::pin(ready(Ok(partition.id())))).await
    }

    /// Opens a consumer group in which the sender may take part.
    pub(super) async fn group(&self, id: &str) -> Result<ConsumerGroupHandle, Failure> {
        self.group_for(Action::Read, id).await
    }

    /// Opens a consumer group on which the sender may perform `action`.
    pub(super) async fn group_for(&self, action: Action, id: &str) -> Result<ConsumerGroupHandle, Failure> {
        ConsumerGroupHandle::open(&self.directory, action, id).await.map_err(Failure::of_group)
    }

    /// Checks a permission that concerns the whole cluster.
    pub(super) async fn require_on_cluster(&self, need: Need) -> Result<(), Failure> {
        self.directory.require(need).await.map_err(Failure::of_operation)
    }
}

/// Pairs each partition in `requested` with its outcome. Both have the same order.
fn group_by_topic<T>(requested: Vec<(TopicKey, Vec<i32>)>, outcomes: Vec<T>) -> ByPartition<T> {
    let partitions: usize = requested.iter().map(|(_, numbers)| numbers.len()).sum();
    assert_eq!(outcomes.len(), partitions, "the number of outcomes differs from the number of partitions");

    let mut outcomes = outcomes.into_iter();
    let mut topics = Vec::new();
    for (key, numbers) in requested {
        let partitions = numbers.into_iter().zip(&mut outcomes).collect();
        topics.push((key, partitions));
    }
    topics
}

/// Builds the topics of a response. `partition` and `topic` construct the messages of the request's API.
pub(super) fn respond<T, P, R>(
    outcomes: ByPartition<T>,
    partition: impl Fn(i32, T) -> P,
    topic: impl Fn(TopicKey, Vec<P>) -> R,
) -> Vec<R> {
    let mut topics = Vec::new();
    for (key, outcomes) in outcomes {
        let partitions = outcomes.into_iter().map(|(number, outcome)| partition(number, outcome)).collect();
        topics.push(topic(key, partitions));
    }
    topics
}

/// Closes the connection if a request names more than [`MAX_RESOURCES`] topics or groups.
pub(super) fn check_count(resources: usize) -> Result<(), Close> {
    if resources > MAX_RESOURCES {
        Err(Close(format!("a request names {resources} resources: the limit is {MAX_RESOURCES}")))
    } else {
        Ok(())
    }
}

/// Converts a number to the `i32` of Kafka's protocol. A number that does not fit becomes `i32::MAX`.
pub(super) fn int(number: impl TryInto<i32>) -> i32 {
    number.try_into().unwrap_or(i32::MAX)
}

/// Returns the values of the partitions that have not failed.
pub(super) fn successes<T: Clone>(outcomes: &ByPartition<Result<T, Failure>>) -> Vec<T> {
    let partitions = outcomes.iter().flat_map(|(_, partitions)| partitions);
    partitions.filter_map(|(_, outcome)| outcome.as_ref().ok()).cloned().collect()
}

/// Converts the field `isolation_level` of a request.
pub(super) const fn isolation(level: i8) -> Isolation {
    if level == 0 { Isolation::Uncommitted } else { Isolation::Committed }
}

//! Topics: numbered logs with one configuration. Producers and readers use the log of a partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_protocol::kafka_settings::TopicSettings;
use quipu_protocol::v1::topics_client::TopicsClient;
use quipu_protocol::{BadSetting, LogId, LogName, NodeId, Offset, OffsetRange, TopicName, v1};

use crate::cluster::{CallError, Channel, MAX_MESSAGE_BYTES, NodeResponse, Target};
use crate::options::setters;
use crate::requests::decode;
use crate::wire::{self, MalformedResponse, TryFromMessage};
use crate::{
    Client, ConfigError, LogAlteration, LogConfig, LogRef, ProducerConfig, RequestError, TopicError, TopicProducer,
};

/// Configuration of a new topic.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicConfig {
    /// Number of partitions, from 1 to 10,000.
    pub partitions: u32,
    /// Configuration of each partition.
    pub config: LogConfig,
    /// Settings by Kafka's names. See [`TopicSummary::properties`].
    pub properties: BTreeMap<String, String>,
}

setters!(TopicConfig {
    config: LogConfig,
    properties: BTreeMap<String, String>,
});

/// Change of a topic. The default changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicAlteration {
    /// New number of partitions, at least the present one.
    pub partitions: Option<u32>,
    /// Change of each partition.
    pub change: LogAlteration,
    /// Properties to set. The value `default` resets one. `None` removes one, and leaves the configuration as it is.
    pub properties: BTreeMap<String, Option<String>>,
}

setters!(TopicAlteration {
    partitions: impl Into<Option<u32>>,
    change: LogAlteration,
    properties: BTreeMap<String, Option<String>>,
});

/// A topic's name, id and configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicSummary {
    /// Its name.
    pub name: TopicName,
    /// Id of the log of partition 0, never reused.
    pub id: LogId,
    /// Number of partitions, at least 1.
    pub partitions: u32,
    /// Configuration of each partition.
    pub config: LogConfig,
    /// Settings by Kafka's names, as they were set. One with a counterpart in `config`, such as `retention.ms`, determines
    /// that counterpart. With the value `default`, it follows the [cluster's default](Client::topic_defaults). Others,
    /// such as `segment.bytes`, are only stored.
    pub properties: BTreeMap<String, String>,
    /// True if the only partition is the log `name`. It cannot grow, and has no properties.
    pub is_plain_log: bool,
}

/// Result of creating or changing a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangedTopic {
    /// The topic after the call.
    pub topic: TopicSummary,
    /// False if it was as requested already.
    pub changed: bool,
}

/// Description of a topic and its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicDescription {
    /// The topic.
    pub topic: TopicSummary,
    /// Its partitions, in the order of their numbers.
    pub partitions: Vec<PartitionDescription>,
}

/// Description of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionDescription {
    /// Name of its log.
    pub log: LogName,
    /// Id of its log.
    pub log_id: LogId,
    /// Node that leads, or is to lead after a wake-up; `None` if no replica is available.
    pub leader: Option<NodeId>,
    /// Nodes with a replica.
    pub replicas: Vec<NodeId>,
    /// Nodes with an available replica.
    pub available: Vec<NodeId>,
    /// Offsets that can be read; `None` if no replica is available.
    pub range: Option<OffsetRange>,
}

impl TopicConfig {
    /// Creates a configuration with the default settings.
    pub fn new(partitions: u32) -> Self {
        Self { partitions, config: LogConfig::default(), properties: BTreeMap::new() }
    }

    /// Returns the settings that a cluster would store: the configuration has the effects of the properties. `defaults`
    /// has the values of the cluster's [defaults](Client::topic_defaults) that are set.
    ///
    /// # Errors
    /// Fails if a property is invalid, or contradicts the configuration.
    pub fn resolved(&self, defaults: &BTreeMap<String, String>) -> Result<Self, BadSetting> {
        let property = |(name, value)| v1::TopicProperty { name, value: Some(value) };
        let properties: Vec<_> = self.properties.clone().into_iter().map(property).collect();
        let TopicSettings { config, properties } =
            TopicSettings::created(self.config.on_wire(), &properties, defaults)?;
        Ok(Self { partitions: self.partitions, config: wire::FromMessage::of(config), properties })
    }

    /// Returns the configuration without the values that follow from the properties.
    pub fn config_beside_properties(&self) -> LogConfig {
        let settings = TopicSettings { config: self.config.on_wire(), properties: self.properties.clone() };
        wire::FromMessage::of(settings.config_beside_properties())
    }
}

impl PartitionDescription {
    /// Its log, and no later one of the same name.
    pub fn log_ref(&self) -> LogRef<'_> {
        LogRef::new(&self.log, self.log_id)
    }
}

impl Client {
    /// Creates a topic with all its partitions. Succeeds if an equal topic exists.
    pub async fn create_topic(&self, topic: &TopicName, config: TopicConfig) -> Result<ChangedTopic, TopicError> {
        let property = |(name, value)| v1::TopicProperty { name, value: Some(value) };
        let request = v1::CreateTopicRequest {
            name: topic.to_string(),
            partitions: config.partitions,
            config: Some(config.config.on_wire()),
            properties: config.properties.into_iter().map(property).collect(),
            ..Default::default()
        };
        let call = |channel| async { service(channel).create_topic(request.clone()).await };
        outcome(topic, self.cluster().call(Target::Any, call).await)
    }

    /// Changes all partitions of a topic, or adds partitions. May be repeated.
    pub async fn alter_topic(&self, topic: &TopicName, change: TopicAlteration) -> Result<ChangedTopic, TopicError> {
        self.send_alteration(topic, change, false).await
    }

    /// Returns the topic as [`alter_topic`](Self::alter_topic) would leave it, and changes nothing.
    pub async fn preview_topic(&self, topic: &TopicName, change: TopicAlteration) -> Result<ChangedTopic, TopicError> {
        self.send_alteration(topic, change, true).await
    }

    async fn send_alteration(
        &self,
        topic: &TopicName,
        change: TopicAlteration,
        dry_run: bool,
    ) -> Result<ChangedTopic, TopicError> {
        let request = v1::AlterTopicRequest {
            name: topic.to_string(),
            // On the wire, 0 keeps the number of partitions.
            partitions: change.partitions.unwrap_or_default(),
            change: Some(change.change.on_wire()),
            properties: change.properties.into_iter().map(|(name, value)| v1::TopicProperty { name, value }).collect(),
            dry_run,
            ..Default::default()
        };
        let call = |channel| async { service(channel).alter_topic(request.clone()).await };
        outcome(topic, self.cluster().call(Target::Any, call).await)
    }

    /// Deletes a topic and all its records. Succeeds if it was deleted already. The [id](TopicSummary::id)
    /// keeps a retry from deleting a later topic of the same name.
    pub async fn delete_topic(&self, topic: &TopicName, id: LogId) -> Result<(), TopicError> {
        let request = || v1::DeleteTopicRequest { name: topic.to_string(), id: id.get() };
        let call = |channel| async { service(channel).delete_topic(request()).await };
        match self.cluster().call(Target::Any, call).await {
            Err(CallError::Refused { refusal, .. })
                if matches!(refusal.error.kind, Some(v1::error::Kind::UnknownLog(_))) =>
            {
                Ok(())
            }
            answer => answer.map(drop).map_err(|error| TopicError::of(&topic.as_log(), error)),
        }
    }

    /// Creates a producer for all partitions of a topic, as [`describe_topic`](Self::describe_topic) returns it.
    ///
    /// ```no_run
    /// # use quipu_sdk::{Client, ProducerConfig, Record, TopicConfig, TopicName};
    /// # async fn example(client: &Client, orders: &TopicName) -> Result<(), quipu_sdk::BoxError> {
    /// client.create_topic(orders, TopicConfig::new(12)).await?;
    /// let producer = client.topic_producer(&client.describe_topic(orders).await?, ProducerConfig::default())?;
    /// let record = Record { key: Some("customer-7".into()), ..producer.record("paid") };
    /// let (partition, delivery) = producer.send(record).await?;
    /// println!("stored at {} of partition {partition}", delivery.await?);
    /// # Ok(())
    /// # }
    /// ```
    pub fn topic_producer(
        &self,
        topic: &TopicDescription,
        config: ProducerConfig,
    ) -> Result<TopicProducer, ConfigError> {
        config.validate()?;
        let logs = topic.partitions.iter().map(|partition| (partition.log.clone(), partition.log_id)).collect();
        Ok(TopicProducer::new(Arc::clone(self.cluster()), logs, config))
    }

    /// Describes a topic and its partitions. Wakes no log.
    pub async fn describe_topic(&self, topic: &TopicName) -> Result<TopicDescription, TopicError> {
        let request = || v1::DescribeTopicRequest { name: topic.to_string() };
        let call = |channel| async { service(channel).describe_topic(request()).await };
        outcome(topic, self.cluster().call(Target::Any, call).await.map_err(|error| error.with_maybe_done(false)))
    }

    /// Lists all topics, sorted by name. Includes the plain logs whose names a topic could have.
    pub async fn list_topics(&self) -> Result<Vec<TopicSummary>, RequestError> {
        let mut topics = Vec::<TopicSummary>::new();
        let mut after = String::new();
        loop {
            let request = || v1::ListTopicsRequest { after: after.clone(), limit: 0 };
            let call = |channel| async { service(channel).list_topics(request()).await };
            let NodeResponse { address, value: page } =
                self.cluster().call(Target::Any, call).await.map_err(CallError::into_request_error)?;
            for topic in page.topics {
                topics.push(decode(NodeResponse { address: address.clone(), value: Some(topic) })?);
            }
            // A page without new names would be requested forever.
            match topics.last().filter(|last| page.more && last.name.as_str() > after.as_str()) {
                Some(last) => after = last.name.to_string(),
                None => return Ok(topics),
            }
        }
    }
}

fn service(channel: Channel) -> TopicsClient {
    TopicsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

fn outcome<M, T: TryFromMessage<M>>(
    topic: &TopicName,
    answer: Result<NodeResponse<M>, CallError>,
) -> Result<T, TopicError> {
    Ok(decode(answer.map_err(|error| TopicError::of(&topic.as_log(), error))?)?)
}

impl TryFromMessage<Option<v1::TopicSummary>> for TopicSummary {
    fn of(topic: Option<v1::TopicSummary>) -> Result<Self, MalformedResponse> {
        let topic = topic.filter(|topic| (1..=TopicName::MAX_PARTITIONS).contains(&topic.partitions));
        let topic = topic.ok_or(MalformedResponse::NoTopic)?;
        Ok(Self {
            name: topic.name.parse()?,
            id: LogId::new(topic.id),
            partitions: topic.partitions,
            config: wire::FromMessage::of(topic.config.unwrap_or_default()),
            properties: topic
                .properties
                .into_iter()
                .filter_map(|property| Some((property.name, property.value?)))
                .collect(),
            is_plain_log: topic.is_plain_log,
        })
    }
}

impl TryFromMessage<v1::TopicChanged> for ChangedTopic {
    fn of(answer: v1::TopicChanged) -> Result<Self, MalformedResponse> {
        Ok(Self { topic: TopicSummary::of(answer.topic)?, changed: answer.changed })
    }
}

impl TryFromMessage<v1::DescribeTopicResponse> for TopicDescription {
    fn of(answer: v1::DescribeTopicResponse) -> Result<Self, MalformedResponse> {
        let topic =
            TopicSummary::of(answer.topic.filter(|topic| topic.partitions as usize == answer.partitions.len()))?;
        let partitions = (0..).zip(answer.partitions).map(|(number, partition)| {
            let range = match partition.start.zip(partition.end) {
                Some((start, end)) if start > end => return Err(MalformedResponse::Range { start, end }),
                range => range.map(|(start, end)| OffsetRange::new(Offset::new(start), Offset::new(end))),
            };
            Ok(PartitionDescription {
                log: if topic.is_plain_log { topic.name.as_log() } else { topic.name.partition(number) },
                log_id: LogId::new(partition.log_id),
                leader: wire::node(partition.leader),
                replicas: partition.replicas.into_iter().map(NodeId::new).collect(),
                available: partition.available.into_iter().map(NodeId::new).collect(),
                range,
            })
        });
        Ok(Self { partitions: partitions.collect::<Result<_, _>>()?, topic })
    }
}

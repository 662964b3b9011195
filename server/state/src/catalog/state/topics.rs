//! Topics: numbered logs that are created, altered and deleted together.
//!
//! ```text
//!   topic orders ──▶ logs orders/0, orders/1, …      log events ──▶ topic events, one partition
//! ```
//!
//! # Invariants
//! - Beside a topic `T`, there is no log `T`, and no log `T/<number>` but its partitions.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use quipu_formats::stored::{self, change_topic::Change};
use quipu_protocol::{ApiError, LogConfig, LogId, LogName, NameError, NodeId, ProducerId, TopicName, UserName, v1};

use super::placement::Loads;
use super::{Catalog, GroupKind};
use crate::catalog::MAX_LOGS;
use crate::catalog::changes::Affected;

/// Number of deleted topics whose producers can continue in a successor.
const REMEMBERED_DELETIONS: usize = 1_024;

/// A topic, or a plain log that counts as one.
#[derive(Clone, Debug, PartialEq)]
pub struct Topic {
    /// Its name.
    pub name: TopicName,
    /// Its logs, by the number of the partition. At least one.
    pub partitions: Vec<LogId>,
    /// Configuration of each partition, as it was requested.
    pub config: LogConfig,
    /// Settings of Kafka that `config` does not have.
    pub properties: BTreeMap<String, String>,
    /// True if its only partition is the log of the same name.
    pub is_plain_log: bool,
    /// Producers with lower ids may have written to a deleted topic of this name.
    pub resumes_below: ProducerId,
    /// Number by which a repeat of its creation is recognized.
    creation: u64,
}

/// The topics of a catalog, without plain logs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Topics {
    by_name: BTreeMap<TopicName, Arc<Topic>>,
    deleted: VecDeque<stored::DeletedTopic>,
    defaults: BTreeMap<String, String>,
}

/// A stored topic that no catalog can have written.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidTopic {
    #[error("topic {id}: {error}")]
    Name { id: u64, error: NameError },
    #[error("topic {name} lacks a partition")]
    MissingPartition { name: TopicName },
}

/// The sender of a change.
struct Proposer {
    owner: Option<UserName>,
    reachable: BTreeSet<NodeId>,
}

impl Topic {
    /// Its id: that of its first log. Never reused.
    pub fn id(&self) -> LogId {
        self.partitions.first().copied().unwrap_or_default()
    }

    /// Id and name of the log of a partition.
    pub fn partition(&self, number: u32) -> Option<(LogId, LogName)> {
        let id = *self.partitions.get(number as usize)?;
        Some((id, if self.is_plain_log { self.name.as_log() } else { self.name.partition(number) }))
    }

    /// Number of its partitions.
    pub fn count(&self) -> u32 {
        u32::try_from(self.partitions.len()).unwrap_or(u32::MAX)
    }

    /// Its description for clients.
    pub fn summary(&self) -> v1::TopicSummary {
        v1::TopicSummary {
            name: self.name.to_string(),
            id: self.id().get(),
            partitions: self.count(),
            config: Some(self.config),
            properties: listed(&self.properties),
            is_plain_log: self.is_plain_log,
        }
    }

    fn new(name: TopicName, config: LogConfig, properties: Vec<v1::TopicProperty>) -> Self {
        let properties = with_changes(BTreeMap::new(), properties);
        Self {
            name,
            partitions: Vec::new(),
            config,
            properties,
            is_plain_log: false,
            resumes_below: ProducerId::default(),
            creation: 0,
        }
    }
}

impl Catalog {
    /// Returns the topic of that name. A plain log counts as a topic with one partition.
    pub fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        if let Some(topic) = self.topics.by_name.get(name) {
            return Some(Arc::clone(topic));
        }
        let id = *self.names.get(name)?;
        let topic = Topic::new(name.parse().ok()?, self.logs.get(&id)?.config, Vec::new());
        Some(Arc::new(Topic { partitions: vec![id], is_plain_log: true, ..topic }))
    }

    /// The topic to which `log` belongs, and the number of that partition.
    pub fn topic_of(&self, log: LogId) -> Option<(Arc<Topic>, u32)> {
        let name = &self.logs.get(&log)?.name;
        let (name, number) = name.as_partition().unwrap_or((name.as_str(), 0));
        let topic = self.topic(name)?;
        (topic.partitions.get(number as usize) == Some(&log)).then_some((topic, number))
    }

    /// All topics, by name.
    pub fn topics(&self) -> Vec<Arc<Topic>> {
        let plain = self.names.keys().map(LogName::as_str).filter(|name| !name.contains('/'));
        let mut topics: Vec<_> =
            plain.filter_map(|name| self.topic(name)).chain(self.topics.by_name.values().cloned()).collect();
        topics.sort_by(|one, other| one.name.cmp(&other.name));
        topics
    }

    /// The defaults of new topics that operators have set, by the names of Kafka's broker settings.
    pub fn topic_defaults(&self) -> &BTreeMap<String, String> {
        &self.topics.defaults
    }

    /// Checks that a new plain log may have this name.
    pub(super) fn check_no_topic(&self, name: &LogName) -> Result<(), ApiError> {
        let topic = name.as_partition().map_or(name.as_str(), |(topic, _)| topic);
        if self.topics.by_name.contains_key(topic) {
            Err(ApiError::invalid_argument(
                "log",
                format!("the name {name} belongs to the topic {topic}: choose another one"),
            ))
        } else {
            Ok(())
        }
    }

    /// Refuses to `verb` a single partition.
    pub fn check_no_partition(&self, log: LogId, verb: &str) -> Result<(), ApiError> {
        let Some((topic, number)) = self.topic_of(log).filter(|(topic, _)| !topic.is_plain_log) else { return Ok(()) };
        let name = &topic.name;
        Err(ApiError::invalid_argument(
            "log",
            format!("{name}/{number} is a partition: use `quipu topic {verb} {name}`"),
        ))
    }

    pub(super) fn change_topic(&mut self, command: stored::ChangeTopic) -> Result<v1::TopicChanged, ApiError> {
        let by = Proposer {
            owner: command.owner.parse().ok(),
            reachable: command.reachable.into_iter().map(NodeId::new).collect(),
        };
        let id = LogId::new(command.id);
        let meant =
            |name: &str| self.topic(name).filter(|topic| topic.id() == id).ok_or_else(|| ApiError::unknown_log(name));
        match command.change {
            Some(Change::Create(request)) => self.create_topic(request, command.id, &by),
            Some(Change::Alter(request)) => self.alter_topic(&*meant(&request.name)?, request, &by),
            Some(Change::Delete(_)) if self.is_deleted(id) => Ok(v1::TopicChanged::default()),
            Some(Change::Delete(name)) => Ok(self.delete_topic(&*meant(&name)?)),
            Some(Change::Defaults(change)) => Ok(self.change_topic_defaults(change.settings)),
            None => Err(ApiError::invalid_argument("change", "it is missing")),
        }
    }

    fn change_topic_defaults(&mut self, settings: Vec<v1::TopicProperty>) -> v1::TopicChanged {
        let defaults = with_changes(self.topics.defaults.clone(), settings);
        let changed = defaults != self.topics.defaults;
        if changed {
            self.topics.defaults = defaults;
            self.changed(Affected::NoLog);
        }
        v1::TopicChanged { topic: None, changed }
    }

    /// Creates a topic. It is no error if the topic exists with the same settings, and a repeat of the same `creation` is
    /// even answered as a change.
    fn create_topic(
        &mut self,
        request: stored::CreateTopic,
        creation: u64,
        by: &Proposer,
    ) -> Result<v1::TopicChanged, ApiError> {
        let name: TopicName = request.name.parse().map_err(|error| ApiError::invalid_argument("name", error))?;
        let mut topic = Topic { creation, ..Topic::new(name, request.config.unwrap_or_default(), request.properties) };
        if let Some(present) = self.topic(&request.name) {
            let asked = LogConfig { replicas: topic.config.replicas.or(present.config.replicas), ..topic.config };
            if asked == present.config
                && request.partitions == present.count()
                && topic.properties == present.properties
            {
                return Ok(v1::TopicChanged { topic: Some(present.summary()), changed: present.creation == creation });
            }
            let message = format!("topic {0} exists with other settings: see `quipu topic describe {0}`", topic.name);
            return Err(ApiError { message, ..ApiError::log_exists(&request.name, present.config) });
        }
        self.check_name_is_free(&topic.name)?;
        let has_default_replicas = topic.config.replicas.is_none();
        topic.config = self.config(&topic.name.as_log(), topic.config)?;
        let predecessor = self.topics.deleted.iter().rfind(|deleted| deleted.name == request.name);
        topic.resumes_below = ProducerId::new(predecessor.map_or(0, |deleted| deleted.next_producer));
        self.check_growth(&topic, request.partitions, &request.placement, by)?;
        let summary = if request.dry_run {
            v1::TopicSummary { partitions: request.partitions, ..topic.summary() }
        } else {
            self.store_topic(topic, request.partitions, request.placement, has_default_replicas, by)
        };
        Ok(v1::TopicChanged { topic: Some(summary), changed: true })
    }

    fn check_name_is_free(&self, name: &TopicName) -> Result<(), ApiError> {
        let refuse = |reason: String| Err(ApiError::invalid_argument("name", format!("{reason}: choose another name")));
        let prefix = format!("{name}/");
        let later = self.names.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        let mut below = later.map(|(log, _)| log).take_while(|log| log.as_str().starts_with(&prefix));
        if let Some(log) = below.find(|log| log.as_partition().is_some()) {
            return refuse(format!("the log {log} has the name of a partition of {name}"));
        }
        if name.as_log().is_audit() || matches!(name.as_str(), "." | "..") {
            return refuse(format!("{name} is reserved"));
        }
        Ok(())
    }

    fn alter_topic(
        &mut self,
        present: &Topic,
        request: stored::AlterTopic,
        by: &Proposer,
    ) -> Result<v1::TopicChanged, ApiError> {
        let change = request.change.unwrap_or_default();
        let replicas = self.altered_config(present.id(), change)?.replicas;
        let mut topic =
            Topic { config: LogConfig { replicas, ..change.applied_to(present.config)? }, ..present.clone() };
        topic.properties = with_changes(topic.properties, request.properties);
        let count = if request.partitions == 0 { topic.count() } else { request.partitions };
        if topic.is_plain_log && (count != 1 || !topic.properties.is_empty()) {
            let reason =
                format!("{} is a plain log, with one partition and no properties: create a topic instead", topic.name);
            return Err(ApiError::invalid_argument(if count == 1 { "properties" } else { "partitions" }, reason));
        }
        if count != topic.count() {
            self.check_growth(&topic, count, &request.placement, by)?;
        }
        let had_default_replicas = self.has_default_replicas(present.id());
        let has_default_replicas = change.replicas.map_or(had_default_replicas, |replicas| replicas.is_none());
        let changed = topic != *present || count != topic.count() || has_default_replicas != had_default_replicas;
        let summary = if request.dry_run || !changed {
            v1::TopicSummary { partitions: count, ..topic.summary() }
        } else {
            self.store_topic(topic, count, request.placement, has_default_replicas, by)
        };
        Ok(v1::TopicChanged { topic: Some(summary), changed })
    }

    /// Checks that `topic` can grow to `count` partitions.
    fn check_growth(
        &self,
        topic: &Topic,
        count: u32,
        placement: &[v1::PartitionNodes],
        by: &Proposer,
    ) -> Result<(), ApiError> {
        let least = topic.count().max(1);
        let most = TopicName::MAX_PARTITIONS;
        if !(least..=most).contains(&count) {
            let hint = if count < topic.count() { ": partitions can only be added" } else { "" };
            return Err(ApiError::invalid_argument(
                "partitions",
                format!("{count} is not from {least} to {most}{hint}"),
            ));
        }
        let more = u64::from(count - topic.count());
        if self.count() as u64 + more > MAX_LOGS {
            return Err(ApiError::too_large("max_logs", MAX_LOGS, self.count() as u64 + more));
        }
        self.check_quota(by.owner.as_ref(), more)?;
        let replicas = self.config(&topic.name.as_log(), topic.config)?.replicas.unwrap_or_default() as usize;
        let usable: BTreeSet<u64> =
            self.active_nodes().filter(|node| !self.lacks_disk(*node)).map(NodeId::get).collect();
        let is_valid = |partition: &v1::PartitionNodes| {
            partition.nodes.len() == replicas
                && usable.iter().filter(|node| partition.nodes.contains(node)).count() == replicas
        };
        if placement.is_empty() || (placement.len() as u64 == more && placement.iter().all(is_valid)) {
            return Ok(());
        }
        let reason = format!("expected {replicas} different nodes of {usable:?} for each of {more} new partitions");
        Err(ApiError::invalid_argument("placement", reason))
    }

    /// Stores `topic` with `count` partitions, and gives all of them its configuration.
    fn store_topic(
        &mut self,
        mut topic: Topic,
        count: u32,
        placement: Vec<v1::PartitionNodes>,
        has_default_replicas: bool,
        by: &Proposer,
    ) -> v1::TopicSummary {
        let config = topic.config;
        let mut loads = Loads::default();
        for id in &topic.partitions {
            let Some(log) = self.logs.get_mut(id) else { continue };
            loads.add(log);
            log.set_config(config);
            self.changed(Affected::One(*id));
        }
        let mut placement = placement.into_iter();
        for number in topic.count()..count {
            let chosen = placement.next();
            let nodes = match &chosen {
                Some(chosen) => chosen.nodes.iter().copied().map(NodeId::new).collect(),
                None => self.place(config.replicas.unwrap_or_default() as usize, &by.reachable, &loads),
            };
            let name = topic.name.partition(number);
            let id = self.add_group_on(nodes, GroupKind::Records, name.clone(), config);
            self.names.insert(name, id);
            self.owners.add(id, by.owner.clone());
            if chosen.is_some() {
                self.hand_placed.insert(id);
            }
            self.changed(Affected::One(id));
            loads.add(&self.logs[&id]);
            topic.partitions.push(id);
        }
        self.set_default_replicas(&topic.partitions, has_default_replicas);
        let summary = topic.summary();
        if !topic.is_plain_log {
            self.topics.by_name.insert(topic.name.clone(), Arc::new(topic));
        }
        summary
    }

    /// Deletes the log of a partition, and creates an empty one in its place. Nodes propose that only for a lost log.
    pub(super) fn replace_partition(&mut self, topic: &Topic, number: u32) -> Result<(), ApiError> {
        let (lost, name) = topic.partition(number).ok_or_else(|| ApiError::unknown_log(topic.name.as_str()))?;
        let config = self.config(&name, topic.config)?;
        let owner = self.owners.of(lost).cloned();
        let has_default_replicas = self.has_default_replicas(lost);
        self.remove_log(lost);
        self.add_log(name.clone(), config, owner, &[]);
        self.set_default_replicas(&[self.names[&name]], has_default_replicas);
        let mut topic = Topic { resumes_below: ProducerId::new(self.next_producer), ..topic.clone() };
        topic.partitions[number as usize] = self.names[&name];
        self.topics.by_name.insert(topic.name.clone(), Arc::new(topic));
        Ok(())
    }

    fn delete_topic(&mut self, topic: &Topic) -> v1::TopicChanged {
        for id in &topic.partitions {
            self.remove_log(*id);
        }
        let Topics { by_name, deleted, .. } = &mut self.topics;
        by_name.remove(&topic.name);
        deleted.push_back(stored::DeletedTopic { name: topic.name.to_string(), next_producer: self.next_producer });
        deleted.drain(..deleted.len().saturating_sub(REMEMBERED_DELETIONS));
        v1::TopicChanged { topic: None, changed: true }
    }
}

impl Topics {
    /// Gives each topic of which `logs` has a partition that number of `replicas`.
    pub(super) fn set_replicas(&mut self, logs: &BTreeSet<LogId>, replicas: u32) {
        for topic in self.by_name.values_mut().filter(|topic| logs.contains(&topic.id())) {
            Arc::make_mut(topic).config.replicas = Some(replicas);
        }
    }

    pub(super) fn add_missing_defaults(&mut self, defaults: Vec<v1::TopicProperty>) {
        let imported = with_changes(BTreeMap::new(), defaults);
        self.defaults = with_changes(imported, listed(&self.defaults));
    }

    pub(super) fn to_stored(&self) -> (Vec<stored::Topic>, Vec<stored::DeletedTopic>, Vec<v1::TopicProperty>) {
        let topic = |topic: &Arc<Topic>| stored::Topic {
            summary: Some(topic.summary()),
            creation: topic.creation,
            resumes_below: topic.resumes_below.get(),
        };
        (self.by_name.values().map(topic).collect(), self.deleted.clone().into(), listed(&self.defaults))
    }

    pub(super) fn from_stored(
        topics: Vec<stored::Topic>,
        deleted: Vec<stored::DeletedTopic>,
        defaults: Vec<v1::TopicProperty>,
        logs: &BTreeMap<LogName, LogId>,
    ) -> Result<Self, InvalidTopic> {
        let mut by_name = BTreeMap::new();
        for stored::Topic { summary, creation, resumes_below } in topics {
            let summary = summary.unwrap_or_default();
            let name: TopicName = summary.name.parse().map_err(|error| InvalidTopic::Name { id: summary.id, error })?;
            let numbers = 0..summary.partitions.clamp(1, TopicName::MAX_PARTITIONS);
            let partitions = numbers.map(|number| logs.get(&name.partition(number)).copied()).collect::<Option<_>>();
            let partitions = partitions.ok_or_else(|| InvalidTopic::MissingPartition { name: name.clone() })?;
            let topic = Topic::new(name.clone(), summary.config.unwrap_or_default(), summary.properties);
            by_name.insert(
                name,
                Arc::new(Topic { partitions, creation, resumes_below: ProducerId::new(resumes_below), ..topic }),
            );
        }
        Ok(Self { by_name, deleted: deleted.into(), defaults: with_changes(BTreeMap::new(), defaults) })
    }
}

/// Applies `changes`. One without a value removes its property.
fn with_changes(mut properties: BTreeMap<String, String>, changes: Vec<v1::TopicProperty>) -> BTreeMap<String, String> {
    for v1::TopicProperty { name, value } in changes {
        properties.remove(&name);
        if let Some(value) = value {
            properties.insert(name, value);
        }
    }
    properties
}

pub(super) fn listed(properties: &BTreeMap<String, String>) -> Vec<v1::TopicProperty> {
    properties.clone().into_iter().map(|(name, value)| v1::TopicProperty { name, value: Some(value) }).collect()
}

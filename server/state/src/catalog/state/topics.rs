//! Topics: numbered logs that are created, altered and deleted together.
//!
//! ```text
//!   topic orders ──▶ logs orders/0, orders/1, …      log events ──▶ topic events, one partition
//! ```
//!
//! # Invariants
//! - If the topic `T` exists, no log is named `T`, and every log named `T/<number>` is a partition of it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use quipu_formats::stored::{self, change_topic::Change};
use quipu_protocol::kafka_settings::{Properties, TopicSettings};
use quipu_protocol::{
    ApiError, LogAlteration, LogConfig, LogId, LogName, NameError, NodeId, ProducerId, TopicName, UserName, v1,
};

use super::placement::Loads;
use super::{Catalog, GroupKind};
use crate::catalog::MAX_LOGS;
use crate::catalog::changes::Affected;

/// Number of deleted topics that are remembered, so that their producers can write to a re-created topic of the same
/// name.
const REMEMBERED_DELETIONS: usize = 1_024;

/// A topic, or a plain log that counts as one.
#[derive(Clone, Debug, PartialEq)]
pub struct Topic {
    /// Name of the topic.
    pub name: TopicName,
    /// The log of each partition, indexed by the partition's number. Empty only in the draft of a topic that is not
    /// stored yet.
    pub partitions: Vec<LogId>,
    /// Configuration that all partitions share. Its number of replicas is set in every stored topic. After a
    /// reassignment, some partitions may have fewer.
    pub config: LogConfig,
    /// Kafka's settings as they were set. `config` has their effects.
    pub properties: BTreeMap<String, String>,
    /// True if this is a plain log, which counts as a topic with itself as the only partition.
    pub is_plain_log: bool,
    /// Producers with ids below this one may have written to a deleted topic of the same name, or to a lost partition.
    /// These producers may resume at any sequence, instead of beginning at 0.
    pub resumes_below: ProducerId,
    /// Random id of the request that has created the topic. It identifies a retry of that request.
    creation: u64,
}

/// The topics of a catalog, without plain logs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Topics {
    /// The existing topics.
    by_name: BTreeMap<TopicName, Arc<Topic>>,
    /// The last [`REMEMBERED_DELETIONS`] deleted topics, oldest first.
    deleted: VecDeque<stored::DeletedTopic>,
    /// The defaults that operators have set, by the names of Kafka's broker settings.
    pub(super) defaults: Properties,
}

/// A defect in a stored topic.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidTopic {
    #[error("topic {id}: {error}")]
    Name { id: u64, error: NameError },
    #[error("topic {name} lacks a partition")]
    MissingPartition { name: TopicName },
}

/// The sender of a change.
struct Proposer {
    /// User whose quota new partitions count against; `None` without a login.
    owner: Option<UserName>,
    /// Nodes that respond to the proposing node. New partitions are placed on them if possible.
    reachable: BTreeSet<NodeId>,
}

impl Topic {
    /// Returns the topic's id, which is the id of its first partition and is never reused. A draft has no partitions
    /// yet, so a dry run of a creation reports the default id.
    pub fn id(&self) -> LogId {
        self.partitions.first().copied().unwrap_or_default()
    }

    /// Id and name of the log of a partition.
    pub fn partition(&self, number: u32) -> Option<(LogId, LogName)> {
        let id = *self.partitions.get(number as usize)?;
        Some((id, if self.is_plain_log { self.name.as_log() } else { self.name.partition(number) }))
    }

    /// Number of the topic's partitions.
    pub fn count(&self) -> u32 {
        u32::try_from(self.partitions.len()).unwrap_or(u32::MAX)
    }

    /// Describes the topic for clients.
    pub fn summary(&self) -> v1::TopicSummary {
        v1::TopicSummary {
            name: self.name.to_string(),
            id: self.id().get(),
            partitions: self.count(),
            config: Some(self.config),
            properties: to_property_list(&self.properties),
            is_plain_log: self.is_plain_log,
        }
    }

    /// Returns the settings that the topic would have after a request. `defaults` are those of the cluster.
    ///
    /// # Errors
    /// Fails if a value is invalid, or if the settings would contradict each other.
    pub fn changed_settings(
        &self,
        change: LogAlteration,
        properties: &[v1::TopicProperty],
        defaults: &Properties,
    ) -> Result<TopicSettings, ApiError> {
        let present = TopicSettings { config: self.config, properties: self.properties.clone() };
        let changed = if self.is_plain_log {
            present.changed_as_plain_log(change, properties, defaults)?
        } else {
            present.changed(change, properties, defaults)?
        };
        changed.config.check_relations()?;
        Ok(changed)
    }

    /// Returns the draft of a topic, without partitions.
    fn new(name: TopicName, config: LogConfig, properties: Properties) -> Self {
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
        // A log whose name is not valid for a topic does not count as a topic. That includes every partition.
        let name: TopicName = name.parse().ok()?;
        let config = self.logs.get(&id)?.config;
        let topic = Topic::new(name, config, Properties::new());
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
        // No name of a topic contains a slash. This skips the partitions without looking them up.
        let plain_logs = self.names.keys().map(LogName::as_str).filter(|name| !name.contains('/'));
        let mut topics: Vec<_> = plain_logs.filter_map(|name| self.topic(name)).collect();
        topics.extend(self.topics.by_name.values().cloned());
        topics.sort_by(|one, other| one.name.cmp(&other.name));
        topics
    }

    /// Fails if `name` is the name of a topic, or has the form of a partition of an existing topic.
    pub(super) fn check_name_not_owned_by_topic(&self, name: &LogName) -> Result<(), ApiError> {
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

    /// Fails if `log` is a partition of a topic. The error suggests `quipu topic <subcommand>` instead.
    pub fn check_no_partition(&self, log: LogId, subcommand: &str) -> Result<(), ApiError> {
        let Some((topic, number)) = self.topic_of(log).filter(|(topic, _)| !topic.is_plain_log) else { return Ok(()) };
        let name = &topic.name;
        Err(ApiError::invalid_argument(
            "log",
            format!("{name}/{number} is a partition: use `quipu topic {subcommand} {name}`"),
        ))
    }

    /// Executes a command to a topic. `command.id` is a random request id for a creation. For an alteration or a
    /// deletion, it is the id of the topic, so that a late command cannot affect a re-created topic.
    pub(super) fn change_topic(&mut self, command: stored::ChangeTopic) -> Result<v1::TopicChanged, ApiError> {
        // The owner is empty, and so does not parse, for a client without a login.
        let proposer = Proposer {
            owner: command.owner.parse().ok(),
            reachable: command.reachable.into_iter().map(NodeId::new).collect(),
        };
        match command.change {
            Some(Change::Create(request)) => self.create_topic(request, command.id, &proposer),
            Some(Change::Alter(request)) => {
                let topic = self.topic_with_id(&request.name, LogId::new(command.id))?;
                self.alter_topic(&topic, request, &proposer)
            }
            Some(Change::Delete(name)) => {
                let topic_id = LogId::new(command.id);
                if self.is_deleted(topic_id) {
                    // A deletion has no request id, so a retry looks like a second deletion. Both report no change.
                    return Ok(v1::TopicChanged::default());
                }
                let topic = self.topic_with_id(&name, topic_id)?;
                Ok(self.delete_topic(&topic))
            }
            Some(Change::Defaults(change)) => self.change_topic_defaults(&change),
            None => Err(ApiError::invalid_argument("change", "it is missing")),
        }
    }

    /// Returns the topic `name`. Fails if there is none, or if it has another id because it was re-created.
    fn topic_with_id(&self, name: &str, id: LogId) -> Result<Arc<Topic>, ApiError> {
        self.topic(name).filter(|topic| topic.id() == id).ok_or_else(|| ApiError::unknown_log(name))
    }

    /// Creates a topic. It is no error if the topic exists with the same settings.
    ///
    /// `creation` is the id of the request. A retry of the request that has created the topic reports `changed: true`,
    /// like the first answer.
    fn create_topic(
        &mut self,
        request: stored::CreateTopic,
        creation: u64,
        proposer: &Proposer,
    ) -> Result<v1::TopicChanged, ApiError> {
        let name: TopicName = request.name.parse().map_err(|error| ApiError::invalid_argument("name", error))?;
        let requested = request.config.unwrap_or_default();
        let settings = TopicSettings::created(requested, &request.properties, &self.topics.defaults)?;
        let mut topic = Topic::new(name, settings.config, settings.properties);
        topic.creation = creation;
        if let Some(existing) = self.topic(&request.name) {
            // A request without a number of replicas agrees with any number.
            let replicas = topic.config.replicas.or(existing.config.replicas);
            let requested_config = LogConfig { replicas, ..topic.config };
            let has_same_settings = requested_config == existing.config
                && request.partitions == existing.count()
                && topic.properties == existing.properties;
            if has_same_settings {
                let is_retry = existing.creation == creation;
                return Ok(v1::TopicChanged { topic: Some(existing.summary()), changed: is_retry });
            }
            let message = format!("topic {0} exists with other settings: see `quipu topic describe {0}`", topic.name);
            return Err(ApiError { message, ..ApiError::log_exists(&request.name, existing.config) });
        }
        self.check_name_is_free(&topic.name)?;
        // This has to be read first, because resolving the configuration fills in the number of replicas.
        let has_default_replicas = topic.config.replicas.is_none();
        topic.config = self.resolve_config(&topic.name.as_log(), topic.config)?;
        let predecessor = self.topics.deleted.iter().rfind(|deleted| deleted.name == request.name);
        topic.resumes_below = ProducerId::new(predecessor.map_or(0, |deleted| deleted.next_producer));
        self.check_growth(&topic, request.partitions, &request.placement, proposer)?;
        let summary = if request.dry_run {
            v1::TopicSummary { partitions: request.partitions, ..topic.summary() }
        } else {
            self.store_topic(topic, request.partitions, request.placement, has_default_replicas, proposer)
        };
        Ok(v1::TopicChanged { topic: Some(summary), changed: true })
    }

    /// Fails if `name` is reserved, or if an existing log has the name that a partition of this topic would get.
    fn check_name_is_free(&self, name: &TopicName) -> Result<(), ApiError> {
        let refuse = |reason: String| Err(ApiError::invalid_argument("name", format!("{reason}: choose another name")));
        let prefix = format!("{name}/");
        let from_prefix = self.names.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        let mut logs_with_prefix = from_prefix.map(|(log, _)| log).take_while(|log| log.as_str().starts_with(&prefix));
        if let Some(log) = logs_with_prefix.find(|log| log.as_partition().is_some()) {
            return refuse(format!("the log {log} has the name of a partition of {name}"));
        }
        if name.as_log().is_audit() || matches!(name.as_str(), "." | "..") {
            return refuse(format!("{name} is reserved"));
        }
        Ok(())
    }

    /// Changes the configuration and the properties of a topic, and adds partitions. A dry run only checks the request.
    fn alter_topic(
        &mut self,
        existing: &Topic,
        request: stored::AlterTopic,
        proposer: &Proposer,
    ) -> Result<v1::TopicChanged, ApiError> {
        let change = request.change.unwrap_or_default();
        let settings = existing.changed_settings(change, &request.properties, &self.topics.defaults)?;
        // These two settings are checked against the state of the cluster.
        let placed = LogAlteration { replicas: change.replicas, restoring: change.restoring, ..Default::default() };
        let altered = self.altered_config(existing.id(), placed)?;
        // Only a request that names a number of replicas gives all partitions the same one.
        let named_replicas = altered.replicas.filter(|_| change.replicas.is_some());
        let config = LogConfig { replicas: named_replicas.or(existing.config.replicas), ..settings.config };
        let topic = Topic { config, properties: settings.properties, ..existing.clone() };
        // A request for 0 partitions keeps their number.
        let count = if request.partitions == 0 { topic.count() } else { request.partitions };
        if topic.is_plain_log && (count != 1 || !topic.properties.is_empty()) {
            let reason =
                format!("{} is a plain log, with one partition and no properties: create a topic instead", topic.name);
            let field = if count == 1 { "properties" } else { "partitions" };
            return Err(ApiError::invalid_argument(field, reason));
        }
        let changes_count = count != topic.count();
        if changes_count {
            self.check_growth(&topic, count, &request.placement, proposer)?;
        }
        let had_default_replicas = self.has_default_replicas(existing.id());
        let has_default_replicas = match change.replicas {
            // The request does not mention the number of replicas.
            None => had_default_replicas,
            // The request resets the number to the default.
            Some(None) => true,
            Some(Some(_)) => false,
        };
        let changes_settings = topic != *existing || has_default_replicas != had_default_replicas;
        let has_other_replicas =
            |id: &LogId| self.logs.get(id).is_some_and(|log| log.config.replicas != named_replicas);
        let changes_replicas = named_replicas.is_some() && existing.partitions.iter().any(has_other_replicas);
        let changed = changes_settings || changes_count || changes_replicas;
        let summary = if request.dry_run || !changed {
            v1::TopicSummary { partitions: count, ..topic.summary() }
        } else {
            if let Some(replicas) = named_replicas {
                for id in &existing.partitions {
                    self.set_replicas(*id, replicas);
                }
            }
            self.store_topic(topic, count, request.placement, has_default_replicas, proposer)
        };
        Ok(v1::TopicChanged { topic: Some(summary), changed })
    }

    /// Checks that `topic` can grow to `count` partitions, within the limits of a topic, of the cluster, and of the
    /// proposer's quota.
    fn check_growth(
        &self,
        topic: &Topic,
        count: u32,
        placement: &[v1::PartitionNodes],
        proposer: &Proposer,
    ) -> Result<(), ApiError> {
        let min_count = topic.count().max(1);
        let max_count = TopicName::MAX_PARTITIONS;
        if !(min_count..=max_count).contains(&count) {
            let hint = if count < topic.count() { ": partitions can only be added" } else { "" };
            return Err(ApiError::invalid_argument(
                "partitions",
                format!("{count} is not from {min_count} to {max_count}{hint}"),
            ));
        }
        let added = u64::from(count - topic.count());
        let logs_after_growth = self.count() as u64 + added;
        if logs_after_growth > MAX_LOGS {
            return Err(ApiError::too_large("max_logs", MAX_LOGS, logs_after_growth));
        }
        self.check_quota(proposer.owner.as_ref(), added)?;
        let config = self.resolve_config(&topic.name.as_log(), topic.config)?;
        // A resolved configuration always has a number of replicas.
        let replicas = config.replicas.unwrap_or_default() as usize;
        self.check_placement(placement, replicas, added)
    }

    /// Checks the nodes that a client has chosen for `added` new partitions. Each partition needs `replicas` distinct
    /// nodes that are active and have a disk. An empty `placement` leaves the choice to the catalog.
    ///
    /// Two nodes are enough for three replicas, because Kafka's clients get three where they ask for two.
    fn check_placement(&self, placement: &[v1::PartitionNodes], replicas: usize, added: u64) -> Result<(), ApiError> {
        let usable: BTreeSet<u64> =
            self.active_nodes().filter(|node| !self.lacks_disk(*node)).map(NodeId::get).collect();
        let is_valid = |partition: &v1::PartitionNodes| {
            let distinct_usable_nodes = usable.iter().filter(|node| partition.nodes.contains(node)).count();
            let named = partition.nodes.len();
            let has_enough = named == replicas || (named == 2 && replicas == 3);
            has_enough && distinct_usable_nodes == named
        };
        if placement.is_empty() || (placement.len() as u64 == added && placement.iter().all(is_valid)) {
            return Ok(());
        }
        let reason = format!("expected {replicas} different nodes of {usable:?} for each of {added} new partitions");
        Err(ApiError::invalid_argument("placement", reason))
    }

    /// Stores `topic` with `count` partitions. The existing partitions get its configuration, and the missing ones are
    /// created. The caller has checked the growth, and has resolved the configuration.
    fn store_topic(
        &mut self,
        mut topic: Topic,
        count: u32,
        placement: Vec<v1::PartitionNodes>,
        has_default_replicas: bool,
        proposer: &Proposer,
    ) -> v1::TopicSummary {
        let config = topic.config;
        // The load of the topic's own partitions, so that new ones are spread over the nodes.
        let mut loads = Loads::default();
        for id in &topic.partitions {
            // Every partition exists: a deleted one is replaced at once.
            let Some(log) = self.logs.get_mut(id) else { continue };
            loads.add(log);
            log.follow_topic(config);
            self.changed(Affected::One(*id));
        }
        let mut placement = placement.into_iter();
        for number in topic.count()..count {
            let chosen = placement.next();
            let replicas = config.replicas.unwrap_or_default() as usize;
            let nodes = match &chosen {
                Some(chosen) => {
                    let named = chosen.nodes.iter().copied().map(NodeId::new).collect();
                    self.place_beside(named, replicas, &proposer.reachable, &loads)
                }
                None => self.place(replicas, &proposer.reachable, &loads),
            };
            let name = topic.name.partition(number);
            let id = self.add_group_on(nodes, GroupKind::Records, name.clone(), config);
            self.names.insert(name, id);
            self.owners.add(id, proposer.owner.clone());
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
    /// `topic` must not be a plain log.
    pub(super) fn replace_partition(&mut self, topic: &Topic, number: u32) -> Result<(), ApiError> {
        let (lost, name) = topic.partition(number).ok_or_else(|| ApiError::unknown_log(topic.name.as_str()))?;
        let config = self.resolve_config(&name, topic.config)?;
        let owner = self.owners.of(lost).cloned();
        let has_default_replicas = self.has_default_replicas(lost);
        self.remove_log(lost);
        // A deletion does not say which nodes are reachable, so none is preferred.
        self.add_log(name.clone(), config, owner, &[]);
        let replacement = self.names[&name];
        self.set_default_replicas(&[replacement], has_default_replicas);
        let mut topic = Topic { resumes_below: ProducerId::new(self.next_producer), ..topic.clone() };
        topic.partitions[number as usize] = replacement;
        self.topics.by_name.insert(topic.name.clone(), Arc::new(topic));
        Ok(())
    }

    /// Deletes all partitions of `topic`, and remembers the deletion for the sake of its producers.
    fn delete_topic(&mut self, topic: &Topic) -> v1::TopicChanged {
        for id in &topic.partitions {
            self.remove_log(*id);
        }
        let Topics { by_name, deleted, .. } = &mut self.topics;
        by_name.remove(&topic.name);
        deleted.push_back(stored::DeletedTopic { name: topic.name.to_string(), next_producer: self.next_producer });
        while deleted.len() > REMEMBERED_DELETIONS {
            deleted.pop_front();
        }
        v1::TopicChanged { topic: None, changed: true }
    }
}

impl Topics {
    /// Sets the number of `replicas` in the configuration of each topic whose first partition is in `logs`.
    pub(super) fn set_replicas(&mut self, logs: &BTreeSet<LogId>, replicas: u32) {
        for topic in self.by_name.values_mut().filter(|topic| logs.contains(&topic.id())) {
            Arc::make_mut(topic).config.replicas = Some(replicas);
        }
    }

    /// Returns all topics, by name.
    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.by_name.values()
    }

    /// Replaces the configuration of the topic `name`. The caller gives it to the partitions.
    pub(super) fn replace_config(&mut self, name: &TopicName, config: LogConfig) {
        if let Some(topic) = self.by_name.get_mut(name) {
            Arc::make_mut(topic).config = config;
        }
    }

    /// Returns the topics, the remembered deletions and the defaults, for a snapshot.
    pub(super) fn to_stored(&self) -> (Vec<stored::Topic>, Vec<stored::DeletedTopic>, Vec<v1::TopicProperty>) {
        let topic = |topic: &Arc<Topic>| stored::Topic {
            summary: Some(topic.summary()),
            creation: topic.creation,
            resumes_below: topic.resumes_below.get(),
        };
        (self.by_name.values().map(topic).collect(), self.deleted.clone().into(), to_property_list(&self.defaults))
    }

    /// Decodes the topics of a snapshot. Their partitions are found in `logs` by name.
    pub(super) fn from_stored(
        topics: Vec<stored::Topic>,
        deleted: Vec<stored::DeletedTopic>,
        defaults: Vec<v1::TopicProperty>,
        logs: &BTreeMap<LogName, LogId>,
    ) -> Result<Self, InvalidTopic> {
        let mut by_name = BTreeMap::new();
        for stored::Topic { summary, creation, resumes_below } in topics {
            // A missing summary has an empty name, which is refused below.
            let summary = summary.unwrap_or_default();
            let name: TopicName = summary.name.parse().map_err(|error| InvalidTopic::Name { id: summary.id, error })?;
            // A stored count is always in range. Clamping keeps a corrupt one from giving a topic without partitions.
            let numbers = 0..summary.partitions.clamp(1, TopicName::MAX_PARTITIONS);
            let partitions = numbers.map(|number| logs.get(&name.partition(number)).copied()).collect::<Option<_>>();
            let partitions = partitions.ok_or_else(|| InvalidTopic::MissingPartition { name: name.clone() })?;
            let topic =
                Topic::new(name.clone(), summary.config.unwrap_or_default(), from_property_list(summary.properties));
            by_name.insert(
                name,
                Arc::new(Topic { partitions, creation, resumes_below: ProducerId::new(resumes_below), ..topic }),
            );
        }
        Ok(Self { by_name, deleted: deleted.into(), defaults: from_property_list(defaults) })
    }
}

fn from_property_list(properties: Vec<v1::TopicProperty>) -> Properties {
    properties.into_iter().filter_map(|property| Some((property.name, property.value?))).collect()
}

pub(super) fn to_property_list(properties: &BTreeMap<String, String>) -> Vec<v1::TopicProperty> {
    properties.clone().into_iter().map(|(name, value)| v1::TopicProperty { name, value: Some(value) }).collect()
}

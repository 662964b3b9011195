//! The cluster's defaults for topics, which have the names of Kafka's broker settings.
//!
//! A change of a default reaches all topics that follow it, in the same command. Only their logs are changed.

use std::sync::Arc;

use quipu_formats::stored::ChangeTopicDefaults;
use quipu_protocol::kafka_settings::{self, COPY_THROTTLES, Properties};
use quipu_protocol::placement_policy::MIN_RATE;
use quipu_protocol::{ApiError, LogConfig, TopicName, v1};

use super::{Catalog, Topic};
use crate::Retention;
use crate::catalog::changes::Affected;

impl Catalog {
    /// The defaults that operators have set, by the names of Kafka's broker settings.
    pub fn topic_defaults(&self) -> &Properties {
        &self.topics.defaults
    }

    /// Returns the topics that would keep fewer records with these `defaults`, by name.
    pub fn shortened_by(&self, defaults: &Properties) -> Vec<TopicName> {
        let mut shortened = Vec::new();
        for (topic, config) in self.reached_by(defaults) {
            let before = Retention::of(&LogConfig { restoring: None, ..topic.config });
            let after = Retention::of(&LogConfig { restoring: None, ..config });
            if is_lower(after.age, before.age) || is_lower(after.bytes, before.bytes) {
                shortened.push(topic.name.clone());
            }
        }
        shortened
    }

    /// Limit of a node's copying of replicas, in bytes per second. It is the lowest of the policy's rate and the
    /// throttles that Kafka's tools have set. Those are kept apart from the policy, because the tools remove them after
    /// each reassignment.
    pub fn copy_rate(&self) -> Option<u64> {
        let throttles = COPY_THROTTLES.iter().filter_map(|name| self.topics.defaults.get(*name)?.parse::<u64>().ok());
        throttles.map(|rate| rate.max(MIN_RATE)).chain(self.policy.copy_rate).min()
    }

    /// Sets and removes defaults. The topics that follow them get their new configuration.
    ///
    /// Fails if it would shorten other topics than its proposer has audited, because another command has come between.
    pub(super) fn change_topic_defaults(&mut self, change: &ChangeTopicDefaults) -> Result<v1::TopicChanged, ApiError> {
        let defaults = kafka_settings::changed_defaults(&self.topics.defaults, &change.settings)?;
        let shortened = self.shortened_by(&defaults);
        if !shortened.is_empty() && TopicName::stable_hash_of(&shortened) != change.shortened_hash {
            return Err(ApiError::unavailable(
                "the topics or their defaults have changed meanwhile: repeat the request",
            ));
        }
        let changed = defaults != self.topics.defaults;
        if changed {
            self.replace_topic_defaults(defaults);
        }
        Ok(v1::TopicChanged { topic: None, changed })
    }

    /// Adds the defaults of a backup. One that is already set keeps its value. One that would delete records of an
    /// existing topic is left out.
    pub(super) fn add_missing_defaults(&mut self, saved: Vec<v1::TopicProperty>) {
        for default in saved {
            if !self.topics.defaults.contains_key(&default.name)
                && let Ok(defaults) = kafka_settings::changed_defaults(&self.topics.defaults, &[default])
                && self.shortened_by(&defaults).is_empty()
            {
                self.replace_topic_defaults(defaults);
            }
        }
    }

    fn replace_topic_defaults(&mut self, defaults: Properties) {
        for (topic, config) in self.reached_by(&defaults) {
            for id in &topic.partitions {
                if let Some(log) = self.logs.get_mut(id) {
                    log.follow_topic(config);
                    self.changed(Affected::One(*id));
                }
            }
            self.topics.replace_config(&topic.name, config);
        }
        self.topics.defaults = defaults;
        self.changed(Affected::NoLog);
    }

    /// Returns each topic whose configuration would change with these `defaults`, with its new configuration.
    fn reached_by(&self, defaults: &Properties) -> Vec<(Arc<Topic>, LogConfig)> {
        let mut reached = Vec::new();
        let differs = |setting: &kafka_settings::KafkaSetting| {
            setting.cluster_default(defaults) != setting.cluster_default(&self.topics.defaults)
        };
        // Most settings of brokers concern no existing topic.
        if !kafka_settings::followed_settings().iter().any(differs) {
            return reached;
        }
        for topic in self.topics.all() {
            let config = kafka_settings::with_defaults(topic.config, &topic.properties, defaults);
            if config != topic.config {
                reached.push((Arc::clone(topic), config));
            }
        }
        reached
    }
}

/// Compares two limits, of which `None` is unlimited.
fn is_lower<T: Ord>(new: Option<T>, old: Option<T>) -> bool {
    new.is_some_and(|new| old.is_none_or(|old| new < old))
}

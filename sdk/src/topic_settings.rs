//! The settings of a topic as Kafka's clients see them, each with its source.

use quipu_protocol::kafka_settings::{Reported, Source, TopicSettings};

use crate::{TopicDefault, TopicSummary};

/// One of Kafka's settings of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KafkaTopicSetting {
    /// Kafka's name, such as `retention.ms`.
    pub name: &'static str,
    /// The text that was set, or Kafka's text for the value in the topic's configuration.
    pub value: String,
    /// The place where the value was set.
    pub source: SettingSource,
    /// Name of the [setting of logs](crate::LOG_SETTINGS) that has the same meaning, if there is one.
    pub counterpart: Option<&'static str>,
    /// True if it influences no setting of the logs.
    pub is_only_stored: bool,
}

/// The place where the value of a topic's setting was set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum SettingSource {
    /// The topic has its own value.
    Topic,
    /// The topic follows a default that was changed for the whole cluster.
    Cluster,
    /// Nothing has set the value.
    BuiltIn,
}

impl TopicSummary {
    /// Returns all of Kafka's settings by name, in a cluster with these [`defaults`](crate::Client::topic_defaults).
    pub fn kafka_settings(&self, defaults: &[TopicDefault]) -> Vec<KafkaTopicSetting> {
        let changed = defaults.iter().filter(|default| default.is_set);
        let changed = changed.map(|default| (default.name.clone(), default.value.clone())).collect();
        let settings = TopicSettings { config: self.config.on_wire(), properties: self.properties.clone() };
        settings.report(&changed).into_iter().map(setting_of).collect()
    }
}

fn setting_of(Reported { setting, value, source }: Reported) -> KafkaTopicSetting {
    KafkaTopicSetting {
        name: setting.name,
        value,
        source: match source {
            Source::Topic => SettingSource::Topic,
            Source::Cluster => SettingSource::Cluster,
            Source::BuiltIn => SettingSource::BuiltIn,
        },
        counterpart: setting.counterpart().map(|ours| ours.name),
        is_only_stored: setting.influenced().is_empty(),
    }
}

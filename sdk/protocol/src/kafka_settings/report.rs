//! Reports each of Kafka's settings of a topic, with the source of its value.

use super::setting::{DEFAULT, Effect, KafkaSetting, Properties, TIMESTAMP_LIMITS};
use super::table::{MIN_INSYNC_REPLICAS, TIMESTAMP_DIFFERENCE, TOPIC_SETTINGS};
use super::topic::TopicSettings;

/// The place where a value was set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The topic has its own value.
    Topic,
    /// The topic follows a default that was changed for the whole cluster.
    Cluster,
    /// Nothing has set the value.
    BuiltIn,
}

/// The value of one setting of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reported {
    /// The setting.
    pub setting: &'static KafkaSetting,
    /// The text that was set, or Kafka's text for the value in the configuration.
    pub value: String,
    /// Origin of the value.
    pub source: Source,
}

impl TopicSettings {
    /// Returns all settings by name. `defaults` are the changed defaults of the cluster.
    pub fn report(&self, defaults: &Properties) -> Vec<Reported> {
        let mut all = Vec::new();
        for setting in TOPIC_SETTINGS {
            let found = match self.properties.get(setting.name).map(String::as_str) {
                Some(DEFAULT) => match setting.cluster_default(defaults) {
                    Some(text) => Some((text.to_owned(), Source::Cluster)),
                    None => setting.default.map(|text| (text.to_owned(), Source::BuiltIn)),
                },
                Some(text) => Some((text.to_owned(), Source::Topic)),
                None => self.without_property(setting),
            };
            if let Some((value, source)) = found {
                all.push(Reported { setting, value, source });
            }
        }
        all
    }

    /// Derives the value of a `setting` that is no property from the configuration.
    fn without_property(&self, setting: &KafkaSetting) -> Option<(String, Source)> {
        let default = setting.default?;
        if setting.name == MIN_INSYNC_REPLICAS {
            let majority = self.config.replicas.unwrap_or(1) / 2 + 1;
            return Some((majority.to_string(), Source::BuiltIn));
        }
        let counterpart = setting.counterpart();
        let value = match counterpart {
            Some(ours) => setting.read(ours, &self.config),
            None if setting.effect == Effect::EnablesTiering => self.config.is_tiered().to_string(),
            None => default.to_owned(),
        };

        let stems_from_common_limit = self.properties.contains_key(TIMESTAMP_DIFFERENCE)
            && counterpart.is_some_and(|ours| TIMESTAMP_LIMITS.contains(&ours.name));
        // A topic that does not follow a changeable default has its own value, even while the two are equal.
        let is_own = setting.is_followed() || (value != default && !stems_from_common_limit);
        Some((value, if is_own { Source::Topic } else { Source::BuiltIn }))
    }
}

//! Changes the configuration and the properties of a topic together, so that they always agree.

use super::setting::{DEFAULT, Effect, KafkaSetting, LOCAL_RETENTION, Properties, log_setting, value_in};
use super::table::{
    MIN_INSYNC_REPLICAS, REMOTE_COPY_DISABLE, REMOTE_STORAGE_ENABLE, TIMESTAMP_DIFFERENCE, TOPIC_SETTINGS,
    followed_settings, with_defaults,
};
use super::values::{Values, is_true};
use crate::{BadSetting, LOG_SETTINGS, LogAlteration, LogConfig, LogSetting, v1};

/// All settings of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicSettings {
    /// Configuration of each partition.
    pub config: LogConfig,
    /// Kafka's settings, as they were set.
    pub properties: Properties,
}

impl TopicSettings {
    /// Returns the settings of a new topic. `defaults` are the changed defaults of the cluster.
    ///
    /// A topic that is being restored keeps its `config`. It follows only those defaults that agree with it, because
    /// another default might delete the restored records. It also stays on the nodes if `config` has no local retention.
    ///
    /// # Errors
    /// Fails if a property is invalid, or contradicts a value in `config`.
    pub fn created(
        config: LogConfig,
        properties: &[v1::TopicProperty],
        defaults: &Properties,
    ) -> Result<Self, BadSetting> {
        let mut settings = Self { config, properties: Properties::new() };
        settings.store(properties)?;
        if config.restoring.is_some() {
            settings.remove_contradictions(defaults);
        } else {
            settings.check_copies()?;
        }
        settings.resolve(defaults);
        for (setting, _) in config.settings() {
            settings.check_agrees(setting, &config)?;
        }
        Ok(settings)
    }

    /// Returns these settings after a request that has a `change` in Quipu's terms, and `properties` in Kafka's.
    ///
    /// 1. `change` is applied. It removes the properties that have determined its settings so far.
    /// 2. The new properties are stored.
    /// 3. All properties are resolved into the configuration.
    ///
    /// # Errors
    /// Fails if a value is invalid, or if the two parts of the request contradict each other.
    pub fn changed(
        &self,
        change: LogAlteration,
        properties: &[v1::TopicProperty],
        defaults: &Properties,
    ) -> Result<Self, BadSetting> {
        let requested = change.applied_to(self.config)?;
        let is_altered = |setting: &LogSetting| setting.altered(&change).is_some();
        let mut settings = Self { config: requested, properties: self.properties.clone() };
        for setting in TOPIC_SETTINGS {
            if setting.influenced().into_iter().any(is_altered) {
                settings.properties.remove(setting.name);
            }
        }

        settings.store(properties)?;
        if change.replicas.is_some() || properties.iter().any(|property| property.name == MIN_INSYNC_REPLICAS) {
            settings.check_copies()?;
        }
        settings.resolve(defaults);
        for setting in LOG_SETTINGS.iter().filter(|setting| is_altered(setting)) {
            settings.check_agrees(setting, &requested)?;
        }
        Ok(settings)
    }

    /// Does the same as [`Self::changed`] for a plain log, which cannot store properties. The result keeps only those
    /// that the configuration does not express. The caller has to refuse the change if there are any.
    ///
    /// The default retention of a plain log is unlimited. Otherwise a reset would begin to delete its records.
    ///
    /// # Errors
    /// Fails like [`Self::changed`].
    pub fn changed_as_plain_log(
        &self,
        change: LogAlteration,
        properties: &[v1::TopicProperty],
        defaults: &Properties,
    ) -> Result<Self, BadSetting> {
        let mut defaults = defaults.clone();
        for name in ["log.retention.bytes", "log.retention.ms"] {
            defaults.insert(name.to_owned(), "-1".to_owned());
        }
        let mut settings = self.changed(change, properties, &defaults)?;
        for setting in TOPIC_SETTINGS {
            let is_expressed = match setting.effect {
                Effect::Sets(_) | Effect::LimitsTimestamps => true,
                Effect::SetsIfTiered(_) | Effect::EnablesTiering => settings.config.is_tiered(),
                Effect::None | Effect::StopsUploads => false,
            };
            // Kafka's tool sets the lists of throttled replicas for each topic that it moves. They have no effect.
            if is_expressed || setting.values == Values::Replicas {
                settings.properties.remove(setting.name);
            }
        }
        Ok(settings)
    }

    /// Returns the configuration without the values that follow from the properties.
    pub fn config_beside_properties(&self) -> LogConfig {
        let mut determined = Vec::new();
        for setting in TOPIC_SETTINGS.iter().filter(|setting| self.properties.contains_key(setting.name)) {
            if !matches!(setting.effect, Effect::EnablesTiering | Effect::StopsUploads) {
                determined.extend(setting.influenced().into_iter().map(|ours| ours.name));
            }
        }
        let mut config = LogConfig::default();
        for (setting, value) in self.config.settings() {
            if !determined.contains(&setting.name) {
                setting.set(&mut config, value);
            }
        }
        config
    }

    /// Checks and stores `changes`. A change without a value removes its property, and leaves the configuration as it is.
    fn store(&mut self, changes: &[v1::TopicProperty]) -> Result<(), BadSetting> {
        for (position, v1::TopicProperty { name, value }) in changes.iter().enumerate() {
            let setting = KafkaSetting::of_topics(name)?;
            if changes[..position].iter().any(|earlier| earlier.name == *name) {
                return Err(BadSetting { setting: setting.name, reason: "it is set twice".to_owned() });
            }
            match value.as_deref() {
                None => {
                    self.properties.remove(name);
                }
                Some(DEFAULT) => self.reset(setting),
                Some(text) => {
                    setting.check(text)?;
                    self.properties.insert(name.clone(), text.to_owned());
                }
            }
        }
        Ok(())
    }

    /// Fails if `min.insync.replicas` promises more copies of an acknowledged record than a majority has. A topic with
    /// fewer than three replicas counts as one with three, so that its settings also fit a cluster for development.
    fn check_copies(&self) -> Result<(), BadSetting> {
        let text = self.properties.get(MIN_INSYNC_REPLICAS);
        let Some(promised) = text.and_then(|text| text.trim().parse::<u32>().ok()) else { return Ok(()) };
        let majority = self.config.replicas.unwrap_or_default().max(3) / 2 + 1;
        if promised <= majority {
            return Ok(());
        }
        let reason = format!(
            "{promised} copies cannot be promised, because a majority of the replicas acknowledges a record: \
             expected at most {majority}, or more replicas"
        );
        Err(BadSetting { setting: MIN_INSYNC_REPLICAS, reason })
    }

    /// Gives `setting` its default.
    fn reset(&mut self, setting: &KafkaSetting) {
        if setting.is_followed() {
            self.properties.insert(setting.name.to_owned(), DEFAULT.to_owned());
            return;
        }
        let was_set = self.properties.remove(setting.name).is_some();
        // Without their property, these two say nothing about values that were set in Quipu's own terms.
        if !was_set && matches!(setting.effect, Effect::LimitsTimestamps | Effect::StopsUploads) {
            return;
        }
        for ours in setting.influenced() {
            if value_in(&self.config, ours) != ours.default {
                ours.set(&mut self.config, ours.default);
            }
        }
    }

    /// Removes the properties of a restored topic that would change its configuration in this cluster.
    fn remove_contradictions(&mut self, defaults: &Properties) {
        let mut resolved = self.clone();
        resolved.resolve(defaults);
        // A restore removes the local retention if the nodes have no object store.
        if resolved.config.is_tiered() && !self.config.is_tiered() {
            self.properties.remove(REMOTE_STORAGE_ENABLE);
        }
        for setting in followed_settings() {
            if setting.counterpart().is_some_and(|ours| ours.get(&resolved.config) != ours.get(&self.config)) {
                self.properties.remove(setting.name);
            }
        }
    }

    /// Gives the configuration the values that the properties determine.
    fn resolve(&mut self, defaults: &Properties) {
        let switch = |name| self.properties.get(name).map(|text| is_true(text));
        // A local retention in Quipu's own terms switches the object store on, too.
        let is_enabled = switch(REMOTE_STORAGE_ENABLE).unwrap_or(self.config.is_tiered());
        let uploads = is_enabled && switch(REMOTE_COPY_DISABLE) != Some(true);
        if !uploads {
            for name in LOCAL_RETENTION {
                log_setting(name).set(&mut self.config, 0);
            }
        }

        // The common limit of timestamps comes first, so that the limit of one direction replaces it.
        let mut present: Vec<&KafkaSetting> =
            TOPIC_SETTINGS.iter().filter(|setting| self.properties.contains_key(setting.name)).collect();
        present.sort_by_key(|setting| setting.name != TIMESTAMP_DIFFERENCE);
        let mut relies_on_store = false;
        for setting in present {
            let text = &self.properties[setting.name];
            let is_conditional = matches!(setting.effect, Effect::SetsIfTiered(_));
            let is_effective =
                matches!(setting.effect, Effect::Sets(_) | Effect::LimitsTimestamps) || (is_conditional && uploads);
            if is_effective && text != DEFAULT {
                for ours in setting.influenced() {
                    setting.write(text, ours, &mut self.config);
                }
            }
            relies_on_store |= is_conditional && uploads;
        }
        // The properties alone then say that their local retention is in effect.
        if relies_on_store {
            self.properties.entry(REMOTE_STORAGE_ENABLE.to_owned()).or_insert_with(|| "true".to_owned());
        }
        self.config = with_defaults(self.config, &self.properties, defaults);
    }

    /// Fails if the properties have given `setting` another value than the `requested` one.
    fn check_agrees(&self, setting: &'static LogSetting, requested: &LogConfig) -> Result<(), BadSetting> {
        let requested = value_in(requested, setting);
        if requested == value_in(&self.config, setting) {
            return Ok(());
        }
        let reason = format!("{} contradicts a property of the topic: give only one of them", setting.text(requested));
        Err(BadSetting { setting: setting.name, reason })
    }
}

//! One of Kafka's settings, and the conversion between its texts and the numbers of a log's setting.

use std::collections::BTreeMap;

use super::values::{Values, list_items, without_type_suffix};
use crate::{BadSetting, CleanupPolicy, LOG_SETTINGS, LogConfig, LogSetting};

/// Texts of settings, by Kafka's names.
pub type Properties = BTreeMap<String, String>;

/// The value with which a topic's property asks for the default. It is stored only if the cluster's default for the
/// setting can be changed. The topic then follows each change.
pub const DEFAULT: &str = "default";

/// A setting of Kafka's topics or brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KafkaSetting {
    /// Kafka's name.
    pub name: &'static str,
    /// The values that are accepted.
    pub values: Values,
    /// The value that holds unless something sets another one; `None` if the setting is shown only while it is set.
    pub default: Option<&'static str>,
    /// Name of the brokers' setting that has the default of this topic setting.
    pub broker_name: Option<&'static str>,
    pub(super) effect: Effect,
}

/// The effect of a topic's setting on the configuration of its logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// It is only stored.
    None,
    /// It determines the log's setting of this name.
    Sets(&'static str),
    /// It determines the log's setting of this name while uploads to the object store are on.
    SetsIfTiered(&'static str),
    /// It determines both limits of timestamps, unless their own properties do.
    LimitsTimestamps,
    /// It switches the object store on or off.
    EnablesTiering,
    /// It stops the uploads to the object store.
    StopsUploads,
}

/// The settings of a log that move its records to the object store.
pub(super) const LOCAL_RETENTION: [&str; 2] = ["local_retention_bytes", "local_retention_ms"];
/// The settings of a log that limit the timestamps of its records.
pub(super) const TIMESTAMP_LIMITS: [&str; 2] = ["max_timestamp_before_ms", "max_timestamp_after_ms"];

/// Returns the setting of a log that a row of the table names.
pub(super) fn log_setting(name: &str) -> &'static LogSetting {
    LOG_SETTINGS.iter().find(|setting| setting.name == name).expect("the table names only settings that a log has")
}

/// Returns the value of `setting` in `config`, or the setting's default if `config` does not set it.
pub(super) fn value_in(config: &LogConfig, setting: &LogSetting) -> u64 {
    setting.get(config).unwrap_or(setting.default)
}

impl KafkaSetting {
    /// Returns the setting of a log that has the same meaning.
    pub fn counterpart(&self) -> Option<&'static LogSetting> {
        match self.effect {
            Effect::Sets(name) | Effect::SetsIfTiered(name) => Some(log_setting(name)),
            _ => None,
        }
    }

    /// Returns all settings of a log whose values depend on this one.
    pub fn influenced(&self) -> Vec<&'static LogSetting> {
        match self.effect {
            Effect::None => Vec::new(),
            Effect::Sets(name) | Effect::SetsIfTiered(name) => vec![log_setting(name)],
            Effect::LimitsTimestamps => TIMESTAMP_LIMITS.map(log_setting).into(),
            Effect::EnablesTiering | Effect::StopsUploads => LOCAL_RETENTION.map(log_setting).into(),
        }
    }

    /// Checks that `text` is one of the setting's values.
    ///
    /// # Errors
    /// Names the text and the accepted values.
    pub fn check(&self, text: &str) -> Result<(), BadSetting> {
        if self.values.contains(text) {
            return Ok(());
        }
        let shown: String = text.chars().take(100).collect();
        Err(BadSetting { setting: self.name, reason: format!("{shown:?} is not accepted: expected {}", self.values) })
    }

    /// Gives the log's `setting` in `config` the value that `text` stands for. `text` has passed [`Self::check`].
    pub(super) fn write(&self, text: &str, setting: &LogSetting, config: &mut LogConfig) {
        let text = text.trim();
        let value = match self.values {
            Values::Policies => setting.parse(&policy_of(text).to_string()).ok(),
            Values::Ratio => setting.parse(without_type_suffix(text)).ok(),
            // The words are listed in the order of their numbers in the log's setting.
            Values::Word(words) => words.iter().position(|word| *word == text).map(|position| position as u64),
            _ => text.parse().ok().map(|number| nearest_value(number, setting)),
        };
        // A text that does not parse can only come from a damaged catalog. The log then keeps its value.
        if let Some(value) = value {
            setting.set(config, value);
        }
    }

    /// Returns Kafka's text for the value that the log's `setting` has in `config`.
    pub(super) fn read(&self, setting: &LogSetting, config: &LogConfig) -> String {
        let value = value_in(config, setting);
        match self.values {
            Values::Policies if config.cleanup_policy == CleanupPolicy::Keep => String::new(),
            Values::Policies | Values::Ratio => setting.text(value),
            Values::Word(words) => {
                let word = usize::try_from(value).ok().and_then(|position| words.get(position));
                word.map_or_else(|| value.to_string(), |word| (*word).to_owned())
            }
            // Kafka means "unlimited" by a negative number where it allows one, and by the largest number otherwise.
            Values::Long(min) if value == 0 && setting.is_limit() => match min {
                0.. => i64::MAX.to_string(),
                -2 => "-2".to_owned(),
                _ => "-1".to_owned(),
            },
            _ => i64::try_from(value).unwrap_or(i64::MAX).to_string(),
        }
    }
}

/// Converts Kafka's list of policies.
fn policy_of(list: &str) -> CleanupPolicy {
    let has = |policy| list_items(list).any(|item| item == policy);
    match (has("compact"), has("delete")) {
        (true, true) => CleanupPolicy::CompactAndDelete,
        (true, false) => CleanupPolicy::Compact,
        (false, true) => CleanupPolicy::Delete,
        (false, false) => CleanupPolicy::Keep,
    }
}

/// Returns the value of the log's `setting` that is nearest to Kafka's `number`.
///
/// For a log, a limit of 0 means "unlimited", while Kafka means zero. The range of a limit begins at 1, so that Kafka's
/// 0 is rounded up.
fn nearest_value(number: i64, setting: &LogSetting) -> u64 {
    let is_unlimited = setting.is_limit() && (number < 0 || number == i64::MAX);
    if is_unlimited { 0 } else { number.unsigned_abs().clamp(setting.least, setting.most) }
}

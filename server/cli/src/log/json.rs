//! Logs as lines of JSON.

use quipu_sdk::{LogConfig, LogSummary, LogUnit};
use serde_json::{Map, Value};

/// Returns a log's name, id and settings. After a change, `outcome` adds one more field, such as `("created", true)`.
pub(super) fn log(log: &LogSummary, outcome: Option<(&str, bool)>) -> Map<String, Value> {
    let mut json = Map::from_iter([("name".into(), log.name.as_str().into()), ("id".into(), log.id.get().into())]);
    json.extend(config(log.config));
    if let Some((key, has_happened)) = outcome {
        json.insert(key.into(), has_happened.into());
    }
    json
}

/// Returns the settings of a log that differ from their defaults.
pub(crate) fn config(config: LogConfig) -> Map<String, Value> {
    let entries = config.settings().map(|(setting, value)| {
        let value = match setting.unit {
            LogUnit::Codecs | LogUnit::Writers | LogUnit::CleanupPolicy => setting.text(value).into(),
            LogUnit::Ratio => (value as f64 / LogConfig::WHOLE_RATIO as f64).into(),
            LogUnit::Switch => (value != 0).into(),
            LogUnit::Count | LogUnit::Bytes | LogUnit::Milliseconds => value.into(),
        };
        (setting.name.to_owned(), value)
    });
    entries.collect()
}

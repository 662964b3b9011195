//! Logs as lines of JSON.

use quipu_sdk::{LogConfig, LogSummary, LogUnit};
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};

/// A log. After a change, `created` or `changed` says whether there was one.
#[derive(Serialize)]
pub(super) struct JsonLog<'a> {
    name: &'a str,
    id: u64,
    #[serde(flatten)]
    config: JsonConfig,
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    changed: Option<bool>,
}

impl<'a> JsonLog<'a> {
    pub(super) fn new(log: &'a LogSummary) -> Self {
        let (name, id) = (log.name.as_str(), log.id.get());
        Self { name, id, config: JsonConfig(log.config), created: None, changed: None }
    }

    pub(super) fn created(log: &'a LogSummary, created: bool) -> Self {
        Self { created: Some(created), ..Self::new(log) }
    }

    pub(super) fn changed(log: &'a LogSummary, changed: bool) -> Self {
        Self { changed: Some(changed), ..Self::new(log) }
    }
}

/// The settings of a log that differ from their defaults.
pub(super) struct JsonConfig(pub(super) LogConfig);

impl Serialize for JsonConfig {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        for (setting, value) in self.0.settings() {
            match setting.unit {
                LogUnit::Codecs | LogUnit::Writers => map.serialize_entry(setting.name, &setting.text(value))?,
                LogUnit::Switch => map.serialize_entry(setting.name, &(value != 0))?,
                LogUnit::Count | LogUnit::Bytes | LogUnit::Milliseconds => map.serialize_entry(setting.name, &value)?,
            }
        }
        map.end()
    }
}

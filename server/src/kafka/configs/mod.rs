//! Kafka's settings of topics and brokers, and their counterparts in Quipu.

mod broker;

use std::collections::BTreeMap;

use quipu_kafka::{ErrorCode, alter_configs, describe_configs, incremental_alter_configs as incremental};
use quipu_protocol::{LOG_SETTINGS, LogAlteration, LogConfig, LogSetting, LogUnit, v1};

use super::call::{Call, check_count};
use super::failure::{Close, Failure};
use crate::services::topic_properties::{PROPERTIES, Values};

pub(super) use broker::Defaults;
pub(super) use describe_configs::ResponseConfig as Described;

/// Settings of a topic that its logs have: Kafka's name, ours, and Kafka's number for "unlimited".
const MAPPED: [(&str, &str, i64); 13] = [
    ("cleanup.policy", "cleanup_policy", 0),
    ("delete.retention.ms", "delete_retention_ms", i64::MAX),
    ("local.retention.bytes", "local_retention_bytes", -2),
    ("local.retention.ms", "local_retention_ms", -2),
    ("max.compaction.lag.ms", "max_compaction_lag_ms", i64::MAX),
    ("max.message.bytes", "max_batch_bytes", i64::MAX),
    ("message.timestamp.after.max.ms", "max_timestamp_after_ms", i64::MAX),
    ("message.timestamp.before.max.ms", "max_timestamp_before_ms", i64::MAX),
    ("min.cleanable.dirty.ratio", "min_dirty_ratio", 0),
    ("min.compaction.lag.ms", "min_compaction_lag_ms", i64::MAX),
    ("retention.bytes", "retention_bytes", -1),
    ("retention.ms", "retention_ms", -1),
    ("segment.ms", "compaction_wait_ms", i64::MAX),
];

/// Kinds of resources.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;

/// Sources of a value.
const SET_ON_TOPIC: i8 = 1;
const SET_ON_ALL_BROKERS: i8 = 3;
const SET_AT_START: i8 = 4;
const DEFAULT: i8 = 5;

/// Types of a value.
const BOOLEAN: i8 = 1;
const STRING: i8 = 2;
const INT: i8 = 3;
const LONG: i8 = 5;
const DOUBLE: i8 = 6;
const LIST: i8 = 7;

/// Operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// Values by Kafka's names. `None` is the default.
type Changes = BTreeMap<String, Option<String>>;

/// A reset of its settings must not begin to trim a plain log.
fn defaults_of(call: &Call, topic: &v1::TopicSummary) -> LogConfig {
    let defaults = Defaults::of(call).config;
    if topic.is_plain_log { LogConfig { retention_ms: None, retention_bytes: None, ..defaults } } else { defaults }
}

fn mapped() -> impl Iterator<Item = (&'static str, &'static LogSetting, i64)> {
    let setting = |ours| LOG_SETTINGS.iter().find(|setting| setting.name == ours).expect("a log has the setting");
    MAPPED.into_iter().map(move |(name, ours, unlimited)| (name, setting(ours), unlimited))
}

/// Splits `changes` into those of the logs and the properties, which the services check.
pub(super) fn parse(
    defaults: &LogConfig,
    mut changes: Changes,
) -> Result<(LogAlteration, Vec<v1::TopicProperty>), Failure> {
    let mut change = LogAlteration::default();
    for (name, setting, unlimited) in mapped() {
        let Some(value) = changes.remove(name) else { continue };
        let number = match value.as_deref().map(|text| (text, text.trim().parse::<i64>())) {
            None => setting.get(defaults).unwrap_or(setting.default),
            Some((text, _)) if matches!(setting.unit, LogUnit::CleanupPolicy | LogUnit::Ratio) => {
                let invalid =
                    |expected| Failure::new(ErrorCode::INVALID_CONFIG, format!("{name}={text:.100}: {expected}"));
                setting.parse(&text.replace(' ', "")).map_err(invalid)?
            }
            Some((_, Ok(number))) if setting.is_limit() && ((unlimited..0).contains(&number) || number == i64::MAX) => {
                0
            }
            // Our 0 would remove the limit.
            Some((_, Ok(number @ 0..))) => number.unsigned_abs().max(setting.least.min(1)),
            Some((text, _)) => {
                return Err(Failure::new(
                    ErrorCode::INVALID_CONFIG,
                    format!("{name}={text:.100}: expected a number from 0, or {unlimited} for unlimited"),
                ));
            }
        };
        setting.alter(&mut change, number);
    }
    let property =
        |(name, value): (_, Option<String>)| v1::TopicProperty { name, value: value.map(|text| text.replace(' ', "")) };
    Ok((change, changes.into_iter().map(property).collect()))
}

/// All settings of a topic.
pub(super) fn of_topic(call: &Call, topic: &v1::TopicSummary) -> Vec<Described> {
    let config = topic.config.unwrap_or_default();
    let defaults = defaults_of(call, topic);
    let of_logs = mapped().map(|(name, setting, unlimited)| {
        let [value, default] = [&config, &defaults].map(|config| setting.get(config).unwrap_or(setting.default));
        let source = if value == default { DEFAULT } else { SET_ON_TOPIC };
        match setting.unit {
            LogUnit::CleanupPolicy => described(name, setting.text(value), LIST, source),
            LogUnit::Ratio => described(name, setting.text(value), DOUBLE, source),
            _ if value == 0 && setting.is_limit() => described(name, unlimited, type_of_number(name), source),
            _ => described(name, value.try_into().unwrap_or(i64::MAX), type_of_number(name), source),
        }
    });
    let properties = PROPERTIES.iter().map(|(name, default, values)| {
        let kind = match values {
            Values::From(_) => type_of_number(name),
            Values::OneOf(["false", "true"]) => BOOLEAN,
            Values::OneOf(_) => STRING,
        };
        match topic.properties.iter().find(|property| property.name == *name) {
            Some(property) => described(name, property.value(), kind, SET_ON_TOPIC),
            None if *name == "min.insync.replicas" => {
                described(name, config.replicas.unwrap_or(1) / 2 + 1, kind, DEFAULT)
            }
            None => described(name, default, kind, DEFAULT),
        }
    });
    of_logs.chain(properties).collect()
}

/// Kafka has 32 bits for a few settings, and 64 for the others.
fn type_of_number(name: &str) -> i8 {
    let is_size =
        matches!(name, "index.interval.bytes" | "max.message.bytes" | "segment.bytes" | "segment.index.bytes");
    if is_size || name.starts_with("compression.") || name == "min.insync.replicas" { INT } else { LONG }
}

fn described(name: &str, value: impl ToString, config_type: i8, config_source: i8) -> Described {
    Described {
        name: name.to_owned(),
        value: Some(value.to_string()),
        config_type,
        config_source,
        ..Default::default()
    }
}

/// Finds the topic that a request names.
async fn topic(call: &Call, kind: i8, name: &str) -> Result<v1::TopicSummary, Failure> {
    let invalid = |message: &str| Err(Failure::new(ErrorCode::INVALID_REQUEST, message));
    let found = match kind {
        TOPIC => {
            async {
                call.directory.refresh().await?;
                call.topic(&name.to_owned().into()).await
            }
            .await
        }
        _ => invalid("only topics and brokers have settings"),
    };
    found.map(|topic| topic.summary()).map_err(|failure| failure.or_retry_with(ErrorCode::REQUEST_TIMED_OUT))
}

pub(super) async fn describe_configs(
    call: &Call,
    request: describe_configs::Request,
) -> Result<describe_configs::Response, Close> {
    check_count(request.resources.len())?;
    let mut results = Vec::new();
    for describe_configs::RequestResource { resource_type, resource_name, configuration_keys } in request.resources {
        let configs = match resource_type {
            BROKER => Ok(broker::describe(call, &resource_name).await),
            kind => topic(call, kind, &resource_name).await.map(|topic| of_topic(call, &topic)),
        };
        let Failure { code: error_code, message: error_message } = Failure::of(&configs);
        let mut configs = configs.unwrap_or_default();
        let keys = configuration_keys.unwrap_or_default();
        configs.retain(|config| keys.is_empty() || keys.contains(&config.name));
        for config in configs.iter_mut().filter(|_| request.include_synonyms) {
            config.synonyms = vec![describe_configs::Synonym {
                name: config.name.clone(),
                value: config.value.clone(),
                source: config.config_source,
            }];
        }
        results.push(describe_configs::ResponseResource {
            error_code,
            error_message,
            resource_type,
            resource_name,
            configs,
        });
    }
    Ok(describe_configs::Response { results, throttle_time_ms: 0 })
}

/// Replaces all settings: those that the request lacks get their defaults. But no omission begins to delete the
/// records of a topic that keeps all of them.
pub(super) async fn alter_configs(
    call: &Call,
    request: alter_configs::Request,
) -> Result<alter_configs::Response, Close> {
    check_count(request.resources.len())?;
    let mut responses = Vec::new();
    for alter_configs::RequestResource { resource_type, resource_name, configs } in request.resources {
        let altered = async {
            let named = configs.into_iter().map(|config| (config.name, config.value));
            if resource_type == BROKER {
                return broker::alter(call, broker::resets().chain(named).collect(), request.validate_only).await;
            }
            let topic = topic(call, resource_type, &resource_name).await?;
            let resets = of_topic(call, &topic)
                .into_iter()
                .filter(|config| {
                    config.config_source == SET_ON_TOPIC
                        && config.name != "cleanup.policy"
                        && config.value.as_deref() != Some("-1")
                })
                .map(|config| (config.name, None));
            let changes = resets.chain(named).collect();
            alter(call, topic, changes, request.validate_only).await
        };
        let Failure { code: error_code, message: error_message } = Failure::of(&altered.await);
        responses.push(alter_configs::ResponseResource { error_code, error_message, resource_type, resource_name });
    }
    Ok(alter_configs::Response { responses, throttle_time_ms: 0 })
}

pub(super) async fn incremental_alter_configs(
    call: &Call,
    request: incremental::Request,
) -> Result<incremental::Response, Close> {
    check_count(request.resources.len())?;
    let mut responses = Vec::new();
    for incremental::RequestResource { resource_type, resource_name, configs } in request.resources {
        let altered = async {
            if resource_type == BROKER {
                let changes = configs
                    .into_iter()
                    .map(|config| new_value(&LogConfig::default(), config))
                    .collect::<Result<_, _>>()?;
                return broker::alter(call, changes, request.validate_only).await;
            }
            let topic = topic(call, resource_type, &resource_name).await?;
            let changes = configs
                .into_iter()
                .map(|config| new_value(&topic.config.unwrap_or_default(), config))
                .collect::<Result<_, _>>()?;
            alter(call, topic, changes, request.validate_only).await
        };
        let Failure { code: error_code, message: error_message } = Failure::of(&altered.await);
        responses.push(incremental::ResponseResource { error_code, error_message, resource_type, resource_name });
    }
    Ok(incremental::Response { responses, throttle_time_ms: 0 })
}

fn new_value(present: &LogConfig, config: incremental::RequestConfig) -> Result<(String, Option<String>), Failure> {
    let value = match (config.config_operation, config.value) {
        (SET, Some(value)) => Some(value),
        (DELETE, _) => None,
        // The only list.
        (operation @ (APPEND | SUBTRACT), Some(named)) if config.name == "cleanup.policy" => {
            let present = present.cleanup_policy.to_string();
            let others =
                present.split(',').filter(|policy| !named.split(',').any(|named_policy| named_policy == *policy));
            Some(others.chain(named.split(',').filter(|_| operation == APPEND)).collect::<Vec<_>>().join(","))
        }
        _ => {
            return Err(Failure::new(
                ErrorCode::INVALID_CONFIG,
                format!("{:.100} can be set to a value, or deleted", config.name),
            ));
        }
    };
    Ok((config.name, value))
}

async fn alter(call: &Call, topic: v1::TopicSummary, changes: Changes, dry_run: bool) -> Result<(), Failure> {
    let (change, properties) = parse(&defaults_of(call, &topic), changes)?;
    let request =
        v1::AlterTopicRequest { name: topic.name, change: Some(change), properties, dry_run, ..Default::default() };
    Box::pin(call.services.alter_topic(call.sender.clone(), request)).await.map(drop).map_err(Failure::of_change)
}

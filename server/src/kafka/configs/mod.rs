//! Kafka's settings of topics and brokers, and their counterparts in Quipu.

mod broker;

use std::collections::BTreeMap;
use std::fmt::Display;

use quipu_kafka::{ErrorCode, alter_configs, describe_configs, incremental_alter_configs as incremental};
use quipu_protocol::{LOG_SETTINGS, LogAlteration, LogConfig, LogSetting, LogUnit, v1};

use super::call::{Call, check_count};
use super::failure::{Close, Failure};
use crate::services::topic_properties::{PROPERTIES, Values};

pub(super) use broker::Defaults;
pub(super) use describe_configs::ResponseConfig as Described;

/// Kafka's topic settings that correspond to a setting of a log. Each row has Kafka's name, the name of the log's
/// setting, and the number that means "unlimited" in Kafka.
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

/// New values of settings, keyed by Kafka's names. `None` resets a setting to its default.
type Changes = BTreeMap<String, Option<String>>;

/// Returns the defaults that apply when a setting of `topic` is reset.
///
/// A plain log, one that was not created as a topic, has no default retention. Otherwise a reset would begin to delete
/// its records.
fn defaults_of(call: &Call, topic: &v1::TopicSummary) -> LogConfig {
    let defaults = Defaults::of(call).config;
    if topic.is_plain_log { LogConfig { retention_ms: None, retention_bytes: None, ..defaults } } else { defaults }
}

/// Returns the rows of [`MAPPED`], each with the log's setting in place of its name.
fn mapped() -> impl Iterator<Item = (&'static str, &'static LogSetting, i64)> {
    let setting = |ours| LOG_SETTINGS.iter().find(|setting| setting.name == ours).expect("a log has the setting");
    MAPPED.into_iter().map(move |(name, ours, unlimited)| (name, setting(ours), unlimited))
}

/// Splits `changes` into an alteration of the topic's logs and a list of properties.
///
/// A property is any setting that is not in [`MAPPED`]. Properties are not validated here: the services do that.
pub(super) fn parse(
    defaults: &LogConfig,
    mut changes: Changes,
) -> Result<(LogAlteration, Vec<v1::TopicProperty>), Failure> {
    let mut change = LogAlteration::default();
    for (name, setting, unlimited) in mapped() {
        let Some(value) = changes.remove(name) else { continue };
        let number = match value {
            Some(text) => parse_value(name, setting, unlimited, &text)?,
            None => value_in(defaults, setting),
        };
        setting.alter(&mut change, number);
    }

    let mut properties = Vec::new();
    for (name, value) in changes {
        let value = value.map(|text| text.replace(' ', ""));
        properties.push(v1::TopicProperty { name, value });
    }
    Ok((change, properties))
}

/// Converts the `text` of Kafka's setting `name` to a value of the log's `setting`, in which 0 means no limit.
fn parse_value(name: &str, setting: &LogSetting, unlimited: i64, text: &str) -> Result<u64, Failure> {
    let invalid =
        |reason: &dyn Display| Failure::new(ErrorCode::INVALID_CONFIG, format!("{name}={text:.100}: {reason}"));
    if matches!(setting.unit, LogUnit::CleanupPolicy | LogUnit::Ratio) {
        return setting.parse(&text.replace(' ', "")).map_err(|reason| invalid(&reason));
    }

    let means_unlimited = |number: i64| (unlimited..0).contains(&number) || number == i64::MAX;
    match text.trim().parse::<i64>() {
        Ok(number) if setting.is_limit() && means_unlimited(number) => Ok(0),
        // For a log, a limit of 0 means "unlimited", while Kafka means zero. So 0 is rounded up to 1, unless the
        // setting's minimum is 0.
        Ok(number @ 0..) => Ok(number.unsigned_abs().max(setting.least.min(1))),
        _ => Err(invalid(&format!("expected a number from 0, or {unlimited} for unlimited"))),
    }
}

/// Returns the value of `setting` in `config`, or the setting's default if `config` does not set it.
fn value_in(config: &LogConfig, setting: &LogSetting) -> u64 {
    setting.get(config).unwrap_or(setting.default)
}

/// Describes all settings of a topic: first the settings in [`MAPPED`], then its properties.
pub(super) fn of_topic(call: &Call, topic: &v1::TopicSummary) -> Vec<Described> {
    let config = topic.config.unwrap_or_default();
    let defaults = defaults_of(call, topic);
    let log_settings = mapped().map(|(name, setting, unlimited)| {
        let value = value_in(&config, setting);
        let source = if value == value_in(&defaults, setting) { DEFAULT } else { SET_ON_TOPIC };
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
    log_settings.chain(properties).collect()
}

/// Returns the type of the numeric setting `name`. Kafka has 32 bits for a few settings, and 64 for the others.
fn type_of_number(name: &str) -> i8 {
    let is_size =
        matches!(name, "index.interval.bytes" | "max.message.bytes" | "segment.bytes" | "segment.index.bytes");
    if is_size || name.starts_with("compression.") || name == "min.insync.replicas" { INT } else { LONG }
}

/// Builds the description of one setting for a response.
fn described(name: &str, value: impl ToString, config_type: i8, config_source: i8) -> Described {
    Described {
        name: name.to_owned(),
        value: Some(value.to_string()),
        config_type,
        config_source,
        ..Default::default()
    }
}

/// Finds the topic that a resource of a request names, in the newest catalog.
async fn find_topic(call: &Call, resource_type: i8, name: &str) -> Result<v1::TopicSummary, Failure> {
    if resource_type != TOPIC {
        return Err(Failure::new(ErrorCode::INVALID_REQUEST, "only topics and brokers have settings"));
    }
    let retriable = |failure: Failure| failure.or_retry_with(ErrorCode::REQUEST_TIMED_OUT);
    call.directory.refresh().await.map_err(|error| retriable(error.into()))?;
    let topic = call.topic(&name.to_owned().into()).await.map_err(retriable)?;
    Ok(topic.summary())
}

/// Answers DescribeConfigs, for topics and brokers.
pub(super) async fn describe_configs(
    call: &Call,
    request: describe_configs::Request,
) -> Result<describe_configs::Response, Close> {
    check_count(request.resources.len())?;
    let mut results = Vec::new();
    for describe_configs::RequestResource { resource_type, resource_name, configuration_keys } in request.resources {
        let configs = match resource_type {
            BROKER => Ok(broker::describe(call, &resource_name).await),
            _ => find_topic(call, resource_type, &resource_name).await.map(|topic| of_topic(call, &topic)),
        };
        let Failure { code: error_code, message: error_message } = Failure::of(&configs);
        let mut configs = configs.unwrap_or_default();
        let keys = configuration_keys.unwrap_or_default();
        configs.retain(|config| keys.is_empty() || keys.contains(&config.name));
        if request.include_synonyms {
            for config in &mut configs {
                config.synonyms = vec![describe_configs::Synonym {
                    name: config.name.clone(),
                    value: config.value.clone(),
                    source: config.config_source,
                }];
            }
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

/// Answers AlterConfigs, which replaces all settings of each resource.
pub(super) async fn alter_configs(
    call: &Call,
    request: alter_configs::Request,
) -> Result<alter_configs::Response, Close> {
    check_count(request.resources.len())?;
    let mut responses = Vec::new();
    for alter_configs::RequestResource { resource_type, resource_name, configs } in request.resources {
        let requested = configs.into_iter().map(|config| (config.name, config.value)).collect();
        let altered = replace_all(call, resource_type, &resource_name, requested, request.validate_only).await;
        let Failure { code: error_code, message: error_message } = Failure::of(&altered);
        responses.push(alter_configs::ResponseResource { error_code, error_message, resource_type, resource_name });
    }
    Ok(alter_configs::Response { responses, throttle_time_ms: 0 })
}

/// Sets the `requested` settings of a resource, and resets the others to their defaults.
async fn replace_all(
    call: &Call,
    resource_type: i8,
    name: &str,
    requested: Changes,
    dry_run: bool,
) -> Result<(), Failure> {
    if resource_type == BROKER {
        let changes = broker::resets().chain(requested).collect();
        return broker::alter(call, changes, dry_run).await;
    }

    let topic = find_topic(call, resource_type, name).await?;
    let mut changes = Changes::new();
    for config in of_topic(call, &topic) {
        // The cleanup policy and unlimited values (-1) are kept even if the request omits them. Resetting them could
        // begin to delete records of a topic that was meant to keep all of them.
        let may_keep_records = config.name == "cleanup.policy" || config.value.as_deref() == Some("-1");
        if config.config_source == SET_ON_TOPIC && !may_keep_records {
            changes.insert(config.name, None);
        }
    }
    changes.extend(requested);
    alter(call, topic, changes, dry_run).await
}

/// Answers IncrementalAlterConfigs, which changes only the settings that it names.
pub(super) async fn incremental_alter_configs(
    call: &Call,
    request: incremental::Request,
) -> Result<incremental::Response, Close> {
    check_count(request.resources.len())?;
    let mut responses = Vec::new();
    for incremental::RequestResource { resource_type, resource_name, configs } in request.resources {
        let altered = change_some(call, resource_type, &resource_name, configs, request.validate_only).await;
        let Failure { code: error_code, message: error_message } = Failure::of(&altered);
        responses.push(incremental::ResponseResource { error_code, error_message, resource_type, resource_name });
    }
    Ok(incremental::Response { responses, throttle_time_ms: 0 })
}

/// Applies `operations` to the settings of a resource.
async fn change_some(
    call: &Call,
    resource_type: i8,
    name: &str,
    operations: Vec<incremental::RequestConfig>,
    dry_run: bool,
) -> Result<(), Failure> {
    if resource_type == BROKER {
        let changes = changes_of(&LogConfig::default(), operations)?;
        return broker::alter(call, changes, dry_run).await;
    }

    let topic = find_topic(call, resource_type, name).await?;
    let changes = changes_of(&topic.config.unwrap_or_default(), operations)?;
    alter(call, topic, changes, dry_run).await
}

/// Returns the values that result from `operations` on the `current` configuration.
fn changes_of(current: &LogConfig, operations: Vec<incremental::RequestConfig>) -> Result<Changes, Failure> {
    let mut changes = Changes::new();
    for config in operations {
        let value = match (config.config_operation, config.value) {
            (SET, Some(value)) => Some(value),
            (DELETE, _) => None,
            // Only lists can be appended to or subtracted from, and `cleanup.policy` is the only list.
            (operation @ (APPEND | SUBTRACT), Some(requested)) if config.name == "cleanup.policy" => {
                Some(edit_list(&current.cleanup_policy.to_string(), operation, &requested))
            }
            _ => {
                let message = format!("{:.100} can be set to a value, or deleted", config.name);
                return Err(Failure::new(ErrorCode::INVALID_CONFIG, message));
            }
        };
        changes.insert(config.name, value);
    }
    Ok(changes)
}

/// Appends the `requested` items to `list`, or subtracts them from it. Commas separate the items of both.
fn edit_list(list: &str, operation: i8, requested: &str) -> String {
    let requested: Vec<&str> = requested.split(',').collect();
    let mut items: Vec<&str> = list.split(',').filter(|item| !requested.contains(item)).collect();
    if operation == APPEND {
        items.extend(requested);
    }
    items.join(",")
}

/// Applies `changes` to a topic. A dry run only checks them.
async fn alter(call: &Call, topic: v1::TopicSummary, changes: Changes, dry_run: bool) -> Result<(), Failure> {
    let (change, properties) = parse(&defaults_of(call, &topic), changes)?;
    let request =
        v1::AlterTopicRequest { name: topic.name, change: Some(change), properties, dry_run, ..Default::default() };
    Box::pin(call.services.alter_topic(call.sender.clone(), request)).await.map_err(Failure::of_change)?;
    Ok(())
}

//! The settings of a topic. [`quipu_protocol::kafka_settings`] has their table and their effects.

use std::collections::BTreeMap;

use quipu_kafka::ErrorCode;
use quipu_kafka::describe_configs::ResponseConfig as Described;
use quipu_kafka::incremental_alter_configs::RequestConfig;
use quipu_protocol::access::Action;
use quipu_protocol::kafka_settings::{self, DEFAULT, KafkaSetting, Properties, Reported, Source, TopicSettings};
use quipu_protocol::{LogConfig, TopicName, v1};

use super::changes::{Changes, changes_of};
use super::described::{BUILT_IN, SET_ON_ALL_BROKERS, SET_ON_TOPIC, described, synonym, type_of};
use crate::kafka::call::Call;
use crate::kafka::failure::Failure;
use crate::services::TopicRequest;

/// Returns the properties of a new topic. It follows the cluster's defaults wherever `requested` has no value.
pub(in crate::kafka) fn new_properties(mut requested: Changes) -> Result<Vec<v1::TopicProperty>, Failure> {
    for setting in kafka_settings::followed_settings() {
        requested.entry(setting.name.to_owned()).or_default();
    }
    properties_of(requested)
}

/// Converts `changes` for the services, which check the names and the values.
fn properties_of(changes: Changes) -> Result<Vec<v1::TopicProperty>, Failure> {
    let mut properties = Vec::new();
    for (name, value) in changes {
        if value.as_deref() == Some(DEFAULT) {
            let message = format!("{name:.100} has no value {DEFAULT}: delete the setting instead");
            return Err(Failure::new(ErrorCode::INVALID_CONFIG, message));
        }
        let value = value.unwrap_or_else(|| DEFAULT.to_owned());
        properties.push(v1::TopicProperty { name, value: Some(value) });
    }
    Ok(properties)
}

/// Describes all settings of a topic.
pub(in crate::kafka) fn describe(call: &Call, topic: &v1::TopicSummary) -> Vec<Described> {
    let defaults = call.shared().node.topic_defaults();
    let settings = settings_of(topic);
    let all = settings.report(&defaults);
    all.iter().map(|reported| describe_one(reported, &settings.config, &defaults)).collect()
}

fn settings_of(topic: &v1::TopicSummary) -> TopicSettings {
    let properties = topic.properties.iter().map(|property| (property.name.clone(), property.value().to_owned()));
    TopicSettings { config: topic.config.unwrap_or_default(), properties: properties.collect() }
}

/// Describes one setting. Its synonyms are its own value, the cluster's default and the built-in one, where they exist.
fn describe_one(reported: &Reported, config: &LogConfig, defaults: &Properties) -> Described {
    let Reported { setting, value, source } = reported;
    let mut synonyms = Vec::new();
    if *source == Source::Topic {
        synonyms.push(synonym(setting.name, value, SET_ON_TOPIC));
    }
    if let Some(broker_name) = setting.broker_name {
        if let Some(default) = setting.cluster_default(defaults) {
            synonyms.push(synonym(broker_name, default, SET_ON_ALL_BROKERS));
        }
        let built_in = if *source == Source::BuiltIn { Some(value.as_str()) } else { setting.default };
        synonyms.extend(built_in.map(|default| synonym(broker_name, default, BUILT_IN)));
    }

    let config_source = match source {
        Source::Topic => SET_ON_TOPIC,
        Source::Cluster => SET_ON_ALL_BROKERS,
        Source::BuiltIn => BUILT_IN,
    };
    let documentation = Some(effect_of(setting, config));
    Described { synonyms, documentation, ..described(setting.name, value, type_of(setting.values), config_source) }
}

/// Describes the values that a topic's logs have in place of `setting`. A size may have been capped, for example.
fn effect_of(setting: &KafkaSetting, config: &LogConfig) -> String {
    let mut values = Vec::new();
    for ours in setting.influenced() {
        let value = ours.get(config).map_or_else(|| ours.default_text.to_owned(), |value| ours.text(value));
        values.push(format!("{} {value}", ours.name));
    }
    if values.is_empty() {
        "It has no effect in Quipu.".to_owned()
    } else {
        format!("In Quipu: {}.", values.join(", "))
    }
}

/// Finds a topic in the newest catalog, if the sender may perform `action` on it.
pub(super) async fn find(call: &Call, action: Action, name: &str) -> Result<v1::TopicSummary, Failure> {
    let retriable = |failure: Failure| failure.or_retry_with(ErrorCode::REQUEST_TIMED_OUT);
    call.directory.refresh().await.map_err(|error| retriable(error.into()))?;
    let topic = call.topic_for(action, &name.to_owned().into()).await.map_err(retriable)?;
    Ok(topic.summary())
}

/// Sets the `requested` settings of a topic, and resets the others to their defaults.
pub(super) async fn replace_all(call: &Call, name: &str, requested: Changes, dry_run: bool) -> Result<(), Failure> {
    let topic = find(call, Action::AlterConfigs, name).await?;
    let mut changes = Changes::new();
    for Reported { setting, value, source } in settings_of(&topic).report(&Properties::new()) {
        // The cleanup policy and an unlimited retention are kept even if the request omits them. Resetting them could
        // begin to delete records of a topic that was meant to keep all of them.
        let is_unlimited_retention = setting.name.starts_with("retention.") && value.trim().starts_with('-');
        let may_keep_records = setting.name == "cleanup.policy" || is_unlimited_retention;
        if source == Source::Topic && !may_keep_records {
            changes.insert(setting.name.to_owned(), None);
        }
    }
    changes.extend(requested);
    alter(call, name, changes, dry_run).await
}

/// Applies `operations` to the settings of a topic.
pub(super) async fn change_some(
    call: &Call,
    name: &str,
    operations: Vec<RequestConfig>,
    dry_run: bool,
) -> Result<(), Failure> {
    let topic = find(call, Action::AlterConfigs, name).await?;
    let all = settings_of(&topic).report(&Properties::new());
    let lists = all.into_iter().filter(|reported| reported.setting.values.is_list());
    let lists: BTreeMap<&str, String> = lists.map(|reported| (reported.setting.name, reported.value)).collect();
    alter(call, name, changes_of(operations, &lists)?, dry_run).await
}

/// Applies `changes` to a topic. A dry run only checks them.
async fn alter(call: &Call, name: &str, changes: Changes, dry_run: bool) -> Result<(), Failure> {
    let properties = properties_of(changes)?;
    let request = v1::AlterTopicRequest { name: name.to_owned(), properties, dry_run, ..Default::default() };
    let altered = Box::pin(call.services.alter_topic(call.sender.clone(), request)).await;
    let altered = altered.map(drop).map_err(failure_of_settings);
    if !dry_run {
        note_outcome(call, name, TopicRequest::Change, altered.as_ref().err());
    }
    altered
}

/// Converts the error of a topic's creation or change. Its message names the settings as Kafka does.
pub(in crate::kafka) fn failure_of_settings(error: v1::Error) -> Failure {
    let mut failure = Failure::of_change(error);
    if failure.code == ErrorCode::INVALID_CONFIG {
        failure.message = failure.message.map(|message| kafka_settings::in_kafkas_words(&message));
    }
    failure
}

/// Reports to the node's log and to the doctor that the settings of a topic were refused, or that they no longer are.
pub(in crate::kafka) fn note_outcome(call: &Call, name: &str, request: TopicRequest, failure: Option<&Failure>) {
    let Ok(topic) = name.parse::<TopicName>() else { return };
    let refused_topics = &call.shared().refused_topics;
    match failure {
        None => refused_topics.remove(&topic),
        Some(Failure { code: ErrorCode::INVALID_CONFIG | ErrorCode::INVALID_REPLICATION_FACTOR, message }) => {
            refused_topics.add(&topic, request, message.as_deref().unwrap_or_default());
        }
        Some(_) => {}
    }
}

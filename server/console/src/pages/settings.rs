//! All settings of a log or a topic, with their values and sources.

use maud::{Html, html};
use quipu_sdk::{KafkaTopicSetting, LOG_SETTINGS, LogConfig, LogSetting, SettingSource, TopicDefault, TopicSummary};

use crate::html::{setting_value, table};

pub(super) fn of_log(config: &LogConfig) -> Html {
    html! { h2 { "Settings" } (in_effect(config, &[])) }
}

/// Renders the settings that the partitions obey, and then those of Kafka that have no counterpart among them.
pub(super) fn of_topic(topic: &TopicSummary, defaults: &[TopicDefault]) -> Html {
    let of_kafka = topic.kafka_settings(defaults);
    let mut others: Vec<_> = of_kafka.iter().filter(|setting| setting.counterpart.is_none()).collect();
    others.sort_by_key(|setting| setting.source == SettingSource::BuiltIn);
    let rows = html! { @for setting in others { tr {
        td { code { (setting.name) } }
        (value_and_source(if setting.value.is_empty() { "–" } else { &setting.value }, setting.source))
        td.wrap.muted { @if setting.is_only_stored { "Stored and reported." } @else { "Determines settings above." } }
    } } };
    html! {
        h2 { "Settings" }
        (in_effect(&topic.config, &of_kafka))
        h2 { "Further settings of Kafka" }
        (table(&["Setting", "Value", "Source", "Effect"], "", rows))
    }
}

/// Renders each setting of a log. One with a counterpart in `of_kafka` also shows that, and has its source.
fn in_effect(config: &LogConfig, of_kafka: &[KafkaTopicSetting]) -> Html {
    // A topic accepts transactions whatever this setting says, so its value would mislead.
    let is_shown =
        |setting: &&LogSetting| setting.has_flag() && (setting.name != "transactions" || of_kafka.is_empty());
    let rows = html! { @for setting in LOG_SETTINGS.iter().filter(is_shown) { tr {
        @let counterpart = of_kafka.iter().find(|theirs| theirs.counterpart == Some(setting.name));
        @let own_source = if setting.get(config).is_some() { SettingSource::Topic } else { SettingSource::BuiltIn };
        td {
            code { (setting.name) }
            @if let Some(theirs) = counterpart { br; small.muted title="For Kafka's clients" { (theirs.name) "=" (theirs.value) } }
        }
        (value_and_source(&setting_value(setting, config), counterpart.map_or(own_source, |theirs| theirs.source)))
        td.prose.muted { (setting.help) }
    } } };
    table(&["Setting", "Value", "Source", "Meaning"], "", rows)
}

fn value_and_source(value: &str, source: SettingSource) -> Html {
    html! { @match source {
        SettingSource::Topic => { td.wrap { strong { (value) } } td { "set" } }
        SettingSource::Cluster => { td.wrap { strong { (value) } } td { "cluster's default" } }
        _ => { td.wrap { (value) } td.muted { "default" } }
    } }
}

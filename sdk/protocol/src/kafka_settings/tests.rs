//! Properties determine a topic's configuration, and are reported as they were set.

use super::*;
use crate::{CleanupPolicy, LogAlteration, LogConfig, v1};

/// Parses `name=value` pairs that blanks separate. A name alone has no value.
fn changes(text: &str) -> Vec<v1::TopicProperty> {
    let change = |pair: &str| match pair.split_once('=') {
        Some((name, value)) => v1::TopicProperty { name: name.to_owned(), value: Some(value.to_owned()) },
        None => v1::TopicProperty { name: pair.to_owned(), value: None },
    };
    text.split_whitespace().map(change).collect()
}

fn defaults(text: &str) -> Properties {
    changed_defaults(&Properties::new(), &changes(text)).expect("valid defaults")
}

fn topic(properties: &str) -> TopicSettings {
    TopicSettings::created(LogConfig::default(), &changes(properties), &defaults("")).expect("valid properties")
}

fn altered(topic: &TopicSettings, properties: &str) -> TopicSettings {
    topic.changed(LogAlteration::default(), &changes(properties), &defaults("")).expect("valid properties")
}

fn reported(topic: &TopicSettings, name: &str, cluster: &str) -> (String, Source) {
    let all = topic.report(&defaults(cluster));
    let found = all.into_iter().find(|reported| reported.setting.name == name).expect("it is reported");
    (found.value, found.source)
}

#[test]
fn tables_are_sorted_and_their_defaults_are_those_of_a_log() {
    for table in [TOPIC_SETTINGS, CLUSTER_SETTINGS] {
        assert!(table.is_sorted_by_key(|setting| setting.name));
        for setting in table {
            assert_eq!(setting.default.map_or(Ok(()), |default| setting.check(default)), Ok(()));
        }
    }
    for Reported { setting, source, .. } in TopicSettings::default().report(&Properties::new()) {
        assert_eq!(source == Source::Topic, setting.is_followed(), "{}", setting.name);
    }
}

#[test]
fn every_spelling_is_reported_as_it_was_set_and_nothing_else_is() {
    let spellings = "retention.ms=604800000 retention.ms=+5 retention.bytes=-7 cleanup.policy= \
        cleanup.policy=delete,compact min.cleanable.dirty.ratio=.5d min.cleanable.dirty.ratio=1e-4 preallocate=TRUE \
        max.message.bytes=2147483647 message.format.version=3.0-IV1 message.timestamp.difference.max.ms=5 \
        leader.replication.throttled.replicas=0:1,1:2 follower.replication.throttled.replicas=* local.retention.ms=5";
    for spelling in spellings.split_whitespace() {
        let following = topic("retention.ms=default retention.bytes=default max.message.bytes=default");
        let all = altered(&following, spelling).report(&Properties::new());
        let own = all.iter().filter(|reported| reported.source == Source::Topic);
        let own: Vec<String> = own.map(|reported| format!("{}={}", reported.setting.name, reported.value)).collect();
        assert_eq!(own, [spelling]);
    }
}

#[test]
fn value_has_the_nearest_effect_that_a_log_can_have() {
    for (properties, expected) in [
        ("max.message.bytes=104857600", "max_batch_bytes 67108864"),
        ("max.message.bytes=0", "max_batch_bytes 1024"),
        ("retention.ms=0 retention.bytes=-7", "retention_ms 1"),
        ("retention.ms=9223372036854775807", ""),
        ("delete.retention.ms=0", "delete_retention_ms 0"),
        ("min.cleanable.dirty.ratio=0.25f", "min_dirty_ratio 0.25"),
        ("cleanup.policy=", "cleanup_policy keep"),
        (
            "message.timestamp.after.max.ms=7 message.timestamp.difference.max.ms=5",
            "max_timestamp_before_ms 5, max_timestamp_after_ms 7",
        ),
        ("message.timestamp.type=LogAppendTime", "append_time on"),
        ("local.retention.ms=5", ""),
        ("local.retention.ms=5 remote.storage.enable=True", "local_retention_ms 5"),
        ("local.retention.ms=5 remote.storage.enable=true remote.log.copy.disable=true", ""),
    ] {
        assert_eq!(topic(properties).config.to_string(), expected, "{properties}");
    }
}

#[test]
fn invalid_property_is_refused_by_its_name() {
    for (properties, expected) in [
        ("retention.ms=-2", "retention.ms: \"-2\" is not accepted: expected a number from -1"),
        ("max.message.bytes=2147483648", "expected a number from 0 to 2147483647"),
        ("max.decompressed.message.bytes=1000", "expected a number from 134217728"),
        ("leader.replication.throttled.replicas=1", "PARTITION:BROKER"),
        ("colour=default", "colour is unknown"),
        ("flush.ms=1 flush.ms=2", "set twice"),
    ] {
        let refusal = TopicSettings::created(LogConfig::default(), &changes(properties), &defaults("")).unwrap_err();
        assert!(refusal.to_string().contains(expected), "{refusal}");
    }
}

#[test]
fn more_copies_than_a_majority_are_not_promised() {
    let created = |replicas, properties| {
        TopicSettings::created(LogConfig { replicas, ..LogConfig::default() }, &changes(properties), &defaults(""))
    };
    created(Some(1), "min.insync.replicas=2").expect("fits three replicas");
    created(None, "min.insync.replicas=3").expect_err("two of three acknowledge");
    let five = created(Some(5), "min.insync.replicas=3").expect("three of five acknowledge");

    let fewer = LogAlteration { replicas: Some(Some(3)), ..LogAlteration::default() };
    five.changed(fewer, &[], &defaults("")).expect_err("two of three acknowledge");
    five.changed(fewer, &changes("min.insync.replicas=2"), &defaults("")).expect("the promise is lowered too");
    five.changed(LogAlteration::default(), &changes("min.insync.replicas=4"), &defaults("")).expect_err("too many");
}

#[test]
fn default_reaches_only_a_topic_that_follows_it() {
    let cluster = "log.retention.ms=9";
    for (properties, retention, report) in [
        ("retention.ms=default", Some(9), ("9", Source::Cluster)),
        ("retention.ms=604800000", Some(604_800_000), ("604800000", Source::Topic)),
        ("", None, ("-1", Source::Topic)),
    ] {
        let topic = topic(properties);
        assert_eq!(with_defaults(topic.config, &topic.properties, &defaults(cluster)).retention_ms, retention);
        assert_eq!(reported(&topic, "retention.ms", cluster), (report.0.to_owned(), report.1));
    }
}

#[test]
fn change_in_quipus_terms_replaces_the_property() {
    let change = LogAlteration { retention_ms: Some(Some(5)), ..LogAlteration::default() };
    for properties in ["retention.ms=default", "retention.ms=7"] {
        let changed = topic(properties).changed(change, &[], &defaults("")).unwrap();
        assert_eq!(reported(&changed, "retention.ms", "log.retention.ms=5"), ("5".to_owned(), Source::Topic));
    }
    let contradiction = topic("").changed(change, &changes("retention.ms=7"), &defaults(""));
    assert!(contradiction.unwrap_err().reason.contains("contradicts"));
}

#[test]
fn reset_restores_the_default_and_removal_keeps_the_value() {
    let compacted = topic("cleanup.policy=compact");
    assert_eq!(altered(&compacted, "cleanup.policy=default"), topic(""));
    let kept = altered(&compacted, "cleanup.policy");
    assert!(kept.config.cleanup_policy == CleanupPolicy::Compact && kept.properties.is_empty());
}

#[test]
fn local_retention_in_quipus_terms_counts_as_remote_storage() {
    let config = LogConfig { local_retention_ms: Some(5), ..LogConfig::default() };
    let tiered = TopicSettings { config, properties: Properties::new() };
    assert_eq!(reported(&tiered, "remote.storage.enable", ""), ("true".to_owned(), Source::Topic));
    assert_eq!(altered(&tiered, "remote.log.copy.disable=default"), tiered);
    assert_eq!(altered(&tiered, "local.retention.ms=7"), topic("local.retention.ms=7 remote.storage.enable=true"));
    assert!(!altered(&tiered, "remote.storage.enable=false").config.is_tiered());
}

#[test]
fn restored_topic_does_not_follow_another_default() {
    let original = topic("retention.ms=default max.message.bytes=default");
    let config = LogConfig { restoring: Some(1), ..original.config };
    let properties = changes("retention.ms=default max.message.bytes=default");
    let restored = TopicSettings::created(config, &properties, &defaults("log.retention.ms=9")).unwrap();
    assert_eq!(restored.config, config);
    assert_eq!(restored.properties.keys().collect::<Vec<_>>(), ["max.message.bytes"]);
}

#[test]
fn topic_that_is_restored_without_its_local_retention_needs_no_object_store() {
    let config = LogConfig { restoring: Some(1), ..LogConfig::default() };
    let properties = changes("local.retention.ms=5 remote.storage.enable=true");
    assert_eq!(TopicSettings::created(config, &properties, &defaults("")).unwrap().config, config);
}

#[test]
fn reset_gives_a_plain_log_no_retention() {
    let log = TopicSettings { config: topic("retention.ms=5").config, properties: Properties::new() };
    let reset = log.changed_as_plain_log(LogAlteration::default(), &changes("retention.ms=default"), &defaults(""));
    assert_eq!(reset, Ok(TopicSettings::default()));
}

#[test]
fn plain_log_ignores_the_lists_of_throttled_replicas() {
    let lists = changes("leader.replication.throttled.replicas=0:1,0:2 follower.replication.throttled.replicas=0:3");
    let throttled = TopicSettings::default().changed_as_plain_log(LogAlteration::default(), &lists, &defaults(""));
    assert_eq!(throttled, Ok(TopicSettings::default()));
}

#[test]
fn refusal_of_a_log_is_translated_word_by_word() {
    let translated = in_kafkas_words("invalid local_retention_ms: below retention_ms, see transactions");
    assert_eq!(translated, "invalid local.retention.ms: below retention.ms, see transactions");
}

//! Reduces a manifest to the logs and topics of a pattern, and gives them their new names.

use std::collections::BTreeSet;

use quipu_sdk::{LogName, LogPattern, TopicName};

use crate::error::BackupError;
use crate::manifest::Manifest;

/// Keeps the logs and topics that `pattern` selects. Drops the cluster's own state, such as its users.
pub(super) fn keep_matching(manifest: &mut Manifest, pattern: &LogPattern) -> Result<(), BackupError> {
    manifest.state.clear();
    let mut topics = BTreeSet::new();
    for topic in std::mem::take(&mut manifest.topics) {
        let partitions = topic.partitions.min(TopicName::MAX_PARTITIONS);
        if pattern.selects_topic(&topic.name.parse()?, partitions) {
            topics.insert(topic.name.clone());
            manifest.topics.push(topic);
        }
    }
    for log in std::mem::take(&mut manifest.logs) {
        let name: LogName = log.name.parse()?;
        let is_of_topic = name.as_partition().is_some_and(|(topic, _)| topics.contains(topic));
        if is_of_topic || pattern.matches(&name) {
            manifest.logs.push(log);
        }
    }
    Ok(())
}

/// Puts `prefix` before the names of all topics, logs and groups. Unless the prefix is empty, drops the users and the
/// owners of logs. Also drops a log whose new name is the name of the audit log.
pub(super) fn add_prefix(manifest: &mut Manifest, prefix: &str) -> Result<(), BackupError> {
    if !prefix.is_empty() {
        manifest.state.clear();
    }
    for topic in &mut manifest.topics {
        topic.name = format!("{prefix}{}", topic.name).parse::<TopicName>()?.to_string();
    }
    for mut log in std::mem::take(&mut manifest.logs) {
        let name: LogName = format!("{prefix}{}", log.name).parse()?;
        log.name = name.to_string();
        if !prefix.is_empty() {
            log.state.owner.clear();
        }
        // Only a cluster itself writes its audit log.
        if !name.is_audit() {
            manifest.logs.push(log);
        }
    }
    for group in &mut manifest.groups {
        group.group.insert_str(0, prefix);
    }
    Ok(())
}

//! The logs and topics that a backup is to have.

use std::collections::{BTreeMap, BTreeSet};

use quipu_sdk::backups::{BackupCalls, config_to_message};
use quipu_sdk::{Client, LogName, LogPattern, LogSummary, TopicSummary};

use crate::error::BackupError;
use crate::manifest::SavedTopic;

/// The logs and topics of a cluster that match a pattern.
///
/// Invariant: All partitions of each topic are among the logs.
pub(super) struct Listing {
    pub(super) logs: Vec<LogSummary>,
    /// Sorted by name.
    pub(super) topics: Vec<SavedTopic>,
}

impl Listing {
    /// Lists everything that matches `pattern`, except the logs of a restore that has not ended.
    ///
    /// # Errors
    /// [`BackupError::Overtaken`] if a topic was created or got more partitions between the two listings.
    /// [`BackupError::NoMatch`] if no log matches `pattern`. A denial if the user may not read everything that matches.
    pub(super) async fn read(client: &Client, pattern: Option<&LogPattern>) -> Result<Self, BackupError> {
        // The lists silently omit what the user may not see. Permissions can change while the lists are read, so they
        // are checked both before and after.
        BackupCalls::new(client).check_readable(pattern).await?;
        // The logs are listed before the topics, so that the partition of a new topic is not taken for a plain log.
        let mut logs = client.list_logs().await?;
        let mut topics = client.list_topics().await?;
        BackupCalls::new(client).check_readable(pattern).await?;

        topics.retain(|topic| {
            let is_selected = pattern.is_none_or(|pattern| pattern.selects_topic(&topic.name, topic.partitions));
            is_selected && !topic.is_plain_log && topic.config.restoring.is_none()
        });
        let names: BTreeSet<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
        logs.retain(|log| {
            let is_of_topic = log.name.as_partition().is_some_and(|(topic, _)| names.contains(topic));
            let is_selected = is_of_topic || pattern.is_none_or(|pattern| pattern.matches(&log.name));
            is_selected && log.config.restoring.is_none()
        });
        if logs.is_empty()
            && let Some(pattern) = pattern
        {
            return Err(BackupError::NoMatch(pattern.clone()));
        }
        check_topics_are_whole(&topics, &logs)?;

        // A topic whose number of replicas grows with the cluster is saved without that number.
        let growing: BTreeSet<&LogName> =
            logs.iter().filter(|log| log.replicas_will_grow).map(|log| &log.name).collect();
        for topic in &mut topics {
            if growing.contains(&topic.name.partition(0)) {
                topic.config.replicas = None;
            }
        }
        let mut topics: Vec<SavedTopic> = topics.into_iter().map(saved_topic).collect();
        topics.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(Self { logs, topics })
    }
}

/// Fails if `logs` lack a partition of one of the `topics`.
fn check_topics_are_whole(topics: &[TopicSummary], logs: &[LogSummary]) -> Result<(), BackupError> {
    let mut partitions: BTreeMap<&str, u32> = BTreeMap::new();
    for (topic, _) in logs.iter().filter_map(|log| log.name.as_partition()) {
        *partitions.entry(topic).or_default() += 1;
    }
    for topic in topics {
        let listed = partitions.get(topic.name.as_str()).copied().unwrap_or(0);
        if listed < topic.partitions {
            let name = &topic.name;
            let partition_count = topic.partitions;
            return Err(BackupError::Overtaken(format!(
                "only {listed} of the {partition_count} partitions of {name} were listed"
            )));
        }
    }
    Ok(())
}

fn saved_topic(topic: TopicSummary) -> SavedTopic {
    let TopicSummary { name, partitions, config, properties, .. } = topic;
    SavedTopic { name: name.to_string(), partitions, config: config_to_message(config), properties }
}

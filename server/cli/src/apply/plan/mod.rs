//! The steps from the present definitions to the wanted ones. Does no I/O.

mod access;
mod deletions;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use quipu_admin::keeps_less;
use quipu_sdk::{
    LOG_SETTINGS, LogAlteration, LogConfig, LogId, LogName, LogSetting, Permission, PlacementPolicy, Quotas,
    TopicAlteration, TopicConfig, TopicName, UserName,
};

pub(super) use self::deletions::{Scope, deletions};
use super::cluster::{Cluster, partitions_text};
use super::definitions::{Definitions, POLICY_RULES, TopicDefaults};
use super::error::FileError;

/// Settings that keep their values if a file omits them, because their defaults depend on the cluster.
const KEPT_IF_OMITTED: [&str; 2] = ["replicas", "max_batch_bytes"];

/// The properties of a topic that limit its retention, each with the name of the default that it can follow.
const RETENTION_DEFAULTS: [(&str, &str); 2] =
    [("retention.bytes", "log.retention.bytes"), ("retention.ms", "log.retention.ms")];

/// One change of the cluster.
pub(super) struct Step {
    /// The line that is printed for the change.
    pub(super) text: String,
    /// True if the change can lose data, such as a shorter retention. It then needs `--shorten`.
    pub(super) keeps_less: bool,
    pub(super) operation: Operation,
}

/// The request that carries out a step.
pub(super) enum Operation {
    CreateLog(LogName, LogConfig),
    AlterLog(LogName, LogId, LogAlteration),
    DeleteLog(LogName, LogId),
    CreateTopic(TopicName, TopicConfig),
    AlterTopic(TopicName, TopicAlteration),
    DeleteTopic(TopicName, LogId),
    /// `new_followers` is the number of topics that earlier steps create, and whose retention this change shortens.
    ChangeTopicDefaults {
        changes: BTreeMap<String, Option<String>>,
        new_followers: u64,
    },
    ChangeNodePolicy(PlacementPolicy),
    AlterAuditLog(LogAlteration),
    CreateUser(UserName, Quotas),
    SetQuotas(UserName, Quotas),
    SetDefaultQuotas(Quotas),
    Grant(UserName, Permission),
    Revoke(UserName, Permission),
    DeleteUser(UserName),
}

impl Operation {
    /// Returns a step for this operation. Separators at the end of `text`, which an empty list leaves, are removed.
    fn step(self, text: &str) -> Step {
        Step { text: text.trim_end_matches([':', ',', ' ']).to_owned(), keeps_less: false, operation: self }
    }
}

/// Returns all steps but deletions: those of the node policy, of logs, of topics, and then those of access.
pub(super) fn changes(cluster: &Cluster, wanted: &Definitions) -> Result<Vec<Step>, FileError> {
    let mut steps = Vec::from_iter(policy_change(&cluster.definitions, wanted));
    steps.extend(log_changes(&cluster.definitions, wanted)?);
    steps.extend(topic_and_default_changes(cluster, wanted)?);
    steps.extend(access::changes(cluster, wanted)?);
    Ok(steps)
}

/// Returns the steps in the order of their execution. The `caller` needs its rights for all other steps, so it loses them
/// at the very end.
///
/// Fails if the caller would delete itself. Its connections would close before the answer, and leave the outcome unknown.
pub(super) fn in_order(
    changes: Vec<Step>,
    deletions: Vec<Step>,
    caller: Option<&UserName>,
) -> Result<Vec<Step>, FileError> {
    let mut steps = changes;
    steps.extend(deletions);
    let Some(caller) = caller else { return Ok(steps) };
    if steps.iter().any(|step| matches!(&step.operation, Operation::DeleteUser(user) if user == caller)) {
        return Err(FileError::DeletionOfOneself(caller.clone()));
    }
    // The sort is stable.
    steps.sort_by_key(|step| access::ends_administration(&step.operation, caller));
    Ok(steps)
}

fn policy_change(present: &Definitions, wanted: &Definitions) -> Option<Step> {
    let before = present.node_policy.unwrap_or_else(PlacementPolicy::of_new_cluster);
    let after = wanted.node_policy.filter(|after| *after != before)?;
    let mut parts = Vec::new();
    for rule in POLICY_RULES {
        let old = rule.text(&before);
        let new = rule.text(&after);
        if old != new {
            parts.push(format!("{} {old} -> {new}", rule.name));
        }
    }
    Some(Operation::ChangeNodePolicy(after).step(&format!("~ node policy: {}", parts.join(", "))))
}

/// Fails if no log or topic can be created with this `name`.
fn check_new_name(name: &LogName) -> Result<(), FileError> {
    if name.is_audit() {
        return Err(FileError::NameOfAuditLog(name.to_string()));
    }
    Ok(TopicName::check_not_reserved(name.as_str())?)
}

fn log_changes(present: &Definitions, wanted: &Definitions) -> Result<Vec<Step>, FileError> {
    let mut steps = Vec::new();
    for (name, (_, config)) in &wanted.logs {
        let topic = name.as_partition().map_or(name.as_str(), |(topic, _)| topic);
        match present.logs.get(name) {
            None if present.topics.contains_key(topic) || wanted.topics.contains_key(topic) => {
                return Err(FileError::NameOfTopic { log: name.to_string(), topic: topic.to_owned() });
            }
            None => {
                check_new_name(name)?;
                steps.push(Operation::CreateLog(name.clone(), *config).step(&format!("+ log {name}: {config}")));
            }
            Some((id, before)) => {
                let difference = Difference::of(format!("log {name}"), before, config)?;
                if let Some(step) = difference.step(Operation::AlterLog(name.clone(), *id, difference.change)) {
                    steps.push(step);
                }
            }
        }
    }
    Ok(steps)
}

/// Returns the steps for topics and their defaults.
///
/// A default that shortens a retention changes after the topics, and all others change before them. So a topic that
/// begins or ceases to follow a default never keeps less in between than both the cluster and the file say.
fn topic_and_default_changes(cluster: &Cluster, wanted: &Definitions) -> Result<Vec<Step>, FileError> {
    let present = &cluster.definitions;
    let first = present.topic_defaults.clone().unwrap_or_default();
    let last = wanted.topic_defaults.as_ref().unwrap_or(&first);
    let mut between = last.clone();
    for (property, default) in RETENTION_DEFAULTS {
        let follower = TopicConfig::new(1).properties([(property.to_owned(), "default".to_owned())].into());
        if is_shortened(&follower, &first, last) {
            between.remove(default);
            between.extend(first.get(default).map(|value| (default.to_owned(), value.clone())));
        }
    }

    let mut steps = Vec::new();
    steps.extend(default_change(&first, &between, false, 0));
    steps.extend(topic_changes(cluster, wanted, &between)?);
    let keeps_less = present.topics.iter().any(|(name, existing)| {
        let (_, topic) = wanted.topics.get(name).unwrap_or(existing);
        is_shortened(topic, &between, last)
    });
    let new_topics = wanted.topics.iter().filter(|(name, _)| !present.topics.contains_key(*name));
    let new_followers = new_topics.filter(|(_, (_, topic))| is_shortened(topic, &between, last)).count();
    steps.extend(default_change(&between, last, keeps_less, new_followers as u64));
    Ok(steps)
}

/// Returns true if `topic` has a shorter retention with the defaults `after` than with those `before`.
fn is_shortened(topic: &TopicConfig, before: &TopicDefaults, after: &TopicDefaults) -> bool {
    let declared = topic.clone().config(topic.config_beside_properties());
    // The step of the topic itself reports invalid settings.
    let (Ok(before), Ok(after)) = (declared.resolved(before), declared.resolved(after)) else { return false };
    LOG_SETTINGS.iter().any(|setting| keeps_less(setting, &before.config, &after.config))
}

/// Returns the step from the defaults `before` to those `after`, or `None` if they are equal.
fn default_change(before: &TopicDefaults, after: &TopicDefaults, keeps_less: bool, new_followers: u64) -> Option<Step> {
    let changes = changed_texts(before, after);
    if changes.is_empty() {
        return None;
    }
    let mut parts = Vec::new();
    for (name, value) in &changes {
        parts.push(format!("{name} -> {}", value.as_deref().unwrap_or("not set")));
    }
    let mark = if keeps_less { " (keeps less)" } else { "" };
    let text = format!("~ topic defaults: {}{mark}", parts.join(", "));
    Some(Step { text, keeps_less, operation: Operation::ChangeTopicDefaults { changes, new_followers } })
}

/// Returns the names whose texts differ, each with its text in `after`.
fn changed_texts(
    before: &BTreeMap<String, String>,
    after: &BTreeMap<String, String>,
) -> BTreeMap<String, Option<String>> {
    let changed = before.keys().chain(after.keys()).filter(|name| before.get(*name) != after.get(*name));
    changed.map(|name| (name.clone(), after.get(name).cloned())).collect()
}

/// Returns the steps for topics, which are taken while the cluster has these `defaults`.
fn topic_changes(cluster: &Cluster, wanted: &Definitions, defaults: &TopicDefaults) -> Result<Vec<Step>, FileError> {
    let present = &cluster.definitions;
    let mut steps = Vec::new();
    for (name, (_, declared)) in &wanted.topics {
        // The effects of the properties are compared too, so that a property cannot shorten a retention unnoticed.
        let topic = &declared.resolved(defaults).map_err(|error| FileError::Table {
            section: "topics",
            name: name.to_string(),
            reason: error.into(),
        })?;
        match present.topics.get(name) {
            None if present.logs.contains_key(name.as_str()) => {
                return Err(FileError::NameOfLog(name.clone()));
            }
            None => {
                check_new_name(&name.as_log())?;
                let line = format!("+ topic {name}: partitions {}, {}", topic.partitions, topic.config);
                steps.push(Operation::CreateTopic(name.clone(), declared.clone()).step(&line));
            }
            Some((_, before)) => {
                let uneven = cluster.partitions_with_fewer_replicas.get(name).map_or(&[][..], Vec::as_slice);
                if let Some(step) = topic_change(name, before, topic, uneven)? {
                    steps.push(step);
                }
            }
        }
    }
    Ok(steps)
}

/// Returns the step that alters an existing topic, or `None` if it matches its definition. The `uneven` partitions have
/// fewer replicas than the others, and get as many again.
fn topic_change(
    name: &TopicName,
    before: &TopicConfig,
    after: &TopicConfig,
    uneven: &[u32],
) -> Result<Option<Step>, FileError> {
    let old = before.partitions;
    let new = after.partitions;
    if new < old {
        return Err(FileError::FewerPartitions { topic: name.clone(), present: old, wanted: new });
    }
    let mut difference = Difference::of(format!("topic {name}"), &before.config, &after.config)?;
    let mut properties = changed_texts(&before.properties, &after.properties);
    if let Some(replicas) = before.config.replicas
        && difference.change.replicas.is_none()
        && !uneven.is_empty()
    {
        difference.change = difference.change.replicas(replicas);
        difference.parts.push(format!("replicas -> {replicas} in {}", partitions_text(uneven)));
    }
    if new > old {
        difference.parts.push(format!("partitions {old} -> {new} (keys move)"));
    }
    for (key, value) in &properties {
        difference.parts.push(format!("{key} -> {}", value.as_deref().unwrap_or("removed")));
    }
    // A changed setting of the logs removes the properties that determine it, unless the request repeats them.
    for (key, value) in &after.properties {
        properties.insert(key.clone(), Some(value.clone()));
    }
    let change = TopicAlteration::default()
        .partitions((new > old).then_some(new))
        .change(difference.change)
        .properties(properties);
    Ok(difference.step(Operation::AlterTopic(name.clone(), change)))
}

/// The settings in which a log or a topic differs from its definition.
#[derive(Default)]
struct Difference {
    /// The log or topic, as printed: `log orders`.
    subject: String,
    change: LogAlteration,
    /// One text for each changed setting.
    parts: Vec<String>,
    keeps_less: bool,
}

impl Difference {
    /// Compares the settings. Fails if a setting differs that cannot be altered.
    fn of(subject: String, before: &LogConfig, after: &LogConfig) -> Result<Self, FileError> {
        let mut difference = Self { subject, ..Self::default() };
        for setting in LOG_SETTINGS.iter().filter(|setting| setting.has_flag()) {
            let old = setting.get(before).unwrap_or(setting.default);
            let new = setting.get(after).unwrap_or(setting.default);
            let is_kept = setting.get(after).is_none() && KEPT_IF_OMITTED.contains(&setting.name);
            if old == new || is_kept {
                continue;
            }
            let from = value_text(setting, old);
            let to = value_text(setting, new);
            if !setting.is_alterable() {
                return Err(FileError::FixedSetting {
                    subject: difference.subject,
                    setting: setting.name,
                    value: from,
                });
            }
            let is_less = keeps_less(setting, before, after);
            setting.alter(&mut difference.change, new);
            difference.keeps_less |= is_less;
            let mark = if is_less { " (keeps less)" } else { "" };
            difference.parts.push(format!("{} {from} -> {to}{mark}", setting.name));
        }
        Ok(difference)
    }

    /// Returns the step that performs `operation`, or `None` if nothing differs.
    fn step(&self, operation: Operation) -> Option<Step> {
        let text = format!("~ {}: {}", self.subject, self.parts.join(", "));
        (!self.parts.is_empty()).then_some(Step { text, keeps_less: self.keeps_less, operation })
    }
}

/// Formats a value. For a setting whose default is 0, that value is shown by its meaning.
fn value_text(setting: &LogSetting, value: u64) -> String {
    if value == 0 && setting.default == 0 { setting.default_text.to_owned() } else { setting.text(value) }
}

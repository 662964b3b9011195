//! The steps from the present definitions to the wanted ones. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use quipu_admin::keeps_less;
use quipu_sdk::{
    Effect, LOG_SETTINGS, LogAlteration, LogConfig, LogId, LogName, LogSetting, Permission, Quota, Quotas,
    TopicAlteration, TopicConfig, TopicName, UserName,
};

use super::definitions::{Definitions, TopicDefaults, quota_text};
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
    ChangeTopicDefaults(BTreeMap<String, Option<String>>),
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

/// Returns all steps but deletions: first those of logs, then those of topics, then those of users.
pub(super) fn changes(present: &Definitions, wanted: &Definitions) -> Result<Vec<Step>, FileError> {
    let mut steps = log_changes(present, wanted)?;
    steps.extend(topic_and_default_changes(present, wanted)?);
    if present.hides_users && (!wanted.users.is_empty() || wanted.default_quotas.is_some()) {
        return Err(FileError::UsersAreHidden);
    }
    if let Some(quotas) = wanted.default_quotas {
        let changed = changed_quotas(present.default_quotas.unwrap_or_default(), quotas);
        if !changed.is_empty() {
            steps.push(Operation::SetDefaultQuotas(quotas).step(&format!("~ default quotas: {changed}")));
        }
    }
    steps.extend(user_changes(present, wanted));
    Ok(steps)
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
                TopicName::check_not_reserved(name.as_str())?;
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
fn topic_and_default_changes(present: &Definitions, wanted: &Definitions) -> Result<Vec<Step>, FileError> {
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
    steps.extend(default_change(&first, &between, false));
    steps.extend(topic_changes(present, wanted, &between)?);
    let keeps_less = present.topics.iter().any(|(name, existing)| {
        let (_, topic) = wanted.topics.get(name).unwrap_or(existing);
        is_shortened(topic, &between, last)
    });
    steps.extend(default_change(&between, last, keeps_less));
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
fn default_change(before: &TopicDefaults, after: &TopicDefaults, keeps_less: bool) -> Option<Step> {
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
    Some(Step { text, keeps_less, operation: Operation::ChangeTopicDefaults(changes) })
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
fn topic_changes(
    present: &Definitions,
    wanted: &Definitions,
    defaults: &TopicDefaults,
) -> Result<Vec<Step>, FileError> {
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
                TopicName::check_not_reserved(name.as_str())?;
                let line = format!("+ topic {name}: partitions {}, {}", topic.partitions, topic.config);
                steps.push(Operation::CreateTopic(name.clone(), declared.clone()).step(&line));
            }
            Some((_, before)) => {
                if let Some(step) = topic_change(name, before, topic)? {
                    steps.push(step);
                }
            }
        }
    }
    Ok(steps)
}

/// Returns a step for each log, topic and user that is present, and not wanted.
pub(super) fn deletions(present: &Definitions, wanted: &Definitions) -> Vec<Step> {
    let mut steps = Vec::new();
    for (name, (id, _)) in &present.logs {
        if !wanted.logs.contains_key(name) {
            steps.push(Operation::DeleteLog(name.clone(), *id).step(&format!("- log {name}")));
        }
    }
    for (name, (id, _)) in &present.topics {
        if !wanted.topics.contains_key(name) {
            steps.push(Operation::DeleteTopic(name.clone(), *id).step(&format!("- topic {name}")));
        }
    }
    for name in present.users.keys() {
        if !wanted.users.contains_key(name) && !name.is_everyone() {
            steps.push(Operation::DeleteUser(name.clone()).step(&format!("- user {name}")));
        }
    }
    let everyone = UserName::everyone();
    if let Some((_, permissions)) = present.users.get(&everyone)
        && !wanted.users.contains_key(&everyone)
    {
        // Grants sort before denials, and so end first.
        steps.extend(permissions.iter().map(|permission| revocation(&everyone, permission)));
    }
    steps
}

/// Returns the step that alters an existing topic, or `None` if it matches its definition.
fn topic_change(name: &TopicName, before: &TopicConfig, after: &TopicConfig) -> Result<Option<Step>, FileError> {
    let old = before.partitions;
    let new = after.partitions;
    if new < old {
        return Err(FileError::FewerPartitions { topic: name.clone(), present: old, wanted: new });
    }
    let mut difference = Difference::of(format!("topic {name}"), &before.config, &after.config)?;
    let mut properties = changed_texts(&before.properties, &after.properties);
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

/// Lists the quotas that differ, each with its value in `after`.
fn changed_quotas(before: Quotas, after: Quotas) -> String {
    let changed = Quota::ALL.iter().filter(|quota| before.get(**quota) != after.get(**quota));
    changed
        .map(|quota| format!("{} {}, ", quota.name(), after.get(*quota).map_or("default".to_owned(), quota_text)))
        .collect()
}

/// Returns the steps for users.
///
/// Grants come before their revocations, so that no client is locked out in between. New denials come before both, and
/// old ones end after both, so that no client gets rights in between that neither the cluster nor the file gives it.
/// An administrator can have no denial. So a user that changes between the two loses the one before it gets the other.
fn user_changes(present: &Definitions, wanted: &Definitions) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut demotions = Vec::new();
    let mut denials = Vec::new();
    let mut grants = Vec::new();
    let mut revocations = Vec::new();
    let mut ended_denials = Vec::new();
    let mut promotions = Vec::new();
    for (name, (quotas, permissions)) in &wanted.users {
        let (present_quotas, granted) = present.users.get(name).cloned().unwrap_or_default();
        let changed = changed_quotas(present_quotas, *quotas);
        if !present.users.contains_key(name) && !name.is_everyone() {
            steps.push(Operation::CreateUser(name.clone(), *quotas).step(&format!("+ user {name}: {changed}")));
        } else if !changed.is_empty() {
            steps.push(Operation::SetQuotas(name.clone(), *quotas).step(&format!("~ user {name}: {changed}")));
        }
        let held: BTreeSet<&Permission> = granted.iter().collect();
        let listed: BTreeSet<&Permission> = permissions.iter().collect();
        let has_denial = held.union(&listed).any(|permission| permission.effect == Effect::Deny);
        for permission in listed.difference(&held).copied() {
            let phase = match permission.effect {
                Effect::Deny => &mut denials,
                Effect::Allow if has_denial && permission.is_everything() => &mut promotions,
                Effect::Allow => &mut grants,
            };
            let text = format!("+ permission of {name}: {}", permission.to_line());
            phase.push(Operation::Grant(name.clone(), permission.clone()).step(&text));
        }
        for permission in held.difference(&listed).copied() {
            let phase = match permission.effect {
                Effect::Deny => &mut ended_denials,
                Effect::Allow if has_denial && permission.is_everything() => &mut demotions,
                Effect::Allow => &mut revocations,
            };
            phase.push(revocation(name, permission));
        }
    }
    steps.extend([demotions, denials, grants, revocations, ended_denials, promotions].into_iter().flatten());
    steps
}

fn revocation(user: &UserName, permission: &Permission) -> Step {
    Operation::Revoke(user.clone(), permission.clone())
        .step(&format!("- permission of {user}: {}", permission.to_line()))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_refuses_the_names_that_a_node_would_refuse() {
        let present = Definitions::parse("").expect("valid");
        for text in ["[logs.__consumer_offsets]", "[topics.__transaction_state]\npartitions = 1"] {
            let refusal = changes(&present, &Definitions::parse(text).expect("valid")).err();
            assert!(refusal.is_some_and(|reason| reason.to_string().contains("is reserved")), "{text}");
        }
    }

    #[test]
    fn property_that_shortens_a_retention_needs_the_flag() {
        let topic = |properties: &str| {
            Definitions::parse(&format!("[topics.a]\npartitions = 1\nproperties = {{ {properties} }}")).expect("valid")
        };
        for (properties, expected) in
            [("'retention.ms' = 5", true), ("'retention.ms' = 'default'", true), ("'retention.ms' = -1", false)]
        {
            let steps = changes(&topic(""), &topic(properties)).expect("possible");
            assert_eq!(steps[0].keeps_less, expected, "{properties}");
        }
    }

    #[test]
    fn higher_default_comes_before_the_topics_and_a_lower_one_after_them() {
        let cluster = |default: &str, retention: &str| {
            let topic = format!("[topics.a]\npartitions = 1\nproperties = {{ 'retention.ms' = '{retention}' }}");
            Definitions::parse(&format!("[topic_defaults]\n'log.retention.ms' = '{default}'\n{topic}")).expect("valid")
        };
        let mut present = cluster("2d", "default");
        assert_eq!(Definitions::parse(&present.to_toml()).expect("valid"), present);
        let defaults = present.topic_defaults.clone().expect("are set");
        for (_, topic) in present.topics.values_mut() {
            *topic = topic.resolved(&defaults).expect("valid");
        }

        // Each step is shown by whether it changes a default, and whether it keeps less.
        for (default, retention, expected) in [
            ("2d", "default", vec![]),
            ("3d", "4d", vec![(true, false), (false, false)]),
            ("1d", "2d", vec![(false, false), (true, false)]),
            ("1d", "default", vec![(true, true)]),
        ] {
            let steps = changes(&present, &cluster(default, retention)).expect("possible");
            let shown = |step: &Step| (matches!(step.operation, Operation::ChangeTopicDefaults(_)), step.keeps_less);
            assert_eq!(Vec::from_iter(steps.iter().map(shown)), expected, "{default} {retention}");
        }
        assert!(changes(&present, &Definitions::parse("").expect("valid")).expect("possible").is_empty());
        let without_topic = Definitions::parse("[topic_defaults]\n'log.retention.ms' = 5").expect("valid");
        assert!(changes(&present, &without_topic).expect("possible")[0].keeps_less);
    }

    #[test]
    fn default_quotas_change_only_if_the_file_has_their_table() {
        let present = Definitions::parse("[default_quotas]\nlogs = 5").expect("valid");
        assert_eq!(Definitions::parse(&present.to_toml()).expect("valid"), present);
        let texts = |file: &str| -> Vec<String> {
            let steps = changes(&present, &Definitions::parse(file).expect("valid")).expect("possible");
            steps.into_iter().map(|step| step.text).collect()
        };
        assert!(texts("").is_empty());
        assert_eq!(texts("[default_quotas]\nconnections = 9"), ["~ default quotas: connections 9, logs default"]);
    }

    #[test]
    fn denials_begin_before_grants_and_end_after_them() {
        let present = Definitions::parse("[users.ann]\npermissions = ['read a*', 'deny read ab']").expect("valid");
        let wanted = "[users.ann]\npermissions = ['read b*']\n[users.'*']\npermissions = ['deny read topic:bc']";
        let wanted = Definitions::parse(wanted).expect("valid");
        assert_eq!(Definitions::parse(&wanted.to_toml()).expect("valid"), wanted);
        let steps = changes(&present, &wanted).expect("possible");
        let expected = [
            "+ permission of *: deny read topic:bc",
            "+ permission of ann: read b*",
            "- permission of ann: read a*",
            "- permission of ann: deny read ab",
        ];
        assert_eq!(Vec::from_iter(steps.iter().map(|step| step.text.as_str())), expected);
    }

    #[test]
    fn user_never_is_an_administrator_with_a_denial() {
        let ann = |line: &str| Definitions::parse(&format!("[users.ann]\npermissions = ['{line}']")).expect("valid");
        for (before, after) in [("administer *", "deny read a"), ("deny read a", "administer *")] {
            let steps = changes(&ann(before), &ann(after)).expect("possible");
            let expected = [format!("- permission of ann: {before}"), format!("+ permission of ann: {after}")];
            assert_eq!(Vec::from_iter(steps.into_iter().map(|step| step.text)), expected);
        }
    }

    #[test]
    fn only_changes_that_can_lose_something_need_the_flag() {
        for (before, after, expected) in [
            ("", "retention_ms = 5", Some(true)),
            ("retention_bytes = 5", "", Some(false)),
            ("cursor_expiry_ms = 0", "", Some(true)),
            ("keep_checkpoints = 9", "", Some(true)),
            ("keep_checkpoints = 2", "", None),
            ("replicas = 5", "", None),
            ("replicas = 5", "replicas = 3", Some(true)),
            ("cleanup_policy = 'compact'", "", Some(true)),
            ("cleanup_policy = 'compact,delete'", "cleanup_policy = 'compact'", Some(false)),
            ("", "trim_to_checkpoint = 'on'", Some(true)),
        ] {
            let [old, new] =
                [before, after].map(|settings| Definitions::parse(&format!("[logs.a]\n{settings}")).expect("valid"));
            assert_eq!(
                changes(&old, &new).expect("possible").first().map(|step| step.keeps_less),
                expected,
                "{before} to {after}"
            );
        }
    }
}

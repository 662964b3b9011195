//! The steps from the present definitions to the wanted ones. Does no I/O.

use quipu_admin::keeps_less;
use quipu_sdk::{
    LOG_SETTINGS, LogAlteration, LogConfig, LogId, LogName, Permission, Quota, Quotas, TopicAlteration, TopicConfig,
    TopicName, UserName,
};

use super::definitions::{Definitions, quota_text};

/// Their defaults depend on the cluster.
const KEPT_IF_OMITTED: [&str; 2] = ["replicas", "max_batch_bytes"];

pub(super) struct Step {
    pub(super) text: String,
    pub(super) keeps_less: bool,
    pub(super) operation: Operation,
}

pub(super) enum Operation {
    CreateLog(LogName, LogConfig),
    AlterLog(LogName, LogId, LogAlteration),
    DeleteLog(LogName, LogId),
    CreateTopic(TopicName, TopicConfig),
    AlterTopic(TopicName, TopicAlteration),
    DeleteTopic(TopicName, LogId),
    CreateUser(UserName, Quotas),
    SetQuotas(UserName, Quotas),
    Grant(UserName, Permission),
    Revoke(UserName, Permission),
    DeleteUser(UserName),
}

impl Operation {
    fn step(self, text: &str) -> Step {
        Step { text: text.trim_end_matches([':', ',', ' ']).to_owned(), keeps_less: false, operation: self }
    }
}

/// All steps but deletions.
pub(super) fn changes(present: &Definitions, wanted: &Definitions) -> Result<Vec<Step>, String> {
    let mut steps = Vec::new();
    for (name, (_, config)) in &wanted.logs {
        let topic = name.as_partition().map_or(name.as_str(), |(topic, _)| topic);
        match present.logs.get(name) {
            None if [present, wanted].iter().any(|definitions| definitions.topics.contains_key(topic)) => {
                return Err(format!("log {name}: the name belongs to the topic {topic}"));
            }
            None => {
                TopicName::check_not_reserved(name.as_str()).map_err(|error| error.to_string())?;
                steps.push(Operation::CreateLog(name.clone(), *config).step(&format!("+ log {name}: {config}")));
            }
            Some((id, before)) => {
                let difference = Difference::of(format!("log {name}"), before, config)?;
                steps.extend(difference.step(Operation::AlterLog(name.clone(), *id, difference.change)));
            }
        }
    }
    for (name, (_, topic)) in &wanted.topics {
        match present.topics.get(name) {
            None if present.logs.contains_key(name.as_str()) => {
                return Err(format!("topic {name}: the name belongs to a log"));
            }
            None => {
                TopicName::check_not_reserved(name.as_str()).map_err(|error| error.to_string())?;
                let line = format!("+ topic {name}: partitions {}, {}", topic.partitions, topic.config);
                steps.push(Operation::CreateTopic(name.clone(), topic.clone()).step(&line));
            }
            Some((_, before)) => steps.extend(topic_change(name, before, topic)?),
        }
    }
    if present.hides_users && !wanted.users.is_empty() {
        return Err("users need a cluster with TLS, and an administrator".to_owned());
    }
    steps.extend(user_changes(present, wanted));
    Ok(steps)
}

pub(super) fn deletions(present: &Definitions, wanted: &Definitions) -> Vec<Step> {
    let logs = present.logs.iter().filter(|(name, _)| !wanted.logs.contains_key(*name));
    let topics = present.topics.iter().filter(|(name, _)| !wanted.topics.contains_key(*name));
    let users = present.users.keys().filter(|name| !wanted.users.contains_key(*name));
    logs.map(|(name, (id, _))| Operation::DeleteLog(name.clone(), *id).step(&format!("- log {name}")))
        .chain(topics.map(|(name, (id, _))| Operation::DeleteTopic(name.clone(), *id).step(&format!("- topic {name}"))))
        .chain(users.map(|name| Operation::DeleteUser(name.clone()).step(&format!("- user {name}"))))
        .collect()
}

fn topic_change(name: &TopicName, before: &TopicConfig, after: &TopicConfig) -> Result<Option<Step>, String> {
    let (old, new) = (before.partitions, after.partitions);
    if new < old {
        return Err(format!("topic {name} has {old} partitions, and cannot have {new}: their number only grows"));
    }
    let mut difference = Difference::of(format!("topic {name}"), &before.config, &after.config)?;
    let keys = before
        .properties
        .keys()
        .chain(after.properties.keys())
        .filter(|key| before.properties.get(*key) != after.properties.get(*key));
    let properties = keys.map(|key| (key.clone(), after.properties.get(key).cloned())).collect();
    let change = TopicAlteration::default()
        .partitions((new > old).then_some(new))
        .change(difference.change)
        .properties(properties);
    if new > old {
        difference.parts.push(format!("partitions {old} -> {new} (keys move)"));
    }
    difference.parts.extend(
        change.properties.iter().map(|(key, value)| format!("{key} -> {}", value.as_deref().unwrap_or("default"))),
    );
    Ok(difference.step(Operation::AlterTopic(name.clone(), change)))
}

/// Revocations come last, so that no client is locked out in between.
fn user_changes(present: &Definitions, wanted: &Definitions) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut revocations = Vec::new();
    for (name, (quotas, permissions)) in &wanted.users {
        let (limits, granted) = present.users.get(name).cloned().unwrap_or_default();
        let changed = Quota::ALL.iter().filter(|quota| limits.get(**quota) != quotas.get(**quota));
        let changed: String = changed
            .map(|quota| format!("{} {}, ", quota.name(), quotas.get(*quota).map_or("default".to_owned(), quota_text)))
            .collect();
        if !present.users.contains_key(name) {
            steps.push(Operation::CreateUser(name.clone(), *quotas).step(&format!("+ user {name}: {changed}")));
        } else if !changed.is_empty() {
            steps.push(Operation::SetQuotas(name.clone(), *quotas).step(&format!("~ user {name}: {changed}")));
        }
        let text = |sign, permission: &Permission| {
            format!("{sign} permission of {name}: {} {}", permission.action, permission.pattern)
        };
        steps.extend(
            permissions
                .iter()
                .filter(|permission| !granted.contains(permission))
                .map(|permission| Operation::Grant(name.clone(), permission.clone()).step(&text('+', permission))),
        );
        revocations.extend(
            granted
                .iter()
                .filter(|permission| !permissions.contains(permission))
                .map(|permission| Operation::Revoke(name.clone(), permission.clone()).step(&text('-', permission))),
        );
    }
    steps.extend(revocations);
    steps
}

#[derive(Default)]
struct Difference {
    subject: String,
    change: LogAlteration,
    parts: Vec<String>,
    keeps_less: bool,
}

impl Difference {
    fn of(subject: String, before: &LogConfig, after: &LogConfig) -> Result<Self, String> {
        let mut difference = Self { subject, ..Self::default() };
        for setting in LOG_SETTINGS.iter().filter(|setting| setting.has_flag()) {
            let [old, new] = [before, after].map(|config| setting.get(config).unwrap_or(setting.default));
            if old == new || (setting.get(after).is_none() && KEPT_IF_OMITTED.contains(&setting.name)) {
                continue;
            }
            let [from, to] = [old, new].map(|number| {
                if number == 0 && setting.default == 0 { setting.default_text.to_owned() } else { setting.text(number) }
            });
            if !setting.is_alterable() {
                return Err(format!("{}: {} is {from}, and cannot change", difference.subject, setting.name));
            }
            let is_less = keeps_less(setting, before, after);
            setting.alter(&mut difference.change, new);
            difference.keeps_less |= is_less;
            difference.parts.push(format!(
                "{} {from} -> {to}{}",
                setting.name,
                if is_less { " (keeps less)" } else { "" }
            ));
        }
        Ok(difference)
    }

    fn step(&self, operation: Operation) -> Option<Step> {
        let text = format!("~ {}: {}", self.subject, self.parts.join(", "));
        (!self.parts.is_empty()).then_some(Step { text, keeps_less: self.keeps_less, operation })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_refuses_the_names_that_a_node_would_refuse() {
        let present = Definitions::parse("").expect("valid");
        for text in ["[logs.__consumer_offsets]", "[topics.__transaction_state]\npartitions = 1"] {
            let refusal = changes(&present, &Definitions::parse(text).expect("valid")).err();
            assert!(refusal.is_some_and(|reason| reason.contains("is reserved")), "{text}");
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

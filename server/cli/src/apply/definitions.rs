//! Logs, topics, users and the cluster's own settings, as a cluster has them or as files want them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use quipu_sdk::{LogConfig, LogId, LogName, Permission, PlacementPolicy, Quotas, TopicConfig, TopicName, UserName};

use super::error::FileError;
use crate::policy::OFF;

/// Values of defaults, by the names of Kafka's broker settings.
pub(super) type TopicDefaults = BTreeMap<String, String>;

/// The definitions of a cluster or of files. In a file, all ids are 0. A field is `None` if a file lacks its section, or
/// if the cluster does not show it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Definitions {
    pub(super) logs: BTreeMap<LogName, (LogId, LogConfig)>,
    pub(super) topics: BTreeMap<TopicName, (LogId, TopicConfig)>,
    /// The permissions that hold for all users have the name `*`, and no quotas.
    pub(super) users: BTreeMap<UserName, (Quotas, Vec<Permission>)>,
    /// The kinds that have a section, even an empty one. Nothing of another kind is ever deleted.
    pub(super) listed: BTreeSet<Kind>,
    pub(super) default_quotas: Option<Quotas>,
    /// The defaults of topics that are set.
    pub(super) topic_defaults: Option<TopicDefaults>,
    /// All its fields are set.
    pub(super) node_policy: Option<PlacementPolicy>,
    pub(super) audit: Option<AuditSettings>,
    /// True if they were read by a user who may not see everything.
    pub(super) is_partial: bool,
}

/// A kind of things that have names, and that can be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Logs,
    Topics,
    Users,
}

/// The settings of the audit log that can be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AuditSettings {
    /// `None` keeps the records for ever.
    pub(super) retention_ms: Option<u64>,
}

/// One rule of the node policy.
#[derive(Clone, Copy)]
pub(super) struct PolicyRule {
    pub(super) name: &'static str,
    get: fn(&PlacementPolicy) -> Option<u64>,
    pub(super) set: fn(PlacementPolicy, u64) -> PlacementPolicy,
}

pub(super) const POLICY_RULES: [PolicyRule; 4] = [
    PolicyRule {
        name: "restore_after_ms",
        get: |policy| policy.restore_after_ms,
        set: |policy, ms| policy.restore_after_ms(ms),
    },
    PolicyRule {
        name: "balance_after_ms",
        get: |policy| policy.balance_after_ms,
        set: |policy, ms| policy.balance_after_ms(ms),
    },
    PolicyRule { name: "copy_rate", get: |policy| policy.copy_rate, set: |policy, rate| policy.copy_rate(rate) },
    PolicyRule {
        name: "busy_copy_rate_per_core",
        get: |policy| policy.busy_copy_rate_per_core,
        set: |policy, rate| policy.busy_copy_rate_per_core(rate),
    },
];

impl Definitions {
    /// Adds the definitions of a further file. Fails if both define the same thing, so that the order of the files never
    /// matters.
    pub(super) fn add(&mut self, other: Self) -> Result<(), FileError> {
        add_named("log", &mut self.logs, other.logs)?;
        add_named("topic", &mut self.topics, other.topics)?;
        add_named("user", &mut self.users, other.users)?;
        add_single("default_quotas", &mut self.default_quotas, other.default_quotas)?;
        add_single("topic_defaults", &mut self.topic_defaults, other.topic_defaults)?;
        add_single("node_policy", &mut self.node_policy, other.node_policy)?;
        add_single("audit", &mut self.audit, other.audit)?;
        self.listed.extend(other.listed);
        self.is_partial |= other.is_partial;
        Ok(())
    }
}

fn add_named<N: Ord + Display, T>(
    noun: &str,
    all: &mut BTreeMap<N, T>,
    added: BTreeMap<N, T>,
) -> Result<(), FileError> {
    if let Some(name) = added.keys().find(|name| all.contains_key(name)) {
        return Err(FileError::Repeated(format!("the {noun} {name}")));
    }
    all.extend(added);
    Ok(())
}

fn add_single<T>(section: &str, present: &mut Option<T>, added: Option<T>) -> Result<(), FileError> {
    let Some(added) = added else { return Ok(()) };
    if present.is_some() {
        return Err(FileError::Repeated(format!("[{section}]")));
    }
    *present = Some(added);
    Ok(())
}

impl Default for AuditSettings {
    fn default() -> Self {
        Self { retention_ms: Some(LogConfig::AUDIT_RETENTION_MS) }
    }
}

impl AuditSettings {
    /// Returns the retention as a file has it.
    pub(super) fn retention_text(self) -> String {
        self.retention_ms.map_or("none".to_owned(), |ms| ms.to_string())
    }
}

impl PolicyRule {
    /// Returns its value in `policy` as a file has it.
    pub(super) fn text(&self, policy: &PlacementPolicy) -> String {
        match (self.get)(policy) {
            None | Some(0) => OFF.to_owned(),
            Some(number) => number.to_string(),
        }
    }
}

pub(super) fn quota_text(limit: u64) -> String {
    if limit == Quotas::UNLIMITED { "unlimited".to_owned() } else { limit.to_string() }
}

//! The reasons for which `quipu apply` refuses a file before it changes anything.

use quipu_sdk::{BadSetting, NameError, ReservedName, TopicName};

/// Error of a file that is invalid, or that the cluster cannot be made to match.
#[derive(Debug, thiserror::Error)]
pub(super) enum FileError {
    #[error(transparent)]
    Syntax(#[from] toml::de::Error),
    #[error("[{section}.{name:?}] {reason}")]
    Table { section: &'static str, name: String, reason: TableError },
    #[error("[default_quotas] {0}")]
    DefaultQuotas(TableError),
    #[error("[topic_defaults] {0}")]
    TopicDefaults(TableError),
    #[error(transparent)]
    ReservedName(#[from] ReservedName),
    #[error("log {log}: the name belongs to the topic {topic}")]
    NameOfTopic { log: String, topic: String },
    #[error("topic {0}: the name belongs to a log")]
    NameOfLog(TopicName),
    #[error("users need a cluster with TLS, and an administrator")]
    UsersAreHidden,
    #[error("topic {topic} has {present} partitions, and cannot have {wanted}: their number only grows")]
    FewerPartitions { topic: TopicName, present: u32, wanted: u32 },
    #[error("{subject}: {setting} is {value}, and cannot change")]
    FixedSetting { subject: String, setting: &'static str, value: String },
    #[error("it is empty, so that --delete would delete everything")]
    WouldDeleteEverything,
    #[error("the settings marked \"keeps less\" need --shorten")]
    KeepsLess,
}

/// Error of the table of one log, topic or user.
#[derive(Debug, thiserror::Error)]
pub(super) enum TableError {
    #[error(transparent)]
    Name(#[from] NameError),
    #[error("unknown setting {0:?}: expected a flag of quipu log create, with _ for -")]
    UnknownSetting(String),
    #[error("unknown setting {0:?}: put a name with a dot in quotes")]
    NestedTable(String),
    #[error("{key} = {value}: {reason}")]
    Value { key: String, value: String, reason: String },
    #[error(transparent)]
    Config(#[from] BadSetting),
    #[error("properties: {0}")]
    Properties(Box<toml::de::Error>),
    #[error("expected partitions from 1 to {}", TopicName::MAX_PARTITIONS)]
    Partitions,
    #[error(r#"expected permissions = ["ACTION PATTERN", …]"#)]
    NoPermissions,
    #[error("expected only permissions, which hold for all users")]
    QuotaOfEveryone,
    #[error("permission {text:?}: {reason}")]
    Permission { text: String, reason: String },
    #[error("unknown quota {key:?}: expected {expected}")]
    UnknownQuota { key: String, expected: String },
}

impl TableError {
    pub(super) fn of_value(key: &str, value: &toml::Value, reason: impl ToString) -> Self {
        Self::Value { key: key.to_owned(), value: value.to_string(), reason: reason.to_string() }
    }
}

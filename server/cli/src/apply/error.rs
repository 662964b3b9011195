//! The reasons for which `quipu apply` refuses a file before it changes anything.

use quipu_sdk::{BadSetting, LogConfig, NameError, ReservedName, TopicName, UserName};

/// Error of a file that is invalid, or that the cluster cannot be made to match.
#[derive(Debug, thiserror::Error)]
pub(super) enum FileError {
    #[error(transparent)]
    Syntax(#[from] toml::de::Error),
    #[error("[{section}.{name:?}] {reason}")]
    Table { section: &'static str, name: String, reason: TableError },
    #[error("[{section}] {reason}")]
    Section { section: &'static str, reason: TableError },
    #[error("it has no section: expected one such as [topics] or [users]")]
    Empty,
    #[error("it has more than {0} bytes: split it into several files")]
    TooLarge(u64),
    #[error(
        "this export is cut off: it lacks the line {last_line:?}. Export again, or add the line if nothing is missing"
    )]
    CutOff { last_line: &'static str },
    #[error("an earlier file defines {0} too: keep one of the two")]
    Repeated(String),
    #[error("{0} is the name of the audit log: set its retention in the section [audit]")]
    NameOfAuditLog(String),
    #[error(transparent)]
    ReservedName(#[from] ReservedName),
    #[error("log {log}: the name belongs to the topic {topic}")]
    NameOfTopic { log: String, topic: String },
    #[error("topic {0}: the name belongs to a log")]
    NameOfLog(TopicName),
    #[error("[users], [default_quotas] and [audit] need a cluster with TLS: remove these sections")]
    NeedsTls,
    #[error("[users], [default_quotas] and [audit] need administer on *: log in with it, or remove these sections")]
    NeedsAdministrator,
    #[error("user {0} runs this command, and cannot give itself a denial: let another administrator run it")]
    DenialOfOneself(UserName),
    #[error("user {0} runs this command, and --delete would delete it: add it to a file, or leave it out of --scope")]
    DeletionOfOneself(UserName),
    #[error("topic {topic} has {present} partitions, and cannot have {wanted}: their number only grows")]
    FewerPartitions { topic: TopicName, present: u32, wanted: u32 },
    #[error("{subject}: {setting} is {value}, and cannot change")]
    FixedSetting { subject: String, setting: &'static str, value: String },
    #[error(
        "partial = true marks an export that may lack logs and topics, which --delete would delete: use a complete \
         export, or remove that line"
    )]
    PartialWithDelete,
    #[error("the settings marked \"keeps less\" need --shorten")]
    KeepsLess,
}

/// Error of one table of a file.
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
    #[error("unknown key {key:?}: expected {expected}")]
    UnknownKey { key: String, expected: String },
    #[error("retention_ms = {0}: expected at least {least}, which is one day, or \"none\"", least = LogConfig::MIN_AUDIT_RETENTION_MS)]
    ShortAuditRetention(u64),
    #[error("this user is built in, and cannot be changed: remove its table")]
    BuiltInUser,
    #[error("a user with administer on * can have no denial: remove one of the two")]
    AdministratorWithDenial,
}

impl TableError {
    pub(super) fn of_value(key: &str, value: &toml::Value, reason: impl ToString) -> Self {
        Self::Value { key: key.to_owned(), value: value.to_string(), reason: reason.to_string() }
    }
}

//! The things that a call uses, and the patterns by which permissions name them.
//!
//! | text of a pattern | names |
//! |---|---|
//! | `orders/*`, `*-eu-?` | logs |
//! | `topic:orders`, `topic:orders-*`, `topic:*` | topics: their partitions, or the plain logs of these names |
//! | `group:billing`, `group:billing-*`, `group:*` | consumer groups of Kafka's clients |
//! | `transactional-id:pay`, `transactional-id:pay-*`, `transactional-id:*` | transactional ids |
//! | `cluster:*` | the cluster |
//!
//! No log has a colon in its name, so the first form cannot be mistaken for the others.

use std::str::FromStr;

use super::ParseError;
use crate::{LogName, LogPattern, TopicName};

/// The thing on which a call performs an action.
#[derive(Clone, Copy, Debug)]
pub enum Resource<'a> {
    /// One log.
    Log(&'a LogName),
    /// All logs of a pattern with `*` or `?`, also those that are created later. `T/*` stands for the topic `T`.
    Logs(&'a LogPattern),
    /// The consumer group with this id.
    Group(&'a str),
    /// A transactional id.
    TransactionalId(&'a str),
    /// The cluster as a whole.
    Cluster,
}

impl<'a> Resource<'a> {
    /// Returns the text with which all names of this resource begin.
    pub fn stem(self) -> &'a str {
        match self {
            Self::Log(log) => log.as_str(),
            Self::Logs(pattern) => pattern.prefix(),
            Self::Group(id) | Self::TransactionalId(id) => id,
            Self::Cluster => "",
        }
    }
}

/// The resources that a permission is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum ResourcePattern {
    /// Logs. For the actions `group`, `transact` and `administer`, the pattern also matches ids.
    #[display("{_0}")]
    Logs(LogPattern),
    /// Topics: `topic:orders`.
    #[display("topic:{_0}")]
    Topics(NamePattern),
    /// Consumer groups of Kafka's clients: `group:billing`.
    #[display("group:{_0}")]
    Groups(NamePattern),
    /// Transactional ids: `transactional-id:pay-*`.
    #[display("transactional-id:{_0}")]
    TransactionalIds(NamePattern),
    /// The cluster: `cluster:*`.
    #[display("cluster:*")]
    Cluster,
}

impl ResourcePattern {
    /// Returns the text with which all matching names begin.
    pub fn stem(&self) -> &str {
        match self {
            Self::Logs(pattern) => pattern.prefix(),
            Self::Topics(names) | Self::Groups(names) | Self::TransactionalIds(names) => names.stem(),
            Self::Cluster => "",
        }
    }

    /// Returns patterns of logs that together match at least the names that this one matches.
    pub fn outline(&self) -> Vec<LogPattern> {
        match self {
            Self::Logs(pattern) => vec![pattern.clone()],
            Self::Topics(name) if !name.is_prefix() => {
                vec![LogPattern::around(&name.0), LogPattern::around(&format!("{name}/*"))]
            }
            Self::Topics(names) | Self::Groups(names) | Self::TransactionalIds(names) => {
                vec![LogPattern::around(&names.0)]
            }
            Self::Cluster => Vec::new(),
        }
    }

    /// Returns true if a name may match both patterns, whatever kinds of resources they are about.
    pub fn overlaps(&self, other: &Self) -> bool {
        let theirs = other.outline();
        self.outline().iter().any(|own| theirs.iter().any(|their| own.overlaps(their)))
    }

    /// Returns true only if every name that matches `other` also matches this pattern.
    pub fn covers(&self, other: &Self) -> bool {
        // Topics are only some of the logs that their outline matches.
        if matches!((self, other), (Self::Topics(_), Self::Logs(_))) {
            return false;
        }
        let own = self.outline();
        other.outline().iter().all(|narrow| own.iter().any(|wide| wide.covers(narrow)))
    }
}

impl From<LogPattern> for ResourcePattern {
    fn from(pattern: LogPattern) -> Self {
        Self::Logs(pattern)
    }
}

impl FromStr for ResourcePattern {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let Some((kind, names)) = text.split_once(':') else {
            return text.parse().map(Self::Logs).map_err(|error| ParseError(error.to_string()));
        };
        match kind {
            "topic" => {
                let names: NamePattern = names.parse()?;
                if !names.stem().is_empty() {
                    names.stem().parse::<TopicName>().map_err(|error| ParseError(error.to_string()))?;
                }
                Ok(Self::Topics(names))
            }
            "group" => names.parse().map(Self::Groups),
            "transactional-id" => names.parse().map(Self::TransactionalIds),
            "cluster" if names == "*" => Ok(Self::Cluster),
            _ => Err(ParseError(format!(
                "invalid pattern {text:.300}: expected one of logs, topic:NAME, group:ID, transactional-id:ID or cluster:*"
            ))),
        }
    }
}

/// One name, or all names that begin with a prefix. The text of a prefix ends with `*`. In any other place, `*` and `?`
/// are ordinary characters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub struct NamePattern(String);

impl NamePattern {
    /// Maximum length of the text in bytes.
    pub const MAX_BYTES: usize = 255;

    /// Returns the name, or the prefix without its `*`.
    pub fn stem(&self) -> &str {
        self.0.strip_suffix('*').unwrap_or(&self.0)
    }

    /// Returns true if all names match that begin with the [stem](Self::stem).
    pub fn is_prefix(&self) -> bool {
        self.0.ends_with('*')
    }

    /// Returns true if `name` matches.
    pub fn matches(&self, name: &str) -> bool {
        if self.is_prefix() { name.starts_with(self.stem()) } else { name == self.0 }
    }

    /// Returns true if `log` is a partition of a matching topic, or a plain log with a matching name. The
    /// [audit log](LogName::audit) matches only its own name.
    pub(super) fn matches_topic_of(&self, log: &LogName) -> bool {
        if log.is_audit() {
            return self.0 == log.as_str();
        }
        let topic = log.as_partition().map_or(log.as_str(), |(topic, _)| topic);
        !topic.contains('/') && self.matches(topic)
    }
}

impl FromStr for NamePattern {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let is_allowed = |character: char| !character.is_control();
        crate::names::check(text, "a name in a permission", Self::MAX_BYTES, "has no control characters", is_allowed)
            .map_err(|error| ParseError(error.to_string()))?;
        Ok(Self(text.to_owned()))
    }
}

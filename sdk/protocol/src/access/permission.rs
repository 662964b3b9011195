//! Actions, and permissions to perform them on logs.

use std::str::FromStr;

use super::ParseError;
use crate::{ConsumerGroupId, LogName, LogPattern, TransactionalId, v1};

/// Something that a user may do to a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{}", self.name())]
pub enum Action {
    /// Append records, acquire the writer epoch, and use cursors.
    Append,
    /// Read records and checkpoints, join reader groups, and use cursors.
    Read,
    /// Upload checkpoints. They replace older ones, and may trim the log.
    Checkpoint,
    /// Create the log.
    Create,
    /// Change the log's configuration.
    Alter,
    /// Delete the log, its checkpoints, or its oldest records.
    Delete,
    /// See the log's name, configuration and offsets. Every other action on the log includes it.
    Monitor,
    /// Use the consumer groups of Kafka's clients whose ids match the pattern. Allows nothing on logs.
    Group,
    /// Use the transactional ids that match the pattern. Allows nothing on logs.
    Transact,
    /// All other actions, and granting them to others. On `*`, also managing users and nodes.
    Administer,
}

impl Action {
    /// All actions.
    pub const ALL: [Self; 10] = [
        Self::Append,
        Self::Read,
        Self::Checkpoint,
        Self::Create,
        Self::Alter,
        Self::Delete,
        Self::Monitor,
        Self::Group,
        Self::Transact,
        Self::Administer,
    ];

    /// Name on the wire and in commands.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Read => "read",
            Self::Checkpoint => "checkpoint",
            Self::Create => "create",
            Self::Alter => "alter",
            Self::Delete => "delete",
            Self::Monitor => "monitor",
            Self::Group => "group",
            Self::Transact => "transact",
            Self::Administer => "administer",
        }
    }

    /// Returns true if a permission for this action also allows `other`.
    pub fn includes(self, other: Self) -> bool {
        self == other
            || self == Self::Administer
            || (other == Self::Monitor && !matches!(self, Self::Group | Self::Transact))
    }
}

impl FromStr for Action {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let unknown =
            || ParseError(format!("unknown action {text:?}: expected {}", Self::ALL.map(Self::name).join(", ")));
        Self::ALL.into_iter().find(|action| action.name() == text).ok_or_else(unknown)
    }
}

/// Allows an action on the logs of a pattern, also on those that are created later.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{action} on {:?}", pattern.as_str())]
pub struct Permission {
    /// The action.
    pub action: Action,
    /// The logs.
    pub pattern: LogPattern,
}

impl Permission {
    /// `administer` on `*`: the permission of a cluster's administrators.
    pub fn everything() -> Self {
        Self { action: Action::Administer, pattern: LogPattern::all() }
    }

    /// Returns true if it allows `action` on `log`.
    ///
    /// No permission allows creating, writing to or deleting from the [audit log](LogName::audit).
    /// The other actions on it need [`everything`](Self::everything), or a permission with its name.
    pub fn allows(&self, action: Action, log: &LogName) -> bool {
        if log.is_audit() {
            if matches!(
                action,
                Action::Append
                    | Action::Checkpoint
                    | Action::Create
                    | Action::Delete
                    | Action::Group
                    | Action::Transact
            ) {
                return false;
            }
            if *self == Self::everything() {
                return true;
            }
        }
        self.action.includes(action) && self.pattern.matches(log)
    }

    /// Returns true if it allows the use of a consumer group.
    pub fn allows_group(&self, group: &ConsumerGroupId) -> bool {
        self.action.includes(Action::Group) && self.pattern.matches_text(group.as_str())
    }

    /// Returns true if it allows the use of a transactional id.
    pub fn allows_transactions(&self, id: &TransactionalId) -> bool {
        self.action.includes(Action::Transact) && self.pattern.matches_text(id.as_str())
    }

    /// Returns true if it allows `action` on all logs of `pattern`.
    pub fn allows_all(&self, action: Action, pattern: &LogPattern) -> bool {
        match pattern.as_name() {
            Some(log) => self.allows(action, &log),
            None => self.action.includes(action) && self.pattern.covers(pattern),
        }
    }
}

impl v1::Permission {
    /// Creates the message for `permission`.
    pub fn of(permission: &Permission) -> Self {
        Self { action: permission.action.name().to_owned(), pattern: permission.pattern.to_string() }
    }

    /// Converts the message. Fails if its action is unknown or its pattern is invalid.
    pub fn parse(&self) -> Result<Permission, ParseError> {
        let action = self.action.parse()?;
        let pattern = self.pattern.parse::<LogPattern>().map_err(|error| ParseError(error.to_string()))?;
        Ok(Permission { action, pattern })
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{Administer, Alter, Append, Monitor, Read};
    use super::*;

    fn allowed(action: Action, pattern: &str, log: &str) -> Vec<Action> {
        let permission = Permission { action, pattern: pattern.parse().expect("a pattern") };
        Action::ALL.into_iter().filter(|action| permission.allows(*action, &log.parse().expect("a name"))).collect()
    }

    #[test]
    fn permission_allows_its_action_and_monitoring_on_its_logs() {
        assert_eq!(allowed(Append, "orders/*", "orders/1"), [Append, Monitor]);
        assert_eq!(allowed(Monitor, "orders/*", "orders/1"), [Monitor]);
        assert_eq!(allowed(Administer, "orders/*", "orders/1"), Action::ALL);
        assert_eq!(allowed(Administer, "orders/*", "payments"), []);
    }

    #[test]
    fn no_permission_allows_writing_the_audit_log() {
        assert_eq!(allowed(Administer, "*", "_audit"), [Read, Alter, Monitor, Administer]);
        assert_eq!(allowed(Read, "_audit", "_audit"), [Read, Monitor]);
        assert_eq!(allowed(Append, "_audit", "_audit"), [Monitor]);
        assert_eq!(allowed(Read, "*", "_audit"), []);
    }
}

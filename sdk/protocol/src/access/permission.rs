//! Permissions: each allows or denies one action on the resources of a pattern.
//!
//! A user may do something if one of its permissions allows it, and none denies it.

use std::fmt;
use std::str::FromStr;

use super::ParseError;
use super::action::{Action, ActionSet};
use super::resource::{Resource, ResourcePattern};
use crate::{LogPattern, v1};

/// The actions that nobody may perform on the audit log.
const CHANGES_OF_RECORDS: ActionSet =
    ActionSet::of(&[Action::Append, Action::Checkpoint, Action::Create, Action::Delete]);

/// Decides if a [`Permission`] is a grant or a denial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum Effect {
    /// The action is allowed, unless another permission denies it.
    #[display("allow")]
    Allow,
    /// The action is forbidden, whatever other permissions allow.
    #[display("deny")]
    Deny,
}

/// Allows or denies an action on the resources of a pattern, also on those that are created later.
///
/// It is parsed from a text such as `read orders/*` or `deny read topic:payroll`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Permission {
    /// Allow or deny.
    pub effect: Effect,
    /// The action.
    pub action: Action,
    /// The logs, or the resources of Kafka.
    pub pattern: ResourcePattern,
}

/// The answer to the question if a user may do something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// This permission allows it, and none denies it.
    Allowed(Permission),
    /// This permission denies it.
    Denied(Permission),
    /// No permission allows it.
    NotGranted,
}

impl Permission {
    /// Creates a permission that allows `action`.
    pub const fn allow(action: Action, pattern: ResourcePattern) -> Self {
        Self { effect: Effect::Allow, action, pattern }
    }

    /// Creates a permission that denies `action`.
    pub const fn deny(action: Action, pattern: ResourcePattern) -> Self {
        Self { effect: Effect::Deny, action, pattern }
    }

    /// `administer` on `*`: the permission of a cluster's administrators.
    pub fn everything() -> Self {
        Self::allow(Action::Administer, LogPattern::all().into())
    }

    /// Returns true if this is `administer` on all logs, which makes a user an administrator.
    pub fn is_everything(&self) -> bool {
        let is_on_all = matches!(&self.pattern, ResourcePattern::Logs(pattern) if pattern.is_all());
        self.effect == Effect::Allow && self.action == Action::Administer && is_on_all
    }

    /// Fails if the action does not exist for this kind of pattern.
    pub fn check(&self) -> Result<(), ParseError> {
        let actions: &[Action] = match self.pattern {
            ResourcePattern::Logs(_) => &Action::ON_LOGS,
            _ => &Action::ON_RESOURCES,
        };
        if actions.contains(&self.action) {
            return Ok(());
        }
        let Self { action, pattern, .. } = self;
        let names: Vec<&str> = actions.iter().copied().map(Action::name).collect();
        Err(ParseError(format!("{action} is no action on {pattern}: expected {}", names.join(", "))))
    }

    /// Returns the text from which this permission is parsed.
    pub fn to_line(&self) -> String {
        match self.effect {
            Effect::Allow => format!("{} {}", self.action, self.pattern),
            Effect::Deny => format!("deny {} {}", self.action, self.pattern),
        }
    }

    /// Returns the actions that it allows or denies on each log that it matches.
    pub const fn actions_on_logs(&self) -> ActionSet {
        match (&self.pattern, self.effect) {
            (ResourcePattern::Logs(_), Effect::Allow) => self.action.allowed_on_logs(),
            (ResourcePattern::Logs(_), Effect::Deny) => self.action.denied_on_logs(),
            (ResourcePattern::Topics(_), _) => self.operations(),
            _ => ActionSet::NONE,
        }
    }

    /// Returns the actions that it allows or denies on `resource`.
    ///
    /// A grant counts for [many logs](Resource::Logs) if it matches all of them, and a denial if it matches one.
    ///
    /// No permission allows creating, writing to or deleting from the [audit log](crate::LogName::audit). The other
    /// actions on it need [`everything`](Self::everything), or a permission with its name.
    pub fn actions_on(&self, resource: Resource<'_>) -> ActionSet {
        match (&self.pattern, resource) {
            (_, Resource::Log(log)) if log.is_audit() && (self.is_everything() || self.matches_logs(resource)) => {
                self.actions_on_logs().without(CHANGES_OF_RECORDS)
            }
            (_, Resource::Log(_) | Resource::Logs(_)) if self.matches_logs(resource) => self.actions_on_logs(),
            (ResourcePattern::Logs(pattern), Resource::Group(id)) => self.actions_on_id(Action::Group, pattern, id),
            (ResourcePattern::Logs(pattern), Resource::TransactionalId(id)) => {
                self.actions_on_id(Action::Transact, pattern, id)
            }
            (ResourcePattern::Logs(pattern), Resource::Cluster)
                if self.action == Action::Administer && pattern.is_all() =>
            {
                ActionSet::EVERYTHING
            }
            (ResourcePattern::Groups(ids), Resource::Group(id))
            | (ResourcePattern::TransactionalIds(ids), Resource::TransactionalId(id))
                if ids.matches(id) =>
            {
                self.operations()
            }
            (ResourcePattern::Cluster, Resource::Cluster) => self.operations(),
            _ => ActionSet::NONE,
        }
    }

    /// Returns the actions that it allows or denies on each resource of Kafka that it matches.
    const fn operations(&self) -> ActionSet {
        match self.effect {
            Effect::Allow => self.action.allowed_on_resources(),
            Effect::Deny => self.action.denied_on_resources(),
        }
    }

    /// Returns true if it counts for `resource`, which is one log or many.
    ///
    /// A denial that matches the name of a topic also counts for its partitions. Commands accept that name in the place of
    /// a log's, so nobody would expect a denial of `orders` to leave `orders/0` open.
    fn matches_logs(&self, resource: Resource<'_>) -> bool {
        match (&self.pattern, resource) {
            (ResourcePattern::Logs(own), Resource::Log(log)) => {
                let denies_topic = |(topic, _): (&str, u32)| self.effect == Effect::Deny && own.matches_text(topic);
                own.matches(log) || log.as_partition().is_some_and(denies_topic)
            }
            (ResourcePattern::Logs(own), Resource::Logs(logs)) => match (self.effect, logs.as_topic()) {
                (Effect::Allow, _) => own.covers(logs),
                (Effect::Deny, Some(topic)) => own.matches_text(topic) || own.matches_a_partition_of(topic),
                (Effect::Deny, None) => own.overlaps(logs) || own.overlaps_by_topic(logs),
            },
            (ResourcePattern::Topics(names), Resource::Log(log)) => names.matches_topic_of(log),
            (ResourcePattern::Topics(names), Resource::Logs(logs)) => match logs.as_topic() {
                Some(topic) => names.matches(topic),
                None => self.effect == Effect::Deny && self.pattern.outline().iter().any(|own| own.overlaps(logs)),
            },
            _ => false,
        }
    }

    /// Returns the actions that a permission for a `pattern` of logs allows or denies on the `id` of a consumer group or
    /// a transaction. `using` is the action for that kind of ids. Monitoring all logs includes seeing all ids.
    fn actions_on_id(&self, using: Action, pattern: &LogPattern, id: &str) -> ActionSet {
        if [using, Action::Administer].contains(&self.action) && pattern.matches_text(id) {
            ActionSet::EVERYTHING
        } else if pattern.is_all() && self.actions_on_logs().contains(Action::Monitor) {
            ActionSet::of(&[Action::Describe])
        } else {
            ActionSet::NONE
        }
    }
}

/// Writes `read on "orders/*"`, or `a denial of read on "orders/*"`.
impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.effect == Effect::Deny {
            f.write_str("a denial of ")?;
        }
        write!(f, "{} on {:?}", self.action, self.pattern.to_string())
    }
}

impl FromStr for Permission {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let denied = text.strip_prefix("deny ");
        let rest = denied.unwrap_or(text);
        let (action, pattern) = rest.split_once(' ').unwrap_or((rest, ""));
        let pattern = pattern.trim_start().to_owned();
        v1::Permission { action: action.to_owned(), pattern, denies: denied.is_some() }.parse()
    }
}

impl v1::Permission {
    /// Creates the message for `permission`.
    pub fn of(permission: &Permission) -> Self {
        Self {
            action: permission.action.name().to_owned(),
            pattern: permission.pattern.to_string(),
            denies: permission.effect == Effect::Deny,
        }
    }

    /// Converts the message. Fails if its action is unknown, its pattern is invalid, or they do not go together.
    pub fn parse(&self) -> Result<Permission, ParseError> {
        let effect = if self.denies { Effect::Deny } else { Effect::Allow };
        let permission = Permission { effect, action: self.action.parse()?, pattern: self.pattern.parse()? };
        permission.check()?;
        Ok(permission)
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{Administer, Alter, Append, Checkpoint, Monitor, Read};
    use super::*;

    /// Returns the actions on logs that a permission allows or denies on a log, or on a pattern of logs.
    fn affected(line: &str, logs: &str) -> Vec<Action> {
        let permission: Permission = line.parse().expect("a permission");
        let pattern: LogPattern = logs.parse().expect("a pattern");
        let log = pattern.as_name();
        let actions = permission.actions_on(log.as_ref().map_or(Resource::Logs(&pattern), Resource::Log));
        let is_about_ids = |action: &Action| matches!(action, Action::Group | Action::Transact);
        Action::ON_LOGS.into_iter().filter(|action| actions.contains(*action) && !is_about_ids(action)).collect()
    }

    #[test]
    fn permission_allows_its_action_and_monitoring_on_its_logs() {
        assert_eq!(affected("append orders/*", "orders/1"), [Append, Monitor]);
        assert_eq!(affected("monitor orders/*", "orders/1"), [Monitor]);
        assert_eq!(affected("administer orders/*", "orders/1").len(), 8);
        assert_eq!(affected("administer orders/*", "payments"), []);
        assert_eq!(affected("group orders/*", "orders/1"), []);
    }

    #[test]
    fn no_permission_allows_writing_the_audit_log() {
        assert_eq!(affected("administer *", "_audit"), [Read, Alter, Monitor, Administer]);
        assert_eq!(affected("read _audit", "_audit"), [Read, Monitor]);
        assert_eq!(affected("append _audit", "_audit"), [Monitor]);
        assert_eq!(affected("all topic:_audit", "_audit"), [Read, Alter, Monitor]);
        for line in ["read *", "all topic:*", "all topic:_a*"] {
            assert_eq!(affected(line, "_audit"), [], "{line}");
        }
    }

    #[test]
    fn topic_stands_for_its_partitions_and_its_plain_log_only() {
        for logs in ["orders", "orders/0", "orders/*"] {
            assert_eq!(affected("read topic:orders", logs), [Read, Monitor], "{logs}");
            assert_eq!(affected("read topic:or*", logs), [Read, Monitor], "{logs}");
        }
        for logs in ["orders/private", "orders/eu/0", "orders*"] {
            assert_eq!(affected("read topic:*", logs), [], "{logs}");
        }
        assert_eq!(affected("read topic:orders", "orders-eu/0"), []);
        assert_eq!(affected("read group:orders", "orders"), []);
    }

    #[test]
    fn denial_counts_for_a_pattern_if_it_matches_one_of_its_logs() {
        for (line, logs) in [
            ("deny read orders/3", "orders/*"),
            ("deny read */1?", "orders/*"),
            ("deny read *-eu", "orders*"),
            ("deny read topic:orders", "*s/?"),
            ("deny read topic:or*", "*"),
        ] {
            assert_eq!(affected(line, logs), [Read, Administer], "{line} on {logs}");
        }
        for (line, logs) in [("deny read *secret*", "orders/*"), ("deny read topic:orders", "pay*")] {
            assert_eq!(affected(line, logs), [], "{line} on {logs}");
        }
    }

    #[test]
    fn name_of_a_topic_stands_for_its_partitions_in_a_denial_but_not_in_a_grant() {
        for pattern in ["hr-pay", "*-pay"] {
            for logs in ["hr-pay/0", "hr-pay/*", "h*/?"] {
                assert_eq!(affected(&format!("deny read {pattern}"), logs), [Read, Administer], "{pattern} on {logs}");
                assert_eq!(affected(&format!("read {pattern}"), logs), [], "{pattern} on {logs}");
            }
            for logs in ["hr-pay/notes", "hr-payroll/0", "hr-payroll/*"] {
                assert_eq!(affected(&format!("deny read {pattern}"), logs), [], "{pattern} on {logs}");
            }
        }
    }

    #[test]
    fn denial_closes_the_ways_around_it() {
        assert_eq!(affected("deny append topic:orders", "orders/0"), [Append, Checkpoint, Administer]);
        assert_eq!(affected("deny describe-configs topic:orders", "orders/0"), [Monitor, Administer]);
        assert_eq!(affected("deny all topic:orders", "orders/0").len(), 8);
    }

    #[test]
    fn permission_is_parsed_from_its_line() {
        for line in
            ["read a/?", "deny all topic:*", "read group:a b:c*d?", "append transactional-id:**", "alter cluster:*"]
        {
            assert_eq!(line.parse::<Permission>().expect(line).to_line(), line);
        }
        for line in [
            "read",
            "describe a",
            "administer topic:a",
            "read topic:a/b",
            "read group:",
            "read user:a",
            "read cluster:a",
        ] {
            line.parse::<Permission>().expect_err(line);
        }
    }
}

//! The permission that a call needs, and the answer to a user without it.

use std::sync::Arc;

use quipu_protocol::access::{Action, Permission};
use quipu_protocol::{ConsumerGroupId, LogName, LogPattern, ReaderGroupName, TopicName, TransactionalId, UserName, v1};

/// The permission that a call needs.
///
/// Most needs are granted only by access rules that are recent enough. So that an outage can be diagnosed, outdated
/// rules may still grant [`Login`](Self::Login) and [`Metrics`](Self::Metrics). For the built-in administrator, they
/// may also grant [`Operate`](Self::Operate) and the action `monitor`.
#[derive(Clone, Debug)]
pub(crate) enum Need {
    /// Any login.
    Login,
    /// A node's certificate.
    Node,
    /// One of the actions on the log.
    Log(&'static [Action], LogName),
    /// One of the actions on any log.
    AnyLog(&'static [Action]),
    /// The action on all logs of the pattern.
    Logs(Action, LogPattern),
    /// The action on all logs of a reader group's pattern, which a denial does not reveal.
    Group(Action, LogPattern, ReaderGroupName),
    /// The action on all partitions of the topic, or on the plain log of its name.
    Topic(Action, TopicName),
    /// `group` on the id.
    ConsumerGroup(ConsumerGroupId),
    /// `group` on the id, or `monitor` on `*`.
    SeeConsumerGroup(ConsumerGroupId),
    /// `transact` on the id.
    Transaction(TransactionalId),
    /// `transact` on the id, or `monitor` on `*`.
    SeeTransaction(TransactionalId),
    /// Being this user, or `administer` on `*`. Anybody meets it if the name is empty.
    Owner(Arc<str>),
    /// `monitor` on `*`.
    Metrics,
    /// `administer` on `*`.
    Operate,
    /// `administer` on `*`, by rules that are not outdated.
    Manage,
    /// TLS, and `administer` on each of the patterns.
    Administer(Vec<LogPattern>),
    /// TLS, and being this user or having `administer` on `*`.
    Oneself(String),
}

impl Need {
    /// Returns true if `permissions` cover this need. It does not check the caller's identity, which
    /// [`Node`](Self::Node), [`Owner`](Self::Owner) and [`Oneself`](Self::Oneself) depend on: `Caller` does that first.
    pub(super) fn is_met_by<'a>(&self, mut permissions: impl Iterator<Item = &'a Permission> + Clone) -> bool {
        match self {
            Self::Login | Self::Node => true,
            Self::Log(actions, log) => {
                permissions.any(|permission| actions.iter().any(|action| permission.allows(*action, log)))
            }
            Self::AnyLog(actions) => {
                permissions.any(|permission| actions.iter().any(|action| permission.action.includes(*action)))
            }
            Self::Logs(action, pattern) | Self::Group(action, pattern, _) => {
                permissions.any(|permission| permission.allows_all(*action, pattern))
            }
            Self::Topic(action, topic) => {
                let partitions = LogPattern::partitions_of(topic);
                let log = topic.as_log();
                permissions
                    .any(|permission| permission.allows_all(*action, &partitions) || permission.allows(*action, &log))
            }
            Self::ConsumerGroup(group) => permissions.any(|permission| permission.allows_group(group)),
            Self::SeeConsumerGroup(group) => permissions.any(|permission| {
                permission.allows_group(group) || permission.allows_all(Action::Monitor, &LogPattern::all())
            }),
            Self::Transaction(id) => permissions.any(|permission| permission.allows_transactions(id)),
            Self::SeeTransaction(id) => permissions.any(|permission| {
                permission.allows_transactions(id) || permission.allows_all(Action::Monitor, &LogPattern::all())
            }),
            Self::Metrics => permissions.any(|permission| permission.allows_all(Action::Monitor, &LogPattern::all())),
            Self::Operate | Self::Manage | Self::Oneself(_) | Self::Owner(_) => {
                permissions.any(|permission| permission.allows_all(Action::Administer, &LogPattern::all()))
            }
            Self::Administer(patterns) => patterns.iter().all(|pattern| {
                permissions.clone().any(|permission| permission.allows_all(Action::Administer, pattern))
            }),
        }
    }

    /// Returns the name of the log, user or other thing that this need is about, for the audit log. It may be empty.
    pub(super) fn target(&self) -> String {
        match self {
            Self::Log(_, log) => log.to_string(),
            Self::Logs(_, pattern) | Self::Group(_, pattern, _) => pattern.to_string(),
            Self::Oneself(user) => user.clone(),
            Self::Topic(_, topic) => topic.to_string(),
            Self::ConsumerGroup(group) | Self::SeeConsumerGroup(group) => group.to_string(),
            Self::Transaction(id) | Self::SeeTransaction(id) => id.to_string(),
            _ => String::new(),
        }
    }

    /// Returns the error for a `user` who lacks this permission. It is built from the request alone, so that it reveals
    /// nothing about the logs that exist.
    pub(super) fn denial(&self, user: &str) -> v1::Error {
        let denied = |action: &str, pattern: &str, why: String| {
            let denied =
                v1::PermissionDenied { user: user.to_owned(), action: action.to_owned(), pattern: pattern.to_owned() };
            v1::Error::permission_denied(denied, why)
        };
        let lacks = |action: Action, pattern: &str| {
            let word = user.parse().as_ref().map(UserName::quoted).unwrap_or_default();
            let grant = format!("quipu access grant {word} {action} '{pattern}'");
            denied(
                action.name(),
                pattern,
                format!("user {user} lacks the permission {action} on {pattern:?}: an administrator can run `{grant}`"),
            )
        };
        match self {
            Self::Login | Self::Node => denied("", "", "this call requires the certificate of a node".to_owned()),
            Self::Log(actions, log) if !actions.iter().any(|action| Permission::everything().allows(*action, log)) => {
                denied("", "", format!("only nodes may append to the audit log {log}, and nobody may delete from it"))
            }
            Self::Log(actions, log) => lacks(actions[0], log.as_str()),
            Self::Logs(action, pattern) => lacks(*action, pattern.as_str()),
            Self::AnyLog(actions) => denied(
                actions[0].name(),
                "",
                format!("user {user} lacks the permission {} on any log: see `quipu access grant`", actions[0]),
            ),
            Self::Group(action, _, group) => denied(
                action.name(),
                "",
                format!("user {user} lacks the permission {action} on the logs of reader group {group}"),
            ),
            Self::Topic(action, topic) => lacks(*action, LogPattern::partitions_of(topic).as_str()),
            Self::ConsumerGroup(group) | Self::SeeConsumerGroup(group) => lacks(Action::Group, group.as_str()),
            Self::Transaction(id) | Self::SeeTransaction(id) => lacks(Action::Transact, id.as_str()),
            Self::Metrics => lacks(Action::Monitor, "*"),
            Self::Owner(_) => {
                denied(Action::Administer.name(), "*", format!("the writer session does not belong to user {user}"))
            }
            Self::Administer(patterns) if patterns.iter().all(|pattern| *pattern == patterns[0]) => {
                lacks(Action::Administer, patterns.first().map_or("*", LogPattern::as_str))
            }
            Self::Operate | Self::Manage | Self::Oneself(_) | Self::Administer(_) => lacks(Action::Administer, "*"),
        }
    }
}

//! The permission that a call needs, and the answer to a user without it.

use std::sync::Arc;

use quipu_protocol::access::{Action, Effect, Permission, Resource, ResourcePattern};
use quipu_protocol::{ConsumerGroupId, LogName, LogPattern, ReaderGroupName, TopicName, TransactionalId, UserName, v1};
use quipu_state::Rights;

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
    /// Any grant.
    Anything,
    /// The action on all logs of the pattern.
    Logs(Action, LogPattern),
    /// The action on all logs of a reader group's pattern, which a denial does not reveal.
    Group(Action, LogPattern, ReaderGroupName),
    /// The action on all partitions of the topic, or on the plain log of its name.
    Topic(Action, TopicName),
    /// `create` on all partitions of the topic, or on the cluster.
    CreateTopic(TopicName),
    /// `delete` as for [`Topic`](Self::Topic), or on the cluster.
    DeleteTopic(TopicName),
    /// The action on the consumer group. `group` includes all of them, and `monitor` on `*` includes `describe`.
    ConsumerGroup(Action, ConsumerGroupId),
    /// `transact` or `append` on the id.
    Transaction(TransactionalId),
    /// `transact` or `describe` on the id, or `monitor` on `*`.
    SeeTransaction(TransactionalId),
    /// The action on the cluster. `administer` on `*` includes all of them.
    Cluster(Action),
    /// The action on the cluster, or else `monitor` on any pattern of logs.
    Status(Action),
    /// TLS, and the action on the cluster. Kafka's requests about ACLs, credentials and quotas need it.
    Users(Action),
    /// `alter` or `cluster-action` on the cluster, with which Kafka lets a client end transactions in any partition.
    Markers,
    /// `append` on any log, or `idempotent-write` on the cluster.
    ProducerId,
    /// Being this user, or `administer` on `*`. Anybody meets it if the name is empty.
    Owner(Arc<str>),
    /// `monitor` on `*`.
    Metrics,
    /// `administer` on `*`.
    Operate,
    /// `administer` on `*`, by rules that are not outdated.
    Manage,
    /// TLS, and `administer` on `*`.
    Administer,
    /// TLS, and the [right to change](Rights::may_change) each of these permissions of the user.
    ChangePermissions(UserName, Vec<Permission>),
    /// TLS, and being this user or having `administer` on `*`.
    Oneself(String),
}

impl Need {
    /// Returns true if `rights` cover this need. It does not check the caller's identity, which
    /// [`Node`](Self::Node), [`Owner`](Self::Owner) and [`Oneself`](Self::Oneself) depend on: `Caller` does that first.
    pub(super) fn is_met_by(&self, rights: Rights<'_>) -> bool {
        // Kafka lets a permission on the cluster create or delete any topic, even one with a denial.
        let allows_on_cluster =
            |action: Action, topic: &TopicName| !topic.as_log().is_audit() && rights.allows(action, Resource::Cluster);
        let allows_on_topic = |action: Action, topic: &TopicName| {
            rights.allows(action, Resource::Logs(&LogPattern::partitions_of(topic)))
                || rights.allows(action, Resource::Log(&topic.as_log()))
        };
        let operates_partitions = || {
            [Action::ClusterAction, Action::Alter].into_iter().any(|action| rights.allows(action, Resource::Cluster))
        };
        match self {
            Self::Login | Self::Node => true,
            Self::Markers => operates_partitions(),
            // Those who operate partitions look them up with this action, and need no permission on their topics.
            Self::Log([Action::ClusterAction], log) if !log.is_audit() => operates_partitions(),
            Self::Logs(Action::ClusterAction, logs) if !logs.matches(&LogName::audit()) => operates_partitions(),
            Self::Topic(Action::ClusterAction, _) => operates_partitions(),
            Self::Log(actions, log) => actions.iter().any(|action| rights.allows(*action, Resource::Log(log))),
            Self::AnyLog(actions) => actions.iter().any(|action| rights.allows_somewhere(*action)),
            Self::Anything => rights.allows_anything(),
            Self::Logs(action, pattern) | Self::Group(action, pattern, _) => rights.allows_all(*action, pattern),
            Self::Topic(action, topic) => allows_on_topic(*action, topic),
            Self::CreateTopic(topic) => {
                rights.allows_all(Action::Create, &LogPattern::partitions_of(topic))
                    || allows_on_cluster(Action::Create, topic)
            }
            Self::DeleteTopic(topic) => {
                allows_on_topic(Action::Delete, topic) || allows_on_cluster(Action::Delete, topic)
            }
            Self::ConsumerGroup(action, group) => rights.allows(*action, Resource::Group(group.as_str())),
            Self::Transaction(id) => rights.allows(Action::Append, Resource::TransactionalId(id.as_str())),
            Self::SeeTransaction(id) => rights.allows(Action::Describe, Resource::TransactionalId(id.as_str())),
            Self::Cluster(action) | Self::Users(action) => rights.allows(*action, Resource::Cluster),
            Self::ProducerId => {
                rights.allows_somewhere(Action::Append) || rights.allows(Action::IdempotentWrite, Resource::Cluster)
            }
            Self::Status(action) => rights.allows_status(*action),
            Self::Metrics => rights.allows_all(Action::Monitor, &LogPattern::all()),
            Self::Operate | Self::Manage | Self::Administer | Self::Oneself(_) | Self::Owner(_) => {
                rights.is_administrator()
            }
            Self::ChangePermissions(user, permissions) => {
                permissions.iter().all(|permission| rights.may_change(user, permission))
            }
        }
    }

    /// Returns the name of the log, user or other thing that this need is about, for the audit log. It may be empty.
    pub(super) fn target(&self) -> String {
        match self {
            Self::Log(_, log) => log.to_string(),
            Self::Logs(_, pattern) | Self::Group(_, pattern, _) => pattern.to_string(),
            Self::Oneself(user) => user.clone(),
            Self::Topic(_, topic) | Self::CreateTopic(topic) | Self::DeleteTopic(topic) => topic.to_string(),
            Self::ConsumerGroup(_, group) => group.to_string(),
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
        let cluster = ResourcePattern::Cluster.to_string();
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
            Self::Log(_, log) if !self.is_met_by(Rights::of_administrator()) => {
                denied("", "", format!("only nodes may append to the audit log {log}, and nobody may delete from it"))
            }
            Self::Log(actions, log) => lacks(on_logs(actions[0]), log.as_str()),
            Self::Logs(action, pattern) => lacks(on_logs(*action), pattern.as_str()),
            Self::Anything => denied("", "", format!("user {user} has no permission: see `quipu access grant`")),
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
            Self::Topic(action, topic) => lacks(on_logs(*action), LogPattern::partitions_of(topic).as_str()),
            Self::CreateTopic(topic) => lacks(Action::Create, LogPattern::partitions_of(topic).as_str()),
            Self::DeleteTopic(topic) => lacks(Action::Delete, LogPattern::partitions_of(topic).as_str()),
            Self::ConsumerGroup(_, group) => lacks(Action::Group, group.as_str()),
            Self::Cluster(action) | Self::Status(action) | Self::Users(action) => lacks(*action, &cluster),
            Self::Markers => lacks(Action::Alter, &cluster),
            Self::ProducerId => lacks(Action::IdempotentWrite, &cluster),
            Self::Transaction(id) | Self::SeeTransaction(id) => lacks(Action::Transact, id.as_str()),
            Self::Metrics => lacks(Action::Monitor, "*"),
            Self::Owner(_) => {
                denied(Action::Administer.name(), "*", format!("the writer session does not belong to user {user}"))
            }
            Self::ChangePermissions(grantee, permissions) => {
                lacks(Action::Administer, pattern_to_administer(grantee, permissions))
            }
            Self::Operate | Self::Manage | Self::Oneself(_) | Self::Administer => lacks(Action::Administer, "*"),
        }
    }

    /// Returns the error for a `user` whose grants would cover this need, if no denial forbade it.
    pub(super) fn prohibition(user: &UserName) -> v1::Error {
        let denied = v1::PermissionDenied { user: user.to_string(), ..Default::default() };
        let check = format!("quipu access check {} ACTION LOG", user.quoted());
        v1::Error::permission_denied(denied, format!("a denial forbids this to user {user}: `{check}` names it"))
    }
}

/// Returns the action that has to be granted on a pattern of logs, so that `action` is allowed.
const fn on_logs(action: Action) -> Action {
    match action {
        Action::Describe | Action::DescribeConfigs | Action::ClusterAction => Action::Monitor,
        Action::AlterConfigs => Action::Alter,
        action => action,
    }
}

/// Returns the pattern on which `administer` would allow changing all these `permissions` of `grantee`.
fn pattern_to_administer<'a>(grantee: &UserName, permissions: &'a [Permission]) -> &'a str {
    let Some(Permission { pattern: first @ ResourcePattern::Logs(logs), .. }) = permissions.first() else { return "*" };
    let is_alike = |permission: &Permission| permission.effect == Effect::Allow && permission.pattern == *first;
    if !grantee.is_everyone() && permissions.iter().all(is_alike) { logs.as_str() } else { "*" }
}

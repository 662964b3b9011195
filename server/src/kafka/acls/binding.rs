//! Converts between Kafka's ACLs and permissions.
//!
//! Each ACL that is accepted becomes one permission for a resource of Kafka, and is shown again exactly as it came. A
//! permission for a pattern of logs is broader than any ACL, so it is shown as several:
//!
//! | permission | ACLs |
//! |---|---|
//! | `read orders/*` | Read and DescribeConfigs on the topic `orders` |
//! | `group billing-*` | All on the groups with the prefix `billing-` |
//! | `append eu/?/orders` | Write and DescribeConfigs on the name `eu/?/orders`, which no topic can have |

use quipu_kafka::create_acls::Creation;
use quipu_protocol::access::{Action, Effect, NamePattern, ParseError, Permission, ResourcePattern};
use quipu_protocol::{LogPattern, NameError, UserName};

use crate::kafka::operations;

/// Types of resources.
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const CLUSTER: i8 = 4;
const TRANSACTIONAL_ID: i8 = 5;

/// Types of patterns.
pub(super) const LITERAL: i8 = 3;
pub(super) const PREFIXED: i8 = 4;

/// Types of permissions.
pub(super) const DENY: i8 = 2;
pub(super) const ALLOW: i8 = 3;

/// Stands for all hosts, and as a literal name for all resources.
pub(super) const WILDCARD: &str = "*";
const CLUSTER_NAME: &str = "kafka-cluster";
const USER_PREFIX: &str = "User:";

/// An ACL without its principal. Its host is always [`WILDCARD`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Acl {
    pub(super) resource: Resources,
    pub(super) operation: i8,
    pub(super) permission_type: i8,
}

/// The resources of an ACL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Resources {
    pub(super) resource_type: i8,
    pub(super) name: String,
    pub(super) pattern_type: i8,
}

/// The reason why an ACL cannot become a permission.
#[derive(Debug, thiserror::Error)]
pub(super) enum Inexpressible {
    #[error("the host {0:.100} cannot be enforced, because permissions hold for all addresses: expected *")]
    Host(String),
    #[error("the principal {0:.300} is no user: expected User:NAME or User:*")]
    Principal(String),
    #[error("the user admin is built in, may do everything, and has no ACLs: choose another name")]
    Administrator,
    #[error(transparent)]
    UserName(#[from] NameError),
    #[error("Quipu has no resources of the type {0}: expected a topic, a group, a transactional id or the cluster")]
    ResourceType(i8),
    #[error("the pattern type {0} is neither literal nor prefixed")]
    PatternType(i8),
    #[error("the cluster has only the literal name {CLUSTER_NAME}")]
    ClusterName,
    #[error("the name of the resource is empty")]
    EmptyName,
    #[error("the literal name {0:.300} ends with *, which is no wildcard there: use the pattern type prefixed")]
    StarInLiteral(String),
    #[error(transparent)]
    Name(#[from] ParseError),
    #[error("Quipu has no operation {0}: it has neither delegation tokens nor two-phase commits")]
    Operation(i8),
    #[error("the permission type {0} is neither allow nor deny")]
    PermissionType(i8),
}

/// Returns Kafka's principal of a user, or of all users.
pub(super) fn principal_of(user: &UserName) -> String {
    format!("{USER_PREFIX}{user}")
}

/// Reverses [`principal_of`].
pub(super) fn user_of(principal: &str) -> Result<UserName, Inexpressible> {
    let name = principal.strip_prefix(USER_PREFIX).ok_or_else(|| Inexpressible::Principal(principal.to_owned()))?;
    Ok(UserName::parse_grantee(name)?)
}

/// Returns the user of a new ACL, and the permission that means the same.
pub(super) fn permission_of(acl: &Creation) -> Result<(UserName, Permission), Inexpressible> {
    let user = user_of(&acl.principal)?;
    if user.is_admin() {
        return Err(Inexpressible::Administrator);
    }
    if acl.host != WILDCARD {
        return Err(Inexpressible::Host(acl.host.clone()));
    }
    let effect = match acl.permission_type {
        ALLOW => Effect::Allow,
        DENY => Effect::Deny,
        other => return Err(Inexpressible::PermissionType(other)),
    };
    let action = operations::action_of(acl.operation).ok_or(Inexpressible::Operation(acl.operation))?;
    Ok((user, Permission { effect, action, pattern: pattern_of(acl)? }))
}

fn pattern_of(acl: &Creation) -> Result<ResourcePattern, Inexpressible> {
    let name = acl.resource_name.as_str();
    let kind = match acl.resource_type {
        TOPIC => "topic",
        GROUP => "group",
        TRANSACTIONAL_ID => "transactional-id",
        CLUSTER if name == CLUSTER_NAME && acl.resource_pattern_type == LITERAL => return Ok(ResourcePattern::Cluster),
        CLUSTER => return Err(Inexpressible::ClusterName),
        other => return Err(Inexpressible::ResourceType(other)),
    };
    let text = match acl.resource_pattern_type {
        _ if name.is_empty() => return Err(Inexpressible::EmptyName),
        LITERAL if name != WILDCARD && name.ends_with('*') => {
            return Err(Inexpressible::StarInLiteral(name.to_owned()));
        }
        LITERAL => format!("{kind}:{name}"),
        PREFIXED => format!("{kind}:{name}*"),
        other => return Err(Inexpressible::PatternType(other)),
    };
    Ok(text.parse()?)
}

/// The ACLs that show one permission.
#[derive(Default)]
pub(super) struct Shown {
    /// The ACLs of the permission's own action. Deleting all of them revokes the permission.
    pub(super) stated: Vec<Acl>,
    /// The ACLs of the actions that it includes, as far as Kafka does not imply them.
    pub(super) implied: Vec<Acl>,
}

/// The two forms in which a topic can exist.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TopicForm {
    Partitions,
    PlainLog,
}

/// Returns the ACLs that show `permission`. `form_of` looks up an existing topic.
pub(super) fn show(permission: &Permission, form_of: impl Fn(&str) -> Option<TopicForm>) -> Shown {
    let resource = match &permission.pattern {
        ResourcePattern::Logs(pattern) => return show_for_logs(permission, pattern, form_of),
        ResourcePattern::Topics(names) => Resources::named(TOPIC, names),
        ResourcePattern::Groups(ids) => Resources::named(GROUP, ids),
        ResourcePattern::TransactionalIds(ids) => Resources::named(TRANSACTIONAL_ID, ids),
        ResourcePattern::Cluster => Resources::literal(CLUSTER, CLUSTER_NAME),
    };
    Shown { stated: resource.acls(permission.effect, &[permission.action]), implied: Vec::new() }
}

fn show_for_logs(permission: &Permission, pattern: &LogPattern, form_of: impl Fn(&str) -> Option<TopicForm>) -> Shown {
    use Action::{All, Alter, AlterConfigs, Describe, DescribeConfigs};

    let Permission { effect, action, .. } = *permission;
    let mut shown = Shown::default();
    if let Some(topics) = Resources::topics_of(pattern, effect, form_of) {
        let (stated, implied): (&[Action], &[Action]) = match action {
            Action::Group | Action::Transact => (&[], &[]),
            Action::Administer => (&[All], &[]),
            Action::Monitor => (&[Describe, DescribeConfigs], &[]),
            Alter => (&[Alter, AlterConfigs], &[]),
            Action::Checkpoint => (&[], &[Describe, DescribeConfigs]),
            Action::Create => (&[Action::Create], &[Describe, DescribeConfigs]),
            _ => (std::slice::from_ref(&action), &[DescribeConfigs]),
        };
        shown.stated = topics.acls(effect, stated);
        if effect == Effect::Allow {
            shown.implied = topics.acls(effect, implied);
        }
    }
    for (resource_type, using) in [(GROUP, Action::Group), (TRANSACTIONAL_ID, Action::Transact)] {
        let ids = Resources::matching(resource_type, pattern);
        if action == using || action == Action::Administer {
            shown.stated.extend(ids.acls(effect, &[All]));
        } else if pattern.is_all() && permission.actions_on_logs().contains(Action::Monitor) {
            shown.implied.extend(ids.acls(effect, &[Describe]));
        }
    }
    if action == Action::Administer && pattern.is_all() {
        shown.stated.extend(Resources::literal(CLUSTER, CLUSTER_NAME).acls(effect, &[All]));
    }
    shown
}

impl Resources {
    fn literal(resource_type: i8, name: &str) -> Self {
        Self { resource_type, name: name.to_owned(), pattern_type: LITERAL }
    }

    /// Names all resources that begin with `prefix`. Kafka writes an empty prefix as its wildcard.
    fn prefixed(resource_type: i8, prefix: &str) -> Self {
        if prefix.is_empty() {
            return Self::literal(resource_type, WILDCARD);
        }
        Self { resource_type, name: prefix.to_owned(), pattern_type: PREFIXED }
    }

    fn named(resource_type: i8, names: &NamePattern) -> Self {
        if names.is_prefix() {
            Self::prefixed(resource_type, names.stem())
        } else {
            Self::literal(resource_type, names.stem())
        }
    }

    /// Names the resources that match `pattern`. If that is neither a name nor a prefix, its text becomes the name.
    fn matching(resource_type: i8, pattern: &LogPattern) -> Self {
        let prefix = pattern.prefix();
        let rest = &pattern.as_str()[prefix.len()..];
        if !rest.is_empty() && rest.bytes().all(|byte| byte == b'*') {
            Self::prefixed(resource_type, prefix)
        } else {
            Self::literal(resource_type, pattern.as_str())
        }
    }

    /// Names the topics of a pattern of logs. Returns `None` for a grant with the name of a topic, which matches none of
    /// its logs.
    fn topics_of(pattern: &LogPattern, effect: Effect, form_of: impl Fn(&str) -> Option<TopicForm>) -> Option<Self> {
        match pattern.as_topic() {
            Some(topic) if form_of(topic) != Some(TopicForm::PlainLog) => Some(Self::literal(TOPIC, topic)),
            _ if effect == Effect::Allow && form_of(pattern.as_str()) == Some(TopicForm::Partitions) => None,
            _ => Some(Self::matching(TOPIC, pattern)),
        }
    }

    fn acls(&self, effect: Effect, actions: &[Action]) -> Vec<Acl> {
        let permission_type = if effect == Effect::Allow { ALLOW } else { DENY };
        let codes = actions.iter().copied().filter_map(operations::code_of);
        codes.map(|operation| Acl { resource: self.clone(), operation, permission_type }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn creation(resource_type: i8, resource_pattern_type: i8, name: &str) -> Creation {
        Creation {
            resource_type,
            resource_name: name.to_owned(),
            resource_pattern_type,
            principal: "User:CN=ann, O=Shop".to_owned(),
            host: WILDCARD.to_owned(),
            operation: 4,
            permission_type: DENY,
        }
    }

    #[test]
    fn accepted_acl_is_shown_as_it_was_created() {
        for (resource_type, pattern_type, name) in [
            (TOPIC, LITERAL, "orders"),
            (TOPIC, LITERAL, "*"),
            (TOPIC, PREFIXED, "orders"),
            (GROUP, LITERAL, "a*b? é"),
            (GROUP, PREFIXED, "*"),
            (TRANSACTIONAL_ID, PREFIXED, "pay:"),
            (CLUSTER, LITERAL, CLUSTER_NAME),
        ] {
            let (_, permission) = permission_of(&creation(resource_type, pattern_type, name)).expect(name);
            let resource = Resources { resource_type, name: name.to_owned(), pattern_type };
            let shown = show(&permission, |_| None);
            assert_eq!(shown.stated, [Acl { resource, operation: 4, permission_type: DENY }]);
            assert_eq!(shown.implied, []);
        }
    }

    #[test]
    fn acl_that_no_permission_equals_is_refused() {
        let valid = creation(TOPIC, LITERAL, "orders");
        for acl in [
            Creation { host: "10.0.0.1".to_owned(), ..valid.clone() },
            Creation { principal: "Group:ops".to_owned(), ..valid.clone() },
            Creation { principal: "User:admin".to_owned(), ..valid.clone() },
            Creation { operation: 15, ..valid },
            creation(GROUP, LITERAL, "billing*"),
            creation(GROUP, PREFIXED, ""),
            creation(TOPIC, PREFIXED, "orders/"),
            creation(CLUSTER, LITERAL, "*"),
            creation(6, LITERAL, "token"),
        ] {
            assert!(permission_of(&acl).is_err(), "{acl:?}");
        }
    }

    #[test]
    fn pattern_of_logs_names_a_topic_only_if_it_matches_its_logs() {
        let form_of = |name: &str| match name {
            "orders" => Some(TopicForm::Partitions),
            "wal" => Some(TopicForm::PlainLog),
            _ => None,
        };
        let names = |line: &str| -> Vec<(String, i8)> {
            let shown = show(&line.parse().expect(line), form_of);
            shown.stated.into_iter().map(|acl| (acl.resource.name, acl.resource.pattern_type)).collect()
        };
        assert_eq!(names("read orders/*"), [("orders".to_owned(), LITERAL)]);
        assert_eq!(names("read orders"), []);
        assert_eq!(names("deny read orders"), [("orders".to_owned(), LITERAL)]);
        assert_eq!(names("read wal"), [("wal".to_owned(), LITERAL)]);
        assert_eq!(names("read wal/*"), [("wal/".to_owned(), PREFIXED)]);
        assert_eq!(names("deny read or*"), [("or".to_owned(), PREFIXED)]);
        assert_eq!(names("read *-eu"), [("*-eu".to_owned(), LITERAL)]);
    }
}

//! The ACLs that show the access rules, and Kafka's filters that select some of them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use quipu_kafka::ErrorCode;
use quipu_kafka::delete_acls::Filter;
use quipu_protocol::UserName;
use quipu_protocol::access::Permission;
use quipu_state::AccessRules;

use super::binding::{self, Acl, LITERAL, PREFIXED, Shown, TopicForm, WILDCARD};
use crate::kafka::call::Call;
use crate::kafka::failure::Failure;

/// In a filter, this code stands for every type of resource, of pattern and of permission, and for every operation.
const ANY: i8 = 1;
/// The type of pattern that selects all ACLs which apply to the resource of a name.
const MATCH: i8 = 2;

/// The codes that Kafka knows in each field of a filter.
const RESOURCE_TYPES: RangeInclusive<i8> = ANY..=7;
const PATTERN_TYPES: RangeInclusive<i8> = ANY..=PREFIXED;
const OPERATIONS: RangeInclusive<i8> = ANY..=15;
const PERMISSION_TYPES: RangeInclusive<i8> = ANY..=binding::ALLOW;

/// A permission of a user, with the ACLs that show it.
pub(super) struct Listed {
    pub(super) user: UserName,
    pub(super) permission: Permission,
    pub(super) shown: Shown,
}

impl Listed {
    pub(super) fn acls(&self) -> impl Iterator<Item = &Acl> {
        self.shown.stated.iter().chain(&self.shown.implied)
    }
}

/// The permissions of some users, by their principals.
pub(super) struct Listing(BTreeMap<String, Vec<Listed>>);

impl Listing {
    /// Lists the permissions of the users that one of `filters` can select.
    pub(super) async fn of(call: &Call, rules: &AccessRules, filters: &[Filter]) -> Self {
        let named: Option<Vec<&String>> = filters.iter().map(|filter| filter.principal_filter.as_ref()).collect();
        let users: BTreeSet<UserName> = match named {
            Some(principals) => {
                principals.into_iter().filter_map(|principal| binding::user_of(principal).ok()).collect()
            }
            None => rules.users_after("").map(|(name, _)| name.clone()).chain([UserName::everyone()]).collect(),
        };
        let mut by_principal = BTreeMap::new();
        for user in users {
            tokio::task::consume_budget().await;
            by_principal.insert(binding::principal_of(&user), list(call, rules, &user));
        }
        Self(by_principal)
    }

    /// Returns the ACLs that `filter` selects, each with the permission that it shows.
    pub(super) fn selected_by(&self, filter: &Filter) -> Result<Vec<(&Listed, &Acl)>, Failure> {
        check(filter)?;
        let candidates: Vec<&Vec<Listed>> = match &filter.principal_filter {
            Some(principal) => self.0.get(principal).into_iter().collect(),
            None => self.0.values().collect(),
        };
        let mut selected = Vec::new();
        for listed in candidates.into_iter().flatten() {
            selected.extend(listed.acls().filter(|acl| selects(filter, acl)).map(|acl| (listed, acl)));
        }
        Ok(selected)
    }
}

fn list(call: &Call, rules: &AccessRules, user: &UserName) -> Vec<Listed> {
    let form_of = |name: &str| {
        let topic = call.shared().node.topic(name)?;
        Some(if topic.is_plain_log { TopicForm::PlainLog } else { TopicForm::Partitions })
    };
    let Some(permissions) = rules.permissions_of(user) else { return Vec::new() };
    let listed = |permission: &Permission| Listed {
        user: user.clone(),
        permission: permission.clone(),
        shown: binding::show(permission, form_of),
    };
    permissions.iter().map(listed).collect()
}

fn check(filter: &Filter) -> Result<(), Failure> {
    for (field, code, known) in [
        ("resource type", filter.resource_type_filter, RESOURCE_TYPES),
        ("pattern type", filter.pattern_type_filter, PATTERN_TYPES),
        ("operation", filter.operation, OPERATIONS),
        ("permission type", filter.permission_type, PERMISSION_TYPES),
    ] {
        if !known.contains(&code) {
            let reason = format!("the filter has the {field} {code}: expected {} to {}", known.start(), known.end());
            return Err(Failure::new(ErrorCode::INVALID_REQUEST, reason));
        }
    }
    Ok(())
}

/// Returns true if `filter` selects `acl`, apart from its principal.
fn selects(filter: &Filter, acl: &Acl) -> bool {
    let resource = &acl.resource;
    let accepts = |wanted: i8, actual: i8| wanted == ANY || wanted == actual;
    let accepts_pattern = match (filter.pattern_type_filter, &filter.resource_name_filter) {
        (MATCH, None) => true,
        (MATCH, Some(name)) if resource.pattern_type == LITERAL => resource.name == *name || resource.name == WILDCARD,
        (MATCH, Some(name)) => name.starts_with(&resource.name),
        (wanted, name) => {
            accepts(wanted, resource.pattern_type) && name.as_ref().is_none_or(|name| *name == resource.name)
        }
    };
    accepts_pattern
        && accepts(filter.resource_type_filter, resource.resource_type)
        && accepts(filter.operation, acl.operation)
        && accepts(filter.permission_type, acl.permission_type)
        && filter.host_filter.as_deref().is_none_or(|host| host == WILDCARD)
}

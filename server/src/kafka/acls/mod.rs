//! The requests that list, create and delete Kafka's ACLs, which are a view of the users' permissions.
//!
//! A request becomes one grant or revocation for each of its users, with the checks and the audit record of the
//! `quipu.v1` API. An ACL that no permission equals is refused.

mod binding;
mod changes;
mod listing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::FutureExt as _;
use quipu_kafka::{ErrorCode, create_acls, delete_acls, describe_acls};
use quipu_protocol::UserName;
use quipu_protocol::access::{Action, Effect};
use quipu_state::AccessRules;

use self::binding::{Acl, Resources, WILDCARD};
use self::changes::{Changes, Direction, Held, failure_of};
use self::listing::{Listed, Listing};
use super::call::{Call, check_count};
use super::failure::{Close, Failure};

/// Number of selected ACLs after which a request to delete them refuses its further filters.
const MAX_SELECTED: usize = 500_000;

/// Answers DescribeAcls. A cluster without logins has no ACLs.
pub(super) async fn describe_acls(
    call: &Call,
    request: describe_acls::Request,
) -> Result<describe_acls::Response, Close> {
    if call.shared().security.is_none() {
        return Ok(describe_acls::Response::default());
    }
    let filter = delete_acls::Filter {
        resource_type_filter: request.resource_type_filter,
        resource_name_filter: request.resource_name_filter,
        pattern_type_filter: request.pattern_type_filter,
        principal_filter: request.principal_filter,
        host_filter: request.host_filter,
        operation: request.operation,
        permission_type: request.permission_type,
    };
    let described = describe(call, filter).await;
    let Failure { code: error_code, message: error_message } = Failure::of(&described);
    let resources = described.unwrap_or_default();
    Ok(describe_acls::Response { throttle_time_ms: 0, error_code, error_message, resources })
}

async fn describe(call: &Call, filter: delete_acls::Filter) -> Result<Vec<describe_acls::Resource>, Failure> {
    let rules = newest_rules(call, Action::Describe).await?;
    let listing = Listing::of(call, &rules, std::slice::from_ref(&filter)).await;
    // Several permissions of a user may be shown by the same ACL, which is listed once.
    let mut by_resource = BTreeMap::<&Resources, BTreeSet<_>>::new();
    for (listed, acl) in listing.selected_by(&filter)? {
        by_resource.entry(&acl.resource).or_default().insert((&listed.user, acl.operation, acl.permission_type));
    }

    let mut resources = Vec::new();
    for (resource, entries) in by_resource {
        let acls = entries.into_iter().map(|(user, operation, permission_type)| describe_acls::Entry {
            principal: binding::principal_of(user),
            host: WILDCARD.to_owned(),
            operation,
            permission_type,
        });
        resources.push(describe_acls::Resource {
            resource_type: resource.resource_type,
            resource_name: resource.name.clone(),
            pattern_type: resource.pattern_type,
            acls: acls.collect(),
        });
    }
    Ok(resources)
}

/// Answers CreateAcls.
pub(super) async fn create_acls(call: &Call, request: create_acls::Request) -> Result<create_acls::Response, Close> {
    let failures = match newest_rules(call, Action::Alter).await {
        Ok(rules) => create(call, &rules, &request.creations).await,
        Err(failure) => vec![failure; request.creations.len()],
    };
    let result =
        |failure: Failure| create_acls::CreationResult { error_code: failure.code, error_message: failure.message };
    Ok(create_acls::Response { throttle_time_ms: 0, results: failures.into_iter().map(result).collect() })
}

/// Creates the ACLs that can be expressed, and returns the outcome of each.
async fn create(call: &Call, rules: &AccessRules, creations: &[create_acls::Creation]) -> Vec<Failure> {
    let mut changes = Changes::new(Direction::Grant);
    let mut converted = Vec::new();
    for creation in creations {
        let held = binding::permission_of(creation);
        match &held {
            // MirrorMaker repeats all its ACLs every few minutes. Those that exist cost no entry and no audit record.
            Ok((user, permission)) if rules.permissions_of(user).is_some_and(|set| set.contains(permission)) => {}
            Ok(held) => changes.add(held.clone()),
            Err(_) if creation.permission_type == binding::DENY => {
                changes.not_narrowed.extend(binding::user_of(&creation.principal).ok());
            }
            Err(_) => {}
        }
        converted.push(held);
    }

    let failures = changes.apply(call).await;
    let outcomes = converted.into_iter().map(|held| match held {
        Ok(held) => failures.get(&held).cloned().unwrap_or_default(),
        Err(reason) => Failure::new(ErrorCode::INVALID_REQUEST, reason),
    });
    outcomes.collect()
}

/// Answers DeleteAcls.
pub(super) async fn delete_acls(call: &Call, request: delete_acls::Request) -> Result<delete_acls::Response, Close> {
    check_count(request.filters.len())?;
    let filter_results = match newest_rules(call, Action::Alter).await {
        Ok(rules) => delete(call, &rules, &request.filters).await,
        Err(failure) => vec![refused_filter(failure); request.filters.len()],
    };
    Ok(delete_acls::Response { throttle_time_ms: 0, filter_results })
}

/// Deletes the ACLs that `filters` select, and returns them for each filter.
///
/// 1. Each filter selects its ACLs.
/// 2. A permission is revoked if all ACLs that state it are selected. A part of it cannot be deleted.
/// 3. Each selected ACL gets the outcome of its permission.
async fn delete(call: &Call, rules: &AccessRules, filters: &[delete_acls::Filter]) -> Vec<delete_acls::FilterResult> {
    let listing = Listing::of(call, rules, filters).await;
    let mut selections = Vec::new();
    let mut count = 0;
    for filter in filters {
        tokio::task::yield_now().await;
        let selection = if count < MAX_SELECTED {
            listing.selected_by(filter)
        } else {
            let reason = format!("the earlier filters select {count} ACLs: the limit is {MAX_SELECTED}");
            Err(Failure::new(ErrorCode::POLICY_VIOLATION, reason))
        };
        count += selection.as_ref().map_or(0, Vec::len);
        selections.push(selection);
    }

    let (changes, mut failures) = revocations(&selections);
    failures.extend(changes.apply(call).await);

    let result = |selection: Selection<'_>| match selection {
        Ok(selected) => {
            delete_acls::FilterResult { matching_acls: outcomes(selected, &failures), ..Default::default() }
        }
        Err(failure) => refused_filter(failure),
    };
    selections.into_iter().map(result).collect()
}

/// The ACLs that one filter selects, or the reason why it is refused.
type Selection<'a> = Result<Vec<(&'a Listed, &'a Acl)>, Failure>;

/// Returns the revocations of the permissions that are selected as a whole, and a failure for each of the others.
fn revocations(selections: &[Selection<'_>]) -> (Changes, BTreeMap<Held, Failure>) {
    let selected = || selections.iter().flatten().flatten();
    let all: BTreeSet<(&UserName, &Acl)> = selected().map(|(listed, acl)| (&listed.user, *acl)).collect();
    let mut changes = Changes::new(Direction::Revoke);
    let mut failures = BTreeMap::new();
    for (Listed { user, permission, shown }, _) in selected() {
        let held = (user.clone(), permission.clone());
        if !shown.stated.is_empty() && shown.stated.iter().all(|acl| all.contains(&(user, acl))) {
            changes.add(held);
            continue;
        }
        let reason = format!("this is a part of the permission {permission}: remove that with `quipu access revoke`");
        failures.insert(held, Failure::new(ErrorCode::INVALID_REQUEST, reason));
        if permission.effect == Effect::Allow {
            changes.not_narrowed.insert(user.clone());
        }
    }
    (changes, failures)
}

/// Lists each `selected` ACL once. It has failed if one of the permissions that it shows remains.
fn outcomes(selected: Vec<(&Listed, &Acl)>, failures: &BTreeMap<Held, Failure>) -> Vec<delete_acls::MatchingAcl> {
    let mut by_acl = BTreeMap::<_, Failure>::new();
    for (listed, acl) in selected {
        let outcome = by_acl.entry((&listed.user, acl)).or_default();
        if let Some(failure) = failures.get(&(listed.user.clone(), listed.permission.clone())) {
            *outcome = failure.clone();
        }
    }
    let matching = by_acl.into_iter().map(|((user, acl), outcome)| delete_acls::MatchingAcl {
        error_code: outcome.code,
        error_message: outcome.message,
        resource_type: acl.resource.resource_type,
        resource_name: acl.resource.name.clone(),
        pattern_type: acl.resource.pattern_type,
        principal: binding::principal_of(user),
        host: WILDCARD.to_owned(),
        operation: acl.operation,
        permission_type: acl.permission_type,
    });
    matching.collect()
}

fn refused_filter(failure: Failure) -> delete_acls::FilterResult {
    delete_acls::FilterResult { error_code: failure.code, error_message: failure.message, matching_acls: Vec::new() }
}

/// Returns the access rules, if the sender may perform `action` on the cluster.
async fn newest_rules(call: &Call, action: Action) -> Result<Arc<AccessRules>, Failure> {
    if call.shared().security.is_none() {
        let reason = "this cluster has no logins, so it could not enforce an ACL: see `quipu certs`";
        return Err(Failure::new(ErrorCode::SECURITY_DISABLED, reason));
    }
    call.services.access_rules(call.sender.clone(), action).boxed().await.map_err(failure_of)
}

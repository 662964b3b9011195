//! The steps for users, permissions, quotas and the audit log. All of them need TLS and an administrator.

use std::collections::BTreeSet;

use quipu_sdk::{Effect, LogConfig, Permission, Quota, Quotas, UserName};

use super::{Difference, Operation, Step};
use crate::apply::cluster::{Cluster, View};
use crate::apply::definitions::{AuditSettings, Definitions, Kind, quota_text};
use crate::apply::error::FileError;

/// Returns the steps for the audit log, for the default quotas, and then for users.
pub(super) fn changes(cluster: &Cluster, wanted: &Definitions) -> Result<Vec<Step>, FileError> {
    let mentions_access =
        wanted.listed.contains(&Kind::Users) || wanted.default_quotas.is_some() || wanted.audit.is_some();
    if cluster.view == View::Limited && mentions_access {
        return Err(FileError::NeedsAdministrator);
    }
    let present = &cluster.definitions;
    let mut steps = Vec::new();
    if let Some(audit) = wanted.audit {
        steps.extend(audit_change(present.audit.unwrap_or_default(), audit)?);
    }
    if let Some(quotas) = wanted.default_quotas {
        let changed = changed_quotas(present.default_quotas.unwrap_or_default(), quotas);
        if !changed.is_empty() {
            steps.push(Operation::SetDefaultQuotas(quotas).step(&format!("~ default quotas: {changed}")));
        }
    }
    steps.extend(user_changes(present, wanted));
    if cluster.view == View::WithoutTls && !steps.is_empty() {
        return Err(FileError::NeedsTls);
    }
    if let Some(caller) = &cluster.caller {
        check_no_denial_of(caller, wanted)?;
    }
    Ok(steps)
}

/// Returns true if `caller`, an administrator, may be none after `operation`.
pub(super) fn ends_administration(operation: &Operation, caller: &UserName) -> bool {
    match operation {
        Operation::Revoke(user, permission) => permission.is_everything() && (user == caller || user.is_everyone()),
        _ => false,
    }
}

/// Fails if `caller` is to get a denial. It cannot have one while it is an administrator, and cannot add one afterwards.
fn check_no_denial_of(caller: &UserName, wanted: &Definitions) -> Result<(), FileError> {
    let Some((_, permissions)) = wanted.users.get(caller) else { return Ok(()) };
    if permissions.iter().any(|permission| permission.effect == Effect::Deny) {
        return Err(FileError::DenialOfOneself(caller.clone()));
    }
    Ok(())
}

fn audit_change(before: AuditSettings, after: AuditSettings) -> Result<Option<Step>, FileError> {
    let before = LogConfig::default().retention_ms(before.retention_ms);
    let after = LogConfig::default().retention_ms(after.retention_ms);
    let difference = Difference::of("audit log".to_owned(), &before, &after)?;
    Ok(difference.step(Operation::AlterAuditLog(difference.change)))
}

/// Lists the quotas that differ, each with its value in `after`.
fn changed_quotas(before: Quotas, after: Quotas) -> String {
    let changed = Quota::ALL.iter().filter(|quota| before.get(**quota) != after.get(**quota));
    changed
        .map(|quota| format!("{} {}, ", quota.name(), after.get(*quota).map_or("default".to_owned(), quota_text)))
        .collect()
}

/// Returns the steps for users.
///
/// Grants come before their revocations, so that no client is locked out in between. New denials come before both, and
/// old ones end after both, so that no client gets rights in between that neither the cluster nor the file gives it.
/// An administrator can have no denial. So a user that changes between the two loses the one before it gets the other.
fn user_changes(present: &Definitions, wanted: &Definitions) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut demotions = Vec::new();
    let mut denials = Vec::new();
    let mut grants = Vec::new();
    let mut revocations = Vec::new();
    let mut ended_denials = Vec::new();
    let mut promotions = Vec::new();
    for (name, (quotas, permissions)) in &wanted.users {
        let (present_quotas, granted) = present.users.get(name).cloned().unwrap_or_default();
        let changed = changed_quotas(present_quotas, *quotas);
        if !present.users.contains_key(name) && !name.is_everyone() {
            steps.push(Operation::CreateUser(name.clone(), *quotas).step(&format!("+ user {name}: {changed}")));
        } else if !changed.is_empty() {
            steps.push(Operation::SetQuotas(name.clone(), *quotas).step(&format!("~ user {name}: {changed}")));
        }
        let held: BTreeSet<&Permission> = granted.iter().collect();
        let listed: BTreeSet<&Permission> = permissions.iter().collect();
        let has_denial = held.union(&listed).any(|permission| permission.effect == Effect::Deny);
        for permission in listed.difference(&held).copied() {
            let phase = match permission.effect {
                Effect::Deny => &mut denials,
                Effect::Allow if has_denial && permission.is_everything() => &mut promotions,
                Effect::Allow => &mut grants,
            };
            let text = format!("+ permission of {name}: {}", permission.to_line());
            phase.push(Operation::Grant(name.clone(), permission.clone()).step(&text));
        }
        for permission in held.difference(&listed).copied() {
            let phase = match permission.effect {
                Effect::Deny => &mut ended_denials,
                Effect::Allow if has_denial && permission.is_everything() => &mut demotions,
                Effect::Allow => &mut revocations,
            };
            phase.push(revocation(name, permission));
        }
    }
    steps.extend([demotions, denials, grants, revocations, ended_denials, promotions].into_iter().flatten());
    steps
}

pub(super) fn revocation(user: &UserName, permission: &Permission) -> Step {
    Operation::Revoke(user.clone(), permission.clone())
        .step(&format!("- permission of {user}: {}", permission.to_line()))
}

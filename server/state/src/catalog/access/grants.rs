//! Checks and applies grants, denials and revocations.

use std::collections::BTreeSet;
use std::sync::Arc;

use quipu_formats::stored::change_access::Permissions;
use quipu_protocol::access::{Action, Effect, Permission, Resource};
use quipu_protocol::{ApiError, UserName, v1};

use super::permissions::PermissionSet;
use super::{AccessRules, Actor};

/// Maximum number of permissions of one user, apart from those of delegates.
pub(super) const MAX_PERMISSIONS: usize = 10_000;
/// Maximum number of permissions of all users together, apart from those of delegates. They fit into a backup.
const MAX_PERMISSIONS_IN_CLUSTER: usize = 200_000;
/// Maximum number of permissions that one *delegate* may grant to one user. A delegate administers only some logs.
pub(super) const MAX_DELEGATED_BY_ONE: usize = 64;
/// Maximum number of permissions that all delegates together may grant to one user.
const MAX_DELEGATED: usize = 768;

impl AccessRules {
    /// Returns `present` with the `granted` permissions, which `actor` has requested.
    ///
    /// Grants of delegates have their own limits, so that they cannot use up those of the cluster's administrators.
    pub(super) fn extended(
        &self,
        present: &PermissionSet,
        granted: &Permissions,
        actor: Option<&Actor>,
    ) -> Result<PermissionSet, ApiError> {
        let delegate = actor.map(|actor| &actor.user).filter(|name| !self.may_alter_cluster(name));
        let mut extended = present.clone();
        for permission in parse_permissions(granted)? {
            extended.insert(permission, delegate);
        }

        let summary = extended.summary();
        if summary.is_administrator && summary.denials > 0 {
            let reason = "no denial binds a user with administer on \"*\": revoke one of the two first";
            return Err(ApiError::invalid_argument("permissions", reason));
        }
        let by_this_delegate = extended.delegated().values().filter(|grantor| Some(*grantor) == delegate).count();
        let sets = self.users.values().map(|user| &user.permissions).chain([&*self.everyone]);
        let in_cluster = sets.map(undelegated).sum::<usize>() + undelegated(&extended) - undelegated(present);
        let mut limits = vec![
            ("max_permissions_by_one_user", MAX_DELEGATED_BY_ONE, by_this_delegate),
            ("max_permissions_by_all_users", MAX_DELEGATED, extended.delegated().len()),
        ];
        if delegate.is_none() {
            limits.push(("max_permissions", MAX_PERMISSIONS, undelegated(&extended)));
            limits.push(("max_permissions_in_cluster", MAX_PERMISSIONS_IN_CLUSTER, in_cluster));
        }
        match limits.into_iter().find(|(_, limit, actual)| actual > limit) {
            Some((bound, limit, actual)) => Err(ApiError::too_large(bound, limit as u64, actual as u64)),
            None => Ok(extended),
        }
    }

    /// Checks that `actor` may change the credentials of `user`, and so act as that user. It may if it could grant all
    /// permissions of the user anyway. A cluster without logins has no actor.
    pub(super) fn check_may_act_as(&self, actor: Option<&Actor>, user: &str) -> Result<(), ApiError> {
        let (Some(actor), Some((name, user))) = (actor, self.users.get_key_value(user)) else { return Ok(()) };
        let mut grants = user.permissions.iter().filter(|permission| permission.effect == Effect::Allow);
        if self.rights(&actor.user).is_some_and(|rights| grants.all(|grant| rights.may_change(name, grant))) {
            return Ok(());
        }
        let denied = v1::PermissionDenied {
            user: actor.user.to_string(),
            action: Action::Administer.to_string(),
            pattern: "*".to_owned(),
        };
        let reason =
            format!("{name} has permissions that are no ACLs, so only an administrator may change its password");
        Err(ApiError::permission_denied(denied, reason))
    }

    fn may_alter_cluster(&self, name: &UserName) -> bool {
        self.rights(name).is_some_and(|rights| rights.allows(Action::Alter, Resource::Cluster))
    }

    /// Adds permissions that hold for all users. Returns false if they had them.
    pub(super) fn grant_to_everyone(&mut self, granted: &Permissions) -> Result<bool, ApiError> {
        let extended = self.extended(&self.everyone, granted, None)?;
        if extended
            .iter()
            .any(|permission| permission.effect == Effect::Allow && permission.action == Action::Administer)
        {
            return Err(ApiError::invalid_argument("permissions", "administer can be granted to single users only"));
        }
        let has_changed = extended.len() != self.everyone.len();
        self.everyone = Arc::new(extended);
        Ok(has_changed)
    }

    /// Removes permissions that hold for all users. Returns false if there was none of them.
    pub(super) fn revoke_from_everyone(&mut self, revoked: &Permissions) -> Result<bool, ApiError> {
        let before = self.everyone.len();
        Arc::make_mut(&mut self.everyone).remove(&parse_permissions(revoked)?);
        Ok(self.everyone.len() != before)
    }
}

fn undelegated(set: &PermissionSet) -> usize {
    set.len().saturating_sub(set.delegated().len())
}

pub(super) fn parse_permissions(permissions: &Permissions) -> Result<BTreeSet<Permission>, ApiError> {
    let parsed = permissions.permissions.iter().map(v1::Permission::parse).collect::<Result<_, _>>();
    parsed.map_err(|error| ApiError::invalid_argument("permissions", error))
}

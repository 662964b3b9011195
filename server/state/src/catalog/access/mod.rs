//! The catalog's state about access: users with their credentials, permissions and quotas, revoked
//! keys, and join tokens.
//!
//! This module only stores the rules. The server enforces them.

mod apply;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use quipu_formats::stored::access_rules as stored;
use quipu_protocol::access::{
    Action, KeyId, Limit, ParseError, Permission, Quota, Quotas, ScramCredentials, join_token_id,
};
use quipu_protocol::{ApiError, LogName, LogPattern, NameError, NodeId, Timestamp, UserName, v1};

pub use apply::MAX_PERMISSIONS;

/// The rules of access to a cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AccessRules {
    /// The users are shared, because each change copies the rules while requests use the former ones.
    users: BTreeMap<UserName, Arc<User>>,
    revoked_keys: BTreeMap<KeyId, Timestamp>,
    /// The join tokens, by the hashes of their secrets.
    tokens: BTreeMap<Bytes, JoinToken>,
    /// The last changes, oldest first.
    applied: VecDeque<stored::Applied>,
}

/// A user. The built-in administrator is not stored.
#[derive(Clone, Debug, PartialEq)]
pub struct User {
    /// Time of its creation.
    pub created_at: Timestamp,
    /// Its secret, and the time at which it was set.
    pub secret: Option<(ScramCredentials, Timestamp)>,
    /// Its secret before the last rotation, and the time at which that ends.
    pub old_secret: Option<(ScramCredentials, Timestamp)>,
    /// Its permissions.
    pub permissions: BTreeSet<Permission>,
    /// Its quotas.
    pub quotas: Quotas,
    /// Those of its permissions that a user without `administer` on `*` has granted, with that user.
    delegated: BTreeMap<Permission, UserName>,
}

/// The user that makes a change.
#[derive(Clone, Debug, PartialEq)]
pub struct Actor {
    /// Its name.
    pub user: UserName,
    /// Key of its certificate; `None` if it has logged in with a secret.
    pub key: Option<KeyId>,
}

/// A token for which a node gets one certificate.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinToken {
    /// The node.
    pub node: NodeId,
    /// Host names and IP addresses for the certificate.
    pub hosts: Vec<String>,
    /// Its creator. Invariant: that may still create tokens, with the same credentials.
    pub creator: Actor,
    /// Time at which it ends.
    pub ends_at: Timestamp,
    /// The key that it has yielded a certificate for.
    pub redeemed_for: Option<KeyId>,
}

/// Stored rules that no catalog can have written.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum InvalidRules {
    #[error(transparent)]
    UserName(#[from] NameError),
    #[error("user {name}: {defect}")]
    User { name: UserName, defect: UserDefect },
    #[error(transparent)]
    KeyId(#[from] ParseError),
    #[error("the creator of a join token is invalid")]
    TokenCreator,
}

/// The part of a stored user that is invalid.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum UserDefect {
    #[error("{}", .0.message)]
    SecretOrQuota(ApiError),
    #[error("a grant is invalid")]
    Grant,
    #[error(transparent)]
    Permission(#[from] ParseError),
}

impl Actor {
    /// `key_id` is empty for a login with a secret. `None` if either is invalid.
    pub(in crate::catalog) fn parse(user: &str, key_id: &[u8]) -> Option<Self> {
        let key = (!key_id.is_empty()).then(|| KeyId::try_from(key_id)).transpose().ok()?;
        Some(Self { user: user.parse().ok()?, key })
    }
}

impl User {
    /// Returns true if it has `administer` on `*`.
    pub fn is_administrator(&self) -> bool {
        self.permissions.iter().any(|permission| permission.allows_all(Action::Administer, &LogPattern::all()))
    }

    /// The administrators of some logs who have allowed it to write to `log`.
    pub fn sponsors_of(&self, log: &LogName) -> BTreeSet<UserName> {
        self.delegated.iter().filter(|(permission, _)| writes(permission, log)).map(|(_, by)| by.clone()).collect()
    }

    /// Returns true if an administrator of the cluster, or one of `sponsors`, has allowed it to write to `log`.
    pub fn may_write_by(&self, sponsors: &BTreeSet<UserName>, log: &LogName) -> bool {
        let counts = |permission| self.delegated.get(permission).is_none_or(|by| sponsors.contains(by));
        self.permissions.iter().any(|permission| writes(permission, log) && counts(permission))
    }

    /// Its limit of `quota`.
    pub fn limit(&self, quota: Quota) -> Limit {
        // Most calls ask for a rate, and need no search of the permissions.
        let limit = self.quotas.limit(quota, false);
        if limit == Limit::Unlimited { limit } else { self.quotas.limit(quota, self.is_administrator()) }
    }

    /// Returns the credentials that are valid at `now`, each with its end if it has one.
    pub fn secrets(&self, now: Timestamp) -> impl Iterator<Item = (&ScramCredentials, Option<Timestamp>)> {
        let old = self.old_secret.iter().filter(move |(_, ends_at)| now < *ends_at);
        self.secret
            .iter()
            .map(|(secret, _)| (secret, None))
            .chain(old.map(|(secret, ends_at)| (secret, Some(*ends_at))))
    }
}

fn writes(permission: &Permission, log: &LogName) -> bool {
    permission.allows(Action::Append, log) || permission.allows(Action::Checkpoint, log)
}

impl AccessRules {
    /// Adds the users and the revoked keys of a backup. A present user stays as it is.
    pub(super) fn add_missing(&mut self, backup: Self) {
        for (name, user) in backup.users.into_iter().filter(|(name, _)| !name.is_admin()) {
            self.users.entry(name).or_insert(user);
        }
        self.revoked_keys.extend(backup.revoked_keys);
    }

    /// Removes all join tokens. An older copy of the rules cannot know which were redeemed since.
    pub(super) fn remove_tokens(&mut self) {
        self.tokens.clear();
    }

    /// The user of that name.
    pub fn user(&self, name: &UserName) -> Option<&User> {
        self.users.get(name).map(Arc::as_ref)
    }

    /// Returns true if `name` is the built-in administrator, or has `administer` on `*`.
    pub fn is_administrator(&self, name: &UserName) -> bool {
        name.is_admin() || self.user(name).is_some_and(User::is_administrator)
    }

    /// Returns true if the user `name` exists, and may perform `action` on `log`.
    pub fn allows(&self, name: &UserName, action: Action, log: &LogName) -> bool {
        match self.user(name) {
            Some(user) => user.permissions.iter().any(|permission| permission.allows(action, log)),
            None => name.is_admin() && Permission::everything().allows(action, log),
        }
    }

    /// The limit of `quota` for the user `name`.
    pub fn limit(&self, name: &UserName, quota: Quota) -> Limit {
        self.user(name).map_or(Limit::Unlimited, |user| user.limit(quota))
    }

    /// The users whose names sort after `after`, in order.
    pub fn users_after<'a>(&'a self, after: &str) -> impl Iterator<Item = (&'a UserName, &'a User)> + use<'a> {
        self.users.range::<str, _>((Bound::Excluded(after), Bound::Unbounded)).map(|(name, user)| (name, &**user))
    }

    /// The revoked keys, each with the time of its revocation.
    pub fn revoked_keys(&self) -> &BTreeMap<KeyId, Timestamp> {
        &self.revoked_keys
    }

    /// The token with this hash, if it can be redeemed for `key` at `now`.
    pub fn token(&self, hash: &[u8], key: KeyId, now: Timestamp) -> Option<&JoinToken> {
        self.tokens
            .get(hash)
            .filter(|token| now < token.ends_at && token.redeemed_for.is_none_or(|redeemed_key| redeemed_key == key))
    }

    /// The tokens that have not ended at `now`, each with its id.
    pub fn tokens(&self, now: Timestamp) -> impl Iterator<Item = (String, &JoinToken)> {
        self.tokens
            .iter()
            .filter(move |(_, token)| now < token.ends_at)
            .map(|(hash, token)| (join_token_id(hash), token))
    }

    /// Encodes the rules for a snapshot; `None` if they were never changed.
    pub(super) fn to_stored(&self) -> Option<quipu_formats::stored::AccessRules> {
        let key = |(key, at): (&KeyId, &Timestamp)| stored::RevokedKey { key_id: key.to_bytes(), revoked_at: at.get() };
        let token = |(hash, token): (&Bytes, &JoinToken)| stored::JoinToken {
            hash: hash.clone(),
            node: token.node.get(),
            hosts: token.hosts.clone(),
            ends_at: token.ends_at.get(),
            key_id: token.redeemed_for.map(KeyId::to_bytes).unwrap_or_default(),
            creator: token.creator.user.to_string(),
            creator_key_id: token.creator.key.map(KeyId::to_bytes).unwrap_or_default(),
        };
        (*self != Self::default()).then(|| quipu_formats::stored::AccessRules {
            users: self.users.iter().map(|(name, user)| user.to_stored(name)).collect(),
            revoked_keys: self.revoked_keys.iter().map(key).collect(),
            tokens: self.tokens.iter().map(token).collect(),
            applied: self.applied.iter().cloned().collect(),
        })
    }

    pub(super) fn from_stored(stored: quipu_formats::stored::AccessRules) -> Result<Self, InvalidRules> {
        let key = |id: &[u8]| KeyId::try_from(id);
        let mut rules = Self { applied: stored.applied.into(), ..Self::default() };
        for user in stored.users {
            let name = user.name.parse::<UserName>()?;
            let user = User::from_stored(user).map_err(|defect| InvalidRules::User { name: name.clone(), defect })?;
            rules.users.insert(name, Arc::new(user));
        }
        for stored::RevokedKey { key_id, revoked_at } in stored.revoked_keys {
            rules.revoked_keys.insert(key(&key_id)?, Timestamp::new(revoked_at));
        }
        for stored::JoinToken { hash, node, hosts, ends_at, key_id, creator, creator_key_id } in stored.tokens {
            let creator = Actor::parse(&creator, &creator_key_id).ok_or(InvalidRules::TokenCreator)?;
            let redeemed_for = (!key_id.is_empty()).then(|| key(&key_id)).transpose()?;
            let node = NodeId::new(node);
            let ends_at = Timestamp::new(ends_at);
            rules.tokens.insert(hash, JoinToken { node, hosts, creator, ends_at, redeemed_for });
        }
        Ok(rules)
    }
}

impl User {
    fn to_stored(&self, name: &UserName) -> stored::User {
        let (secret, set_at) = self.secret.clone().unzip();
        let (old_secret, ends_at) = self.old_secret.clone().unzip();
        stored::User {
            name: name.to_string(),
            created_at: self.created_at.get(),
            secret,
            secret_set_at: set_at.unwrap_or_default().get(),
            old_secret,
            old_secret_ends_at: ends_at.unwrap_or_default().get(),
            permissions: self.permissions.iter().map(v1::Permission::of).collect(),
            quotas: Some(self.quotas),
            delegated: self
                .delegated
                .iter()
                .map(|(permission, by)| stored::Delegated {
                    permission: Some(v1::Permission::of(permission)),
                    by: by.to_string(),
                })
                .collect(),
        }
    }

    fn from_stored(user: stored::User) -> Result<Self, UserDefect> {
        let quotas = user.quotas.unwrap_or_default();
        let secrets = user.secret.iter().chain(&user.old_secret).try_for_each(ScramCredentials::check);
        secrets.and(quotas.check()).map_err(UserDefect::SecretOrQuota)?;
        let permissions = user.permissions.iter().map(v1::Permission::parse).collect::<Result<_, _>>();
        let delegated =
            |grant: &stored::Delegated| Some((grant.permission.as_ref()?.parse().ok()?, grant.by.parse().ok()?));
        Ok(Self {
            delegated: user.delegated.iter().map(delegated).collect::<Option<_>>().ok_or(UserDefect::Grant)?,
            created_at: Timestamp::new(user.created_at),
            secret: user.secret.map(|secret| (secret, Timestamp::new(user.secret_set_at))),
            old_secret: user.old_secret.map(|secret| (secret, Timestamp::new(user.old_secret_ends_at))),
            permissions: permissions?,
            quotas,
        })
    }
}

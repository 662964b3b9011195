//! The catalog's state about access: users with their credentials, permissions and quotas, revoked
//! keys, and join tokens.
//!
//! This module stores the rules, and [`Rights`] says what they allow. The server enforces that.

mod apply;
mod grants;
mod permissions;
mod quotas;
mod rights;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use quipu_formats::stored::access_rules as stored;
use quipu_protocol::access::{Effect, KeyId, ParseError, Quotas, ScramCredentials, join_token_id};
use quipu_protocol::{ApiError, NameError, NodeId, Timestamp, UserName, v1};

pub use permissions::PermissionSet;
pub use rights::Rights;

/// The rules of access to a cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AccessRules {
    /// The users by name. Each change copies the rules while requests still read the old ones, so the users are behind
    /// an `Arc` to keep that copy cheap.
    users: BTreeMap<UserName, Arc<User>>,
    /// The quotas of each user that has not set its own.
    default_quotas: Quotas,
    /// The permissions that hold for all users.
    everyone: Arc<PermissionSet>,
    /// Keys of revoked certificates, each with the time of its revocation.
    revoked_keys: BTreeMap<KeyId, Timestamp>,
    /// The join tokens, by the hashes of their secrets.
    tokens: BTreeMap<Bytes, JoinToken>,
    /// Request ids and answers of the last changes, oldest first. They make a retry harmless.
    applied: VecDeque<stored::Applied>,
}

/// A user. The built-in administrator is not stored.
#[derive(Clone, Debug, PartialEq)]
pub struct User {
    /// Time at which the user was created.
    pub created_at: Timestamp,
    /// The current secret, and the time at which it was set; `None` if the user has no secret.
    pub secret: Option<(ScramCredentials, Timestamp)>,
    /// The secret from before the last rotation, and the time at which it stops being valid.
    pub old_secret: Option<(ScramCredentials, Timestamp)>,
    /// All permissions of the user, from all grantors.
    pub permissions: PermissionSet,
    /// The quotas that were set for the user. The others have their defaults.
    pub quotas: Quotas,
    /// True if the user exists only because an ACL has named it. It can then still be created.
    is_implied: bool,
}

/// The user that makes a change.
#[derive(Clone, Debug, PartialEq)]
pub struct Actor {
    /// Name of the user.
    pub user: UserName,
    /// Key of the certificate that the user has logged in with; `None` for a login with a secret.
    pub key: Option<KeyId>,
}

/// A token for which a node gets one certificate.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinToken {
    /// The node that the certificate is for.
    pub node: NodeId,
    /// Host names and IP addresses for the certificate.
    pub hosts: Vec<String>,
    /// The user that has created the token. The token is removed when that user loses the right to create tokens, or
    /// the credentials that it has used.
    pub creator: Actor,
    /// Time at which the token expires.
    pub ends_at: Timestamp,
    /// The key for which the token was redeemed; `None` while it is unused. Only this key can redeem it again.
    pub redeemed_for: Option<KeyId>,
}

/// A defect in stored access rules.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum InvalidRules {
    #[error(transparent)]
    UserName(#[from] NameError),
    #[error("user {name}: {defect}")]
    User { name: UserName, defect: UserDefect },
    #[error(transparent)]
    KeyId(#[from] ParseError),
    #[error("default quotas: {}", .0.message)]
    DefaultQuota(ApiError),
    #[error("the permissions of all users: {0}")]
    Everyone(ParseError),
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
    /// Parses an actor. `key_id` is empty for a login with a secret. Returns `None` if the name or the key id is
    /// invalid.
    pub(in crate::catalog) fn parse(user: &str, key_id: &[u8]) -> Option<Self> {
        let key = if key_id.is_empty() { None } else { Some(KeyId::try_from(key_id).ok()?) };
        Some(Self { user: user.parse().ok()?, key })
    }
}

impl User {
    /// Returns true if the user has `administer` on `*`.
    pub fn is_administrator(&self) -> bool {
        self.permissions.summary().is_administrator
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

impl AccessRules {
    /// Adds the users, the default quotas and the revoked keys of a backup. A user that exists already is not changed.
    pub(super) fn add_missing(&mut self, backup: Self) {
        let had_no_rules = self.everyone.is_empty() && self.users.values().all(|user| user.is_administrator());
        for (name, user) in backup.users.into_iter().filter(|(name, _)| !name.is_admin()) {
            self.users.entry(name).or_insert(user);
        }
        self.revoked_keys.extend(backup.revoked_keys);
        self.default_quotas = self.default_quotas.or(backup.default_quotas);
        // The grants of a backup must not widen the rights of users that are not in it, but its denials bind its users.
        let everyone = Arc::make_mut(&mut self.everyone);
        for permission in backup.everyone.iter() {
            if had_no_rules || permission.effect == Effect::Deny {
                everyone.insert(permission.clone(), None);
            }
        }
    }

    /// Removes all join tokens. A recovery does this, because its old copy of the rules does not show which tokens were
    /// redeemed later.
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

    /// Returns the rights of the user `name`; `None` if there is no such user.
    pub fn rights(&self, name: &UserName) -> Option<Rights<'_>> {
        match self.user(name) {
            // Otherwise a denial for an unknown user would open the grants of all users to it.
            Some(user) if user.is_implied && user.permissions.summary().grants == 0 => {
                Some(Rights::alone(&user.permissions))
            }
            Some(user) => Some(Rights::new(&user.permissions, &self.everyone)),
            None => name.is_admin().then(Rights::of_administrator),
        }
    }

    /// Returns the permissions that are stored for a user, or for [all users](UserName::everyone).
    pub fn permissions_of(&self, grantee: &UserName) -> Option<&PermissionSet> {
        if grantee.is_everyone() { Some(&*self.everyone) } else { self.user(grantee).map(|user| &user.permissions) }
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
            default_quotas: Some(self.default_quotas),
            applied: self.applied.iter().cloned().collect(),
            everyone: self.everyone.iter().map(v1::Permission::of).collect(),
        })
    }

    pub(super) fn from_stored(stored: quipu_formats::stored::AccessRules) -> Result<Self, InvalidRules> {
        let key = |id: &[u8]| KeyId::try_from(id);
        let mut rules = Self { applied: stored.applied.into(), ..Self::default() };
        rules.default_quotas = stored.default_quotas.unwrap_or_default();
        rules.default_quotas.check().map_err(InvalidRules::DefaultQuota)?;
        let everyone = stored.everyone.iter().map(v1::Permission::parse).collect::<Result<_, _>>();
        rules.everyone = Arc::new(PermissionSet::new(everyone.map_err(InvalidRules::Everyone)?, BTreeMap::new()));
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
            let redeemed_for = if key_id.is_empty() { None } else { Some(key(&key_id)?) };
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
            is_implied: self.is_implied,
            delegated: self
                .permissions
                .delegated()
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
        for secret in user.secret.iter().chain(&user.old_secret) {
            secret.check().map_err(UserDefect::SecretOrQuota)?;
        }
        quotas.check().map_err(UserDefect::SecretOrQuota)?;
        let permissions = user.permissions.iter().map(v1::Permission::parse).collect::<Result<_, _>>();
        let delegated =
            |grant: &stored::Delegated| Some((grant.permission.as_ref()?.parse().ok()?, grant.by.parse().ok()?));
        let delegated = user.delegated.iter().map(delegated).collect::<Option<_>>().ok_or(UserDefect::Grant)?;
        Ok(Self {
            is_implied: user.is_implied,
            created_at: Timestamp::new(user.created_at),
            secret: user.secret.map(|secret| (secret, Timestamp::new(user.secret_set_at))),
            old_secret: user.old_secret.map(|secret| (secret, Timestamp::new(user.old_secret_ends_at))),
            permissions: PermissionSet::new(permissions?, delegated),
            quotas,
        })
    }
}

//! The catalog's state about access: users with their credentials, permissions and quotas, revoked
//! keys, and join tokens.
//!
//! Only stores the rules. The server enforces them.

mod apply;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use quipu_protocol::access::{KeyId, Permission, Quotas, ScramCredentials};
use quipu_protocol::stored::access_rules as stored;
use quipu_protocol::{NodeId, Timestamp, UserName};

/// The rules of access to a cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AccessRules {
    /// Shared, because each change copies the rules while requests use the former ones.
    users: BTreeMap<UserName, Arc<User>>,
    revoked_keys: BTreeMap<KeyId, Timestamp>,
    /// Keyed by the hash of their secrets.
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
}

/// A token for which a node gets one certificate.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinToken {
    /// The node.
    pub node: NodeId,
    /// Host names and IP addresses for the certificate.
    pub hosts: Vec<String>,
    ends_at: Timestamp,
    redeemed_for: Option<KeyId>,
}

impl User {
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
    /// Removes all join tokens. An older copy of the rules cannot know which were redeemed since.
    pub(super) fn remove_tokens(&mut self) {
        self.tokens.clear();
    }

    /// The user of that name.
    pub fn user(&self, name: &UserName) -> Option<&User> {
        self.users.get(name).map(Arc::as_ref)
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
        self.tokens.get(hash).filter(|token| now < token.ends_at && token.redeemed_for.is_none_or(|it| it == key))
    }

    /// Encodes the rules for a snapshot; `None` if they were never changed.
    pub(super) fn to_stored(&self) -> Option<quipu_protocol::stored::AccessRules> {
        let key = |(key, at): (&KeyId, &Timestamp)| stored::RevokedKey { key_id: key.to_bytes(), revoked_at: at.get() };
        let token = |(hash, token): (&Bytes, &JoinToken)| stored::JoinToken {
            hash: hash.clone(),
            node: token.node.get(),
            hosts: token.hosts.clone(),
            ends_at: token.ends_at.get(),
            key_id: token.redeemed_for.map(KeyId::to_bytes).unwrap_or_default(),
        };
        (*self != Self::default()).then(|| quipu_protocol::stored::AccessRules {
            users: self.users.iter().map(|(name, user)| user.to_stored(name)).collect(),
            revoked_keys: self.revoked_keys.iter().map(key).collect(),
            tokens: self.tokens.iter().map(token).collect(),
            applied: self.applied.iter().cloned().collect(),
        })
    }

    pub(super) fn from_stored(stored: quipu_protocol::stored::AccessRules) -> Result<Self, String> {
        let key = |id: &[u8]| KeyId::try_from(id).map_err(|error| error.to_string());
        let mut rules = Self { applied: stored.applied.into(), ..Self::default() };
        for user in stored.users {
            let name = user.name.parse::<UserName>().map_err(|error| error.to_string())?;
            let user = User::from_stored(user).map_err(|error| format!("user {name}: {error}"))?;
            rules.users.insert(name, Arc::new(user));
        }
        for stored::RevokedKey { key_id, revoked_at } in stored.revoked_keys {
            rules.revoked_keys.insert(key(&key_id)?, Timestamp::new(revoked_at));
        }
        for stored::JoinToken { hash, node, hosts, ends_at, key_id } in stored.tokens {
            let redeemed_for = (!key_id.is_empty()).then(|| key(&key_id)).transpose()?;
            let (node, ends_at) = (NodeId::new(node), Timestamp::new(ends_at));
            rules.tokens.insert(hash, JoinToken { node, hosts, ends_at, redeemed_for });
        }
        Ok(rules)
    }
}

impl User {
    fn to_stored(&self, name: &UserName) -> stored::User {
        let ((secret, set_at), (old_secret, ends_at)) = (self.secret.clone().unzip(), self.old_secret.clone().unzip());
        stored::User {
            name: name.to_string(),
            created_at: self.created_at.get(),
            secret,
            secret_set_at: set_at.unwrap_or_default().get(),
            old_secret,
            old_secret_ends_at: ends_at.unwrap_or_default().get(),
            permissions: self.permissions.iter().map(Into::into).collect(),
            quotas: Some(self.quotas),
        }
    }

    fn from_stored(user: stored::User) -> Result<Self, String> {
        let quotas = user.quotas.unwrap_or_default();
        let secrets = user.secret.iter().chain(&user.old_secret).try_for_each(ScramCredentials::check);
        secrets.and(quotas.check()).map_err(|error| error.message)?;
        let permissions = user.permissions.iter().map(Permission::try_from).collect::<Result<_, _>>();
        Ok(Self {
            created_at: Timestamp::new(user.created_at),
            secret: user.secret.map(|secret| (secret, Timestamp::new(user.secret_set_at))),
            old_secret: user.old_secret.map(|secret| (secret, Timestamp::new(user.old_secret_ends_at))),
            permissions: permissions.map_err(|error| error.to_string())?,
            quotas,
        })
    }
}

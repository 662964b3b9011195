//! Checks and applies changes of the access rules. A refused change has no effect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quipu_formats::stored::access_rules::Applied;
use quipu_formats::stored::change_access::{Change, Create, CreateToken, Permissions, RedeemToken, Rotate};
use quipu_protocol::access::{KeyId, Permission, ScramCredentials, join_token_id};
use quipu_protocol::{ApiError, NodeId, Timestamp, UserName, v1};

use super::{AccessRules, Actor, JoinToken, User};
use crate::REQUEST_ID_BYTES;
use crate::catalog::FIRST_ALLOTTED_REPLICA;

const MAX_USERS: usize = 10_000;
/// Number of a user's permissions that administrators of the cluster have granted.
pub const MAX_PERMISSIONS: usize = 256;
/// Number of a user's permissions that one administrator of some logs has granted, and all such ones.
pub(super) const MAX_DELEGATED_BY_ONE: usize = 64;
const MAX_DELEGATED: usize = 768;
const MAX_REVOKED_KEYS: usize = 10_000;
const MAX_TOKENS: usize = 1_000;
const MAX_HOSTS: usize = 16;
const MAX_HOST_BYTES: usize = 253;
const DAY_MS: u64 = 24 * 3_600_000;
const MAX_KEEP_OLD_MS: u64 = 366 * DAY_MS;
const MAX_TOKEN_MS: u64 = 7 * DAY_MS;
/// Number of changes whose request ids are remembered.
const REMEMBERED_CHANGES: usize = 1_024;

impl AccessRules {
    /// Applies a change that a leader has stamped with `now`. Returns false if everything was as
    /// requested before.
    pub(in crate::catalog) fn apply(
        &mut self,
        request_id: &Bytes,
        actor: Option<Actor>,
        user: &str,
        change: Change,
        now: Timestamp,
    ) -> Result<bool, ApiError> {
        if request_id.len() != REQUEST_ID_BYTES {
            let reason = format!("it has {} bytes: expected {REQUEST_ID_BYTES}", request_id.len());
            return Err(ApiError::invalid_argument("request_id", reason));
        }
        if let Some(applied) = self.applied.iter().find(|applied| applied.request_id == request_id) {
            return Ok(applied.changed);
        }
        let rotated_user = matches!(change, Change::RotateSecret(_)).then_some(user);
        let changed = match change {
            Change::CreateUser(create) => self.create_user(name(user)?, create, now)?,
            Change::DeleteUser(_) => {
                self.users.remove(&name(user)?).ok_or_else(|| ApiError::unknown_user(user))?;
                true
            }
            Change::RotateSecret(rotate) => self.change_user(user, |user| user.rotate(rotate, now))?,
            Change::SetQuotas(quotas) => self.change_user(user, |user| {
                quotas.check()?;
                user.quotas = quotas;
                Ok(())
            })?,
            Change::Grant(granted) => {
                let delegate = actor.map(|actor| actor.user).filter(|name| !self.is_administrator(name));
                self.change_user(user, |user| user.grant(parse(&granted)?, delegate.as_ref()))?
            }
            Change::Revoke(revoked) => self.change_user(user, |user| {
                user.revoke(&parse(&revoked)?);
                Ok(())
            })?,
            Change::RevokeKey(id) => self.revoke_key(key(&id)?, now)?,
            Change::CreateToken(create) => self.create_token(create, actor, now)?,
            Change::RevokeToken(id) => {
                let before = self.tokens.len();
                self.tokens.retain(|hash, _| join_token_id(hash) != id);
                self.tokens.len() < before
            }
            Change::RedeemToken(redeem) => self.redeem_token(&redeem, now)?,
        };
        self.end_tokens_of_former_creators(rotated_user);
        if self.applied.len() >= REMEMBERED_CHANGES {
            self.applied.pop_front();
        }
        self.applied.push_back(Applied { request_id: owned(request_id), changed });
        Ok(changed)
    }

    /// Removes the join tokens whose creators could not create them any more: they have lost their rights or their key, or
    /// have logged in with the secret of `rotated_user`.
    fn end_tokens_of_former_creators(&mut self, rotated_user: Option<&str>) {
        let has_lost_its_secret =
            |creator: &Actor| creator.key.is_none() && rotated_user == Some(creator.user.as_str());
        let mut tokens = std::mem::take(&mut self.tokens);
        tokens.retain(|_, token| self.may_create_tokens(&token.creator) && !has_lost_its_secret(&token.creator));
        self.tokens = tokens;
    }

    fn create_user(&mut self, name: UserName, create: Create, now: Timestamp) -> Result<bool, ApiError> {
        let quotas = create.quotas.unwrap_or_default();
        quotas.check()?;
        let secret = create.credentials.map(checked).transpose()?.map(|secret| (secret, now));
        if self.users.contains_key(&name) {
            return Err(ApiError::user_exists(name.as_str()));
        }
        at_most("max_users", MAX_USERS, self.users.len() + 1)?;
        let permissions = BTreeSet::new();
        let delegated = BTreeMap::new();
        let user = User { created_at: now, secret, old_secret: None, permissions, quotas, delegated };
        self.users.insert(name, Arc::new(user));
        Ok(true)
    }

    fn change_user(
        &mut self,
        user: &str,
        change: impl FnOnce(&mut User) -> Result<(), ApiError>,
    ) -> Result<bool, ApiError> {
        let stored = self.users.get_mut(&name(user)?).ok_or_else(|| ApiError::unknown_user(user))?;
        let mut changed = User::clone(stored);
        change(&mut changed)?;
        let differs = changed != **stored;
        *stored = Arc::new(changed);
        Ok(differs)
    }

    fn revoke_key(&mut self, key: KeyId, now: Timestamp) -> Result<bool, ApiError> {
        if self.revoked_keys.contains_key(&key) {
            return Ok(false);
        }
        at_most("max_revoked_keys", MAX_REVOKED_KEYS, self.revoked_keys.len() + 1)?;
        self.revoked_keys.insert(key, now);
        Ok(true)
    }

    fn may_create_tokens(&self, actor: &Actor) -> bool {
        self.is_administrator(&actor.user) && actor.key.is_none_or(|key| !self.revoked_keys.contains_key(&key))
    }

    fn create_token(&mut self, create: CreateToken, actor: Option<Actor>, now: Timestamp) -> Result<bool, ApiError> {
        // The node that has allowed the call may not have known of a revocation yet.
        let revoked = || ApiError::unauthenticated("the rights of the token's creator have ended");
        let creator = actor.filter(|actor| self.may_create_tokens(actor)).ok_or_else(revoked)?;
        let CreateToken { hash, node, hosts, valid_ms } = create;
        if hash.len() != 32 || self.tokens.contains_key(&hash) {
            return Err(ApiError::invalid_argument("hash", "expected the SHA-256 of a new secret"));
        }
        if !(1..FIRST_ALLOTTED_REPLICA).contains(&node) {
            return Err(ApiError::invalid_argument(
                "node",
                format!("{node} is not from 1 to {}", FIRST_ALLOTTED_REPLICA - 1),
            ));
        }
        at_most("max_hosts", MAX_HOSTS, hosts.len())?;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:".contains(&byte);
        if let Some(host) =
            hosts.iter().find(|host| !(1..=MAX_HOST_BYTES).contains(&host.len()) || !host.bytes().all(is_plain))
        {
            return Err(ApiError::invalid_argument(
                "hosts",
                format!("{host:?} is neither a host name nor an IP address"),
            ));
        }
        let ends_at = after(now, "valid_ms", valid_ms, MAX_TOKEN_MS)?;
        at_most("max_join_tokens", MAX_TOKENS, self.tokens.values().filter(|token| now < token.ends_at).count() + 1)?;
        self.tokens.retain(|_, token| now < token.ends_at);
        let token = JoinToken { node: NodeId::new(node), hosts, creator, ends_at, redeemed_for: None };
        self.tokens.insert(owned(&hash), token);
        Ok(true)
    }

    fn redeem_token(&mut self, redeem: &RedeemToken, now: Timestamp) -> Result<bool, ApiError> {
        let key = key(&redeem.key_id)?;
        let is_valid = self.token(&redeem.hash, key, now).is_some();
        let token = self.tokens.get_mut(&redeem.hash).filter(|_| is_valid).ok_or_else(JoinToken::refusal)?;
        let is_first_use = token.redeemed_for.is_none();
        token.redeemed_for = Some(key);
        Ok(is_first_use)
    }
}

impl JoinToken {
    /// The answer to a token that cannot be redeemed.
    pub fn refusal() -> ApiError {
        ApiError::unauthenticated(
            "the join token is unknown, used, revoked or expired: create another with `quipu certs token`",
        )
    }
}

impl User {
    fn rotate(&mut self, rotate: Rotate, now: Timestamp) -> Result<(), ApiError> {
        let ends_at = after(now, "keep_old_ms", rotate.keep_old_ms, MAX_KEEP_OLD_MS)?;
        let credentials = checked(rotate.credentials.unwrap_or_default())?;
        let old = self.secret.replace((credentials, now));
        // Without a stored end, no clock can keep a leaked secret valid.
        self.old_secret = old.filter(|_| rotate.keep_old_ms > 0).map(|(secret, _)| (secret, ends_at));
        Ok(())
    }

    /// Adds permissions. Those of a `delegate`, who administers only some logs, have a limit of their own.
    fn grant(&mut self, permissions: BTreeSet<Permission>, delegate: Option<&UserName>) -> Result<(), ApiError> {
        for permission in permissions {
            let is_new = self.permissions.insert(permission.clone());
            if is_new && let Some(by) = delegate {
                self.delegated.insert(permission, by.clone());
            }
        }
        let of_delegate = self.delegated.values().filter(|by| Some(*by) == delegate).count();
        at_most("max_permissions_by_one_user", MAX_DELEGATED_BY_ONE, of_delegate)?;
        at_most("max_permissions_by_all_users", MAX_DELEGATED, self.delegated.len())?;
        at_most("max_permissions", MAX_PERMISSIONS, self.permissions.len().saturating_sub(self.delegated.len()))
    }

    fn revoke(&mut self, permissions: &BTreeSet<Permission>) {
        self.permissions.retain(|permission| !permissions.contains(permission));
        self.delegated.retain(|permission, _| !permissions.contains(permission));
    }
}

fn name(user: &str) -> Result<UserName, ApiError> {
    match user.parse::<UserName>() {
        Ok(name) if name.is_admin() => {
            let reason = "admin is built in and cannot be changed: `quipu certs revoke` ends one of its certificates";
            Err(ApiError::invalid_argument("user", reason))
        }
        name => name.map_err(|error| ApiError::invalid_argument("user", error)),
    }
}

fn parse(permissions: &Permissions) -> Result<BTreeSet<Permission>, ApiError> {
    let parsed = permissions.permissions.iter().map(v1::Permission::parse).collect::<Result<_, _>>();
    parsed.map_err(|error| ApiError::invalid_argument("permissions", error))
}

fn key(id: &[u8]) -> Result<KeyId, ApiError> {
    KeyId::try_from(id).map_err(|error| ApiError::invalid_argument("key_id", error))
}

fn checked(mut credentials: ScramCredentials) -> Result<ScramCredentials, ApiError> {
    credentials.check()?;
    let ScramCredentials { salt, sha256_stored_key, sha256_server_key, sha512_stored_key, sha512_server_key, .. } =
        &mut credentials;
    for bytes in [salt, sha256_stored_key, sha256_server_key, sha512_stored_key, sha512_server_key] {
        *bytes = owned(bytes);
    }
    Ok(credentials)
}

/// Copies a slice of a command, which would keep the whole buffer of its entry in memory.
fn owned(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

fn at_most(bound: &str, limit: usize, actual: usize) -> Result<(), ApiError> {
    if actual > limit { Err(ApiError::too_large(bound, limit as u64, actual as u64)) } else { Ok(()) }
}

/// Returns the time `ms` after `now`.
fn after(now: Timestamp, field: &str, ms: u64, limit: u64) -> Result<Timestamp, ApiError> {
    if ms > limit {
        return Err(ApiError::too_large(field, limit, ms));
    }
    Ok(Timestamp::new(now.get().saturating_add_unsigned(ms)))
}

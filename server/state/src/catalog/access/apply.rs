//! Checks and applies changes of the access rules. A refused change has no effect.

use std::sync::Arc;

use bytes::Bytes;
use quipu_formats::stored::access_rules::Applied;
use quipu_formats::stored::change_access::{Change, Create, CreateToken, Permissions, RedeemToken, Rotate};
use quipu_protocol::access::{CredentialsChange, KeyId, ScramCredentials, join_token_id};
use quipu_protocol::{ApiError, NodeId, Timestamp, UserName};

use super::grants::parse_permissions;
use super::{AccessRules, Actor, JoinToken, PermissionSet, User, quotas};
use crate::REQUEST_ID_BYTES;
use crate::catalog::FIRST_ALLOTTED_REPLICA;

const MAX_USERS: usize = 10_000;
const MAX_REVOKED_KEYS: usize = 10_000;
const MAX_TOKENS: usize = 1_000;
const SHA256_BYTES: usize = 32;
const MAX_HOSTS: usize = 16;
const MAX_HOST_BYTES: usize = 253;
const DAY_MS: u64 = 24 * 3_600_000;
/// Longest time for which a secret stays valid after its rotation.
const MAX_KEEP_OLD_MS: u64 = 366 * DAY_MS;
/// Longest lifetime of a join token.
const MAX_TOKEN_MS: u64 = 7 * DAY_MS;
/// Number of changes whose request ids are remembered.
const REMEMBERED_CHANGES: usize = 1_024;

impl AccessRules {
    /// Applies a change that `actor` has requested for `user`, at the leader's time `now`. Returns false if the rules
    /// were already as requested.
    ///
    /// A retry with a remembered `request_id` changes nothing, and gets the answer of the first attempt.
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
        let concerns_secret = matches!(change, Change::RotateSecret(_) | Change::ChangeCredentials(_));
        let is_for_everyone = user == UserName::everyone().as_str();
        let changed = match change {
            Change::CreateUser(create) => self.create_user(parse_user_name(user)?, create, now)?,
            Change::DeleteUser(_) => {
                self.users.remove(&parse_user_name(user)?).ok_or_else(|| ApiError::unknown_user(user))?;
                true
            }
            Change::RotateSecret(rotate) => self.change_user(user, |user| user.rotate(rotate, now))?,
            Change::ChangeCredentials(change) => {
                self.check_may_act_as(actor.as_ref(), user)?;
                self.change_credentials(user, change, now)?
            }
            Change::SetQuotas(quotas) => self.change_user(user, |user| {
                quotas.check()?;
                user.quotas = quotas;
                Ok(())
            })?,
            Change::AlterQuotas(change) if change.of_defaults => quotas::alter(&mut self.default_quotas, &change)?,
            Change::AlterQuotas(change) => {
                self.change_user(user, |user| quotas::alter(&mut user.quotas, &change).map(drop))?
            }
            Change::Grant(granted) | Change::GrantToPrincipal(granted) if is_for_everyone => {
                self.grant_to_everyone(&granted)?
            }
            Change::Revoke(revoked) if is_for_everyone => self.revoke_from_everyone(&revoked)?,
            Change::Grant(granted) => self.grant(user, &granted, actor.as_ref())?,
            Change::GrantToPrincipal(granted) => self.grant_to_principal(user, &granted, actor.as_ref(), now)?,
            Change::Revoke(revoked) => self.revoke(user, &revoked)?,
            Change::RevokeKey(id) => self.revoke_key(parse_key_id(&id)?, now)?,
            Change::CreateToken(create) => self.create_token(create, actor, now)?,
            Change::RevokeToken(id) => {
                let before = self.tokens.len();
                self.tokens.retain(|hash, _| join_token_id(hash) != id);
                self.tokens.len() < before
            }
            Change::RedeemToken(redeem) => self.redeem_token(&redeem, now)?,
        };
        let rotated_user = (concerns_secret && changed).then_some(user);
        self.end_tokens_of_former_creators(rotated_user);
        if self.applied.len() >= REMEMBERED_CHANGES {
            self.applied.pop_front();
        }
        self.applied.push_back(Applied { request_id: owned(request_id), changed });
        Ok(changed)
    }

    /// Removes each join token whose creator could no longer create it. That is the case if the creator is no
    /// administrator any more, if its key is revoked, or if it logged in with a secret that was just rotated.
    /// `rotated_user` is the user whose secret the current change has rotated.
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
        let secret = create.credentials.map(checked_credentials).transpose()?.map(|secret| (secret, now));
        let permissions = match self.users.get(&name) {
            Some(user) if user.is_implied => user.permissions.clone(),
            Some(_) => return Err(ApiError::user_exists(name.as_str())),
            None => {
                check_limit("max_users", MAX_USERS, self.users.len() + 1)?;
                PermissionSet::default()
            }
        };
        let user = User { created_at: now, secret, old_secret: None, permissions, quotas, is_implied: false };
        self.users.insert(name, Arc::new(user));
        Ok(true)
    }

    /// Sets or removes the credentials of single mechanisms. The first credential creates the user, but the user stays
    /// without its last one, since it may also log in with a certificate or a token.
    fn change_credentials(&mut self, user: &str, change: CredentialsChange, now: Timestamp) -> Result<bool, ApiError> {
        let name = parse_user_name(user)?;
        if self.users.contains_key(&name) {
            return self.change_user(user, |user| user.change_credentials(change, now));
        }
        match change.applied_to(ScramCredentials::default()) {
            None => Ok(false),
            credentials => self.create_user(name, Create { credentials, ..Create::default() }, now),
        }
    }

    fn grant(&mut self, user: &str, granted: &Permissions, actor: Option<&Actor>) -> Result<bool, ApiError> {
        let name = parse_user_name(user)?;
        let present = &self.user(&name).ok_or_else(|| ApiError::unknown_user(user))?.permissions;
        let extended = self.extended(present, granted, actor)?;
        Ok(self.replace_permissions(&name, extended))
    }

    /// Grants permissions to a user that need not exist. A new user has no secret.
    fn grant_to_principal(
        &mut self,
        user: &str,
        granted: &Permissions,
        actor: Option<&Actor>,
        now: Timestamp,
    ) -> Result<bool, ApiError> {
        let name = parse_user_name(user)?;
        if self.users.contains_key(&name) {
            return self.grant(user, granted, actor);
        }
        let permissions = self.extended(&PermissionSet::default(), granted, actor)?;
        self.create_user(name.clone(), Create::default(), now)?;
        let created = Arc::make_mut(self.users.get_mut(&name).expect("the user was just created"));
        created.permissions = permissions;
        created.is_implied = true;
        Ok(true)
    }

    fn revoke(&mut self, user: &str, revoked: &Permissions) -> Result<bool, ApiError> {
        let name = parse_user_name(user)?;
        let mut remaining = self.user(&name).ok_or_else(|| ApiError::unknown_user(user))?.permissions.clone();
        remaining.remove(&parse_permissions(revoked)?);
        Ok(self.replace_permissions(&name, remaining))
    }

    /// Stores the permissions of an existing user. Returns true if they have changed.
    fn replace_permissions(&mut self, name: &UserName, permissions: PermissionSet) -> bool {
        let Some(user) = self.users.get_mut(name).filter(|user| user.permissions != permissions) else { return false };
        Arc::make_mut(user).permissions = permissions;
        true
    }

    /// Applies `change` to a copy of `user`, and stores the copy only on success. Returns true if the user has changed.
    fn change_user(
        &mut self,
        user: &str,
        change: impl FnOnce(&mut User) -> Result<(), ApiError>,
    ) -> Result<bool, ApiError> {
        let stored = self.users.get_mut(&parse_user_name(user)?).ok_or_else(|| ApiError::unknown_user(user))?;
        let mut changed = User::clone(stored);
        change(&mut changed)?;
        let differs = changed != **stored;
        // A creation would replace the secret and the quotas that the user may have now.
        changed.is_implied &= !differs;
        *stored = Arc::new(changed);
        Ok(differs)
    }

    fn revoke_key(&mut self, key: KeyId, now: Timestamp) -> Result<bool, ApiError> {
        if self.revoked_keys.contains_key(&key) {
            return Ok(false);
        }
        check_limit("max_revoked_keys", MAX_REVOKED_KEYS, self.revoked_keys.len() + 1)?;
        self.revoked_keys.insert(key, now);
        Ok(true)
    }

    fn may_create_tokens(&self, actor: &Actor) -> bool {
        self.is_administrator(&actor.user) && actor.key.is_none_or(|key| !self.revoked_keys.contains_key(&key))
    }

    fn create_token(&mut self, create: CreateToken, actor: Option<Actor>, now: Timestamp) -> Result<bool, ApiError> {
        // The creator's rights are checked again: the node that authorized the call may have missed a revocation.
        let revoked = || ApiError::unauthenticated("the rights of the token's creator have ended");
        let creator = actor.filter(|actor| self.may_create_tokens(actor)).ok_or_else(revoked)?;
        let CreateToken { hash, node, hosts, valid_ms } = create;
        if hash.len() != SHA256_BYTES || self.tokens.contains_key(&hash) {
            return Err(ApiError::invalid_argument("hash", "expected the SHA-256 of a new secret"));
        }
        if !(1..FIRST_ALLOTTED_REPLICA).contains(&node) {
            return Err(ApiError::invalid_argument(
                "node",
                format!("{node} is not from 1 to {}", FIRST_ALLOTTED_REPLICA - 1),
            ));
        }
        check_limit("max_hosts", MAX_HOSTS, hosts.len())?;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:".contains(&byte);
        let is_host = |host: &str| (1..=MAX_HOST_BYTES).contains(&host.len()) && host.bytes().all(is_plain);
        if let Some(host) = hosts.iter().find(|host| !is_host(host)) {
            return Err(ApiError::invalid_argument(
                "hosts",
                format!("{host:?} is neither a host name nor an IP address"),
            ));
        }
        let ends_at = checked_end_time(now, "valid_ms", valid_ms, MAX_TOKEN_MS)?;
        let unexpired_tokens = self.tokens.values().filter(|token| now < token.ends_at).count();
        check_limit("max_join_tokens", MAX_TOKENS, unexpired_tokens + 1)?;
        self.tokens.retain(|_, token| now < token.ends_at);
        let token = JoinToken { node: NodeId::new(node), hosts, creator, ends_at, redeemed_for: None };
        self.tokens.insert(owned(&hash), token);
        Ok(true)
    }

    /// Binds a join token to the key that redeems it. Returns false for a retry with the same key.
    fn redeem_token(&mut self, redeem: &RedeemToken, now: Timestamp) -> Result<bool, ApiError> {
        let key = parse_key_id(&redeem.key_id)?;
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
        let ends_at = checked_end_time(now, "keep_old_ms", rotate.keep_old_ms, MAX_KEEP_OLD_MS)?;
        let credentials = checked_credentials(rotate.credentials.unwrap_or_default())?;
        let old = self.secret.replace((credentials, now));
        // With `keep_old_ms == 0` the old secret is dropped instead of given an end time. A node with a slow clock
        // would otherwise still accept a secret that has leaked.
        self.old_secret = old.filter(|_| rotate.keep_old_ms > 0).map(|(secret, _)| (secret, ends_at));
        Ok(())
    }

    fn change_credentials(&mut self, change: CredentialsChange, now: Timestamp) -> Result<(), ApiError> {
        let present = self.secret.as_ref().map(|(credentials, _)| credentials);
        let changed = change.applied_to(present.cloned().unwrap_or_default());
        if changed.as_ref() == present {
            return Ok(());
        }
        self.secret = changed.map(checked_credentials).transpose()?.map(|credentials| (credentials, now));
        // The secret from before a rotation would otherwise outlive the one that is replaced or removed here.
        self.old_secret = None;
        Ok(())
    }
}

/// Parses the name of a user that may be changed. The built-in administrator may not.
fn parse_user_name(user: &str) -> Result<UserName, ApiError> {
    match user.parse::<UserName>() {
        Ok(name) if name.is_admin() => {
            let reason = "admin is built in and cannot be changed: `quipu certs revoke` ends one of its certificates";
            Err(ApiError::invalid_argument("user", reason))
        }
        name => name.map_err(|error| ApiError::invalid_argument("user", error)),
    }
}

fn parse_key_id(id: &[u8]) -> Result<KeyId, ApiError> {
    KeyId::try_from(id).map_err(|error| ApiError::invalid_argument("key_id", error))
}

/// Validates `credentials`, and copies their bytes out of the command's buffer.
fn checked_credentials(credentials: ScramCredentials) -> Result<ScramCredentials, ApiError> {
    credentials.check()?;
    Ok(credentials.copied())
}

/// Copies bytes out of a command. A slice would keep the buffer of the whole entry in memory.
fn owned(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

fn check_limit(bound: &str, limit: usize, actual: usize) -> Result<(), ApiError> {
    if actual > limit { Err(ApiError::too_large(bound, limit as u64, actual as u64)) } else { Ok(()) }
}

/// Returns the time `ms` after `now`. Fails with the name of `field` if `ms` exceeds `limit`.
fn checked_end_time(now: Timestamp, field: &str, ms: u64, limit: u64) -> Result<Timestamp, ApiError> {
    if ms > limit {
        return Err(ApiError::too_large(field, limit, ms));
    }
    Ok(Timestamp::new(now.get().saturating_add_unsigned(ms)))
}

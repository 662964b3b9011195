//! Changes and queries of the access rules, and the redemption of join tokens. All need TLS.

use std::io::ErrorKind;
use std::sync::Arc;

use bytes::Bytes;
use quipu_formats::stored;
use quipu_formats::stored::change_access::{Change, Create, CreateToken, Permissions, RedeemToken, Rotate};
use quipu_protocol::access::{Action, Decision, KeyId, Quota, Resource, ResourcePattern, Secret, join_token_id};
use quipu_protocol::{LogPattern, TopicName, UserName, v1};
use quipu_state::{AccessRules, JoinToken, PermissionSet, User};

use super::permit::Permit;
use super::{parse, parse_optional};
use crate::security::{Need, WithoutAudit};

/// Maximum number of users on a page.
const USERS_PER_PAGE: usize = 16;
/// Number of permissions after which a page gets no further user. So it fits into a message of 4 MiB.
const PERMISSIONS_PER_PAGE: usize = 2_000;

pub(super) async fn create_user(
    permit: &Permit,
    request: v1::CreateUserRequest,
) -> Result<v1::AccessChanged, v1::Error> {
    let v1::CreateUserRequest { request_id, user, credentials, quotas } = request;
    change(permit, request_id, user, Change::CreateUser(Create { credentials, quotas })).await
}

pub(super) async fn delete_user(
    permit: &Permit,
    request: v1::DeleteUserRequest,
) -> Result<v1::AccessChanged, v1::Error> {
    let v1::DeleteUserRequest { request_id, user } = request;
    change(permit, request_id, user, Change::DeleteUser(stored::Blank {})).await
}

pub(super) async fn rotate_secret(
    permit: &Permit,
    request: v1::RotateSecretRequest,
) -> Result<v1::AccessChanged, v1::Error> {
    let v1::RotateSecretRequest { request_id, user, credentials, keep_old_ms } = request;
    change(permit, request_id, user, Change::RotateSecret(Rotate { credentials, keep_old_ms })).await
}

pub(super) async fn change_credentials(
    permit: &Permit,
    request: v1::ChangeCredentialsRequest,
) -> Result<v1::AccessChanged, v1::Error> {
    let v1::ChangeCredentialsRequest { request_id, user, change: changed } = request;
    change(permit, request_id, user, Change::ChangeCredentials(changed.unwrap_or_default())).await
}

pub(super) async fn set_quotas(permit: &Permit, request: v1::SetQuotasRequest) -> Result<v1::AccessChanged, v1::Error> {
    let v1::SetQuotasRequest { request_id, user, quotas, of_defaults } = request;
    if of_defaults {
        if !user.is_empty() {
            return Err(v1::Error::invalid_argument("user", "the default quotas belong to no user: leave it empty"));
        }
        let names = Quota::ALL.iter().map(|quota| quota.name().to_owned()).collect();
        let all = stored::change_access::AlterQuotas { names, values: quotas, of_defaults };
        return change(permit, request_id, user, Change::AlterQuotas(all)).await;
    }
    change(permit, request_id, user, Change::SetQuotas(quotas.unwrap_or_default())).await
}

pub(super) async fn grant(
    permit: &Permit,
    request: v1::ChangePermissionsRequest,
) -> Result<v1::AccessChanged, v1::Error> {
    let v1::ChangePermissionsRequest { request_id, user, permissions } = request;
    change(permit, request_id, user, Change::Grant(Permissions { permissions })).await
}

pub(super) async fn grant_to_principal(
    permit: &Permit,
    request: v1::ChangePermissionsRequest,
) -> Result<v1::AccessChanged, v1::Error> {
    permit.for_need(Need::Users(Action::Alter)).await?;
    let v1::ChangePermissionsRequest { request_id, user, permissions } = request;
    change(permit, request_id, user, Change::GrantToPrincipal(Permissions { permissions })).await
}

pub(super) async fn revoke(
    permit: &Permit,
    request: v1::ChangePermissionsRequest,
) -> Result<v1::AccessChanged, v1::Error> {
    let v1::ChangePermissionsRequest { request_id, user, permissions } = request;
    change(permit, request_id, user, Change::Revoke(Permissions { permissions })).await
}

pub(super) async fn revoke_key(permit: &Permit, request: v1::RevokeKeyRequest) -> Result<v1::AccessChanged, v1::Error> {
    let v1::RevokeKeyRequest { request_id, key_id } = request;
    check_not_shared_by_nodes(permit, &key_id).await?;
    change(permit, request_id, String::new(), Change::RevokeKey(key_id)).await
}

/// Fails if a node reports that it uses this key, and other nodes may share it. Its revocation could stop them all at
/// once.
async fn check_not_shared_by_nodes(permit: &Permit, key_id: &Bytes) -> Result<(), v1::Error> {
    let status = permit.node().reports().cluster_status().await;
    let uses_key = |node: &&v1::NodeStatus| node.security.as_ref().is_some_and(|security| security.key_id == key_id);
    let users: Vec<String> = status.nodes.iter().filter(uses_key).map(|node| format!("node {}", node.id)).collect();
    // If the nodes share a certificate, those that do not answer may use the key too.
    let are_certificates_shared = permit.caller().security()?.connections.is_for_any_node();
    let tolerated_users = usize::from(!are_certificates_shared);
    if users.len() <= tolerated_users {
        return Ok(());
    }
    let problem = format!(
        "this shared key is in use by {}, which would stop. First give all nodes a certificate with a new key",
        users.join(", ")
    );
    Err(v1::Error::invalid_argument("key_id", problem))
}

pub(super) async fn create_join_token(
    permit: &Permit,
    request: v1::CreateJoinTokenRequest,
) -> Result<v1::AccessChanged, v1::Error> {
    let v1::CreateJoinTokenRequest { request_id, hash, node, hosts, valid_ms } = request;
    change(permit, request_id, String::new(), Change::CreateToken(CreateToken { hash, node, hosts, valid_ms })).await
}

pub(super) async fn revoke_join_token(
    permit: &Permit,
    request: v1::RevokeJoinTokenRequest,
) -> Result<v1::AccessChanged, v1::Error> {
    let v1::RevokeJoinTokenRequest { request_id, id } = request;
    change(permit, request_id, String::new(), Change::RevokeToken(id)).await
}

/// Returns the user that the request names, or else a page of all users.
pub(super) async fn list_users(
    permit: &Permit,
    request: v1::ListUsersRequest,
) -> Result<v1::ListUsersResponse, v1::Error> {
    let rules = newest_rules(permit).await?;
    let default_quotas = Some(rules.default_quotas());
    if !request.oneself && request.user == UserName::everyone().as_str() {
        let permissions = rules.permissions_of(&UserName::everyone()).map(sorted).unwrap_or_default();
        let everyone = v1::User { name: request.user, permissions, ..Default::default() };
        return Ok(v1::ListUsersResponse { users: vec![everyone], more: false, default_quotas });
    }
    let named = if request.oneself { permit.caller().user().cloned() } else { parse_optional("user", &request.user)? };
    if request.oneself && named.is_none() {
        return Ok(v1::ListUsersResponse::default());
    }
    if let Some(name) = named {
        let users = rules.user(&name).map(|user| describe(permit, &name, user)).into_iter().collect();
        return Ok(v1::ListUsersResponse { users, more: false, default_quotas });
    }
    let mut remaining = rules.users_after(&request.after);
    let mut users = Vec::new();
    let mut permissions = 0;
    for (name, user) in remaining.by_ref() {
        users.push(describe(permit, name, user));
        permissions += user.permissions.len();
        if users.len() == USERS_PER_PAGE || permissions >= PERMISSIONS_PER_PAGE {
            break;
        }
    }
    Ok(v1::ListUsersResponse { users, more: remaining.next().is_some(), default_quotas })
}

/// Checks if a user may do an action on a log. The response names the permission that decides, if there is one.
pub(super) async fn check_permission(
    permit: &Permit,
    request: v1::CheckPermissionRequest,
) -> Result<v1::CheckPermissionResponse, v1::Error> {
    let action: Action = parse("action", &request.action)?;
    let user: UserName = parse("user", &request.user)?;
    let target: ResourcePattern = parse("log", &request.log)?;
    let rules = newest_rules(permit).await?;
    let rights = rules.rights(&user).ok_or_else(|| v1::Error::unknown_user(user.as_str()))?;
    let on_logs = |logs: &LogPattern| match logs.as_name() {
        Some(log) => rights.decide(action, Resource::Log(&log)),
        None => rights.decide(action, Resource::Logs(logs)),
    };
    let decision = match (&target, action) {
        (ResourcePattern::Logs(id), Action::Group) => rights.decide(Action::Read, Resource::Group(id.as_str())),
        (ResourcePattern::Logs(id), Action::Transact) => {
            rights.decide(Action::Append, Resource::TransactionalId(id.as_str()))
        }
        (ResourcePattern::Logs(logs), _) => on_logs(logs),
        (ResourcePattern::Cluster, _) => rights.decide(action, Resource::Cluster),
        (
            ResourcePattern::Topics(names) | ResourcePattern::Groups(names) | ResourcePattern::TransactionalIds(names),
            _,
        ) if names.is_prefix() => {
            return Err(v1::Error::invalid_argument("log", format!("{target} is a prefix: expected one name")));
        }
        (ResourcePattern::Topics(name), _) => {
            let name: TopicName = parse("log", name.stem())?;
            let is_plain_log = permit.node().topic(name.as_str()).is_some_and(|topic| topic.is_plain_log);
            // Only a caller that may see the log learns of which kind it is.
            if is_plain_log && permit.caller().sees(name.as_str()) {
                rights.decide(action, Resource::Log(&name.as_log()))
            } else {
                on_logs(&LogPattern::partitions_of(&name))
            }
        }
        (ResourcePattern::Groups(id), _) => rights.decide(action, Resource::Group(id.stem())),
        (ResourcePattern::TransactionalIds(id), _) => rights.decide(action, Resource::TransactionalId(id.stem())),
    };
    let mut response = v1::CheckPermissionResponse::default();
    match decision {
        Decision::Allowed(grant) => response.allowed_by = Some(v1::Permission::of(&grant)),
        Decision::Denied(denial) => response.denied_by = Some(v1::Permission::of(&denial)),
        Decision::NotGranted => {}
    }
    Ok(response)
}

pub(super) async fn list_revoked_keys(
    permit: &Permit,
    _: v1::ListRevokedKeysRequest,
) -> Result<v1::ListRevokedKeysResponse, v1::Error> {
    let rules = newest_rules(permit).await?;
    let keys =
        rules.revoked_keys().iter().map(|(key, at)| v1::RevokedKey { key_id: key.to_bytes(), revoked_at: at.get() });
    Ok(v1::ListRevokedKeysResponse { keys: keys.collect() })
}

pub(super) async fn list_join_tokens(
    permit: &Permit,
    _: v1::ListJoinTokensRequest,
) -> Result<v1::ListJoinTokensResponse, v1::Error> {
    let rules = newest_rules(permit).await?;
    let tokens = rules.tokens(permit.shared().environment.clock.wall()).map(|(id, token)| v1::JoinToken {
        id,
        node: token.node.get(),
        hosts: token.hosts.clone(),
        creator: token.creator.user.to_string(),
        ends_at: token.ends_at.get(),
        key_id: token.redeemed_for.map(KeyId::to_bytes).unwrap_or_default(),
    });
    Ok(v1::ListJoinTokensResponse { tokens: tokens.collect() })
}

/// Returns a node's certificate for a public key, and uses up the token.
///
/// 1. The token is checked against the newest rules. Without a valid one, nothing is signed or proposed.
/// 2. The certificate is signed.
/// 3. The catalog marks the token as redeemed. Only then does the caller get the certificate.
pub(super) async fn redeem_join_token(
    permit: &Permit,
    request: v1::RedeemJoinTokenRequest,
) -> Result<v1::RedeemJoinTokenResponse, v1::Error> {
    let shared = permit.shared();
    let caller = permit.caller();
    let refused = || {
        caller.record_failed_login(&JoinToken::refusal());
        JoinToken::refusal()
    };
    let tls = caller.security()?.connections.tls();
    let hash = request.secret.parse::<Secret>().map_err(|_| refused())?.hash();
    let key = KeyId::of(&request.public_key);
    let rules = newest_rules(permit).await?;
    let token = rules.token(&hash, key, shared.environment.clock.wall()).ok_or_else(refused)?;
    let certificate = tls.sign(token.node, &token.hosts, &request.public_key).map_err(|error| match error.kind() {
        ErrorKind::InvalidInput => v1::Error::invalid_argument("public_key", error),
        _ => v1::Error::unavailable(format!("node {} cannot issue certificates: {error}", shared.node_id)),
    })?;
    let target = format!("token {}: node {}, key {key}", join_token_id(&hash), token.node);
    let audit = caller.audit(target, WithoutAudit::Allowed).await?;
    let random = &shared.environment.random;
    let redemption = stored::ChangeAccess {
        request_id: [random.next(), random.next()].into_iter().flat_map(u64::to_be_bytes).collect(),
        change: Some(Change::RedeemToken(RedeemToken { hash, key_id: key.to_bytes() })),
        ..stored::ChangeAccess::default()
    };
    let redeemed = propose(permit, redemption).await;
    if let Some(audit) = audit {
        audit.finish(redeemed.clone().err());
    }
    redeemed?;
    Ok(v1::RedeemJoinTokenResponse { certificate })
}

/// Changes the rules in the caller's name.
pub(super) async fn change(
    permit: &Permit,
    request_id: Bytes,
    user: String,
    change: Change,
) -> Result<v1::AccessChanged, v1::Error> {
    let actor = permit.caller().user().map(UserName::to_string).unwrap_or_default();
    let actor_key_id = permit.caller().key().map(KeyId::to_bytes).unwrap_or_default();
    propose(permit, stored::ChangeAccess { request_id, user, change: Some(change), actor, actor_key_id }).await
}

/// Commits a change in the catalog, and then updates the rules that this node enforces.
async fn propose(permit: &Permit, change: stored::ChangeAccess) -> Result<v1::AccessChanged, v1::Error> {
    let security = permit.caller().security()?;
    let changed = permit.node().change_access(change).await.map_err(v1::Error::outcome_unknown)?;
    security.update_rules(None);
    Ok(v1::AccessChanged { changed: changed? })
}

pub(super) async fn access_rules(permit: &Permit, _: Action) -> Result<Arc<AccessRules>, v1::Error> {
    newest_rules(permit).await
}

/// Returns the access rules, including every change that was acknowledged before this call.
pub(super) async fn newest_rules(permit: &Permit) -> Result<Arc<AccessRules>, v1::Error> {
    let security = permit.caller().security()?;
    security.catch_up().await?;
    Ok(security.rules())
}

fn sorted(permissions: &PermissionSet) -> Vec<v1::Permission> {
    let mut sorted = Vec::from_iter(permissions.iter());
    sorted.sort_unstable();
    sorted.into_iter().map(v1::Permission::of).collect()
}

fn describe(permit: &Permit, name: &UserName, user: &User) -> v1::User {
    let now = permit.shared().environment.clock.wall();
    v1::User {
        name: name.to_string(),
        created_at: user.created_at.get(),
        secret_set_at: user.secret.as_ref().map(|(_, at)| at.get()),
        old_secret_ends_at: user.secrets(now).find_map(|(_, end)| end).map(quipu_protocol::Timestamp::get),
        permissions: sorted(&user.permissions),
        quotas: Some(user.quotas),
        logs: permit.node().logs_of(name),
        scram: user.secret.as_ref().map(|(secret, _)| secret.without_keys()),
    }
}

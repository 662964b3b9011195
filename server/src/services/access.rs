//! Changes and queries of the access rules, and the redemption of join tokens. All need TLS.

use std::io::ErrorKind;
use std::sync::Arc;

use quipu_protocol::access::{Action, KeyId, Permission, Secret, join_token_id};
use quipu_protocol::stored::change_access::{Change, RedeemToken};
use quipu_protocol::{LogName, UserName, stored, v1};
use quipu_raft::catalog::{AccessRules, JoinToken};

use super::SharedNode;
use crate::security::{Caller, WithoutAudit};

/// Changes the rules. Returns false if everything was as requested before.
pub(crate) async fn change(
    shared: &SharedNode,
    caller: &Caller,
    change: stored::ChangeAccess,
) -> Result<bool, v1::Error> {
    let security = caller.security()?;
    let changed = shared.node.change_access(change).await.map_err(v1::Error::outcome_unknown)?;
    security.update_rules(None);
    changed
}

/// Returns rules with every change that was acknowledged before.
pub(crate) async fn newest_rules(caller: &Caller) -> Result<Arc<AccessRules>, v1::Error> {
    let security = caller.security()?;
    security.catch_up().await?;
    Ok(security.rules())
}

/// Returns a permission of `user` that allows `action` on `log`.
pub(crate) async fn check(
    caller: &Caller,
    user: &UserName,
    action: Action,
    log: &LogName,
) -> Result<Option<Permission>, v1::Error> {
    let rules = newest_rules(caller).await?;
    if user.is_admin() {
        return Ok(Some(Permission::everything()).filter(|permission| permission.allows(action, log)));
    }
    let user = rules.user(user).ok_or_else(|| v1::Error::unknown_user(user.as_str()))?;
    Ok(user.permissions.iter().find(|permission| permission.allows(action, log)).cloned())
}

/// Returns a node's certificate for `public_key`, and uses up the token with this `secret`.
pub(crate) async fn redeem(
    shared: &SharedNode,
    caller: &Caller,
    secret: &str,
    public_key: &[u8],
) -> Result<String, v1::Error> {
    let refused = || {
        caller.record_failed_login(&JoinToken::refusal());
        JoinToken::refusal()
    };
    let tls = caller.security()?.connections.tls();
    let (hash, key) = (secret.parse::<Secret>().map_err(|_| refused())?.hash(), KeyId::of(public_key));
    // Without a valid token, nothing is signed or written.
    let rules = newest_rules(caller).await?;
    let token = rules.token(&hash, key, shared.environment.clock.wall()).ok_or_else(refused)?;
    let certificate = tls.sign(token.node, &token.hosts, public_key).map_err(|error| match error.kind() {
        ErrorKind::InvalidInput => v1::Error::invalid_argument("public_key", error),
        _ => v1::Error::unavailable(format!("node {} cannot issue certificates: {error}", shared.node_id)),
    })?;
    let audit = caller
        .audit(format!("token {}: node {}, key {key}", join_token_id(&hash), token.node), WithoutAudit::Allowed)
        .await?;
    let random = &shared.environment.random;
    let redemption = stored::ChangeAccess {
        request_id: [random.next(), random.next()].into_iter().flat_map(u64::to_be_bytes).collect(),
        change: Some(Change::RedeemToken(RedeemToken { hash, key_id: key.to_bytes() })),
        ..stored::ChangeAccess::default()
    };
    let redeemed = change(shared, caller, redemption).await;
    if let Some(audit) = audit {
        audit.finish(redeemed.clone().err());
    }
    redeemed.map(|_| certificate)
}

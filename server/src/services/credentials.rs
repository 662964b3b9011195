//! The users' SCRAM credentials, for Kafka's two requests about them.
//!
//! Unlike the other calls about users, these also work on a node without TLS. Kafka's clients expect that, because
//! Kafka's brokers get their credentials before they get a listener that checks them. Such a node allows everything to
//! everybody anyway, and a user that is created there has no permission.

use std::sync::Arc;

use quipu_formats::stored;
use quipu_formats::stored::change_access::Change;
use quipu_protocol::access::{CredentialsChange, KeyId};
use quipu_protocol::{UserName, v1};
use quipu_state::AccessRules;

use super::permit::Permit;

/// Returns the access rules, including every change that was acknowledged before this call.
pub(super) async fn describe_credentials(permit: &Permit) -> Result<Arc<AccessRules>, v1::Error> {
    if let Some(security) = &permit.shared().security {
        security.catch_up().await?;
        return Ok(security.rules());
    }
    let unconfirmed = || v1::Error::unavailable("this node does not reach a majority of the catalog");
    permit.node().refresh_catalog().await.map_err(|_| unconfirmed())?;
    let local = permit.node().access_rules().ok_or_else(unconfirmed)?;
    Ok(local.rules)
}

/// Commits a change of the credentials of `user`. Returns false if they were as requested before.
pub(super) async fn alter_credentials(
    permit: &Permit,
    user: &UserName,
    change: CredentialsChange,
) -> Result<bool, v1::Error> {
    let random = &permit.shared().environment.random;
    let command = stored::ChangeAccess {
        request_id: [random.next(), random.next()].into_iter().flat_map(u64::to_be_bytes).collect(),
        user: user.to_string(),
        change: Some(Change::ChangeCredentials(change)),
        actor: permit.caller().user().map(UserName::to_string).unwrap_or_default(),
        actor_key_id: permit.caller().key().map(KeyId::to_bytes).unwrap_or_default(),
    };
    let changed = permit.node().change_access(command).await.map_err(v1::Error::outcome_unknown)?;
    if let Some(security) = &permit.shared().security {
        security.update_rules(None);
    }
    changed
}

//! The service `quipu.v1.Access`: users, permissions, quotas, revoked keys and join tokens.

use bytes::Bytes;
use quipu_protocol::access::KeyId;
use quipu_protocol::stored::change_access::{Change, Create, CreateToken, Permissions, Rotate};
use quipu_protocol::v1::access_server::Access;
use quipu_protocol::{UserName, stored, v1};
use quipu_raft::catalog::User;
use tonic::{Request, Response, Status};

use super::{caller, log_name, split};
use crate::security::Caller;
use crate::services::{SharedNode, access};

/// Size limit of a request, in bytes: enough for all permissions of a user.
pub(crate) const MAX_ACCESS_MESSAGE_BYTES: usize = 128 << 10;
/// Number of users on a page. With all their permissions, they fit into a message of 4 MiB.
const PAGE: usize = 16;

type Changed = Result<Response<v1::AccessChanged>, Status>;

/// Serves the access rules, which the catalog stores.
pub(crate) struct AccessService {
    shared: SharedNode,
}

impl AccessService {
    pub(crate) fn new(shared: SharedNode) -> Self {
        Self { shared }
    }

    async fn change(&self, caller: &Caller, request_id: Bytes, user: String, change: Change) -> Changed {
        let _busy = self.shared.active_requests.token();
        let actor = caller.user().map(UserName::to_string).unwrap_or_default();
        let actor_key_id = caller.key().map(KeyId::to_bytes).unwrap_or_default();
        let change = stored::ChangeAccess { request_id, user, change: Some(change), actor, actor_key_id };
        Ok(Response::new(v1::AccessChanged { changed: access::change(&self.shared, caller, change).await? }))
    }

    fn describe(&self, name: &UserName, user: &User) -> v1::User {
        let now = self.shared.environment.clock.wall();
        v1::User {
            name: name.to_string(),
            created_at: user.created_at.get(),
            secret_set_at: user.secret.as_ref().map(|(_, at)| at.get()),
            old_secret_ends_at: user.secrets(now).find_map(|(_, end)| end).map(quipu_protocol::Timestamp::get),
            permissions: user.permissions.iter().map(Into::into).collect(),
            quotas: Some(user.quotas),
            logs: self.shared.node.logs_of(name),
        }
    }
}

#[tonic::async_trait]
impl Access for AccessService {
    async fn create_user(&self, request: Request<v1::CreateUserRequest>) -> Changed {
        let (caller, v1::CreateUserRequest { request_id, user, credentials, quotas }) = split(request)?;
        self.change(&caller, request_id, user, Change::CreateUser(Create { credentials, quotas })).await
    }

    async fn delete_user(&self, request: Request<v1::DeleteUserRequest>) -> Changed {
        let (caller, v1::DeleteUserRequest { request_id, user }) = split(request)?;
        self.change(&caller, request_id, user, Change::DeleteUser(stored::Blank {})).await
    }

    async fn rotate_secret(&self, request: Request<v1::RotateSecretRequest>) -> Changed {
        let (caller, v1::RotateSecretRequest { request_id, user, credentials, keep_old_ms }) = split(request)?;
        self.change(&caller, request_id, user, Change::RotateSecret(Rotate { credentials, keep_old_ms })).await
    }

    async fn set_quotas(&self, request: Request<v1::SetQuotasRequest>) -> Changed {
        let (caller, v1::SetQuotasRequest { request_id, user, quotas }) = split(request)?;
        self.change(&caller, request_id, user, Change::SetQuotas(quotas.unwrap_or_default())).await
    }

    async fn list_users(
        &self,
        request: Request<v1::ListUsersRequest>,
    ) -> Result<Response<v1::ListUsersResponse>, Status> {
        let (caller, v1::ListUsersRequest { after, user }) = split(request)?;
        let rules = access::newest_rules(&caller).await?;
        if !user.is_empty() {
            let name = user_name(&user)?;
            let users = rules.user(&name).map(|user| self.describe(&name, user)).into_iter().collect();
            return Ok(Response::new(v1::ListUsersResponse { users, more: false }));
        }
        let mut later = rules.users_after(&after);
        let users = later.by_ref().take(PAGE).map(|(name, user)| self.describe(name, user)).collect();
        Ok(Response::new(v1::ListUsersResponse { users, more: later.next().is_some() }))
    }

    async fn grant(&self, request: Request<v1::ChangePermissionsRequest>) -> Changed {
        let (caller, v1::ChangePermissionsRequest { request_id, user, permissions }) = split(request)?;
        self.change(&caller, request_id, user, Change::Grant(Permissions { permissions })).await
    }

    async fn revoke(&self, request: Request<v1::ChangePermissionsRequest>) -> Changed {
        let (caller, v1::ChangePermissionsRequest { request_id, user, permissions }) = split(request)?;
        self.change(&caller, request_id, user, Change::Revoke(Permissions { permissions })).await
    }

    async fn check_permission(
        &self,
        request: Request<v1::CheckPermissionRequest>,
    ) -> Result<Response<v1::CheckPermissionResponse>, Status> {
        let (caller, v1::CheckPermissionRequest { user, action, log }) = split(request)?;
        let action = action.parse().map_err(|error| v1::Error::invalid_argument("action", error))?;
        let allowed_by = access::check(&caller, &user_name(&user)?, action, &log_name(&log)?).await?;
        Ok(Response::new(v1::CheckPermissionResponse { allowed_by: allowed_by.as_ref().map(Into::into) }))
    }

    async fn revoke_key(&self, request: Request<v1::RevokeKeyRequest>) -> Changed {
        let (caller, v1::RevokeKeyRequest { request_id, key_id }) = split(request)?;
        self.change(&caller, request_id, String::new(), Change::RevokeKey(key_id)).await
    }

    async fn list_revoked_keys(
        &self,
        request: Request<v1::ListRevokedKeysRequest>,
    ) -> Result<Response<v1::ListRevokedKeysResponse>, Status> {
        let rules = access::newest_rules(&caller(&request)?).await?;
        let keys = rules
            .revoked_keys()
            .iter()
            .map(|(key, at)| v1::RevokedKey { key_id: key.to_bytes(), revoked_at: at.get() });
        Ok(Response::new(v1::ListRevokedKeysResponse { keys: keys.collect() }))
    }

    async fn create_join_token(&self, request: Request<v1::CreateJoinTokenRequest>) -> Changed {
        let (caller, v1::CreateJoinTokenRequest { request_id, hash, node, hosts, valid_ms }) = split(request)?;
        self.change(
            &caller,
            request_id,
            String::new(),
            Change::CreateToken(CreateToken { hash, node, hosts, valid_ms }),
        )
        .await
    }

    async fn list_join_tokens(
        &self,
        request: Request<v1::ListJoinTokensRequest>,
    ) -> Result<Response<v1::ListJoinTokensResponse>, Status> {
        let rules = access::newest_rules(&caller(&request)?).await?;
        let tokens = rules.tokens(self.shared.environment.clock.wall()).map(|(id, token)| v1::JoinToken {
            id,
            node: token.node.get(),
            hosts: token.hosts.clone(),
            creator: token.creator.user.to_string(),
            ends_at: token.ends_at.get(),
            key_id: token.redeemed_for.map(KeyId::to_bytes).unwrap_or_default(),
        });
        Ok(Response::new(v1::ListJoinTokensResponse { tokens: tokens.collect() }))
    }

    async fn revoke_join_token(&self, request: Request<v1::RevokeJoinTokenRequest>) -> Changed {
        let (caller, v1::RevokeJoinTokenRequest { request_id, id }) = split(request)?;
        self.change(&caller, request_id, String::new(), Change::RevokeToken(id)).await
    }

    async fn redeem_join_token(
        &self,
        request: Request<v1::RedeemJoinTokenRequest>,
    ) -> Result<Response<v1::RedeemJoinTokenResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let (caller, v1::RedeemJoinTokenRequest { secret, public_key }) = split(request)?;
        let certificate = access::redeem(&self.shared, &caller, &secret, &public_key).await?;
        Ok(Response::new(v1::RedeemJoinTokenResponse { certificate }))
    }
}

fn user_name(name: &str) -> Result<UserName, v1::Error> {
    name.parse().map_err(|error| v1::Error::invalid_argument("user", error))
}

//! Administration of users, permissions, quotas, revoked keys and join tokens.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::access::{Action, KeyId, ParseError, Permission, ScramCredentials, Secret};
use quipu_protocol::v1::access_client::AccessClient;
use quipu_protocol::{LogName, NodeId, Timestamp, UserName, v1};
use tonic::{Response, Status};

use crate::cluster::{Cluster, MAX_MESSAGE_BYTES, NodeResponse, Target};
use crate::{AccessError, Client, Quotas, RequestError};

/// Administration of access to a cluster with TLS; see [`Client::access`].
///
/// A change takes effect at most once, regardless of retries. It reaches all nodes and open
/// connections within 5 s. Methods that return a `bool` return false if nothing had to change.
#[derive(Clone, derive_more::Debug)]
#[debug("Access {{ .. }}")]
pub struct Access {
    cluster: Arc<Cluster>,
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UserDescription {
    /// Its name.
    pub name: UserName,
    /// Time of its creation.
    pub created_at: Timestamp,
    /// Time at which it got its secret; `None` if it logs in with a certificate only.
    pub secret_set_at: Option<Timestamp>,
    /// End of the secret before the last rotation, if that is still valid.
    pub old_secret_ends_at: Option<Timestamp>,
    /// Its permissions, sorted.
    pub permissions: Vec<Permission>,
    /// Its own quotas.
    pub quotas: Quotas,
    /// The cluster's default quotas, which hold where it has not set its own.
    pub default_quotas: Quotas,
    /// Number of existing logs that it has created.
    pub logs: u64,
}

impl UserDescription {
    /// Creates the description of a user without a secret and without permissions. Tests of programs need this.
    pub fn new(name: UserName, created_at: Timestamp) -> Self {
        Self {
            name,
            created_at,
            secret_set_at: None,
            old_secret_ends_at: None,
            permissions: Vec::new(),
            quotas: Quotas::default(),
            default_quotas: Quotas::default(),
            logs: 0,
        }
    }
}

/// A join token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JoinTokenDescription {
    /// Its id: 16 hexadecimal digits.
    pub id: String,
    /// The node that it yields a certificate for.
    pub node: NodeId,
    /// Host names and IP addresses for that certificate.
    pub hosts: Vec<String>,
    /// The user that has created it.
    pub creator: String,
    /// Time at which it ends.
    pub ends_at: Timestamp,
    /// Key of the certificate, once the token is redeemed.
    pub redeemed_for: Option<KeyId>,
}

impl Client {
    /// Returns the administration of users and permissions.
    ///
    /// ```no_run
    /// # use quipu_sdk::{Action, Client, Permission, Quota, Quotas, UserName};
    /// # async fn example(client: &Client, user: &UserName) -> Result<(), quipu_sdk::BoxError> {
    /// let access = client.access();
    /// let secret = access.generate_secret();
    /// access.create_user(user, Some(&secret), Quotas::default().with(Quota::Logs, 10)).await?;
    /// access.grant(user, &[Permission { action: Action::Append, pattern: "orders/*".parse()? }]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn access(&self) -> Access {
        Access { cluster: Arc::clone(self.cluster()) }
    }
}

impl Access {
    /// Default time for which the old secret stays valid after a rotation.
    pub const KEEP_OLD_SECRET: Duration = Duration::from_secs(24 * 3_600);

    /// Returns a new secret of 256 random bits.
    pub fn generate_secret(&self) -> Secret {
        Secret::generate(&*self.cluster.environment.random)
    }

    /// Creates a user without permissions. Without a `secret`, it logs in with a certificate only.
    /// The cluster gets SCRAM credentials, not the secret.
    pub async fn create_user(
        &self,
        user: &UserName,
        secret: Option<&Secret>,
        quotas: Quotas,
    ) -> Result<(), AccessError> {
        let request = v1::CreateUserRequest {
            request_id: self.cluster.request_id(),
            user: user.to_string(),
            credentials: secret.map(|secret| self.credentials(secret)),
            quotas: Some(quotas.0),
        };
        self.change(request, |mut client, request| async move { client.create_user(request).await }).await.map(drop)
    }

    /// Deletes a user with its permissions, join tokens and reader groups, and closes its connections.
    /// Its logs remain.
    ///
    /// Its certificates are valid again for a later user of that name, unless their keys are
    /// [revoked](Self::revoke_key).
    pub async fn delete_user(&self, user: &UserName) -> Result<(), AccessError> {
        let request = v1::DeleteUserRequest { request_id: self.cluster.request_id(), user: user.to_string() };
        self.change(request, |mut client, request| async move { client.delete_user(request).await }).await.map(drop)
    }

    /// Gives a user a new secret. The present one stays valid for `keep_old`, up to a year. Earlier
    /// ones end at once.
    pub async fn rotate_secret(&self, user: &UserName, secret: &Secret, keep_old: Duration) -> Result<(), AccessError> {
        // A SCRAM exchange offers only one salt. While the old secret stays valid, the new one has to use the same
        // salt.
        let request = v1::ListUsersRequest { user: user.to_string(), after: String::new() };
        let listed = if keep_old.is_zero() || user.is_admin() {
            None
        } else {
            let mut answer =
                self.call(request, |mut client, request| async move { client.list_users(request).await }).await?;
            answer.value.users.pop()
        };
        let salt = listed.map(|user| user.salt).filter(|salt| !salt.is_empty());
        let request = v1::RotateSecretRequest {
            request_id: self.cluster.request_id(),
            user: user.to_string(),
            credentials: Some(
                salt.map_or_else(|| self.credentials(secret), |salt| ScramCredentials::with_salt(secret, salt)),
            ),
            keep_old_ms: milliseconds(keep_old),
        };
        self.change(request, |mut client, request| async move { client.rotate_secret(request).await }).await.map(drop)
    }

    /// Replaces all quotas of a user.
    pub async fn set_quotas(&self, user: &UserName, quotas: Quotas) -> Result<bool, AccessError> {
        let request = v1::SetQuotasRequest {
            request_id: self.cluster.request_id(),
            user: user.to_string(),
            quotas: Some(quotas.0),
            of_defaults: false,
        };
        self.change(request, |mut client, request| async move { client.set_quotas(request).await }).await
    }

    /// Replaces the default quotas. Each holds for every user that has not set that quota itself, also for a user with
    /// `administer` on `*`. Only the built-in administrator is exempt.
    pub async fn set_default_quotas(&self, quotas: Quotas) -> Result<bool, AccessError> {
        let request = v1::SetQuotasRequest {
            request_id: self.cluster.request_id(),
            user: String::new(),
            quotas: Some(quotas.0),
            of_defaults: true,
        };
        self.change(request, |mut client, request| async move { client.set_quotas(request).await }).await
    }

    /// Returns the [default quotas](Self::set_default_quotas). Only administrators may call this. Other users find
    /// them in their own [description](Self::user).
    pub async fn default_quotas(&self) -> Result<Quotas, AccessError> {
        let request = v1::ListUsersRequest::default();
        let listed = self.call(request, |mut client, request| async move { client.list_users(request).await }).await?;
        Ok(Quotas(listed.value.default_quotas.unwrap_or_default()))
    }

    /// Describes a user. Users may describe themselves.
    pub async fn user(&self, user: &UserName) -> Result<UserDescription, AccessError> {
        let (mut users, _) = self.page(v1::ListUsersRequest { user: user.to_string(), after: String::new() }).await?;
        users.pop().ok_or_else(|| AccessError::UnknownUser { user: user.to_string() })
    }

    /// Lists all users by name, without the built-in administrator.
    pub async fn users(&self) -> Result<Vec<UserDescription>, AccessError> {
        let mut all: Vec<UserDescription> = Vec::new();
        loop {
            let after = all.last().map(|user| user.name.to_string()).unwrap_or_default();
            let (users, more) = self.page(v1::ListUsersRequest { after, user: String::new() }).await?;
            let is_last = !more || users.is_empty();
            all.extend(users);
            if is_last {
                return Ok(all);
            }
        }
    }

    /// Adds permissions to a user. It can have 256, and 64 more from each administrator of some logs.
    pub async fn grant(&self, user: &UserName, permissions: &[Permission]) -> Result<bool, AccessError> {
        self.change(
            self.permissions(user, permissions),
            |mut client, request| async move { client.grant(request).await },
        )
        .await
    }

    /// Removes permissions, each exactly as it was granted. A remaining permission may still allow the same action.
    pub async fn revoke(&self, user: &UserName, permissions: &[Permission]) -> Result<bool, AccessError> {
        self.change(
            self.permissions(user, permissions),
            |mut client, request| async move { client.revoke(request).await },
        )
        .await
    }

    /// Returns a permission that allows `user` the `action` on `log`; `None` if none does. Users may
    /// check themselves.
    pub async fn check(
        &self,
        user: &UserName,
        action: Action,
        log: &LogName,
    ) -> Result<Option<Permission>, AccessError> {
        let request =
            v1::CheckPermissionRequest { user: user.to_string(), action: action.to_string(), log: log.to_string() };
        let NodeResponse { address, value } =
            self.call(request, |mut client, request| async move { client.check_permission(request).await }).await?;
        value.allowed_by.as_ref().map(v1::Permission::parse).transpose().map_err(|error| malformed(&address, &error))
    }

    /// Makes the nodes refuse all certificates with `key`, and close their connections. Cannot be undone.
    pub async fn revoke_key(&self, key: KeyId) -> Result<bool, AccessError> {
        let request = v1::RevokeKeyRequest { request_id: self.cluster.request_id(), key_id: key.to_bytes() };
        self.change(request, |mut client, request| async move { client.revoke_key(request).await }).await
    }

    /// Lists the revoked keys, each with the time of its revocation.
    pub async fn revoked_keys(&self) -> Result<Vec<(KeyId, Timestamp)>, AccessError> {
        let request = v1::ListRevokedKeysRequest {};
        let NodeResponse { address, value } =
            self.call(request, |mut client, request| async move { client.list_revoked_keys(request).await }).await?;
        let key = |key: &v1::RevokedKey| Ok((KeyId::try_from(&key.key_id[..])?, Timestamp::new(key.revoked_at)));
        value.keys.iter().map(key).collect::<Result<_, ParseError>>().map_err(|error| malformed(&address, &error))
    }

    /// Creates the secret of a [join token](crate::system::tls::JoinToken), for which `node` gets one
    /// certificate with these `hosts`. It is valid for `lifetime`, up to 7 days. It ends earlier if this
    /// user loses `administer` on `*`, its key is revoked, or its secret is rotated.
    pub async fn create_join_token(
        &self,
        node: NodeId,
        hosts: &[String],
        lifetime: Duration,
    ) -> Result<Secret, AccessError> {
        let secret = self.generate_secret();
        let request = v1::CreateJoinTokenRequest {
            request_id: self.cluster.request_id(),
            hash: secret.hash(),
            node: node.get(),
            hosts: hosts.to_vec(),
            valid_ms: milliseconds(lifetime),
        };
        self.change(request, |mut client, request| async move { client.create_join_token(request).await }).await?;
        Ok(secret)
    }

    /// Lists the join tokens that have not ended.
    pub async fn join_tokens(&self) -> Result<Vec<JoinTokenDescription>, AccessError> {
        let list = |client: AccessClient, request| async move {
            client.max_decoding_message_size(MAX_MESSAGE_BYTES).list_join_tokens(request).await
        };
        let NodeResponse { address, value } = self.call(v1::ListJoinTokensRequest {}, list).await?;
        let token = |v1::JoinToken { id, node, hosts, creator, ends_at, key_id }| {
            let redeemed_for = (!key_id.is_empty()).then(|| KeyId::try_from(&key_id[..])).transpose()?;
            let node = NodeId::new(node);
            let ends_at = Timestamp::new(ends_at);
            Ok(JoinTokenDescription { id, node, hosts, creator, ends_at, redeemed_for })
        };
        value
            .tokens
            .into_iter()
            .map(token)
            .collect::<Result<_, ParseError>>()
            .map_err(|error| malformed(&address, &error))
    }

    /// Ends the join token with this [`id`](JoinTokenDescription::id). A certificate that it has yielded
    /// stays valid until its key is [revoked](Self::revoke_key).
    pub async fn revoke_join_token(&self, id: &str) -> Result<bool, AccessError> {
        let request = v1::RevokeJoinTokenRequest { request_id: self.cluster.request_id(), id: id.to_owned() };
        self.change(request, |mut client, request| async move { client.revoke_join_token(request).await }).await
    }

    fn credentials(&self, secret: &Secret) -> ScramCredentials {
        ScramCredentials::derive(secret, &*self.cluster.environment.random)
    }

    fn permissions(&self, user: &UserName, permissions: &[Permission]) -> v1::ChangePermissionsRequest {
        let permissions = permissions.iter().map(v1::Permission::of).collect();
        v1::ChangePermissionsRequest { request_id: self.cluster.request_id(), user: user.to_string(), permissions }
    }

    /// Requests one page of users. Also returns true if more pages follow.
    async fn page(&self, request: v1::ListUsersRequest) -> Result<(Vec<UserDescription>, bool), AccessError> {
        let NodeResponse { address, value } =
            self.call(request, |mut client, request| async move { client.list_users(request).await }).await?;
        let user = |user: &v1::User| {
            let permissions = user.permissions.iter().map(v1::Permission::parse).collect::<Result<_, _>>();
            Ok(UserDescription {
                name: user.name.parse().map_err(|error| malformed(&address, &error))?,
                created_at: Timestamp::new(user.created_at),
                secret_set_at: user.secret_set_at.map(Timestamp::new),
                old_secret_ends_at: user.old_secret_ends_at.map(Timestamp::new),
                permissions: permissions.map_err(|error| malformed(&address, &error))?,
                quotas: Quotas(user.quotas.unwrap_or_default()),
                default_quotas: Quotas(value.default_quotas.unwrap_or_default()),
                logs: user.logs,
            })
        };
        Ok((value.users.iter().map(user).collect::<Result<_, AccessError>>()?, value.more))
    }

    async fn change<Q: Clone + Sync, F>(&self, request: Q, call: fn(AccessClient, Q) -> F) -> Result<bool, AccessError>
    where
        F: Future<Output = Result<Response<v1::AccessChanged>, Status>> + Send,
    {
        Ok(self.call(request, call).await?.value.changed)
    }

    async fn call<Q: Clone + Sync, R, F>(
        &self,
        request: Q,
        call: fn(AccessClient, Q) -> F,
    ) -> Result<NodeResponse<R>, AccessError>
    where
        F: Future<Output = Result<Response<R>, Status>> + Send,
        R: Send + 'static,
    {
        let attempt = |channel| call(AccessClient::new(channel), request.clone());
        self.cluster.call(Target::Any, attempt).await.map_err(AccessError::of)
    }
}

fn malformed(address: &str, error: &dyn std::error::Error) -> AccessError {
    RequestError::Protocol { address: address.to_owned(), violation: error.to_string() }.into()
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

//! The login of a client: a user's name and secret, or the tokens of an OpenID provider.

use std::sync::Arc;

use parking_lot::RwLock;
use quipu_protocol::UserName;
use quipu_protocol::access::{Secret, Token, basic_header, bearer_header};
use tonic::metadata::AsciiMetadataValue;

/// Credentials with which a [`Client`](crate::Client) logs in. Clones share them.
#[derive(Clone, Debug)]
pub struct Login(Credentials);

#[derive(Clone, derive_more::Debug)]
enum Credentials {
    Secret {
        user: UserName,
        header: Arc<RwLock<AsciiMetadataValue>>,
    },
    #[debug("Tokens")]
    Tokens(Arc<dyn Fn() -> Token + Send + Sync>),
}

impl Login {
    /// Logs in as `user`, with its generated secret or its password.
    pub fn new(user: UserName, secret: &Secret) -> Self {
        let header = Arc::new(RwLock::new(sensitive(&basic_header(&user, secret))));
        Self(Credentials::Secret { user, header })
    }

    /// Logs in with the tokens of the cluster's OpenID provider, as the user that they name.
    ///
    /// `newest` is called before each call to a node, and must return without waiting. Renew the token elsewhere, before
    /// it expires. A node closes a connection whose last token has expired. Producers and readers then continue on a
    /// new one, with the newest token. If that has expired too, they fail.
    ///
    /// ```no_run
    /// # use quipu_sdk::{BoxError, ClientConfig, Login, Token};
    /// # async fn request_token() -> Result<Token, BoxError> { unreachable!() }
    /// # async fn example() -> Result<(), BoxError> {
    /// let (renewed, newest) = tokio::sync::watch::channel(request_token().await?);
    /// let login = Login::with_tokens(move || newest.borrow().clone());
    /// let config = ClientConfig::new(["10.0.0.1:7001"]).login(Some(login));
    /// // In another task, whenever half of the token's lifetime has passed:
    /// renewed.send_replace(request_token().await?);
    /// # Ok(())
    /// # }
    /// ```
    pub fn with_tokens(newest: impl Fn() -> Token + Send + Sync + 'static) -> Self {
        Self(Credentials::Tokens(Arc::new(newest)))
    }

    /// The user; `None` for a login with tokens. [`Access::oneself`](crate::Access::oneself) asks the cluster for it.
    pub fn user(&self) -> Option<&UserName> {
        match &self.0 {
            Credentials::Secret { user, .. } => Some(user),
            Credentials::Tokens(_) => None,
        }
    }

    /// Replaces the secret after a rotation, also for running clients. Call it before the old one ends. A login with
    /// tokens has no secret, and stays as it is.
    pub fn set_secret(&self, secret: &Secret) {
        if let Credentials::Secret { user, header } = &self.0 {
            *header.write() = sensitive(&basic_header(user, secret));
        }
    }

    pub(crate) fn header(&self) -> AsciiMetadataValue {
        match &self.0 {
            Credentials::Secret { header, .. } => header.read().clone(),
            Credentials::Tokens(newest) => sensitive(&bearer_header(&newest())),
        }
    }
}

/// Marks a header as sensitive, so that `Debug` and HTTP/2's compression skip it.
fn sensitive(header: &str) -> AsciiMetadataValue {
    let mut header: AsciiMetadataValue = header.parse().expect("base64 is ASCII");
    header.set_sensitive(true);
    header
}

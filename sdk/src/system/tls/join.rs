//! Gets the certificate of a new node for a join token. The node's key never leaves its machine.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quipu_protocol::access::Secret;
use quipu_protocol::environment::Environment;
use quipu_protocol::refusals::Retry;
use quipu_protocol::transport::{self, ChannelOptions};
use quipu_protocol::v1;
use quipu_protocol::v1::access_client::AccessClient;
use rcgen::PublicKeyData as _;

use super::authority::generate_key;
use super::{CertificateInfo, Issued, Pem, SystemTls, TlsError};

/// Time for a node to answer. It covers an election of the catalog's leader.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(12);
/// Number of times that each node is asked. The key stays the same, so that the token stays valid.
const ROUNDS: usize = 3;
const ROUND_PAUSE: Duration = Duration::from_millis(500);

/// A join token: its secret, and the CAs by which the new node recognizes the cluster.
#[derive(Clone, derive_more::Debug)]
#[debug("JoinToken {{ .. }}")]
pub struct JoinToken {
    /// From [`Access::create_join_token`](crate::Access::create_join_token).
    pub secret: Secret,
    /// The trusted CAs.
    pub authorities: Vec<CertificateInfo>,
}

/// Reason why a join token was not redeemed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The token's CAs are invalid, or no key can be generated.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// A node has refused the token.
    #[error("{address} refused: {message}")]
    Refused {
        /// The node's address.
        address: String,
        /// The node's message.
        message: String,
    },
    /// No node could issue a certificate.
    #[error("no node could issue the certificate: {}", .failures.join("; "))]
    Unavailable {
        /// The last failure at each address.
        failures: Vec<String>,
    },
}

impl JoinToken {
    /// Returns the token as one word: the secret and each CA, with commas between them.
    pub fn expose(&self) -> String {
        let mut parts = vec![self.secret.expose().to_owned()];
        for authority in &self.authorities {
            parts.push(URL_SAFE_NO_PAD.encode(&authority.der));
        }
        parts.join(",")
    }

    /// Returns the content of `ca.crt`.
    pub fn authorities_pem(&self) -> String {
        self.authorities.iter().map(CertificateInfo::pem).collect()
    }

    /// Reverses [`expose`](Self::expose).
    fn decode(text: &str) -> Option<Self> {
        let (secret, encoded_authorities) = text.trim().split_once(',')?;
        let secret = secret.parse().ok()?;
        let mut authorities = Vec::new();
        for encoded in encoded_authorities.split(',') {
            let der = URL_SAFE_NO_PAD.decode(encoded).ok()?;
            authorities.push(CertificateInfo::of("", &der).ok()?);
        }
        Some(Self { secret, authorities })
    }
}

impl FromStr for JoinToken {
    type Err = TlsError;

    fn from_str(text: &str) -> Result<Self, TlsError> {
        Self::decode(text)
            .ok_or_else(|| TlsError::invalid("join token", "expected the whole output of `quipu certs token`"))
    }
}

/// Generates a key, and redeems `token` for its certificate. One of the nodes at `addresses` must
/// have the CA's key.
pub async fn join(token: &JoinToken, addresses: &[String], environment: Environment) -> Result<Issued, JoinError> {
    let pem = Pem { authorities: token.authorities_pem(), own: None };
    let tls = SystemTls::from_pem(pem, Arc::clone(&environment.clock))?;
    let environment = Environment { tls: Some(Arc::new(tls)), ..environment };
    let key = generate_key()?;
    let request = v1::RedeemJoinTokenRequest {
        secret: token.secret.expose().to_owned(),
        public_key: key.subject_public_key_info().into(),
    };
    let mut failures = Vec::new();
    for round in 0..ROUNDS {
        if round > 0 {
            failures.clear();
            environment.clock.sleep(ROUND_PAUSE).await;
        }
        for address in addresses {
            match redeem(&environment, address, request.clone()).await? {
                Attempt::Issued { certificate } => return Ok(Issued { certificate, key: key.serialize_pem() }),
                Attempt::Failed { cause } => failures.push(format!("{address}: {cause}")),
            }
        }
    }
    Err(JoinError::Unavailable { failures })
}

/// Outcome of a request to one node.
enum Attempt {
    /// The node has issued this certificate, in PEM.
    Issued { certificate: String },
    /// Another node or a later round may succeed.
    Failed { cause: String },
}

/// Sends `request` to the node at `address`. Returns an error if further attempts are pointless.
async fn redeem(
    environment: &Environment,
    address: &str,
    request: v1::RedeemJoinTokenRequest,
) -> Result<Attempt, JoinError> {
    let channel = transport::channel(environment, address, ChannelOptions::default())
        .map_err(|error| TlsError::invalid("address", error))?;
    let mut client = AccessClient::new(channel);
    let status = match environment.clock.timeout(ANSWER_TIMEOUT, client.redeem_join_token(request)).await {
        Ok(Ok(answer)) => return Ok(Attempt::Issued { certificate: answer.into_inner().certificate }),
        Ok(Err(status)) => status,
        Err(_) => return Ok(Attempt::Failed { cause: format!("no answer within {ANSWER_TIMEOUT:?}") }),
    };
    match v1::Error::from_status(&status) {
        Some(error) if error.helpful_retry() == Retry::Never => {
            Err(JoinError::Refused { address: address.to_owned(), message: error.message })
        }
        _ => Ok(Attempt::Failed { cause: transport::cause_of(&status) }),
    }
}

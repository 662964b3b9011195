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
        let authorities =
            self.authorities.iter().map(|authority| format!(",{}", URL_SAFE_NO_PAD.encode(&authority.der)));
        format!("{}{}", self.secret.expose(), authorities.collect::<String>())
    }

    /// Returns the content of `ca.crt`.
    pub fn authorities_pem(&self) -> String {
        self.authorities.iter().map(CertificateInfo::pem).collect()
    }
}

impl FromStr for JoinToken {
    type Err = TlsError;

    fn from_str(text: &str) -> Result<Self, TlsError> {
        let authority = |part| CertificateInfo::of("", &URL_SAFE_NO_PAD.decode(part).ok()?).ok();
        let parsed = text.trim().split_once(',').and_then(|(secret, authorities)| {
            Some(Self {
                secret: secret.parse().ok()?,
                authorities: authorities.split(',').map(authority).collect::<Option<_>>()?,
            })
        });
        parsed.ok_or_else(|| TlsError::invalid("join token", "expected the whole output of `quipu certs token`"))
    }
}

/// Generates a key, and redeems `token` for its certificate. One of the nodes at `addresses` must
/// have the CA's key.
pub async fn join(token: &JoinToken, addresses: &[String], environment: Environment) -> Result<Issued, JoinError> {
    let tls =
        SystemTls::from_pem(Pem { authorities: token.authorities_pem(), own: None }, Arc::clone(&environment.clock))?;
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
            let channel = transport::channel(&environment, address, ChannelOptions::default());
            let mut client = AccessClient::new(channel.map_err(|error| TlsError::invalid("address", error))?);
            let failure =
                match environment.clock.timeout(ANSWER_TIMEOUT, client.redeem_join_token(request.clone())).await {
                    Ok(Ok(answer)) => {
                        return Ok(Issued { certificate: answer.into_inner().certificate, key: key.serialize_pem() });
                    }
                    Ok(Err(status)) => match v1::Error::from_status(&status) {
                        Some(v1::Error { kind: Some(kind), message }) if kind.refusal().retry == Retry::Never => {
                            return Err(JoinError::Refused { address: address.clone(), message });
                        }
                        _ => transport::cause_of(&status),
                    },
                    Err(_) => format!("no answer within {ANSWER_TIMEOUT:?}"),
                };
            failures.push(format!("{address}: {failure}"));
        }
    }
    Err(JoinError::Unavailable { failures })
}

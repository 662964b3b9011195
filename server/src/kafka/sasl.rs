//! The login of a connection: by its certificate, or by SASL.
//!
//! ```text
//!   SaslHandshake ─▶ PLAIN, OAUTHBEARER: one token │ SCRAM: two tokens ─▶ logged in, or closed
//! ```
//!
//! A login by OAUTHBEARER ends with its JWT. The response tells the client the remaining time, within which it repeats
//! the exchange on the same connection (KIP-368). Otherwise the connection is closed.
//!
//! A token is one message of the SASL exchange. After a handshake of version 0, each token is sent as a bare frame
//! without a request header. After later versions, tokens are sent in SaslAuthenticate requests.

use std::sync::Arc;

use bytes::Bytes;
use quipu_kafka::{
    ApiKey, ErrorCode, RequestHeader, decode_request, encode_response, sasl_authenticate, sasl_handshake,
};
use quipu_node::WakeLane;
use quipu_protocol::access::{ScramHash, basic_header, parse_bearer_header};
use quipu_protocol::v1::{self, error::Kind};

use super::failure::{Close, Failure};
use crate::security::{Caller, Connection, ScramExchange, Security};
use crate::services::{Sender, Shared};

/// A SASL mechanism.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mechanism {
    Plain,
    Scram(ScramHash),
    OauthBearer,
}

/// The mechanisms with their names. OAUTHBEARER is offered only by a node that knows an OpenID provider.
const MECHANISMS: [(&str, Mechanism); 4] = [
    ("PLAIN", Mechanism::Plain),
    (ScramHash::Sha256.name(), Mechanism::Scram(ScramHash::Sha256)),
    (ScramHash::Sha512.name(), Mechanism::Scram(ScramHash::Sha512)),
    ("OAUTHBEARER", Mechanism::OauthBearer),
];

/// Name of a login in the audit log.
const CALL: &str = "kafka/SaslAuthenticate";

/// The login state of one connection.
pub(super) struct Login {
    /// `None` on a node without TLS.
    secured: Option<(Arc<Security>, Arc<Connection>)>,
    /// The queue in which this connection's requests wait for sleeping logs to wake up.
    lane: WakeLane,
    step: Step,
    /// True after version 0 of the handshake, whose tokens have no request header.
    has_raw_tokens: bool,
}

/// The next message that a SASL exchange expects.
#[derive(Default)]
enum Step {
    /// No exchange is running.
    #[default]
    Idle,
    /// The client's first token of this mechanism.
    First(Mechanism),
    /// The second token of SCRAM.
    Proof(ScramExchange),
    /// The exchange has failed for this reason, and the connection is closed after the response.
    Failed(String),
}

impl Login {
    pub(super) fn new(secured: Option<(Arc<Security>, Arc<Connection>)>) -> Self {
        Self { secured, lane: WakeLane::default(), step: Step::Idle, has_raw_tokens: false }
    }

    /// Returns true if the client has identified itself, or need not do so because the node has no TLS.
    pub(super) fn is_complete(&self) -> bool {
        self.secured.as_ref().is_none_or(|(_, client)| client.has_identity())
    }

    /// Returns true if the next frame is a bare SASL token instead of a request.
    pub(super) fn expects_raw_token(&self) -> bool {
        self.has_raw_tokens && !matches!(self.step, Step::Idle)
    }

    /// Closes the connection after a failed login, so that each connection gets one attempt.
    pub(super) fn check_not_failed(&self) -> Result<(), Close> {
        if let Step::Failed(reason) = &self.step { Err(Close(reason.clone())) } else { Ok(()) }
    }

    /// Identifies the sender of a request.
    pub(super) async fn sender(&self, key: ApiKey) -> Result<Sender, v1::Error> {
        let caller = match self.secured.clone() {
            Some((security, client)) => {
                Box::pin(Caller::log_in(security, client, None, &format!("kafka/{}", key.name()))).await?
            }
            None => Caller::UNCHECKED,
        };
        Ok(Sender { caller, lane: Some(self.lane.clone()), span: None })
    }

    /// Answers SaslHandshake or SaslAuthenticate.
    pub(super) async fn answer(
        &mut self,
        shared: &Shared,
        header: &RequestHeader,
        body: Bytes,
    ) -> Result<Vec<Bytes>, Close> {
        if header.key == ApiKey::SaslHandshake.code() {
            self.has_raw_tokens = header.version == 0;
            let request = decode_request(header, body, 0)?;
            let response = self.handshake(&request);
            return Ok(encode_response::<sasl_handshake::Request>(header, &response));
        }
        let request: sasl_authenticate::Request = decode_request(header, body, 0)?;
        let outcome = match self.advance(shared, &request.auth_bytes).await {
            Ok(token) => Ok(token),
            Err(v1::Error { kind: Some(Kind::Unauthenticated(_)), message, .. }) => {
                self.step = Step::Failed(message.clone());
                Err(Failure::new(ErrorCode::SASL_AUTHENTICATION_FAILED, message))
            }
            // Clients give up after an error code, but reconnect after a closed connection.
            Err(error) => return Err(error.into()),
        };
        let Failure { code: error_code, message: error_message } = Failure::of(&outcome);
        let response = sasl_authenticate::Response {
            error_code,
            error_message,
            auth_bytes: outcome.unwrap_or_default().into(),
            session_lifetime_ms: self.session_lifetime_ms(shared),
        };
        Ok(encode_response::<sasl_authenticate::Request>(header, &response))
    }

    /// Returns the time until the JWT of the connection's login ends; 0 without one, which means no limit.
    fn session_lifetime_ms(&self, shared: &Shared) -> i64 {
        let ends_at = self.secured.as_ref().and_then(|(_, client)| client.token_ends_at());
        let now = shared.environment.clock.wall();
        ends_at.map_or(0, |ends_at| ends_at.get().saturating_sub(now.get()).max(1))
    }

    /// Answers a token that was sent as a bare frame. The answer is a bare frame too.
    pub(super) async fn answer_raw_token(&mut self, shared: &Shared, token: &[u8]) -> Result<Vec<Bytes>, Close> {
        let answer = self.advance(shared, token).await?;
        let length = u32::try_from(answer.len()).unwrap_or(u32::MAX);
        Ok(vec![Bytes::copy_from_slice(&length.to_be_bytes()), answer.into()])
    }

    /// Begins an exchange with the mechanism that the client has chosen. A listener without SASL offers none.
    fn handshake(&mut self, request: &sasl_handshake::Request) -> sasl_handshake::Response {
        let offers_sasl = self.secured.as_ref().is_some_and(|(_, client)| client.offers_sasl());
        let accepts_jwts = self.secured.as_ref().is_some_and(|(security, _)| security.provider.is_some());
        let is_offered = |mechanism: Mechanism| offers_sasl && (accepts_jwts || mechanism != Mechanism::OauthBearer);
        let offered: Vec<_> = MECHANISMS.into_iter().filter(|(_, mechanism)| is_offered(*mechanism)).collect();
        let chosen = offered.iter().find(|(name, _)| *name == request.mechanism);
        self.step = match chosen {
            Some((_, mechanism)) => Step::First(*mechanism),
            None if offers_sasl => {
                Step::Failed(format!("the SASL mechanism {:.40} is not supported", request.mechanism))
            }
            None => Step::Failed(
                "SASL is not offered here: check the client's security.protocol, and that the node has certificates"
                    .to_owned(),
            ),
        };
        sasl_handshake::Response {
            error_code: if chosen.is_some() { ErrorCode::NONE } else { ErrorCode::UNSUPPORTED_SASL_MECHANISM },
            mechanisms: offered.iter().map(|(name, _)| (*name).to_owned()).collect(),
        }
    }

    /// Processes a token of the client, and returns the token with which the node answers.
    async fn advance(&mut self, shared: &Shared, token: &[u8]) -> Result<String, v1::Error> {
        match (std::mem::take(&mut self.step), self.secured.clone()) {
            (Step::First(Mechanism::Plain), Some((security, client))) => {
                let authorization = plain_as_header(token).unwrap_or_default();
                Caller::log_in(security, client, Some(authorization.as_bytes()), CALL).await?;
                Ok(String::new())
            }
            (Step::First(Mechanism::OauthBearer), Some((security, client))) => {
                let authorization = oauth_bearer_as_header(token).unwrap_or("Bearer ");
                Caller::log_in(security, client, Some(authorization.as_bytes()), CALL).await?;
                Ok(String::new())
            }
            (Step::First(Mechanism::Scram(hash)), Some((security, client))) => {
                let (exchange, answer) =
                    security.begin_scram(&client, hash, token, &*shared.environment.random, CALL).await?;
                self.step = Step::Proof(exchange);
                Ok(answer)
            }
            (Step::Proof(exchange), Some((security, client))) => {
                security.finish_scram(&client, exchange, token, CALL).await
            }
            _ => Err(v1::Error::unauthenticated("SaslAuthenticate has to follow SaslHandshake")),
        }
    }
}

/// Converts a PLAIN token (RFC 4616) to an HTTP `Basic` authorization header, so that both protocols share one login.
/// Returns `None` for an invalid token.
fn plain_as_header(token: &[u8]) -> Option<String> {
    let (identity, login) = str::from_utf8(token).ok()?.split_once('\0')?;
    let (user, secret) = login.split_once('\0')?;
    if !identity.is_empty() && identity != user {
        return None;
    }
    Some(basic_header(&user.parse().ok()?, &secret.parse().ok()?))
}

/// Returns the HTTP `Bearer` authorization header inside an OAUTHBEARER token (RFC 7628); `None` for an invalid token.
///
/// The JWT alone names the user, so the client's authorization identity and its extensions are ignored.
fn oauth_bearer_as_header(token: &[u8]) -> Option<&str> {
    let mut fields = str::from_utf8(token).ok()?.split('\x01');
    if !fields.next()?.starts_with("n,") {
        return None;
    }
    let header = fields.find_map(|field| field.strip_prefix("auth="))?;
    parse_bearer_header(header.as_bytes()).is_some().then_some(header)
}

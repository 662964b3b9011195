//! The claims of a token: RFC 7519. They are checked by the environment's clock, and prove nothing without the signature.

use std::time::Duration;

use jsonwebtoken::dangerous::insecure_decode_claims;
use quipu_protocol::access::Token;
use quipu_protocol::{Timestamp, UserName};
use serde_json::{Map, Value};

use super::error::TokenError;
use crate::config::OauthConfig;

/// The claims that a token needs.
pub(super) struct Expected {
    issuer: String,
    audience: String,
    user_claim: String,
    /// Tolerated difference between the provider's clock and the node's.
    skew_ms: i64,
}

/// The login that a token allows.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::security) struct Grant {
    pub(in crate::security) user: UserName,
    /// The token's expiry, plus the tolerated difference between the clocks.
    pub(in crate::security) ends_at: Timestamp,
}

impl Expected {
    pub(super) fn new(config: &OauthConfig, skew: Duration) -> Self {
        Self {
            issuer: config.issuer.clone(),
            audience: config.audience.clone(),
            user_claim: config.user_claim.clone(),
            skew_ms: i64::try_from(skew.as_millis()).unwrap_or(i64::MAX),
        }
    }

    /// Returns the settings that decide which tokens are accepted, as `key=value`.
    pub(super) fn settings(&self) -> Vec<String> {
        vec![
            format!("oauth.issuer={}", self.issuer),
            format!("oauth.audience={}", self.audience),
            format!("oauth.user_claim={}", self.user_claim),
        ]
    }

    /// Returns the login that `token` allows at `now`, provided that its signature is right.
    pub(super) fn check(&self, token: &Token, now: Timestamp) -> Result<Grant, TokenError> {
        let claims: Map<String, Value> = insecure_decode_claims(token.expose()).map_err(|_| TokenError::Malformed)?;
        let text = |name: &str| claims.get(name).and_then(Value::as_str);
        if text("iss") != Some(&self.issuer) {
            return Err(TokenError::OtherIssuer);
        }
        let is_audience = |audience: &Value| audience.as_str() == Some(&self.audience);
        let has_audience = match claims.get("aud") {
            Some(Value::Array(audiences)) => audiences.iter().any(is_audience),
            audience => audience.is_some_and(is_audience),
        };
        if !has_audience {
            return Err(TokenError::OtherAudience);
        }

        let expires_at = milliseconds(claims.get("exp").ok_or(TokenError::NoExpiry)?)?;
        let ends_at = Timestamp::new(expires_at.saturating_add(self.skew_ms));
        if now >= ends_at {
            return Err(TokenError::Expired);
        }
        if let Some(not_before) = claims.get("nbf")
            && now.get().saturating_add(self.skew_ms) < milliseconds(not_before)?
        {
            return Err(TokenError::NotYetValid);
        }

        let user = text(&self.user_claim).and_then(|name| name.parse().ok()).ok_or(TokenError::NoUser)?;
        Ok(Grant { user, ends_at })
    }
}

/// Converts a time in seconds since 1970, which may have a fraction.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates, and parts of a millisecond do not matter")]
fn milliseconds(seconds: &Value) -> Result<i64, TokenError> {
    let seconds = seconds.as_f64().ok_or(TokenError::Malformed)?;
    Ok((seconds * 1_000.0) as i64)
}

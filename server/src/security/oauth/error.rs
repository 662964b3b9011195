//! Reasons why a token is not accepted.

/// Reason why a token is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::security) enum TokenError {
    Malformed,
    OtherIssuer,
    OtherAudience,
    NoExpiry,
    Expired,
    NotYetValid,
    NoUser,
    UnsupportedHeader,
    UnknownKey,
    WrongSignature,
    /// The token may be valid, but its key is unknown, and the provider's newest keys are not available.
    KeysUnavailable,
}

impl TokenError {
    /// The message for the client and the audit log. It quotes nothing from the token, which anybody may have written.
    pub(in crate::security) const fn text(self) -> &'static str {
        match self {
            Self::Malformed => "the token is not a JWT of at most 12 KiB",
            Self::OtherIssuer => "the token's claim iss differs from oauth.issuer",
            Self::OtherAudience => "the token's claim aud does not contain oauth.audience",
            Self::NoExpiry => "the token has no claim exp",
            Self::Expired => "the token has expired: request a new one",
            Self::NotYetValid => "the token is not valid yet: check the clocks, or raise oauth.clock_skew_ms",
            Self::NoUser => "the token has no user name in the claim that oauth.user_claim selects",
            Self::UnsupportedHeader => {
                "the token's header is not supported: expected RS256 to RS512, PS256 to PS512, ES256, ES384 or EdDSA, \
                 without critical extensions"
            }
            Self::UnknownKey => "the token is not signed by a key of the OpenID provider",
            Self::WrongSignature => "the token's signature is wrong",
            Self::KeysUnavailable => {
                "the token's key is unknown, and this node could not load the OpenID provider's newest keys in time"
            }
        }
    }
}

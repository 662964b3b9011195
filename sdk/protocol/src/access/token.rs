//! Tokens of an OpenID provider, and the header that carries them. Only a node looks inside a token.

use std::str::FromStr;
use std::sync::Arc;

use crate::names::ParseError;

/// Maximum length of a token, in bytes. With it, the headers of a gRPC call stay below their limit of 16 KiB.
const MAX_TOKEN_BYTES: usize = 12 << 10;

/// An access token of an OpenID provider: a signed JWT of up to 12 KiB. Clones are cheap, and `Debug` does not show it.
#[derive(Clone, derive_more::Debug)]
#[debug("Token(..)")]
pub struct Token(Arc<str>);

impl Token {
    /// Returns the token as text.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl FromStr for Token {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if text.len() <= MAX_TOKEN_BYTES && text.bytes().all(is_allowed) && text.split('.').count() == 3 {
            return Ok(Self(text.into()));
        }
        Err(ParseError(format!(
            "invalid token: expected a signed JWT, which is three parts of base64url between dots, of at most \
             {MAX_TOKEN_BYTES} bytes"
        )))
    }
}

/// Returns the value of the `authorization` header for a token: RFC 6750.
pub fn bearer_header(token: &Token) -> String {
    format!("Bearer {}", token.0)
}

/// Parses the value of an `authorization` header. `None` if it has another scheme than `Bearer`.
pub fn parse_bearer_header(header: &[u8]) -> Option<Result<Token, ParseError>> {
    let (scheme, token) = str::from_utf8(header).ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim_start().parse())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_through_its_header_and_nothing_prints_it() {
        let token: Token = "a.marked.c".parse().expect("a token");
        let parsed = parse_bearer_header(bearer_header(&token).as_bytes()).expect("the scheme").expect("a token");
        assert_eq!(parsed.expose(), "a.marked.c");
        assert_eq!(format!("{token:?}"), "Token(..)");
        assert!(parse_bearer_header(b"Basic a.b.c").is_none());
        for text in ["marked", "a.marked.c\n", &format!("a.marked.{}", "c".repeat(MAX_TOKEN_BYTES))] {
            assert!(!text.parse::<Token>().expect_err("is no token").to_string().contains("marked"));
        }
    }
}

//! Secrets, and the header that carries them.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;

use crate::digest::sha256;
use crate::environment::Random;
use crate::names::ParseError;
use crate::{UserName, v1};

const MAX_SECRET_BYTES: usize = 1_024;
/// Length of the random part of a generated secret, in bytes.
const RANDOM_BYTES: usize = 32;
/// Maximum length of an `authorization` header, in bytes.
const MAX_HEADER_BYTES: usize = 4_096;

/// Secret of a user or of a join token: 1 to 1,024 bytes without control characters. `Debug` does not show it.
///
/// A secret is [generated](Self::generate), or it is a *password* that somebody has chosen.
#[derive(Clone, derive_more::Debug)]
#[debug("Secret(..)")]
pub struct Secret(String);

impl Secret {
    /// Beginning of every generated secret, by which scanners can find leaked ones.
    pub const PREFIX: &str = "quipu_secret_";

    /// Generates a secret of 256 random bits.
    pub fn generate(random: &dyn Random) -> Self {
        Self(format!("{}{}", Self::PREFIX, URL_SAFE_NO_PAD.encode(random_bytes(random))))
    }

    /// Parses the content of a file or of an input field, which may end with a line break. Spaces belong to a password,
    /// but those around a generated secret were pasted by mistake, and are ignored.
    pub fn from_line(line: &str) -> Result<Self, ParseError> {
        let is_generated = line.trim_start().starts_with(Self::PREFIX);
        let text = if is_generated { line.trim() } else { line.trim_end_matches(['\r', '\n']) };
        text.parse()
    }

    /// Returns true if it has the form of a generated secret, and false for a password.
    pub fn is_generated(&self) -> bool {
        let random = self.0.strip_prefix(Self::PREFIX).and_then(|rest| URL_SAFE_NO_PAD.decode(rest).ok());
        random.is_some_and(|random| random.len() == RANDOM_BYTES)
    }

    /// Returns the secret as text.
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Returns its SHA-256 hash, under which a join token is stored.
    pub fn hash(&self) -> Bytes {
        Bytes::copy_from_slice(&sha256(self.0.as_bytes()))
    }
}

impl FromStr for Secret {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        if (1..=MAX_SECRET_BYTES).contains(&text.len()) && !text.contains(char::is_control) {
            return Ok(Self(text.to_owned()));
        }
        Err(ParseError(format!(
            "invalid secret: expected one line of 1 to {MAX_SECRET_BYTES} bytes, without control characters"
        )))
    }
}

impl fmt::Debug for v1::RedeemJoinTokenRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedeemJoinTokenRequest").finish_non_exhaustive()
    }
}

pub(super) fn random_bytes(random: &dyn Random) -> Vec<u8> {
    (0..RANDOM_BYTES / size_of::<u64>()).flat_map(|_| random.next().to_be_bytes()).collect()
}

/// Returns the value of the `authorization` header for a login: RFC 7617.
///
/// A colon ends the name in that header. So a colon inside the name is written as `%3A`, and a percent sign as `%25`.
pub fn basic_header(user: &UserName, secret: &Secret) -> String {
    format!("Basic {}", STANDARD.encode(format!("{}:{}", name_in_header(user), secret.0)))
}

fn name_in_header(user: &UserName) -> String {
    user.as_str().replace('%', "%25").replace(':', "%3A")
}

/// Parses the value of an `authorization` header. `None` if it is not a valid name and secret.
pub fn parse_basic_header(header: &[u8]) -> Option<(UserName, Secret)> {
    if header.len() > MAX_HEADER_BYTES {
        return None;
    }
    let (scheme, encoded) = str::from_utf8(header).ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = STANDARD.decode(encoded).ok()?;
    let (name, secret) = str::from_utf8(&decoded).ok()?.split_once(':')?;
    let user: UserName = name.replace("%3A", ":").replace("%25", "%").parse().ok()?;
    if name_in_header(&user) != name {
        return None;
    }
    Some((user, secret.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_keeps_its_spaces_and_a_generated_secret_does_not() {
        let password = Secret::from_line(" grüne Tür \r\n").expect("a password");
        assert_eq!((password.expose(), password.is_generated()), (" grüne Tür ", false));
        let generated = format!("{}{}", Secret::PREFIX, "A".repeat(43));
        let pasted = Secret::from_line(&format!(" {generated} \n")).expect("a secret");
        assert_eq!((pasted.expose(), pasted.is_generated()), (&*generated, true));
        assert!(!Secret::from_line("quipu_secret_chosen").expect("a password").is_generated());
        for line in ["", "\n", "two\nlines"] {
            Secret::from_line(line).expect_err(line);
        }
    }

    #[test]
    fn longest_header_round_trips_and_nothing_prints_the_secret() {
        let user: UserName = ":%25%3A".repeat(UserName::MAX_BYTES / 7).parse().expect("a name");
        let secret: Secret = ":".repeat(MAX_SECRET_BYTES).parse().expect("a secret");
        let (name, parsed) = parse_basic_header(basic_header(&user, &secret).as_bytes()).expect("a login");
        assert_eq!((name, parsed.expose()), (user, secret.expose()));
        assert_eq!(format!("{secret:?}"), "Secret(..)");
        assert!(!"marked\0".parse::<Secret>().expect_err("a NUL").to_string().contains("marked"));
    }
}

//! The section `oauth`: the OpenID provider whose tokens a node accepts.

use std::collections::BTreeMap;
use std::path::PathBuf;

use http::Uri;
use http::uri::Scheme;
use quipu_protocol::urls;

use super::error::ConfigError;
use super::keys::{CERTS_DIR, OAUTH_AUDIENCE, OAUTH_CA_FILE, OAUTH_ISSUER, OAUTH_JWKS, OAUTH_USER_CLAIM};

/// The keys of this section that are not settings, for the example file.
pub(super) const EXAMPLE: &str = r#"
# OpenID provider whose tokens log users in, exactly as in their claim iss. Needs
# security.certs_dir. Default: none, and no token is accepted.
# issuer = "https://login.example.com/realms/shop"

# Value that the claim aud of a token has to contain. Required with an issuer.
# audience = "quipu"

# Claim with the name of the user. Default: sub.
# user_claim = "sub"

# The provider's public keys: an address with https://, or a file. Default: the
# address in the issuer's /.well-known/openid-configuration.
# jwks = "/etc/quipu/jwks.json"

# File with the CAs of the provider's HTTPS. Default: those of the system.
# ca_file = "/etc/quipu/provider-ca.crt"
"#;

/// An OpenID provider, and the claims that its tokens need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OauthConfig {
    pub(crate) issuer: String,
    pub(crate) audience: String,
    pub(crate) user_claim: String,
    pub(crate) keys: KeysLocation,
    pub(crate) ca_file: Option<PathBuf>,
}

/// Place of a provider's public keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeysLocation {
    /// The issuer's metadata names it.
    Discovered,
    Url(String),
    File(PathBuf),
}

impl OauthConfig {
    /// Checks those `texts` of the section's keys that no other key can make valid.
    pub(super) fn check_values(texts: &BTreeMap<&str, String>) -> Result<(), ConfigError> {
        if let Some(issuer) = texts.get(OAUTH_ISSUER) {
            check_has_no_login(OAUTH_ISSUER, issuer)?;
        }
        if let Some(url) = texts.get(OAUTH_JWKS).filter(|jwks| jwks.contains("://")) {
            check_has_no_login(OAUTH_JWKS, url)?;
            check_https(OAUTH_JWKS, url, "an address with https://, or the path of a file")?;
        }
        Ok(())
    }

    /// Returns the keys that the section needs beside its `texts`.
    pub(super) fn missing(texts: &BTreeMap<&str, String>) -> Vec<&'static str> {
        if texts.values().all(String::is_empty) {
            return Vec::new();
        }
        let is_unset = |key: &&str| texts.get(key).is_none_or(String::is_empty);
        [OAUTH_ISSUER, OAUTH_AUDIENCE].into_iter().filter(is_unset).collect()
    }

    /// Checks the `texts` of the section's keys. Returns `None` if none is set. An empty text counts as unset.
    pub(super) fn of(texts: &BTreeMap<&str, String>, has_certificates: bool) -> Result<Option<Self>, ConfigError> {
        if texts.values().all(String::is_empty) {
            return Ok(None);
        }
        Self::check_values(texts)?;
        let text = |key| texts.get(key).filter(|text| !text.is_empty()).cloned();
        let issuer =
            text(OAUTH_ISSUER).ok_or(ConfigError::Missing { key: OAUTH_ISSUER, flag: "--set oauth.issuer=…" })?;
        // Without an audience, a token for any other service of the same provider would log its holder in.
        let audience = text(OAUTH_AUDIENCE)
            .ok_or(ConfigError::Missing { key: OAUTH_AUDIENCE, flag: "--set oauth.audience=…" })?;
        if !has_certificates {
            return Err(ConfigError::Contradiction {
                first: format!("{OAUTH_ISSUER} = {issuer}"),
                second: format!("no {CERTS_DIR}"),
                relation: "only a node with certificates has users and logins",
            });
        }
        let keys = match text(OAUTH_JWKS) {
            None => {
                check_https(OAUTH_ISSUER, &issuer, "an address with https://, unless oauth.jwks is set")?;
                KeysLocation::Discovered
            }
            Some(url) if url.contains("://") => KeysLocation::Url(url),
            Some(path) => KeysLocation::File(path.into()),
        };
        let user_claim = text(OAUTH_USER_CLAIM).unwrap_or_else(|| "sub".to_owned());
        Ok(Some(Self { issuer, audience, user_claim, keys, ca_file: text(OAUTH_CA_FILE).map(PathBuf::from) }))
    }
}

/// Refuses a login, which a node would not use, and would repeat in its messages.
fn check_has_no_login(key: &str, url: &str) -> Result<(), ConfigError> {
    if urls::has_login(url) {
        return Err(ConfigError::bad_url(key, url, "an address without a login"));
    }
    Ok(())
}

/// Refuses other schemes, since anybody on the network could replace the keys then.
fn check_https(key: &str, url: &str, expected: &'static str) -> Result<(), ConfigError> {
    if url.parse::<Uri>().unwrap_or_default().scheme() == Some(&Scheme::HTTPS) {
        return Ok(());
    }
    Err(ConfigError::bad_url(key, url, expected))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys_of(texts: &[(&'static str, &str)]) -> Result<KeysLocation, String> {
        let texts = texts.iter().map(|(key, text)| (*key, (*text).to_owned())).collect();
        let config = OauthConfig::of(&texts, true).map_err(|error| error.to_string())?;
        Ok(config.expect("a provider").keys)
    }

    #[test]
    fn provider_needs_an_audience_and_keys_that_nobody_can_replace() {
        let issuer = (OAUTH_ISSUER, "https://login.example.com");
        let audience = (OAUTH_AUDIENCE, "quipu");
        assert_eq!(keys_of(&[issuer, audience]), Ok(KeysLocation::Discovered));
        assert_eq!(
            keys_of(&[(OAUTH_ISSUER, "shop"), audience, (OAUTH_JWKS, "/k")]),
            Ok(KeysLocation::File("/k".into()))
        );
        for (texts, key) in [
            (&[issuer, (OAUTH_AUDIENCE, "")][..], OAUTH_AUDIENCE),
            (&[audience], OAUTH_ISSUER),
            (&[(OAUTH_ISSUER, "http://login.example.com"), audience], OAUTH_ISSUER),
            (&[issuer, audience, (OAUTH_JWKS, "http://login.example.com/keys")], OAUTH_JWKS),
            (&[issuer, audience, (OAUTH_JWKS, "https://ann:secret@login.example.com/keys")], OAUTH_JWKS),
        ] {
            let message = keys_of(texts).expect_err(key);
            assert!(message.contains(key), "{message}");
        }
    }
}

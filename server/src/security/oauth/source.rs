//! The place from which the provider's keys are loaded: a file, an address, or the address that its discovery names.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quipu_protocol::environment::Environment;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::https::{Https, HttpsError};
use super::keys::{KeySet, Keys, MAX_KEYS};
use crate::config::{KeysLocation, OauthConfig};

/// Maximum size of a document, in bytes.
const MAX_DOCUMENT_BYTES: usize = 1 << 20;

/// Loads the keys of one provider.
pub(super) struct Source {
    issuer: String,
    location: KeysLocation,
    https: Https,
}

/// Reason why the keys cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    #[error("cannot read {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("cannot get {url}: {source}")]
    Request { url: String, source: HttpsError },
    #[error("no answer has come within {0:?}")]
    TimedOut(Duration),
    #[error("{place} is not the expected JSON: {source}")]
    Syntax { place: String, source: serde_json::Error },
    #[error("the provider calls itself {0:?}: oauth.issuer has to be exactly that")]
    OtherIssuer(String),
    #[error("the provider has {0} keys: the limit is {MAX_KEYS}")]
    TooManyKeys(usize),
}

/// The parts of a provider's metadata that a node uses: OpenID Connect Discovery 1.0, section 3.
#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

impl Source {
    pub(super) fn new(config: &OauthConfig, environment: &Environment) -> Self {
        let https = Https::new(config.ca_file.clone(), environment);
        Self { issuer: config.issuer.clone(), location: config.keys.clone(), https }
    }

    pub(super) async fn load(&self) -> Result<Keys, LoadError> {
        let set: KeySet = match &self.location {
            KeysLocation::File(path) => read(path)?,
            KeysLocation::Url(url) => self.get(url).await?,
            KeysLocation::Discovered => {
                let url = self.discover().await?;
                self.get(&url).await?
            }
        };
        if set.keys.len() > MAX_KEYS {
            return Err(LoadError::TooManyKeys(set.keys.len()));
        }
        Ok(Keys::of(set))
    }

    /// Returns the address of the keys. It is asked for each time, since it may change.
    async fn discover(&self) -> Result<String, LoadError> {
        let url = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let Discovery { issuer, jwks_uri } = self.get(&url).await?;
        if issuer == self.issuer { Ok(jwks_uri) } else { Err(LoadError::OtherIssuer(issuer)) }
    }

    async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<T, LoadError> {
        let body = self.https.get(url, MAX_DOCUMENT_BYTES).await;
        // The query may contain a secret, and errors reach the node's log and the cluster's status.
        let place = quipu_protocol::urls::without_secrets(url);
        let body = body.map_err(|source| LoadError::Request { url: place.clone(), source })?;
        serde_json::from_slice(&body).map_err(|source| LoadError::Syntax { place, source })
    }
}

fn read(path: &Path) -> Result<KeySet, LoadError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_DOCUMENT_BYTES as u64).read_to_end(&mut bytes));
    read.map_err(|source| LoadError::File { path: path.to_owned(), source })?;
    serde_json::from_slice(&bytes).map_err(|source| LoadError::Syntax { place: path.display().to_string(), source })
}

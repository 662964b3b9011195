//! A store as an operator names it.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quipu_protocol::environment::Environment;
use quipu_protocol::urls;

use crate::bucket::Bucket;
use crate::directory::Directory;
use crate::error::{CloudError, StoreError};
use crate::keys::Keys;
use crate::store::Store;

const MAX_KEY_FILE_BYTES: u64 = 1 << 20;

/// Opens the bucket at a URL.
pub type Cloud = fn(&str) -> Result<Arc<dyn Bucket>, CloudError>;

/// The [`Cloud`] of a program without cloud clients.
pub fn no_cloud(_url: &str) -> Result<Arc<dyn Bucket>, CloudError> {
    Err(CloudError::NoClients)
}

/// Provider of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    /// Amazon S3 or a compatible store, with the scheme `s3`.
    Amazon,
    /// Google Cloud Storage, with the scheme `gs`.
    Google,
    /// Azure Blob Storage, with the scheme `az`.
    Azure,
}

/// The parts of a URL such as `s3://bucket/prefix`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketUrl<'a> {
    /// The provider that the scheme names.
    pub provider: Provider,
    /// Name of the bucket.
    pub bucket: &'a str,
    /// Path inside of the bucket. It may be empty.
    pub prefix: &'a str,
}

impl<'a> BucketUrl<'a> {
    /// Splits `url` into its parts. That needs no cloud client, so every build can check a configuration.
    pub fn parse(url: &'a str) -> Result<Self, CloudError> {
        let (provider, rest) = match url.split_once("://") {
            Some(("s3", rest)) => (Provider::Amazon, rest),
            Some(("gs", rest)) => (Provider::Google, rest),
            Some(("az", rest)) => (Provider::Azure, rest),
            _ => return Err(CloudError::UnknownScheme),
        };
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_allowed = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
        if bucket.is_empty() || !bucket.chars().all(is_allowed) {
            return Err(CloudError::InvalidBucket);
        }
        if prefix.contains('?') {
            return Err(CloudError::Query);
        }
        Ok(Self { provider, bucket, prefix })
    }
}

/// Address and keys of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// A directory, or a URL such as `s3://bucket/prefix`.
    pub address: String,
    /// File with the store's [`Keys`]; `None` if the store is not encrypted.
    pub key_file: Option<PathBuf>,
}

impl Location {
    /// The store's directory; `None` if the store is in a cloud.
    pub fn directory(&self) -> Option<&Path> {
        let path = self.address.strip_prefix("file://").unwrap_or(&self.address);
        // `s3:bucket` is a mistyped URL. As a directory, it would keep on one machine what is meant for the cloud.
        let is_url = path.contains("://") || path.split_once(':').is_some_and(|(start, _)| is_scheme(start));
        (!is_url).then_some(Path::new(path))
    }

    /// Opens the store like [`open`](Self::open), and creates its directory if that is missing, but not the
    /// directory's parent. A failure to create it is not reported here: the first use of the store fails then.
    pub fn create(&self, cloud: Cloud, environment: &Environment) -> Result<Store, StoreError> {
        let store = self.open(cloud, environment)?;
        if let Some(directory) = self.directory()
            && std::fs::create_dir(directory).is_ok()
        {
            let _ = File::open(directory.join("..")).and_then(|parent| parent.sync_all());
        }
        Ok(store)
    }

    /// Reads the keys, and opens the store. No request is sent, so this succeeds even while the store is
    /// unreachable.
    pub fn open(&self, cloud: Cloud, environment: &Environment) -> Result<Store, StoreError> {
        let keys = match &self.key_file {
            Some(path) => read_keys(path)?,
            None => Keys::default(),
        };
        let bucket = self.open_bucket(cloud, environment)?;
        Ok(Store::new(bucket, keys, environment.clone()))
    }

    fn open_bucket(&self, cloud: Cloud, environment: &Environment) -> Result<Arc<dyn Bucket>, StoreError> {
        let address = urls::without_secrets(&self.address);
        let unusable = |reason: &dyn Display| StoreError::Config(format!("cannot use the store {address:?}: {reason}"));
        let Some(directory) = self.directory() else { return cloud(&self.address).map_err(|error| unusable(&error)) };
        let root = std::path::absolute(directory).map_err(|error| unusable(&error))?;
        Ok(Arc::new(Directory::new(root, environment.clone())))
    }
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(char::is_alphabetic) && text.chars().all(char::is_alphanumeric)
}

fn read_keys(path: &Path) -> Result<Keys, StoreError> {
    let unusable =
        |reason: &dyn Display| StoreError::Config(format!("cannot use the key file {}: {reason}", path.display()));
    let file = File::open(path).map_err(|error| unusable(&error))?;
    let text = io::read_to_string(file.take(MAX_KEY_FILE_BYTES)).map_err(|error| unusable(&error))?;
    text.parse::<Keys>().map_err(|error| unusable(&error))
}

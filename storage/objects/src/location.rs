//! A store as an operator names it.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quipu_protocol::environment::Environment;

use crate::bucket::Bucket;
use crate::directory::Directory;
use crate::error::StoreError;
use crate::keys::Keys;
use crate::store::Store;

const MAX_KEY_FILE_BYTES: u64 = 1 << 20;

/// Opens the bucket at a URL. An error is the reason.
pub type Cloud = fn(&str) -> Result<Arc<dyn Bucket>, String>;

/// The [`Cloud`] of a program without cloud clients.
pub fn no_cloud(_url: &str) -> Result<Arc<dyn Bucket>, String> {
    Err("this program has no cloud clients: name a directory, or build it with `make install`".to_owned())
}

/// Address and keys of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// A directory, or a URL such as `s3://bucket/prefix`.
    pub address: String,
    /// File with its [`Keys`].
    pub key_file: Option<PathBuf>,
}

impl Location {
    /// Its directory; `None` in a cloud.
    pub fn directory(&self) -> Option<&Path> {
        let path = self.address.strip_prefix("file://").unwrap_or(&self.address);
        (!path.contains("://")).then_some(Path::new(path))
    }

    /// Like [`open`](Self::open), and creates a missing directory, but not its parent. A failure shows at the first use.
    pub fn create(&self, cloud: Cloud, environment: &Environment) -> Result<Store, StoreError> {
        let store = self.open(cloud, environment)?;
        if let Some(directory) = self.directory()
            && std::fs::create_dir(directory).is_ok()
        {
            let _ = File::open(directory.join("..")).and_then(|parent| parent.sync_all());
        }
        Ok(store)
    }

    /// Reads the keys, and opens the store without a request: it may be away.
    pub fn open(&self, cloud: Cloud, environment: &Environment) -> Result<Store, StoreError> {
        let read = |path: &Path| {
            let text = File::open(path).and_then(|file| io::read_to_string(file.take(MAX_KEY_FILE_BYTES)));
            let keys = text.map_err(|error| error.to_string()).and_then(|text| text.parse::<Keys>());
            keys.map_err(|reason| StoreError::Config(format!("cannot use the key file {}: {reason}", path.display())))
        };
        let keys = self.key_file.as_deref().map(read).transpose()?.unwrap_or_default();
        let bucket = match self.directory().map(std::path::absolute) {
            Some(Ok(root)) => Ok(Arc::new(Directory::new(root, environment.clone())) as Arc<dyn Bucket>),
            Some(Err(error)) => Err(error.to_string()),
            None => cloud(&self.address),
        };
        let bucket = bucket
            .map_err(|reason| StoreError::Config(format!("cannot use the store {:?}: {reason}", self.address)))?;
        Ok(Store::new(bucket, keys, environment.clone()))
    }
}

//! Buckets in Amazon S3 and compatible stores, Google Cloud Storage and Azure Blob Storage.
//!
//! A crate of its own, so that only programs that need these clients compile them.
#![forbid(unsafe_code)]

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt as _, RetryConfig};
use quipu_objects::{Bucket, BucketUrl, CloudError, MAX_OBJECT_BYTES, Pending, Provider};

/// Opens `s3://`, `gs://` or `az://` with `BUCKET/PREFIX`. The variables of the process that begin with `AWS_`,
/// `GOOGLE_` or `AZURE_` contain the credentials and the endpoint. See [`quipu_objects::Cloud`].
pub fn open(url: &str) -> Result<Arc<dyn Bucket>, CloudError> {
    // This fails only if the program has already installed a provider, which is then used.
    #[expect(deprecated, reason = "ring builds in seconds")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let BucketUrl { provider, bucket, prefix } = BucketUrl::parse(url)?;
    let prefix = Path::parse(prefix).map_err(|error| CloudError::Client(error.into()))?;
    let retry = RetryConfig { max_retries: 5, retry_timeout: Duration::from_secs(20), ..RetryConfig::default() };
    let store = match provider {
        Provider::Amazon => AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry).build().map(boxed),
        Provider::Google => {
            GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket).with_retry(retry).build().map(boxed)
        }
        Provider::Azure => {
            MicrosoftAzureBuilder::from_env().with_container_name(bucket).with_retry(retry).build().map(boxed)
        }
    };
    Ok(Arc::new(CloudBucket { store: store.map_err(|error| CloudError::Client(error.into()))?, prefix }))
}

fn boxed(store: impl ObjectStore) -> Box<dyn ObjectStore> {
    Box::new(store)
}

struct CloudBucket {
    store: Box<dyn ObjectStore>,
    prefix: Path,
}

impl CloudBucket {
    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(name.split('/').map(Into::into)).collect()
    }
}

impl Bucket for CloudBucket {
    fn put(&self, name: String, data: Bytes) -> Pending<'_, ()> {
        Box::pin(async move { self.store.put(&self.path(&name), data.into()).await.map(drop).map_err(failure) })
    }

    fn get(&self, name: String) -> Pending<'_, Option<Bytes>> {
        Box::pin(async move {
            match self.store.get(&self.path(&name)).await {
                Err(Error::NotFound { .. }) => Ok(None),
                Ok(object) if object.meta.size > MAX_OBJECT_BYTES => Err(io::ErrorKind::FileTooLarge.into()),
                object => object.map_err(failure)?.bytes().await.map(Some).map_err(failure),
            }
        })
    }

    fn has(&self, name: String) -> Pending<'_, bool> {
        Box::pin(async move {
            match self.store.head(&self.path(&name)).await {
                Err(Error::NotFound { .. }) => Ok(false),
                found => found.map(|_| true).map_err(failure),
            }
        })
    }

    fn delete(&self, name: String) -> Pending<'_, ()> {
        Box::pin(async move {
            match self.store.delete(&self.path(&name)).await {
                Err(Error::NotFound { .. }) => Ok(()),
                deleted => deleted.map_err(failure),
            }
        })
    }

    fn list(&self, directory: String) -> Pending<'_, BTreeSet<String>> {
        Box::pin(async move {
            let listed = self.store.list_with_delimiter(Some(&self.path(&directory))).await.map_err(failure)?;
            let paths = listed.objects.iter().map(|object| &object.location).chain(&listed.common_prefixes);
            Ok(paths.filter_map(Path::filename).map(str::to_owned).collect())
        })
    }
}

/// Converts the client's error. The root cause, such as a refused connection, is appended unless the message has it
/// already.
fn failure(error: Error) -> io::Error {
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |cause| cause.source());
    let message = error.to_string();
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    let message = if message.contains(&cause) { message } else { format!("{message}: {cause}") };
    io::Error::other(message.replace('\n', " "))
}

//! Object stores, for the old records of logs and for backups.
//!
//! ```text
//!   Store: time limits, hashes, encryption ─▶ Bucket: a directory, a cloud, or the simulator's
//! ```
#![forbid(unsafe_code)]

mod bucket;
mod directory;
mod error;
mod keys;
mod location;
mod store;

pub use bucket::{Bucket, MAX_OBJECT_BYTES, MemoryBucket, Pending};
pub use error::{CloudError, KeyFileError, StoreError};
pub use keys::{KeyId, Keys};
pub use location::{BucketUrl, Cloud, Location, Provider, no_cloud};
pub use store::{READS_OF_DAMAGED, Store};

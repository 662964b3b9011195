//! Configuration of one copy of a database.

use std::path::PathBuf;
use std::time::Duration;

use quipu_sdk::{CheckpointPolicy, ClientConfig, Compression, LogName};

/// Configuration of a [`Database`](crate::Database).
#[derive(Clone, Debug)]
pub struct Config {
    /// Addresses, login and timeouts. Its `session_timeout` is the time after which a silent primary
    /// is replaced. Default: 500 ms.
    pub client: ClientConfig,
    /// Log of the database.
    pub log: LogName,
    /// Creates a missing log, with exclusive writers and `trim_to_checkpoint`. Default: false, so that a wrong
    /// address or name does not yield an empty database.
    pub creates_log: bool,
    /// Directory of this copy, created if it is missing. It is a cache: each start rebuilds the files
    /// `quipu-cache.*` in it, once it has found the log.
    pub directory: PathBuf,
    /// Name that operators see: 1 to 242 bytes that no other copy has. Default: a random one.
    pub name: Option<String>,
    /// Lets this copy become the primary. Default: true.
    pub is_candidate: bool,
    /// Conditions for a checkpoint; `None` for only by hand. Default: [`CheckpointPolicy::default`].
    pub checkpoints: Option<CheckpointPolicy>,
    /// Compression of records. Default: LZ4.
    pub compression: Compression,
}

impl Config {
    /// Returns the defaults. `bootstrap` has addresses (`host:port`) of some of the cluster's nodes.
    pub fn new(
        bootstrap: impl IntoIterator<Item = impl Into<String>>,
        log: LogName,
        directory: impl Into<PathBuf>,
    ) -> Self {
        Self {
            client: ClientConfig { session_timeout: Duration::from_millis(500), ..ClientConfig::new(bootstrap) },
            log,
            creates_log: false,
            directory: directory.into(),
            name: None,
            is_candidate: true,
            checkpoints: Some(CheckpointPolicy::default()),
            compression: Compression::Lz4,
        }
    }
}

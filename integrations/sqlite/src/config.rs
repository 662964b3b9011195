//! Configuration of one copy of a database.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quipu_sdk::{CheckpointPolicy, ClientConfig, Compression, LogName};
use rusqlite::Connection;

use crate::error::Error;

const MAX_TIME_LIMIT: Duration = Duration::from_secs(86_400);

/// Configuration of a [`Database`](crate::Database). It may get further fields, so start from [`Config::new`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// Addresses, login and timeouts of the client. Its `session_timeout` is the time after which a primary that does
    /// not respond is replaced. [`Config::new`] sets that timeout to 500 ms.
    pub client: ClientConfig,
    /// Log of the database.
    pub log: LogName,
    /// Creates a missing log, with exclusive writers and `trim_to_checkpoint`. Default: false, so that a wrong
    /// address or name does not yield an empty database.
    pub creates_log: bool,
    /// Directory of this copy, created if it is missing. It is a cache: a start checks the files
    /// `quipu-cache.*` in it, and continues with them or rebuilds them.
    pub directory: PathBuf,
    /// Name that operators see: 1 to 237 bytes that no other copy has. Default: a random one.
    pub name: Option<String>,
    /// Lets this copy become the primary. Default: true.
    pub is_candidate: bool,
    /// Conditions for an automatic checkpoint; `None` disables automatic checkpoints. Default:
    /// [`CheckpointPolicy::default`].
    pub checkpoints: Option<CheckpointPolicy>,
    /// Compression of records. Default: LZ4.
    pub compression: Compression,
    /// Time after which the statements of a read or of a transaction are interrupted. Default: 10 s, at most a day.
    ///
    /// A copy applies no commit during a read. So raise the limit only on a copy that cannot become the primary.
    pub time_limit: Duration,
    /// Time limit of `migrate`, `vacuum` and `import`. Default: 10 minutes, at most a day.
    pub migration_time_limit: Duration,
    /// Prepares each new connection. Default: none.
    pub on_connect: Option<ConnectionHook>,
}

/// A function that prepares each new connection of a copy: it registers functions and collations, and sets pragmas.
///
/// The hook runs often, since the first read after each commit needs a new connection. It cannot change the database.
/// Give all copies the same hook. Foreign keys are on before it runs, and so is `secure_delete` on the connection that
/// writes.
///
/// ```
/// # use quipu_sqlite::rusqlite::functions::FunctionFlags;
/// let hook = quipu_sqlite::ConnectionHook::new(|connection| {
///     let flags = FunctionFlags::SQLITE_DETERMINISTIC;
///     connection.create_scalar_function("slug", 1, flags, |call| Ok(call.get::<String>(0)?.to_lowercase()))?;
///     connection.execute_batch("PRAGMA recursive_triggers = ON")
/// });
/// ```
#[derive(Clone)]
pub struct ConnectionHook(Arc<Preparation>);

type Preparation = dyn Fn(&mut Connection) -> rusqlite::Result<()> + Send + Sync;

impl ConnectionHook {
    /// Creates a hook that calls `prepare`.
    pub fn new(prepare: impl Fn(&mut Connection) -> rusqlite::Result<()> + Send + Sync + 'static) -> Self {
        Self(Arc::new(prepare))
    }

    pub(crate) fn call(&self, connection: &mut Connection) -> rusqlite::Result<()> {
        (self.0)(connection)
    }
}

impl fmt::Debug for ConnectionHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ConnectionHook")
    }
}

impl Config {
    /// Returns the defaults. `bootstrap` has addresses (`host:port`) of some of the cluster's nodes.
    pub fn new(
        bootstrap: impl IntoIterator<Item = impl Into<String>>,
        log: LogName,
        directory: impl Into<PathBuf>,
    ) -> Self {
        Self {
            client: ClientConfig::new(bootstrap).session_timeout(Duration::from_millis(500)),
            log,
            creates_log: false,
            directory: directory.into(),
            name: None,
            is_candidate: true,
            checkpoints: Some(CheckpointPolicy::default()),
            compression: Compression::Lz4,
            time_limit: Duration::from_secs(10),
            migration_time_limit: Duration::from_secs(600),
            on_connect: None,
        }
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        for (field, limit) in [("time_limit", self.time_limit), ("migration_time_limit", self.migration_time_limit)] {
            if limit.is_zero() || limit > MAX_TIME_LIMIT {
                return Err(Error::InvalidTimeLimit { field, limit });
            }
        }
        Ok(())
    }
}

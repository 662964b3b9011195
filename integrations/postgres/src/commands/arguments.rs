//! Flags that several commands share.

use clap::Args;
use quipu_sdk::LogName;

use crate::client::{Conninfo, ConninfoError};

/// The flag `--log`.
#[derive(Debug, Args)]
pub struct LogArgument {
    /// Log with the WAL of the database cluster.
    #[arg(long = "log", value_name = "NAME", env = "QUIPU_POSTGRES_LOG")]
    pub log_name: LogName,
}

/// The flag `--source`.
#[derive(Args, derive_more::Debug)]
#[debug("SourceArgument {{ .. }}")]
pub struct SourceArgument {
    /// PostgreSQL server: "host=HOST port=PORT user=USER …" or postgresql://USER@HOST:PORT.
    ///
    /// PGHOST, PGPASSWORD, PGSSLMODE, ~/.pgpass and the like supply defaults, as for psql.
    #[arg(long, value_name = "CONNINFO", env = "QUIPU_POSTGRES_SOURCE", hide_env_values = true)]
    source: String,
}

impl SourceArgument {
    /// Parses the flag. clap does not, since its errors would quote the password.
    pub fn conninfo(&self) -> Result<Conninfo, ConninfoError> {
        Conninfo::with_process_defaults(&self.source)
    }
}

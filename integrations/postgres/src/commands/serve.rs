//! The command `serve`.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use clap::Args;
use quipu_sdk::{Client, Environment};

use super::arguments::LogArgument;
use super::exit::{Exit, Failure};
use super::signals::until_stopped;
use crate::serve::{ServeConfig, ServerTls, Verifier, serve};

/// Bytes that are read from the password file. More than the longest password.
const MAX_PASSWORD_FILE_BYTES: u64 = 4_096;

/// Arguments of `serve`.
#[derive(Debug, Args)]
pub struct ServeArguments {
    #[command(flatten)]
    log: LogArgument,
    /// Address to listen on. Any but a loopback address needs --password-file or --insecure.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:5433")]
    listen: String,
    /// File with the password of all roles, for SCRAM-SHA-256: one line of ASCII.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Admit clients without a password on any address. Each of them can read the whole database.
    #[arg(long, conflicts_with = "password_file")]
    insecure: bool,
    /// Certificate in PEM format, followed by its intermediates. Clients must then use TLS.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert, in PEM format.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Most clients at a time. pg_basebackup -X stream counts twice.
    #[arg(long, value_name = "COUNT", default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..))]
    max_connections: u16,
}

impl ServeArguments {
    #[expect(clippy::print_stdout, reason = "scripts wait for this line")]
    pub(super) async fn run(self, client: &Client, environment: &Environment) -> Result<(), Failure> {
        let tls = self.tls_cert.zip(self.tls_key).map(|(certificate, key)| ServerTls::read(&certificate, &key));
        let config = ServeConfig {
            password: self.password_file.map(|path| verifier(&path, environment)).transpose()?,
            tls: tls.transpose().map_err(|error| Failure::new(Exit::Usage, &error))?,
            max_connections: self.max_connections,
            ..ServeConfig::new(self.log.log_name)
        };
        let failed =
            |error| Failure { exit: Exit::Failed, message: format!("cannot listen on {}: {error}", self.listen) };
        let listener = environment.network.listen(&self.listen).await.map_err(failed)?;
        let address = listener.local_address().map_err(failed)?;
        if !address.ip().to_canonical().is_loopback() {
            if config.password.is_none() && !self.insecure {
                let message = format!("{address} is not a loopback address: pass --password-file FILE, or --insecure");
                return Err(Failure { exit: Exit::Usage, message });
            }
            if config.tls.is_none() {
                tracing::warn!("WAL and backups cross the network unencrypted: pass --tls-cert and --tls-key");
            }
        }
        until_stopped(async {
            println!("listening on {address}");
            match serve(client, environment, config, listener).await {}
        })
        .await
    }
}

fn verifier(path: &Path, environment: &Environment) -> Result<Verifier, Failure> {
    let unusable = |reason| Failure { exit: Exit::Usage, message: format!("cannot use {}: {reason}", path.display()) };
    let text = File::open(path).and_then(|file| io::read_to_string(file.take(MAX_PASSWORD_FILE_BYTES)));
    let text = text.map_err(|error| unusable(error.to_string()))?;
    let salt = u128::from(environment.random.next()) << 64 | u128::from(environment.random.next());
    Verifier::new(text.trim_end_matches(['\r', '\n']), salt.to_be_bytes()).map_err(|error| unusable(error.to_string()))
}

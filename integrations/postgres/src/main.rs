//! `quipu-postgres`: the commands of `quipu postgres` as a small program for database hosts.
#![forbid(unsafe_code)]

use std::env;
use std::error::Error;
use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use quipu_postgres::PostgresCommand;
use quipu_postgres::commands::{Exit, Failure, exit_before_run, install_panic_exit};
use quipu_postgres::report::with_sources;
use quipu_sdk::system::tls::{AUTHORITIES_FILE, Pem, SystemTls};
use quipu_sdk::{Client, ClientConfig, Environment, Login, Secret, UserName, system};
use tracing::level_filters::LevelFilter;

/// Bytes that are read from a file with a secret.
const MAX_SECRET_FILE_BYTES: u64 = 4_096;

/// PostgreSQL on Quipu: synchronous standby, WAL archive and fence.
#[derive(Parser)]
#[command(name = "quipu-postgres", version, next_help_heading = "Connection to the cluster")]
struct Arguments {
    /// Addresses of nodes of the cluster: host:port,host:port,… One reachable node is enough.
    #[arg(long, global = true, value_name = "ADDRESS,…", env = "QUIPU_BOOTSTRAP", value_delimiter = ',')]
    bootstrap: Vec<String>,
    /// Connect with TLS, and trust the CAs in ca.crt of this directory. Without --user, tls.crt and
    /// tls.key in it identify the user.
    #[arg(long, global = true, value_name = "DIRECTORY", env = "QUIPU_CERTS")]
    certs: Option<PathBuf>,
    /// Log in as this user, with a secret. Needs --certs.
    #[arg(long = "user", global = true, value_name = "NAME", env = "QUIPU_USER")]
    login_user: Option<UserName>,
    /// File with the secret of --user. Default: the secret itself in QUIPU_SECRET.
    #[arg(long = "secret-file", global = true, value_name = "FILE", env = "QUIPU_SECRET_FILE")]
    login_secret_file: Option<PathBuf>,
    #[command(subcommand)]
    command: PostgresCommand,
}

fn main() -> ExitCode {
    install_panic_exit(env::args_os());
    run()
}

// One thread: a commit passes the socket, the producer and the connection to the leader without a thread switch.
#[tokio::main(flavor = "current_thread")]
async fn run() -> ExitCode {
    let exit = exit_before_run(env::args_os()).unwrap_or(Exit::Usage);
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            // There is no other place to report a failure of the output.
            let _ = error.print();
            return if error.use_stderr() { exit } else { Exit::Success }.into();
        }
    };
    let level = env::var("QUIPU_LOG").ok().and_then(|level| level.parse().ok()).unwrap_or(LevelFilter::INFO);
    let format = tracing_subscriber::fmt().with_writer(io::stderr).with_ansi(io::stderr().is_terminal());
    // The report of a failed write would panic, since it goes to standard error too.
    format.log_internal_errors(false).with_target(false).with_max_level(level).init();
    if let Some(code) = arguments.command.run_without_cluster(&system::environment()).await {
        return code;
    }
    match arguments.connect() {
        Ok((client, environment)) => arguments.command.run(&client, &environment).await,
        Err(error) => Failure { exit, message: with_sources(&*error) }.report(),
    }
}

impl Arguments {
    fn connect(&self) -> Result<(Client, Environment), Box<dyn Error>> {
        if self.bootstrap.is_empty() {
            return Err("no cluster is given: pass --bootstrap HOST:PORT, or set QUIPU_BOOTSTRAP".into());
        }
        let mut config = ClientConfig::new(self.bootstrap.iter().map(|address| address.trim()));
        config.login = self.login()?;
        let mut environment = system::environment();
        let clock = Arc::clone(&environment.clock);
        environment.tls = match (&self.certs, &config.login) {
            (None, None) => None,
            (None, Some(_)) => return Err("a login needs TLS: pass --certs DIRECTORY".into()),
            (Some(directory), None) => Some(Arc::new(SystemTls::open(directory, clock)?)),
            // A user with a secret presents no certificate.
            (Some(directory), Some(_)) => {
                let path = directory.join(AUTHORITIES_FILE);
                let authorities = fs::read_to_string(&path).map_err(|error| unreadable(&path, &error))?;
                Some(Arc::new(SystemTls::from_pem(Pem { authorities, own: None }, clock)?))
            }
        };
        Ok((Client::new(config, environment.clone())?, environment))
    }

    fn login(&self) -> Result<Option<Login>, Box<dyn Error>> {
        let secret = match &self.login_secret_file {
            Some(path) => {
                let text = File::open(path).and_then(|file| io::read_to_string(file.take(MAX_SECRET_FILE_BYTES)));
                Some(text.map_err(|error| unreadable(path, &error))?)
            }
            None => env::var("QUIPU_SECRET").ok().filter(|secret| !secret.is_empty()),
        };
        match (&self.login_user, secret) {
            (Some(user), Some(secret)) => Ok(Some(Login::new(user.clone(), &secret.trim().parse::<Secret>()?))),
            (Some(user), None) => Err(format!("no secret is given for user {user}: pass --secret-file FILE").into()),
            (None, Some(_)) => Err("a secret is given without a user: pass --user NAME".into()),
            (None, None) => Ok(None),
        }
    }
}

fn unreadable(path: &Path, error: &io::Error) -> String {
    format!("cannot read {}: {error}", path.display())
}

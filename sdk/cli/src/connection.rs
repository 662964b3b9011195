//! Connection of a command to its cluster.

use std::time::Duration;

use clap::Args;
use quipu_sdk::{Client, ClientConfig, Environment};

use super::failure::Failure;
use super::silence;

/// Addresses of the cluster, and the time limit of retries.
#[derive(Debug, Args)]
#[command(next_help_heading = "Connection to the cluster")]
pub struct ConnectionArguments {
    /// Addresses of nodes of the cluster: host:port,host:port,… One reachable node is enough.
    /// Required by every command that uses a cluster.
    #[arg(
        long,
        global = true,
        value_name = "ADDRESS,…",
        env = "QUIPU_BOOTSTRAP",
        hide_env_values = true,
        value_delimiter = ','
    )]
    bootstrap: Vec<String>,
    /// Give up after this many seconds of retries, from 1 to 86400. Default: 30; 120 for appended
    /// records; 3 for quipu top.
    ///
    /// After a timeout, exit code 4 means that nothing was changed, and 3 that something may have
    /// been. The election of a new leader takes up to two seconds. If there is no response for one
    /// or two seconds, standard error names the addresses that are tried.
    #[arg(long, global = true, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    timeout: Option<u64>,
}

impl ConnectionArguments {
    /// Creates a client, which connects when it is first used. Standard error reports when the
    /// cluster does not respond.
    pub(crate) fn client(&self, environment: &Environment) -> Result<Client, Failure> {
        let config = self.config()?;
        // With a shorter limit, the error of the command comes first.
        if config.retry_timeout <= silence::SILENT_FOR {
            return Ok(Client::new(config, environment.clone())?);
        }
        self.following_client(environment)
    }

    /// Creates a client that reports a silent cluster regardless of --timeout. For commands that
    /// follow a log, and therefore never give up.
    pub(crate) fn following_client(&self, environment: &Environment) -> Result<Client, Failure> {
        let client = Client::new(self.config()?, environment.clone())?;
        let watch = silence::watch(client.clone(), environment.clone());
        environment.tasks.spawn("cli-silence", Box::pin(watch)).detach();
        Ok(client)
    }

    /// Creates a client that gives up after `timeout`, unless --timeout is given. For requests that
    /// are repeated at an interval anyway.
    pub(crate) fn client_with_timeout(&self, environment: &Environment, timeout: Duration) -> Result<Client, Failure> {
        let mut config = self.config()?;
        config.retry_timeout = self.timeout().unwrap_or(timeout);
        config.request_timeout = config.request_timeout.min(config.retry_timeout);
        Ok(Client::new(config, environment.clone())?)
    }

    fn config(&self) -> Result<ClientConfig, Failure> {
        if self.bootstrap.is_empty() {
            let message = "no cluster is given: set --bootstrap host:port,host:port or QUIPU_BOOTSTRAP";
            return Err(Failure::Usage(message.to_owned()));
        }
        let mut config = ClientConfig::new(self.bootstrap.iter().map(|address| address.trim()));
        config.retry_timeout = self.timeout().unwrap_or(config.retry_timeout);
        Ok(config)
    }

    /// Value of --timeout, if it is given.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        self.timeout.map(Duration::from_secs)
    }
}

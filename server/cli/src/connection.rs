//! Connection of a command to its cluster.

use std::ops::Deref;
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::{Failure, with_causes};
use quipu_connection::{ConnectError, ConnectionFlags};
use quipu_sdk::{Client, Environment};

use super::silence;

/// The [`ConnectionFlags`], with the clients that the commands of `quipu` make from them.
#[derive(Debug, Args)]
pub struct ConnectionArguments {
    #[command(flatten)]
    flags: ConnectionFlags,
}

impl Deref for ConnectionArguments {
    type Target = ConnectionFlags;

    fn deref(&self) -> &ConnectionFlags {
        &self.flags
    }
}

impl ConnectionArguments {
    /// Creates a client, which connects when it is first used. Standard error reports when the
    /// cluster does not respond.
    ///
    /// # Errors
    /// [`Failure`] if no cluster is given, or a profile, a certificate or a secret cannot be used.
    pub fn client(&self, environment: &Environment) -> Result<Client, Failure> {
        // With such a short timeout, the command fails with its own error before a silent cluster would be reported.
        if self.timeout().is_some_and(|timeout| timeout <= silence::SILENT_FOR) {
            let (config, environment) = self.prepare(environment).map_err(connect_failure)?;
            return Ok(Client::new(config, environment)?);
        }
        self.following_client(environment)
    }

    /// Creates a client that reports a silent cluster regardless of --timeout. For commands that
    /// follow a log, and therefore never give up.
    pub(crate) fn following_client(&self, environment: &Environment) -> Result<Client, Failure> {
        let (config, environment) = self.prepare(environment).map_err(connect_failure)?;
        let client = Client::new(config, environment.clone())?;
        let watch = silence::watch(client.clone(), environment.clone());
        environment.tasks.spawn("cli-silence", Box::pin(watch)).detach();
        Ok(client)
    }

    /// Creates a client that gives up after `timeout`, unless --timeout is given. For requests that
    /// are repeated at an interval anyway.
    pub(crate) fn client_with_timeout(&self, environment: &Environment, timeout: Duration) -> Result<Client, Failure> {
        let (mut config, environment) = self.prepare(environment).map_err(connect_failure)?;
        config.retry_timeout = self.timeout().unwrap_or(timeout);
        config.request_timeout = config.request_timeout.min(config.retry_timeout);
        Ok(Client::new(config, environment)?)
    }
}

/// Converts an error of the flags, the variables or the profiles. This cannot be a `From` implementation, because both
/// types belong to other crates.
pub(crate) fn connect_failure(error: ConnectError) -> Failure {
    let message = with_causes(&error);
    if error.is_usage() { Failure::Usage(message) } else { Failure::Refused(message) }
}

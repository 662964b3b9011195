//! A walsender without a database: standbys, `pg_receivewal` and `pg_basebackup` stream from the log.
//!
//! ```text
//!   accept ──► login ──► connection ──► IDENTIFY_SYSTEM, SHOW, TIMELINE_HISTORY, slots
//!              TLS, SCRAM    ├─────► stream: START_REPLICATION
//!                            └─────► base_backup: BASE_BACKUP
//! ```
//!
//! Connections share no state, and only read the log. They therefore send only acknowledged WAL, and a failure of Quipu
//! fails at most a command. A client does not keep WAL from being trimmed, however far behind it is.

mod base_backup;
mod command;
mod config;
mod conversation;
mod error;
mod login;
mod peer;
mod scram;
mod stream;
mod tar_frames;
mod whole_records;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use quipu_sdk::environment::{Connection, Listener, Task};
use quipu_sdk::{Client, Environment};
use tokio::sync::Semaphore;

use crate::report::with_sources;
use conversation::Conversation;
use error::ServeError;

pub use config::{ServeConfig, ServerTls, TlsError};
pub use scram::{InvalidPassword, Verifier};

/// Most connections beyond `max_connections`: those that log in, or receive their rejection.
const MAX_EXTRA_CONNECTIONS: usize = 64;
/// Pause after a failure to accept, such as a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves the connections of `listener` without an end. Dropping the future closes them all.
pub async fn serve(
    client: &Client,
    environment: &Environment,
    config: ServeConfig,
    mut listener: Box<dyn Listener>,
) -> Infallible {
    let limit = usize::from(config.max_connections) + MAX_EXTRA_CONNECTIONS;
    let sessions = Semaphore::new(config.max_connections.into());
    let server = Arc::new(Server { client: client.clone(), environment: environment.clone(), config, sessions });
    let mut tasks: Vec<Task> = Vec::new();
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!("cannot accept a connection: {error}");
                environment.clock.sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        tasks.retain(|task| !task.is_finished());
        if tasks.len() >= limit {
            tracing::warn!("closing the connection from {address}: {limit} connections are open");
            continue;
        }
        let server = Arc::clone(&server);
        let connection = async move {
            match server.converse(stream).await {
                Err(error) if !error.is_disconnect() => {
                    tracing::warn!("closed the connection from {address}: {}", with_sources(&error));
                }
                _ => tracing::debug!("the connection from {address} has ended"),
            }
        };
        tasks.push(environment.tasks.spawn("postgres-serve", Box::pin(connection)));
    }
}

struct Server {
    client: Client,
    environment: Environment,
    config: ServeConfig,
    /// One permit for each client that has logged in.
    sessions: Semaphore,
}

impl Server {
    /// Logs a client in, and runs its commands until the connection ends.
    async fn converse(&self, stream: Box<dyn Connection>) -> Result<(), ServeError> {
        let limit = self.config.login_timeout;
        let login = self.environment.clock.timeout(limit, login::accept(stream, &self.config, &self.environment));
        let Some(mut peer) = login.await.map_err(|_| ServeError::Timeout(limit))?? else { return Ok(()) };
        let outcome = async {
            let _permit = self.sessions.try_acquire().map_err(|_| ServeError::Full(self.config.max_connections))?;
            Conversation::open(&mut peer, &self.client, &self.config, &self.environment).await?.run().await
        };
        let outcome = outcome.await;
        peer.conclude(outcome).await
    }
}

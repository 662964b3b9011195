//! `quipu probe`: the health check of the container image, which has no other program.

use std::io;
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_sdk::Environment;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

/// Time limit for the connection and the response.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum size of the status line, in bytes.
const MAX_LINE_BYTES: u64 = 256;

/// Check /healthz of a node, which needs neither TLS nor a login.
///
/// Exits with 0 if the node works, and with 1 otherwise.
#[derive(Debug, Args)]
pub(crate) struct ProbeArguments {
    /// HTTP address of the node, host:port.
    #[arg(value_name = "ADDRESS", env = "QUIPU_HTTP", hide_env_values = true)]
    address: String,
}

pub(crate) async fn run(arguments: &ProbeArguments, environment: &Environment) -> Result<(), Failure> {
    let address = arguments.address.as_str();
    let line = environment.clock.timeout(TIMEOUT, status_line(address, environment)).await;
    let line = line.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let line = line.map_err(|error| Failure::system(format_args!("get /healthz from {address}"), &error))?;
    match line.split(' ').nth(1) {
        Some("200") => Ok(()),
        _ => Err(Failure::Refused(format!("{address} answered {:?}: expected status 200", line.trim_end()))),
    }
}

async fn status_line(address: &str, environment: &Environment) -> io::Result<String> {
    let mut connection = environment.network.connect(address).await?;
    let request = format!("GET /healthz HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    connection.write_all(request.as_bytes()).await?;
    connection.flush().await?;
    let mut line = String::new();
    BufReader::new(connection.take(MAX_LINE_BYTES)).read_line(&mut line).await?;
    Ok(line)
}

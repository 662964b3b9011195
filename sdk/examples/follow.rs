//! Follows a log: waits for new records, even if its leader changes.
//!
//! `cargo run --example follow -- 127.0.0.1:7001`
#![allow(clippy::print_stdout, reason = "an example")]

use quipu_sdk::{Client, ClientConfig, LogConfig, LogName, Position, ReaderConfig, system};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

// ANCHOR: recipe
/// Passes each record after `saved` to `process`, until that returns false. Returns the position at
/// which to continue.
pub(crate) async fn run(
    client: &Client,
    saved: Option<Position>,
    mut process: impl FnMut(&[u8]) -> bool,
) -> Result<Option<Position>> {
    let log: LogName = "jobs".parse()?;
    client.create_log(&log, LogConfig::default()).await?;

    let config = ReaderConfig::default().follow(true);
    let mut reader = match saved {
        // Fails if the log was deleted, even if another one has its name now.
        Some(position) => client.reader_at(&log, position, config)?,
        None => client.reader(&log, config)?,
    };
    while let Some(record) = reader.next().await? {
        if !process(record.value.as_deref().unwrap_or_default()) {
            break;
        }
    }
    // A program that stores this position together with its results neither skips a record nor
    // processes one twice.
    Ok(reader.position())
}
// ANCHOR_END: recipe

#[tokio::main]
async fn main() -> Result<()> {
    let address = std::env::args().nth(1).unwrap_or("127.0.0.1:7001".to_owned());
    let client = Client::new(ClientConfig::new([address]), system::environment())?;
    run(&client, None, |job| {
        println!("{}", String::from_utf8_lossy(job));
        true
    })
    .await?;
    Ok(())
}

//! A worker that shares logs with others. Run it twice, and each worker gets half of them. Stop
//! one, and the other continues at its last commits.
//!
//! `cargo run --example reader_group -- 127.0.0.1:7001 worker-1`
#![allow(clippy::print_stdout, reason = "an example")]

use std::pin::pin;

use quipu_sdk::{Client, ClientConfig, GroupConfig, GroupReader, GroupRecords, LogPattern, ReaderGroupName, system};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

// ANCHOR: recipe
/// Joins the group `billing`, which shares the logs of all orders.
pub(crate) async fn join(client: &Client, worker: &str) -> Result<GroupReader> {
    let group: ReaderGroupName = "billing".parse()?;
    let orders: LogPattern = "orders/*".parse()?;
    let config = GroupConfig::default().client(worker.to_owned());
    Ok(client.reader_group(&group, &orders).config(config).join().await?)
}

/// Bills the next records and commits them after that. If the worker fails in between,
/// another one bills them again: each record is billed at least once.
pub(crate) async fn work(reader: &mut GroupReader, mut bill: impl FnMut(&str, &GroupRecords)) -> Result<()> {
    let records = match reader.next().await {
        Ok(records) => records,
        // This log is retried later. The worker reads its other logs in the meantime.
        Err(error) if error.log().is_some() => {
            println!("{error}: {:?}", std::error::Error::source(&error));
            return Ok(());
        }
        Err(error) => return Err(error.into()),
    };
    bill(records.log.as_str(), &records);
    // The next records are read while this commit is under way.
    let committed = reader.commit_in_background(records.log_id, records.next);
    for log in committed.lost {
        // Another worker has the log by now, and bills these records again.
        println!("{log} went to another worker");
    }
    Ok(())
}
// ANCHOR_END: recipe

#[tokio::main]
async fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().unwrap_or("127.0.0.1:7001".to_owned());
    let worker = arguments.next().unwrap_or("worker-1".to_owned());
    let client = Client::new(ClientConfig::new([address]), system::environment())?;
    let mut reader = join(&client, &worker).await?;
    let bill = |log: &str, records: &GroupRecords| println!("{worker} bills {} of {log}", records.records.len());
    let mut interrupted = pin!(tokio::signal::ctrl_c());
    loop {
        tokio::select! {
            _ = &mut interrupted => break,
            worked = work(&mut reader, bill) => worked?,
        }
    }
    // Waits for the last commits, so that no other worker bills these records again.
    Ok(reader.leave().await?)
}

//! Reads records that were just appended, from any replica. Also reads without a barrier, with a
//! limit for the age of the data.
//!
//! `cargo run --example barrier_read -- 127.0.0.1:7001`
#![allow(clippy::print_stdout, reason = "an example")]

use std::time::Duration;

use quipu_sdk::{Barrier, Client, ClientConfig, Consistency, LogConfig, LogName, ProducerConfig, ReaderConfig, system};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

// ANCHOR: recipe
/// Appends a price, and reads the newest one from any replica, after a barrier.
pub(crate) async fn run(client: &Client, price: &str) -> Result<Option<String>> {
    let prices: LogName = "prices".parse()?;
    client.create_log(&prices, LogConfig::default()).await?;
    let producer = client.producer(&prices, ProducerConfig::default())?;
    producer.append(vec![producer.record(price.to_owned())]).await?;

    // Every append that was acknowledged before lies before the barrier, from this client or any
    // other one.
    let barrier = client.barrier(&prices).await?;
    newest(client, &prices, Some(barrier), None).await
}

/// Returns the newest price that a replica has: after a barrier, or with a limit for its age.
pub(crate) async fn newest(
    client: &Client,
    prices: &LogName,
    after: Option<Barrier>,
    max_age: Option<Duration>,
) -> Result<Option<String>> {
    // Any replica may answer. The reader waits for one that is behind the barrier, and skips one
    // whose data may be too old.
    let config = ReaderConfig::default().consistency(Consistency::Local).after(after).max_age(max_age);
    let mut reader = client.reader(prices, config)?;
    let mut newest = None;
    while let Some(record) = reader.next().await? {
        newest = record.value.map(|value| String::from_utf8_lossy(&value).into_owned());
    }
    if let Some(staleness) = reader.staleness() {
        println!("the replica knew of the log's end {}, and was up to {:?} old", staleness.leader_end, staleness.age);
    }
    Ok(newest)
}
// ANCHOR_END: recipe

#[tokio::main]
async fn main() -> Result<()> {
    let address = std::env::args().nth(1).unwrap_or("127.0.0.1:7001".to_owned());
    let client = Client::new(ClientConfig::new([address]), system::environment())?;
    println!("after a barrier: {:?}", run(&client, "17.50").await?);
    let prices = "prices".parse()?;
    let second = Some(Duration::from_secs(1));
    println!("at most a second old: {:?}", newest(&client, &prices, None, second).await?);
    Ok(())
}

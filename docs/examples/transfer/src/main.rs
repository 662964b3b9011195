//! Moves money between two accounts, each of which is a log.

use std::time::Duration;

use quipu_sdk::{Client, ClientConfig, LogName, system};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::new(ClientConfig::new(["127.0.0.1:7001"]), system::environment())?;
    let ann: LogName = "ann".parse()?;
    let bob: LogName = "bob".parse()?;
    let timeout = Duration::from_secs(10);
    let mut teller = client.transactional_producer(&"teller-1".parse()?, timeout).await?;

    let mut mistake = teller.begin().await?;
    mistake.append(&ann, &[mistake.record("-500")]).await?;
    mistake.abort().await?;
    println!("aborted the transfer of 500");

    let mut transfer = teller.begin().await?;
    transfer.append(&ann, &[transfer.record("-5")]).await?;
    transfer.append(&bob, &[transfer.record("+5")]).await?;
    transfer.commit().await?;
    println!("committed the transfer of 5");
    Ok(())
}

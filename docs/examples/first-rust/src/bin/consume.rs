//! Prints orders as a member of the reader group `billing`, until Ctrl-C.

use std::pin::pin;

use quipu_sdk::{BoxError, Client, ClientConfig, LogPattern, ReadRecord, ReaderGroupName, TopicName, system};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let nodes = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];
    let client = Client::new(ClientConfig::new(nodes), system::environment())?;

    let group: ReaderGroupName = "billing".parse()?;
    let topic: TopicName = "orders".parse()?;
    let partitions = LogPattern::partitions_of(&topic);
    let mut reader = client.reader_group(&group, &partitions).join().await?;

    let mut interrupted = pin!(tokio::signal::ctrl_c());
    loop {
        let batch = tokio::select! {
            batch = reader.next() => batch?,
            _ = &mut interrupted => break,
        };
        for record in &batch.records {
            bill(record);
        }
        // The commit comes after the work, so that a crash repeats orders and skips none.
        reader.commit_in_background(batch.log_id, batch.next);
    }
    // Waits for the last commits, and hands the partitions to the other members.
    reader.leave().await?;
    Ok(())
}

fn bill(record: &ReadRecord) {
    let customer = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
    let item = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
    println!("billing {customer} for {item}");
}

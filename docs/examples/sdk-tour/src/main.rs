//! The calls that the SDK's page of the reference shows.

use quipu_sdk::{
    AppendError, BoxError, Client, ClientConfig, LogConfig, LogName, Producer, ProducerConfig, ReaderConfig, Record,
    TopicConfig, TopicName, system,
};

// ANCHOR: basics
#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let client = Client::new(ClientConfig::new(["127.0.0.1:7001"]), system::environment())?;
    let log: LogName = "events".parse()?;
    client.create_log(&log, LogConfig::default()).await?;

    let producer = client.producer(&log, ProducerConfig::default())?;
    // The first wait is only for space in the producer's buffer.
    let delivery = producer.send(producer.record("started")).await?;
    // The second one ends when the record is on the disks of a majority.
    let offset = delivery.await?;
    println!("appended at {offset}");

    let mut reader = client.reader(&log, ReaderConfig::default())?;
    while let Some(record) = reader.next().await? {
        println!("read {:?} at {}", record.value, record.offset);
    }

    write_to_a_topic(&client).await?;
    append_and_report(&producer, vec![producer.record("stopped")]).await
}
// ANCHOR_END: basics

// ANCHOR: topic
async fn write_to_a_topic(client: &Client) -> Result<(), BoxError> {
    let orders: TopicName = "orders".parse()?;
    client.create_topic(&orders, TopicConfig::new(4)).await?;
    let topic = client.describe_topic(&orders).await?;

    let producer = client.topic_producer(&topic, ProducerConfig::default())?;
    let record = Record { key: Some("customer-7".into()), ..producer.record("paid") };
    let (partition, delivery) = producer.send(record).await?;
    let offset = delivery.await?;
    println!("partition {partition}, offset {offset}");
    Ok(())
}
// ANCHOR_END: topic

// ANCHOR: errors
async fn append_and_report(producer: &Producer, records: Vec<Record>) -> Result<(), BoxError> {
    match producer.append_settled(records).await {
        Ok(range) => println!("stored at {range}"),
        Err(AppendError::WriterFenced { holder, .. }) => println!("not stored: {holder} writes now"),
        Err(AppendError::Unavailable { .. }) => println!("not stored, and it never will be"),
        Err(AppendError::OutcomeUnknown { .. }) => println!("the log no longer knows the outcome"),
        Err(error) => return Err(error.into()),
    }
    Ok(())
}
// ANCHOR_END: errors

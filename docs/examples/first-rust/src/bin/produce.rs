//! Appends one order for each argument of the form CUSTOMER:ITEM.

use quipu_sdk::{BoxError, Client, ClientConfig, ProducerConfig, TopicName, system};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    // One node that answers is enough. The client learns the others from it.
    let nodes = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];
    let client = Client::new(ClientConfig::new(nodes), system::environment())?;

    let name: TopicName = "orders".parse()?;
    let topic = client.describe_topic(&name).await?;
    let producer = client.topic_producer(&topic, ProducerConfig::default())?;

    for order in std::env::args().skip(1) {
        let (customer, item) = order.split_once(':').ok_or("expected CUSTOMER:ITEM")?;
        let mut record = producer.record(item.to_owned());
        // Records with the same key go to the same partition, and so stay in order.
        record.key = Some(customer.to_owned().into());

        // `send` only queues the record. The delivery completes once the record is durable.
        let (partition, delivery) = producer.send(record).await?;
        let offset = delivery.await?;
        println!("stored {order} in partition {partition} at offset {offset}");
    }
    Ok(())
}

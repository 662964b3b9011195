//! Consumers that stop fetching a partition, and keep their connection.

use std::time::Duration;

use quipu_kafka::{ErrorCode, fetch};

use super::client::{Kafka, fetching};
use super::connect;
use crate::batches::{batch, values};
use crate::http::metrics;
use crate::node::{Node, config, environment_with_clock};

/// Fetches the one batch at `offset`.
async fn fetch_one(kafka: &mut Kafka, offset: i64) {
    let response = kafka.call(fetch::Request { max_bytes: 1, ..fetching(&[(0, offset)]) }).await;
    let records = response.responses[0].partitions[0].records.0[0].clone();
    assert_eq!(values(&[records.into()]), [(offset.cast_unsigned(), offset.to_string())]);
}

/// Connects a consumer that reads two batches, so that the node reads ahead for it.
async fn lagging_consumer(node: &Node) -> Kafka {
    let mut kafka = connect(node).await;
    fetch_one(&mut kafka, 0).await;
    fetch_one(&mut kafka, 1).await;
    kafka
}

async fn used_slots(node: &Node) -> f64 {
    metrics(&node.environment).await["quipu_resource_used{resource=\"read_ahead_partitions\"}"]
}

#[tokio::test(start_paused = true)]
async fn idle_consumers_lose_their_read_ahead_to_an_active_one_and_miss_no_record() {
    let (clock, environment) = environment_with_clock();
    let node = Node::start_in(environment, config(1)).await;
    let mut producer = connect(&node).await;
    assert_eq!(producer.create(1, &[]).await, ErrorCode::NONE);
    for offset in 0..5 {
        assert_eq!(producer.produce(0, batch(&[&offset.to_string()])).await, Ok(offset));
    }
    let mut paused = Vec::new();
    for _ in 0..8 {
        paused.push(lagging_consumer(&node).await);
    }
    let mut active = lagging_consumer(&node).await;
    assert_eq!(used_slots(&node).await, 8.0, "no consumer is idle yet");

    clock.advance(Duration::from_secs(6));
    fetch_one(&mut active, 2).await;
    assert_eq!(used_slots(&node).await, 1.0, "only the active consumer has a slot");
    fetch_one(&mut paused[0], 2).await;
}

//! A partition has so many producers that it forgets idle ones.

use std::time::Duration;

use quipu_kafka::{ErrorCode, produce};
use quipu_protocol::batch::{Producer, with_producer};
use quipu_protocol::{ProducerEpoch, ProducerId, v1};

use super::client::{Kafka, batch_with, producing};
use super::connect;
use crate::batches::batch;
use crate::node::{Node, config, environment_with_clock};

const CROWD: i64 = 16_500;
const BATCHES_PER_REQUEST: i64 = 500;

/// Appends one record for each of the ids after that of `last`.
pub(super) async fn crowd(kafka: &mut Kafka, last: Producer) {
    let small = batch(&["a"]);
    let batch_of_producer = |number: i64| {
        let producer = Producer { id: ProducerId::new(last.id.get() + 1 + number), ..last };
        producing(0, with_producer(small.clone(), Some(producer))).topic_data.remove(0)
    };
    for request in 0..CROWD / BATCHES_PER_REQUEST {
        let first = request * BATCHES_PER_REQUEST;
        let topic_data = (first..first + BATCHES_PER_REQUEST).map(batch_of_producer).collect();
        let request = produce::Request { acks: -1, timeout_ms: 30_000, topic_data, ..Default::default() };
        for topic in kafka.call(request).await.responses {
            assert_eq!(topic.partition_responses[0].error_code, ErrorCode::NONE, "{topic:?}");
        }
    }
}

#[tokio::test]
async fn retry_of_a_forgotten_producer_is_never_stored_twice_and_its_new_batch_is_stored() {
    let (clock, environment) = environment_with_clock();
    let node = Node::start_in(environment, config(1)).await;
    let mut kafka = connect(&node).await;
    assert_eq!(kafka.create(1, &[]).await, ErrorCode::NONE);
    let now = || node.environment.clock.wall().get();
    let (began, long_ago) = (now(), 1);
    let punctual = kafka.new_producer().await;
    let replaying = kafka.new_producer().await;
    let ahead = kafka.new_producer().await;
    let renewed = kafka.new_producer().await;
    let in_second_epoch = renewed(0).map(|producer| Producer { epoch: ProducerEpoch::new(1), ..producer });
    let early = [
        batch_with(&[(began, None)], punctual(0)),
        batch_with(&[(long_ago, None)], replaying(0)),
        batch_with(&[(began + 1_800_000, None)], ahead(0)),
        batch_with(&[(began, None)], in_second_epoch),
    ];
    for batch in &early {
        kafka.produce(0, batch.clone()).await.expect("is stored");
    }
    crowd(&mut kafka, renewed(0).expect("a producer")).await;
    clock.advance(Duration::from_secs(6 * 60));

    let mut kafka = connect(&node).await;
    let forgetting = kafka.produce(0, early[0].clone()).await;
    assert_eq!(forgetting, Err(ErrorCode::REQUEST_TIMED_OUT), "this entry advances the log's time");
    for (offset, batch) in (0..).zip(&early[..2]) {
        let first_attempt = kafka.produce(0, batch.clone()).await;
        assert_eq!(first_attempt, Err(ErrorCode::REQUEST_TIMED_OUT), "only a retry shows if the timestamps stay");
        assert_eq!(kafka.produce(0, batch.clone()).await, Ok(offset));
    }
    assert_eq!(kafka.produce(0, early[2].clone()).await, Ok(2), "a timestamp in the future keeps its producer");
    // As with KafkaJS, each attempt has new timestamps.
    let stamped_at = |time| batch_with(&[(time, None)], in_second_epoch);
    assert_eq!(kafka.produce(0, stamped_at(now())).await, Err(ErrorCode::REQUEST_TIMED_OUT));
    assert_eq!(kafka.produce(0, stamped_at(now() + 300)).await, Ok(3));
    let overtaking = kafka.produce(0, batch_with(&[(long_ago, None)], replaying(2))).await;
    assert_eq!(overtaking, Err(ErrorCode::REQUEST_TIMED_OUT), "an earlier batch may be at a former leader");
    assert_eq!(kafka.produce(0, batch_with(&[(long_ago, None)], replaying(1))).await, Ok(CROWD + 4));

    let trim = v1::TrimRequest { log: "events/0".into(), to: 10, ..Default::default() };
    node.records().trim(trim).await.expect("is trimmed");
    assert_eq!(kafka.produce(0, early[0].clone()).await, Err(ErrorCode::INVALID_RECORD), "no client retries that");
    assert_eq!(kafka.produce(0, early[2].clone()).await, Ok(2));
    let mut kafka = connect(&node).await;
    let resuming = batch_with(&[(now(), None)], punctual(1));
    assert_eq!(kafka.produce(0, resuming.clone()).await, Err(ErrorCode::REQUEST_TIMED_OUT));
    assert_eq!(kafka.produce(0, resuming).await, Ok(CROWD + 5));
}

//! A topic whose records get the time of their append.

use std::time::Duration;

use bytes::Bytes;
use quipu_kafka::ErrorCode;
use quipu_protocol::batch::BatchHeader;

use super::client::{Kafka, batch_with, producing};
use super::connect;
use super::forgotten::crowd;
use crate::node::{Node, config, environment_with_clock};

const APPEND_TIME: (&str, &str) = ("message.timestamp.type", "LogAppendTime");
const MINUTE_MS: i64 = 60_000;

/// Returns the first offset and the append time in the answer to `batch`.
async fn produce(kafka: &mut Kafka, batch: Bytes) -> (i64, i64) {
    let answer = kafka.call(producing(0, batch)).await.responses.remove(0).partition_responses.remove(0);
    assert_eq!(answer.error_code, ErrorCode::NONE, "{answer:?}");
    (answer.base_offset, answer.log_append_time_ms)
}

#[tokio::test]
async fn answer_retry_fetch_and_search_agree_on_the_append_time() {
    let (clock, environment) = environment_with_clock();
    let node = Node::start_in(environment, config(1)).await;
    let mut kafka = connect(&node).await;
    let limit_without_effect = ("message.timestamp.before.max.ms", "1000");
    assert_eq!(kafka.create(1, &[APPEND_TIME, limit_without_effect]).await, ErrorCode::NONE);
    let now = || node.environment.clock.wall().get();
    let producer = kafka.new_producer().await;
    let first = batch_with(&[(1, None), (i64::MAX, None)], producer(0));

    let before = now();
    let (_, time) = produce(&mut kafka, first.clone()).await;
    assert!((before..=now()).contains(&time), "{time} is not the node's time");
    clock.advance(Duration::from_secs(10));
    let (_, later_time) = produce(&mut kafka, batch_with(&[(1, None)], producer(2))).await;
    assert!(later_time >= time + 10_000);
    assert_eq!(produce(&mut kafka, first).await, (0, time), "a retry gets the first answer");

    let fetched = kafka.fetch(0).await.records.0.concat();
    let (_, stored) = quipu_protocol::batch::split(fetched.into()).next().expect("a batch").expect("is valid");
    let header = BatchHeader::parse_intact(&stored).expect("has a valid checksum");
    assert_eq!((header.has_append_time, header.max_timestamp.get()), (true, time));
    for (at, offset) in [(2, 0), (time, 0), (time + 1, 2), (later_time + 1, -1)] {
        assert_eq!(kafka.offset_at(at).await, Ok(offset), "at {at}");
    }
}

#[tokio::test]
async fn topic_without_append_times_answers_with_none() {
    let (_node, mut kafka) = super::with_topic(1).await;
    let batch = batch_with(&[(1, None)], kafka.new_producer().await(0));
    assert_eq!(produce(&mut kafka, batch.clone()).await, (0, -1));
    assert_eq!(produce(&mut kafka, batch).await, (0, -1));
}

#[tokio::test]
async fn retry_of_a_forgotten_producer_is_recognized_although_its_timestamps_were_replaced() {
    let (clock, environment) = environment_with_clock();
    let node = Node::start_in(environment, config(1)).await;
    let mut kafka = connect(&node).await;
    assert_eq!(kafka.create(1, &[APPEND_TIME]).await, ErrorCode::NONE);
    let began = node.environment.clock.wall().get();
    // The clocks of these producers are far behind, a little ahead, and far ahead.
    let mut early = Vec::new();
    for timestamp in [1, began + 2 * MINUTE_MS, began + 30 * MINUTE_MS] {
        let batch = batch_with(&[(timestamp, None)], kafka.new_producer().await(0));
        let answer = produce(&mut kafka, batch.clone()).await;
        early.push((batch, answer));
    }
    let last = kafka.new_producer().await(0).expect("a producer");
    crowd(&mut kafka, last).await;
    clock.advance(Duration::from_secs(6 * 60));

    let mut kafka = connect(&node).await;
    let forgetting = kafka.produce(0, batch_with(&[(1, None)], None)).await;
    assert!(forgetting.is_ok(), "this entry advances the log's time");
    for (batch, _) in &early[..2] {
        let first_attempt = kafka.produce(0, batch.clone()).await;
        assert_eq!(first_attempt, Err(ErrorCode::REQUEST_TIMED_OUT), "the producer is forgotten");
    }
    for (batch, answer) in early {
        assert_eq!(produce(&mut kafka, batch).await, answer);
    }
}

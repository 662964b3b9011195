//! Leader epochs in each request that has them. tests/kafka/cases/truncation.sh shows them after a recovery.

use quipu_kafka::*;

use super::client::{GROUP, Kafka, TOPIC, fetching};
use super::with_topic;
use crate::batches::batch;

/// An epoch that a partition of Apache Kafka may have.
const OF_APACHE_KAFKA: i32 = 12;

async fn epoch_in_metadata(kafka: &mut Kafka) -> i32 {
    let topics = Some(vec![metadata::RequestTopic { name: Some(TOPIC.into()), ..Default::default() }]);
    kafka.call(metadata::Request { topics, ..Default::default() }).await.topics[0].partitions[0].leader_epoch
}

async fn fetch_in(kafka: &mut Kafka, epoch: i32) -> fetch::ResponsePartition {
    let mut request = fetching(&[(0, 0)]);
    request.topics[0].partitions[0].current_leader_epoch = epoch;
    kafka.call(request).await.responses.remove(0).partitions.remove(0)
}

async fn list_end_in(kafka: &mut Kafka, current_leader_epoch: i32) -> list_offsets::ResponsePartition {
    let partitions = vec![list_offsets::RequestPartition { timestamp: -1, current_leader_epoch, partition_index: 0 }];
    let topics = vec![list_offsets::RequestTopic { name: TOPIC.into(), partitions }];
    kafka.call(list_offsets::Request { topics, ..Default::default() }).await.topics.remove(0).partitions.remove(0)
}

async fn end_of_epoch(kafka: &mut Kafka, leader_epoch: i32) -> i64 {
    let partitions = vec![offset_for_leader_epoch::RequestPartition { leader_epoch, ..Default::default() }];
    let topics = vec![offset_for_leader_epoch::RequestTopic { topic: TOPIC.into(), partitions }];
    let response = kafka.call(offset_for_leader_epoch::Request { topics, ..Default::default() }).await;
    response.topics[0].partitions[0].end_offset
}

/// Commits an offset with an epoch, and returns the epoch that the group then has.
async fn commit_in(kafka: &mut Kafka, committed_leader_epoch: i32) -> i32 {
    let partitions = vec![offset_commit::RequestPartition { committed_leader_epoch, ..Default::default() }];
    let topics = vec![offset_commit::RequestTopic { name: TOPIC.into(), partitions }];
    let committed = kafka.call(offset_commit::Request { group_id: GROUP.into(), topics, ..Default::default() }).await;
    assert_eq!(committed.topics[0].partitions[0].error_code, ErrorCode::NONE);

    let groups = vec![offset_fetch::RequestGroup { group_id: GROUP.into(), topics: None, ..Default::default() }];
    let fetched = kafka.call(offset_fetch::Request { groups, ..Default::default() }).await;
    fetched.groups[0].topics[0].partitions[0].committed_leader_epoch
}

#[tokio::test]
async fn consumer_of_a_deleted_topic_is_fenced_and_sent_to_the_start_of_the_new_one() {
    let (_node, mut kafka) = with_topic(1).await;
    assert_eq!(kafka.produce(0, batch(&["a"])).await, Ok(0));
    let old = epoch_in_metadata(&mut kafka).await;
    assert_eq!(fetch_in(&mut kafka, old).await.records.0[0][12..16], old.to_be_bytes());
    assert_eq!(end_of_epoch(&mut kafka, old).await, 1);

    assert_eq!(kafka.delete().await, ErrorCode::NONE);
    assert_eq!(kafka.create(1, &[]).await, ErrorCode::NONE);
    assert_eq!(kafka.produce(0, batch(&["b", "c"])).await, Ok(0));
    let new = epoch_in_metadata(&mut kafka).await;
    assert_eq!(fetch_in(&mut kafka, new).await.records.0[0][12..16], new.to_be_bytes());
    assert_eq!(fetch_in(&mut kafka, old).await.error_code, ErrorCode::FENCED_LEADER_EPOCH);
    assert_eq!(list_end_in(&mut kafka, old).await.error_code, ErrorCode::FENCED_LEADER_EPOCH);
    assert_eq!(list_end_in(&mut kafka, new).await.leader_epoch, new);
    assert_eq!(end_of_epoch(&mut kafka, old).await, 0);
    assert_eq!(end_of_epoch(&mut kafka, new).await, 2);
}

#[tokio::test]
async fn epoch_of_another_cluster_neither_stops_a_consumer_nor_moves_it() {
    let (_node, mut kafka) = with_topic(1).await;
    assert_eq!(kafka.produce(0, batch(&["a"])).await, Ok(0));
    for epoch in [OF_APACHE_KAFKA, i32::MAX] {
        assert_eq!(fetch_in(&mut kafka, epoch).await.high_watermark, 1);
        assert_eq!(end_of_epoch(&mut kafka, epoch).await, 1);
    }
}

#[tokio::test]
async fn committed_offset_keeps_its_epoch_unless_that_is_above_the_present_one() {
    let (_node, mut kafka) = with_topic(1).await;
    assert_eq!(kafka.commit(0).await, ErrorCode::NONE);
    let present = epoch_in_metadata(&mut kafka).await;
    for (sent, stored) in [(present, present), (OF_APACHE_KAFKA, OF_APACHE_KAFKA), (present + 1, -1), (-1, -1)] {
        assert_eq!(commit_in(&mut kafka, sent).await, stored);
    }
}

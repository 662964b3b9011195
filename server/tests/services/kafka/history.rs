//! Fetches of records that were written slowly to many partitions.

use quipu_kafka::ErrorCode;

use super::client::fetching;
use super::connect;
use crate::batches::{batch, values};
use crate::node::{Node, config_with};

/// The values in the records of a response, which are batches one after another.
fn values_in(mut records: bytes::Bytes) -> Vec<(u64, String)> {
    let mut batches = Vec::new();
    while !records.is_empty() {
        let length = u32::from_be_bytes(records[8..12].try_into().expect("four bytes"));
        batches.push(records.split_to(12 + length as usize).into());
    }
    values(&batches)
}

#[tokio::test(start_paused = true)]
async fn partitions_of_a_fetch_share_the_reads_of_their_scattered_records() {
    const PARTITIONS: i32 = 20;
    const RECORDS: u64 = 30;
    let node = Node::start_as(config_with(1, &[("journal.tail_cache_bytes", 1 << 10)])).await;
    let mut kafka = connect(&node).await;
    assert_eq!(kafka.create(PARTITIONS, &[]).await, ErrorCode::NONE);
    for offset in 0..RECORDS {
        for partition in 0..PARTITIONS {
            kafka.produce(partition, batch(&[&format!("{partition}/{offset}")])).await.expect("is appended");
        }
    }

    let before = node.disk.reads();
    let mut wanted: Vec<(i32, i64)> = (0..PARTITIONS).map(|partition| (partition, 0)).collect();
    while wanted.iter().any(|(_, offset)| *offset < RECORDS.cast_signed()) {
        let response = kafka.call(fetching(&wanted)).await;
        for answer in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            let (partition, next) = &mut wanted[usize::try_from(answer.partition_index).expect("a partition")];
            for record in values_in(answer.records.0.concat().into()) {
                assert_eq!(record, (next.cast_unsigned(), format!("{partition}/{next}")));
                *next += 1;
            }
        }
    }
    // Only the first partition is read before the others are announced.
    let reads = node.disk.reads() - before;
    assert!(reads < 2 * RECORDS, "{reads} reads of the disk");
}

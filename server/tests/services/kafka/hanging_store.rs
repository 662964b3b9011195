//! Fetches while the object store does not answer.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quipu_kafka::{ErrorCode, fetch, list_offsets};
use quipu_objects::{Bucket, Keys, MemoryBucket, Pending, Store};

use super::client::{Kafka, TOPIC, fetching};
use super::{connect, with_records};
use crate::batches::batch;
use crate::node::{Node, config, environment_with_clock, within};

/// A bucket whose reads and writes never end once it hangs.
#[derive(Default)]
struct HangingBucket {
    objects: MemoryBucket,
    hangs: AtomicBool,
}

impl Bucket for HangingBucket {
    fn put(&self, name: String, data: Bytes) -> Pending<'_, ()> {
        if self.hangs.load(Ordering::Relaxed) { Box::pin(pending()) } else { self.objects.put(name, data) }
    }

    fn get(&self, name: String) -> Pending<'_, Option<Bytes>> {
        if self.hangs.load(Ordering::Relaxed) { Box::pin(pending()) } else { self.objects.get(name) }
    }

    fn delete(&self, name: String) -> Pending<'_, ()> {
        self.objects.delete(name)
    }

    fn list(&self, directory: String) -> Pending<'_, BTreeSet<String>> {
        self.objects.list(directory)
    }
}

/// Returns the first offset of a partition that is not in the object store.
async fn earliest_local(kafka: &mut Kafka, partition_index: i32) -> i64 {
    let partitions = vec![list_offsets::RequestPartition { partition_index, timestamp: -4, ..Default::default() }];
    let topics = vec![list_offsets::RequestTopic { name: TOPIC.into(), partitions }];
    kafka.call(list_offsets::Request { topics, ..Default::default() }).await.topics[0].partitions[0].offset
}

#[tokio::test(start_paused = true)]
async fn fetch_waits_for_one_cold_partition_at_most_and_the_local_one_gets_its_turn() {
    const LOCAL: i32 = 3;
    let (_clock, environment) = environment_with_clock();
    let bucket = Arc::new(HangingBucket::default());
    let store = Store::new(Arc::<HangingBucket>::clone(&bucket), Keys::default(), environment.clone());
    let node = Node::start_with_store(environment, config(1), Some(store)).await;
    let mut kafka = connect(&node).await;
    assert_eq!(
        kafka.create(LOCAL + 1, &[("remote.storage.enable", "true"), ("local.retention.ms", "1")]).await,
        ErrorCode::NONE
    );
    for cold in 0..LOCAL {
        assert_eq!(kafka.produce(cold, batch(&["cold"])).await, Ok(0));
        within(async {
            while earliest_local(&mut kafka, cold).await != 1 {
                node.environment.clock.sleep(Duration::from_millis(100)).await;
            }
        })
        .await;
    }
    bucket.hangs.store(true, Ordering::Relaxed);
    assert_eq!(kafka.produce(LOCAL, batch(&["local"])).await, Ok(0));

    // A fetch at the ends confirms all ranges, so that all partitions are ready for the next one.
    let all_at = |offset| fetching(&(0..=LOCAL).map(|number| (number, offset)).collect::<Vec<_>>());
    kafka.call(fetch::Request { max_wait_ms: 0, ..all_at(1) }).await;
    for cold in 0..LOCAL {
        let response = kafka.call(all_at(0)).await;
        let failed = response.responses[0].partitions.iter().filter(|answer| answer.error_code != ErrorCode::NONE);
        assert_eq!(failed.map(|answer| answer.partition_index).collect::<Vec<_>>(), [cold]);
    }
    assert_eq!(with_records(&kafka.call(all_at(0)).await), [LOCAL]);
}

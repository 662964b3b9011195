//! Appends to all partitions of a topic.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quipu_protocol::batch::Record;
use quipu_protocol::{LogId, LogName};
use tokio::sync::Semaphore;

use super::{Delivery, Producer};
use crate::cluster::Cluster;
use crate::partitioner::partition_for_key;
use crate::{AppendError, LogRef, ProducerConfig, SendError};

/// Size of the values without a key that go to one partition in a row: Kafka's default `batch.size`.
const STICKY_BYTES: u64 = 16 << 10;

/// Appends to the partitions that a topic had when the producer was created. Cheap to clone.
///
/// Records of one partition are appended in the order of the calls. All partitions share `buffer_bytes`. If one of
/// them stops, because it is fenced or `gapless`, the others accept no more records either.
#[derive(Clone, derive_more::Debug)]
#[debug("TopicProducer {{ .. }}")]
pub struct TopicProducer(Arc<Partitions>);

struct Partitions {
    cluster: Arc<Cluster>,
    config: ProducerConfig,
    buffer: Arc<Semaphore>,
    logs: Vec<(LogName, LogId)>,
    /// The producers of the partitions that were used.
    producers: Mutex<BTreeMap<u32, Producer>>,
    /// Size of all values without a key, counted from a random multiple of [`STICKY_BYTES`].
    keyless_bytes: AtomicU64,
}

impl TopicProducer {
    pub(crate) fn new(cluster: Arc<Cluster>, logs: Vec<(LogName, LogId)>, config: ProducerConfig) -> Self {
        let keyless_bytes = AtomicU64::new((cluster.environment.random.next() >> 32) * STICKY_BYTES);
        let buffer = Arc::new(Semaphore::new(config.buffer_bytes));
        Self(Arc::new(Partitions { cluster, config, buffer, logs, producers: Mutex::default(), keyless_bytes }))
    }

    /// Creates a record with this value, no key, and the current time.
    pub fn record(&self, value: impl Into<Bytes>) -> Record {
        Record::new(self.0.cluster.environment.clock.wall(), value.into())
    }

    /// Sends a record to the [partition of its key](partition_for_key). Records without a key go to the next partition
    /// after each 16 KiB. Waits only for buffer space. Returns the partition, from 0, and the outcome.
    pub async fn send(&self, record: Record) -> Result<(u32, Delivery), SendError> {
        let partition = self.partition_of(&record);
        let producer = self.partition(partition).ok_or(SendError::Closed)?;
        Ok((partition, producer.send(record).await?))
    }

    /// The producer of one partition; `None` if the topic has no such partition. Closing it closes all.
    pub fn partition(&self, number: u32) -> Option<Producer> {
        let Partitions { cluster, config, buffer, logs, producers, .. } = &*self.0;
        let (name, id) = logs.get(number as usize)?;
        let start =
            || Producer::with_buffer(Arc::clone(cluster), LogRef::new(name, *id), config.clone(), Arc::clone(buffer));
        Some(producers.lock().entry(number).or_insert_with(start).clone())
    }

    /// [Flushes](Producer::flush) all partitions.
    ///
    /// # Errors
    /// The error of the lowest partition that has one.
    pub async fn flush(&self) -> Result<(), AppendError> {
        join_all(self.producers().iter().map(Producer::flush)).await.into_iter().collect()
    }

    /// [Closes](Producer::close) all partitions, for all clones.
    ///
    /// # Errors
    /// Same as [`flush`](Self::flush).
    pub async fn close(self) -> Result<(), AppendError> {
        self.0.buffer.close();
        join_all(self.producers().into_iter().map(Producer::close)).await.into_iter().collect()
    }

    fn producers(&self) -> Vec<Producer> {
        self.0.producers.lock().values().cloned().collect()
    }

    fn partition_of(&self, record: &Record) -> u32 {
        let partitions = u32::try_from(self.0.logs.len()).unwrap_or(u32::MAX).max(1);
        if let Some(key) = &record.key {
            return partition_for_key(key, partitions);
        }
        // A value counts as at most `STICKY_BYTES`, so that a large one does not make the rotation skip a partition.
        let bytes = STICKY_BYTES.min(record.value.as_ref().map_or(0, Bytes::len) as u64 + 1);
        let turn = self.0.keyless_bytes.fetch_add(bytes, Ordering::Relaxed) / STICKY_BYTES;
        u32::try_from(turn % u64::from(partitions)).expect("it is below a u32")
    }
}

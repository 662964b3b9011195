//! Readers of records and of offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quipu_kafka::{ErrorCode, fetch, offset_fetch};
use quipu_protocol::batch::{self, BatchHeader, BatchKind};
use quipu_sdk::{Consistency, Offset, ReadError, ReadFrom, ReaderConfig};

use super::{GROUP, PARTITIONS, TOPIC, Workload, log_of, number_of};
use crate::checkers::transactions::Place;
use crate::workloads::kafka::connection::Connection;
use crate::workloads::value_of;

/// Position of the producer id in a batch.
const PRODUCER_ID: std::ops::Range<usize> = 43..51;

impl Workload<'_> {
    /// Follows any replica for a moment, also from the middle of a batch.
    pub(super) async fn read_somewhere(&self) -> Option<()> {
        let partition = self.client.position(PARTITIONS);
        let context = self.client.context;
        let end = context.client.offsets(&log_of(partition), Consistency::Local).await.ok()?.end();
        let config = ReaderConfig::default().follow(true).consistency(Consistency::Local);
        let read = self.read(partition, context.below(end.get() + 1), config);
        context.environment.clock.timeout(Duration::from_millis(150), read).await.ok().map(drop)
    }

    pub(super) async fn read(
        &self,
        partition: usize,
        mut from: u64,
        config: ReaderConfig,
    ) -> Option<BTreeMap<Place, usize>> {
        let config = config.from(ReadFrom::Offset(Offset::new(from)));
        let mut reader = self.client.context.client.reader(&log_of(partition), config).expect("a good one");
        let mut read = BTreeMap::new();
        let check = |error: &ReadError| {
            if let ReadError::Corrupt { .. } | ReadError::NotContiguous { .. } | ReadError::BelowStart { .. } = error {
                self.violated("transactions-are-whole", error.to_string());
            }
        };
        while let Some(record) = reader.next().await.inspect_err(check).ok()? {
            let value = number_in(record.value.as_ref());
            let place = (partition, record.offset.get());
            self.check(|ledger| ledger.on_read(std::mem::replace(&mut from, place.1 + 1), value, place));
            read.insert(place, value);
        }
        if !read.is_empty() {
            self.client.mark("transaction-read");
        }
        Some(read)
    }

    pub(super) async fn fetch_somewhere(&self) -> Option<()> {
        self.fetch_offset().await;
        let partition = self.client.position(PARTITIONS);
        let mut from = 0;
        let mut next = 0;
        let mut leader = Connection::to_leader_of(&self.client, (TOPIC, number_of(partition))).await?;
        for _ in 0..4 {
            for (offset, value) in self.fetch(&mut leader, partition, &mut next, 1).await?.iter().flat_map(records_in) {
                self.check(|ledger| {
                    ledger.on_read(std::mem::replace(&mut from, offset + 1), value, (partition, offset))
                });
            }
        }
        Some(())
    }

    pub(super) async fn fetch_offset(&self) -> Option<()> {
        let mut group = Connection::to_coordinator(&self.client, GROUP).await?;
        let least = *self.committed_offset.lock();
        let require_stable = self.client.once_in(2);
        let topics = Some(vec![offset_fetch::RequestTopic { name: TOPIC.into(), partition_indexes: vec![0] }]);
        let response = group
            .call_as(7, &offset_fetch::Request { group_id: GROUP.into(), topics, require_stable, groups: Vec::new() })
            .await?;
        let answer = Some(&response.topics[0].partitions[0])
            .filter(|partition| partition.error_code != ErrorCode::UNSTABLE_OFFSET_COMMIT)?;
        self.client.succeeded("OffsetFetch", answer.error_code)?;
        let offset = usize::try_from(answer.committed_offset).ok();
        if require_stable && offset < least {
            self.violated("transactional-offsets-are-kept", format!("it is {offset:?} after the commit of {least:?}"));
        }
        if let Some(transaction) = offset {
            self.client.mark("transactional-offset-read");
            self.check(|ledger| ledger.on_seen(transaction));
        }
        require_stable.then_some(())
    }

    /// Reads everything that is stored, with the aborted batches.
    pub(super) async fn check_markers(&self, partition: usize) -> Option<()> {
        let mut leader = Connection::to_leader_of(&self.client, (TOPIC, number_of(partition))).await?;
        let mut next = 0;
        let mut open = BTreeMap::new();
        let mut ended = BTreeSet::new();
        while let batches @ [_, ..] = &self.fetch(&mut leader, partition, &mut next, 0).await?[..] {
            for batch in batches {
                let producer = batch.1.slice(PRODUCER_ID);
                match records_in(batch)
                    .first()
                    .map(|(offset, value)| (offset, self.ledger.lock().transaction_of(*value)))
                {
                    None => ended.extend(open.remove(&producer)),
                    Some((offset, transaction)) if ended.contains(&transaction) => {
                        self.violated(
                            "ended-transactions-stay-ended",
                            format!("transaction {transaction} continues at ({partition}, {offset})"),
                        );
                    }
                    Some((_, transaction)) => _ = open.insert(producer, transaction),
                }
            }
        }
        Some(())
    }

    async fn fetch(
        &self,
        leader: &mut Connection<'_>,
        partition: usize,
        next: &mut u64,
        isolation_level: i8,
    ) -> Option<Vec<(BatchHeader, Bytes)>> {
        let wanted = fetch::RequestPartition {
            partition: number_of(partition),
            fetch_offset: next.cast_signed(),
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let topics = vec![fetch::RequestTopic { topic: TOPIC.into(), partitions: vec![wanted], ..Default::default() }];
        let response = leader
            .call_as(
                12,
                &fetch::Request { max_wait_ms: 50, min_bytes: 1, isolation_level, topics, ..Default::default() },
            )
            .await?;
        let answer = &response.responses[0].partitions[0];
        self.client.succeeded("Fetch", answer.error_code)?;
        let batches: Vec<_> =
            batch::split(answer.records.0.concat().into()).map(|batch| batch.expect("a valid batch")).collect();
        *next = batches.last().map_or(*next, |(header, _)| header.end().get());
        Some(batches)
    }
}

/// Offsets and values.
fn records_in((header, batch): &(BatchHeader, Bytes)) -> Vec<(u64, usize)> {
    let records = batch::records(batch, 1 << 20).expect("a valid batch").map(|record| record.expect("a valid record"));
    records
        .filter(|_| header.kind != BatchKind::Control)
        .map(|(offset, record)| (offset.get(), number_in(record.value.as_ref())))
        .collect()
}

fn number_in(value: Option<&Bytes>) -> usize {
    value_of(value).and_then(|number| number.try_into().ok()).expect("a record of this run")
}

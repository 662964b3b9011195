//! Producers of jobs, with and without transactions.

use std::time::Duration;

use quipu_sdk::{Compression, ProducerConfig, Record, TransactionalProducer};

use super::Workload;
use crate::checkers::queues::Fate;
use crate::workloads::record;

/// Longest pause between two appends, in milliseconds.
const PAUSE_MS: u64 = 200;

/// Time after which a coordinator aborts a transaction. Until then, an abandoned one holds up all later jobs.
const TRANSACTION_TIMEOUT: Duration = Duration::from_millis(600);

impl Workload<'_> {
    pub(super) async fn produce(&self) {
        let compression = [Compression::None, Compression::Lz4][self.choose(2)];
        let config = ProducerConfig::default().compression(compression);
        let new_producer = || self.context.client.producer(&self.log, config.clone()).expect("a good configuration");
        let mut producer = new_producer();
        loop {
            let (values, records) = self.new_records(Fate::Unknown);
            match producer.append(records).await {
                Ok(range) => self.on_stored(&values, range.start().get()),
                Err(_) => producer = new_producer(),
            }
            self.context.pause(PAUSE_MS).await;
        }
    }

    pub(super) async fn produce_in_transactions(&self) {
        let id = format!("jobs-{}", self.context.number).parse().expect("a good id");
        loop {
            self.context.pause(PAUSE_MS).await;
            let started = self.context.client.transactional_producer(&id, TRANSACTION_TIMEOUT).await;
            let Ok(mut producer) = started else { continue };
            while self.transact(&mut producer).await.is_some() {
                self.context.pause(PAUSE_MS).await;
            }
        }
    }

    /// Commits, aborts or abandons one transaction. Returns `None` if a new producer has to take over.
    async fn transact(&self, producer: &mut TransactionalProducer) -> Option<()> {
        let mut transaction = producer.begin().await.ok()?;
        let (values, records) = self.new_records(Fate::Uncommitted);
        let range = transaction.append(&self.log, &records).await.ok()?;
        match self.context.below(8) {
            0 => return None,
            1..4 => return transaction.abort().await.ok(),
            _ => {}
        }
        for value in &values {
            self.seen().records.insert(*value, Fate::Unknown);
        }
        transaction.commit().await.ok()?;
        self.on_stored(&values, range.start().get());
        Some(())
    }

    /// Returns a few new records with their values, and gives them this `fate`.
    fn new_records(&self, fate: Fate) -> (Vec<u64>, Vec<Record>) {
        let values = self.context.shared.counters.values(1 + self.context.below(3));
        let bytes = [16, 16, 600][self.choose(3)];
        let mut records = Vec::new();
        for value in &values {
            self.seen().records.insert(*value, fate);
            records.push(record(*value, bytes));
        }
        (values, records)
    }

    fn on_stored(&self, values: &[u64], start: u64) {
        for (offset, value) in (start..).zip(values) {
            self.seen().records.insert(*value, Fate::Stored { offset });
        }
    }
}

//! Transactions of Kafka's clients and of the SDK on one topic, beside readers of both kinds.
//!
//! Each record has its own key, so that key compaction removes only markers and aborted records.

mod backups;
mod native;
mod producer;
mod reads;

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{join, join_all, join4};
use parking_lot::Mutex;
use quipu_sdk::{LogName, ReaderConfig, Record, TopicConfig, TopicError, TopicName};

use super::Client;
use crate::checkers::transactions::{Known, Ledger};
use crate::violation::Violation;
use crate::workloads::{Context, archive, record, until_finish};

const TOPIC: &str = "ledger";
const PARTITIONS: usize = 2;
/// The group of Kafka's producers. Each offset is the number of its transaction.
const GROUP: &str = "ledger";
/// Time without faults within which all transactions end.
const END_LIMIT: Duration = Duration::from_secs(30);

struct Workload<'a> {
    client: Client<'a>,
    ledger: &'a Mutex<Ledger>,
    /// Highest offset whose transaction is known to be committed.
    committed_offset: Mutex<Option<usize>>,
    /// Held by one of Kafka's producers until it has sent its offset. So offsets are sent in rising order, as by a
    /// consumer with a pool of producers.
    offset_turn: tokio::sync::Mutex<()>,
}

pub(in crate::workloads) async fn run(context: &Context, is_tiered: Option<bool>) {
    let workload = &Workload {
        client: Client { context, pause_ms: 100 },
        ledger: &context.shared.ledger,
        committed_offset: Mutex::default(),
        offset_turn: tokio::sync::Mutex::default(),
    };
    let (sdk, topic): (_, &TopicName) = (&context.client, &TOPIC.parse().expect("a good name"));
    let config = TopicConfig::new(2).config(is_tiered.map(archive::config_of).unwrap_or_default());
    let created = workload.client.retry(|| async { sdk.create_topic(topic, config.clone()).await.ok() }).await;
    let work = join4(
        // Now and then, both have the same id.
        join_all([0, 1].map(|number| {
            workload.client.repeat(move || workload.transact(if workload.client.once_in(6) { 0 } else { number }))
        })),
        join_all(producer::POOL.map(|id| workload.client.repeat(move || producer::transact(workload, id)))),
        workload.client.repeat(|| workload.read_somewhere()),
        workload.client.repeat(|| workload.fetch_somewhere()),
    );
    let work = until_finish(context, Box::pin(async { drop(work.await) }));
    let ((), backup) = join(work, Box::pin(workload.back_up())).await;
    if context.environment.clock.timeout(END_LIMIT, workload.client.retry(|| workload.is_settled())).await.is_err() {
        return workload.violated("no-transaction-hangs", format!("unfinished: {:?}", sdk.transactions(false).await));
    }
    workload.judge().await;
    Box::pin(workload.judge_backup(backup)).await;
    for log in workload.client.retry(|| async { sdk.list_logs().await.ok() }).await {
        if log.name.as_str().starts_with(TOPIC) {
            context.shared.recreated.lock().add_gone(log.id);
        }
    }
    while let Err(TopicError::Request(_)) = sdk.delete_topic(topic, created.topic.id).await {
        context.pause(100).await;
    }
}

impl Workload<'_> {
    async fn is_settled(&self) -> Option<()> {
        let sdk = &self.client.context.client;
        sdk.transactions(false).await.ok()?.is_empty().then_some(())?;
        for log in (0..PARTITIONS).map(log_of) {
            let end = sdk.barrier(&log).await.ok()?.end;
            (sdk.unstable_offsets(&log).await.ok()?.start() >= end).then_some(())?;
        }
        Some(())
    }

    async fn judge(&self) {
        let mut stored = BTreeMap::new();
        for partition in 0..PARTITIONS {
            stored.extend(self.client.retry(|| self.read(partition, 0, ReaderConfig::default())).await);
            self.client.retry(|| self.check_markers(partition)).await;
        }
        self.client.retry(|| self.fetch_offset()).await;
        self.check(|ledger| ledger.judge(&stored));
    }

    /// One to three new records of a transaction, and the value of the first.
    fn records(&self, transaction: usize) -> (usize, Vec<Record>) {
        let values: Vec<_> =
            (0..=self.client.position(3)).map(|_| self.ledger.lock().add_record(transaction)).collect();
        (
            values[0],
            values
                .iter()
                .map(|value| Record { key: Some(value.to_string().into()), ..record(*value as u64, 30) })
                .collect(),
        )
    }

    fn timeout_ms(&self) -> u16 {
        [100, 600, 600][self.client.position(3)]
    }

    fn set(&self, transaction: usize, known: Known) {
        self.check(|ledger| ledger.on_known(transaction, known));
    }

    fn check(&self, change: impl FnOnce(&mut Ledger) -> Result<(), Violation>) {
        self.client.check(TOPIC, change(&mut self.ledger.lock()));
    }

    fn violated(&self, promise: &str, details: String) {
        self.client.check(TOPIC, Err(Violation::new(promise, details)));
    }
}

fn log_of(partition: usize) -> LogName {
    format!("{TOPIC}/{partition}").parse().expect("a good name")
}

fn number_of(partition: usize) -> i32 {
    partition.try_into().expect("few partitions")
}

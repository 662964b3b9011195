//! Backups while transactions run. The last one is restored once the work has ended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quipu_backup::{BackupError, Backups, CreateOptions, RestoreOptions};
use quipu_objects::{Keys, MemoryBucket, Store};
use quipu_sdk::{LogName, ReaderConfig, TopicError, TopicName};

use super::{GROUP, PARTITIONS, TOPIC, Workload};
use crate::checkers::transactions::Place;
use crate::workloads::value_of;

const PREFIX: &str = "copy-";
const PROMISE: &str = "backups-have-whole-transactions";

/// Time after which a backup is killed.
const PATIENCE: Duration = Duration::from_secs(5);

/// A backup that has reported success.
pub(super) struct Made {
    backups: Backups,
    id: String,
    /// The transactions that were known to be committed before it began.
    committed_before: BTreeSet<usize>,
}

impl Workload<'_> {
    /// Makes backups while the work lasts, each on top of the one before. Returns the last one that ended in that time.
    pub(super) async fn back_up(&self) -> Option<Made> {
        let context = self.client.context;
        let store = Store::new(Arc::new(MemoryBucket::default()), Keys::default(), context.environment.clone());
        let backups = Backups::new(store, context.environment.clone()).with_part_bytes(2_000);
        let pattern = Some(TOPIC.parse().expect("a good pattern"));
        // Some simulated networks are slow.
        let options = CreateOptions { pattern, max_pause_ms: 800, ..CreateOptions::default() };
        let mut last = None;
        while context.is_working() {
            context.pause(2_000).await;
            let committed_before = self.ledger.lock().committed();
            let backup = Box::pin(backups.create(&context.client, &options));
            let Ok(Ok(created)) = context.environment.clock.timeout(PATIENCE, backup).await else { continue };
            if context.is_working() {
                last = Some(Made { backups: backups.clone(), id: created.backup.id, committed_before });
            }
        }
        last
    }

    /// Restores a backup under another name, checks it, and deletes the copy.
    pub(super) async fn judge_backup(&self, made: Option<Made>) {
        let Some(Made { backups, id, committed_before }) = made else { return };
        let context = self.client.context;
        let options = RestoreOptions { id: Some(id), prefix: PREFIX.to_owned(), ..RestoreOptions::default() };
        loop {
            match backups.restore(&context.client, &options).await {
                Ok(_) => break,
                Err(
                    error @ (BackupError::Cluster { .. } | BackupError::TooFewNodes { .. } | BackupError::Overtaken(_)),
                ) => {
                    tracing::debug!(%error, "a restore has failed");
                    context.pause(100).await;
                }
                Err(error) => return self.violated(PROMISE, error.to_string()),
            }
        }
        let mut restored = BTreeMap::new();
        for partition in 0..PARTITIONS {
            restored.extend(self.client.retry(|| self.read_copy(partition)).await);
        }
        let offset = self.client.retry(|| self.offset_of_copy()).await;
        self.check(|ledger| ledger.judge_backup(&restored, &committed_before, offset));
        self.client.mark("transactions-restored");
        self.delete_copy().await;
    }

    async fn read_copy(&self, partition: usize) -> Option<BTreeMap<Place, usize>> {
        let log: LogName = format!("{PREFIX}{TOPIC}/{partition}").parse().expect("a good name");
        let mut reader = self.client.context.client.reader(&log, ReaderConfig::default()).expect("a good one");
        let mut records = BTreeMap::new();
        while let Some(record) = reader.next().await.ok()? {
            let value = value_of(record.value.as_ref()).and_then(|value| value.try_into().ok());
            records.insert((partition, record.offset.get()), value.expect("a record of this run"));
        }
        Some(records)
    }

    /// The offset of the restored group, if it has one.
    async fn offset_of_copy(&self) -> Option<Option<usize>> {
        let group = format!("{PREFIX}{GROUP}").parse().expect("a good id");
        let described = self.client.context.client.describe_consumer_group(&group).await.ok()?;
        let offset = described.and_then(|group| group.partitions.first()?.offset);
        Some(offset.map(|offset| offset.get().try_into().expect("the number of a transaction")))
    }

    async fn delete_copy(&self) {
        let context = self.client.context;
        let name: TopicName = format!("{PREFIX}{TOPIC}").parse().expect("a good name");
        let mut copies = self.client.retry(|| async { context.client.list_logs().await.ok() }).await;
        copies.retain(|log| log.name.as_str().starts_with(name.as_str()));
        let id = copies.first().expect("it was restored").id;
        for log in copies {
            context.shared.recreated.lock().add_gone(log.id);
        }
        while let Err(TopicError::Request(_)) = context.client.delete_topic(&name, id).await {
            context.pause(100).await;
        }
    }
}

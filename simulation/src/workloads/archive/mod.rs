//! A log that is compacted or tiered, beside its readers, holds, trims and backups.
//!
//! Each record follows from its offset. So every read can be judged at once, without a history.

mod backups;
mod reads;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join, join5};
use parking_lot::Mutex;
use quipu_protocol::{Digest, Timestamp};
use quipu_sdk::{
    AppendError, CleanupPolicy, Compression, DeleteLogError, LogConfig, LogName, Offset, ProducerConfig, ReaderConfig,
    Record,
};

use super::{Context, record, until_finish};
use crate::environment::clock::now;
use crate::scenario::names::ARCHIVED;
use crate::violation::Violation;

const DELETE_RETENTION_MS: u64 = 1_500;

/// Time without faults within which the store has no unused objects.
const SWEEP_LIMIT: Duration = Duration::from_secs(20);

struct Workload<'a> {
    context: &'a Context,
    log: LogName,
    is_tiered: bool,
    keys: u64,
    /// Time at which each offset was first sent.
    sent: Mutex<BTreeMap<u64, Duration>>,
    /// End of the acknowledged records.
    end: Mutex<u64>,
    /// Highest offset to which a trim was requested.
    trimmed: Mutex<u64>,
    /// Id of the backup that is restored, and therefore not pruned. Empty while it is made.
    restored: Mutex<Option<String>>,
}

pub(super) async fn run(context: &Context, is_tiered: bool, keys: u64, trims: bool) {
    let config = match is_tiered {
        true => {
            LogConfig { local_retention_bytes: Some(1_000), local_retention_ms: Some(1_000), ..LogConfig::default() }
        }
        false => LogConfig {
            cleanup_policy: CleanupPolicy::Compact,
            delete_retention_ms: Some(DELETE_RETENTION_MS),
            max_compaction_lag_ms: Some(1_000),
            ..LogConfig::default()
        },
    };
    let log = ARCHIVED.parse().expect("a good name");
    while context.client.create_log(&log, config).await.is_err() {
        context.pause(100).await;
    }
    let it = Workload {
        context,
        log,
        is_tiered,
        keys,
        sent: Mutex::default(),
        end: Mutex::default(),
        trimmed: Mutex::default(),
        restored: Mutex::default(),
    };
    let work = async {
        let hold_or_trim = async { if trims { it.trim().await } else { it.hold().await } };
        join5(it.append(), join(it.read(), it.resync()), hold_or_trim, it.back_up(), it.prune()).await;
    };
    context.shared.objects.is_faulty.store(true, Ordering::Relaxed);
    join(until_finish(context, Box::pin(work)), Box::pin(it.restore())).await;
    context.shared.objects.is_faulty.store(false, Ordering::Relaxed);
    while it.scan(&it.log, ReaderConfig::default(), u64::MAX).await.is_none() {
        context.pause(100).await;
    }
    it.delete().await;
}

impl Workload<'_> {
    fn record(&self, offset: u64) -> Record {
        let [key, kind, ..] = *Digest::of(&offset.to_le_bytes()).as_bytes();
        let value = record(offset, 30).value.filter(|_| kind % 4 != 0);
        let key = Some((u64::from(key) % self.keys).to_string().into());
        Record { timestamp: Timestamp::new(offset.cast_signed()), key, value, headers: Vec::new() }
    }

    fn end(&self) -> u64 {
        *self.end.lock()
    }

    fn violated(&self, promise: &str, details: String) {
        self.context.shared.recorder.violated(now(), Violation::new(promise, details), None);
    }

    async fn append(&self) {
        let compression = if self.context.below(2) == 0 { Compression::None } else { Compression::Lz4 };
        let config = ProducerConfig { compression, ..ProducerConfig::default() };
        let new = || self.context.client.producer(&self.log, config.clone()).expect("a good one");
        let mut producer = new();
        loop {
            self.context.pause(if self.context.below(60) == 0 { 4_000 } else { 60 }).await;
            let offsets = self.end()..self.end() + 1 + self.context.below(5);
            offsets.clone().for_each(|offset| _ = self.sent.lock().entry(offset).or_insert(now()));
            match producer
                .append_at(Offset::new(offsets.start), offsets.map(|offset| self.record(offset)).collect())
                .await
            {
                Ok(range) => *self.end.lock() = range.end().get(),
                Err(AppendError::OffsetMismatch { end, .. }) => *self.end.lock() = end.get(),
                Err(_) => producer = new(),
            }
        }
    }

    async fn trim(&self) {
        loop {
            self.context.pause(3_000).await;
            let to = self.context.below(self.end() + 1).max(*self.trimmed.lock());
            *self.trimmed.lock() = to;
            let _ = self.context.client.trim(&self.log, Offset::new(to)).await;
        }
    }

    /// Deletes the log and its restored copy, and waits until their objects are gone.
    async fn delete(&self) {
        let Context { client, shared, .. } = self.context;
        let logs = loop {
            match client.list_logs().await {
                Ok(logs) => break logs,
                Err(_) => self.context.pause(100).await,
            }
        };
        for log in logs.into_iter().filter(|log| log.name.as_str().ends_with(ARCHIVED)) {
            shared.recreated.lock().add_gone(log.id);
            while let Err(DeleteLogError::Request(_)) = client.delete_log(&log.name).await {
                self.context.pause(100).await;
            }
        }
        let (deadline, left) = (now() + SWEEP_LIMIT, || {
            shared.objects.bucket.0.lock().keys().find(|name| name.starts_with("logs/")).cloned()
        });
        while let Some(name) = left() {
            if now() > deadline {
                return self
                    .violated("deleted-logs-leave-no-objects", format!("{name} is there after {SWEEP_LIMIT:?}"));
            }
            self.context.pause(200).await;
        }
    }
}

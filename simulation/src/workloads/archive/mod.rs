//! A log that is compacted or tiered, beside its readers, holds, trims and backups.
//!
//! Each record follows from its offset. So every read can be judged at once, without a history.

mod backups;
mod mishaps;
mod reads;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join, join3, join5};
use parking_lot::Mutex;
use quipu_protocol::Timestamp;
use quipu_sdk::{
    AppendError, CleanupPolicy, Compression, DeleteLogError, LogAlteration, LogConfig, LogName, Offset, ProducerConfig,
    ReaderConfig, Record,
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
    /// True if the log is compacted at some time.
    may_have_gaps: bool,
    keys: u64,
    /// Time at which each offset was first sent.
    sent: Mutex<BTreeMap<u64, Duration>>,
    /// End of the acknowledged records.
    end: Mutex<u64>,
    /// Highest offset to which a trim was requested.
    trimmed: Mutex<u64>,
    /// Id of the backup that is restored, and therefore not pruned. Empty while it is made.
    restored: Mutex<Option<String>>,
    /// Ids of the backups that have reported success.
    created: Mutex<BTreeSet<String>>,
    /// First offsets of the objects that were taken out of the store at some time.
    hidden: Mutex<BTreeSet<u64>>,
}

pub(super) async fn run(context: &Context, is_tiered: bool, keys: u64, trims: bool) {
    let config = config_of(is_tiered);
    let switches = context.below(3) == 0;
    let log = ARCHIVED.parse().expect("a good name");
    while context.client.create_log(&log, config).await.is_err() {
        context.pause(100).await;
    }
    let workload = Workload {
        context,
        log,
        may_have_gaps: switches || !is_tiered,
        keys,
        sent: Mutex::default(),
        end: Mutex::default(),
        trimmed: Mutex::default(),
        restored: Mutex::default(),
        created: Mutex::default(),
        hidden: Mutex::default(),
    };
    let work = async {
        let hold_or_trim = async { if trims { workload.trim().await } else { workload.hold().await } };
        let switch = async {
            if switches {
                workload.switch_to(config_of(!is_tiered)).await;
            }
        };
        let backups = join3(workload.back_up(), workload.prune(), workload.change_keys());
        let mishaps = join(workload.unmount(), workload.hide_objects());
        join5(
            join(workload.append(), switch),
            join(workload.read(), workload.resync()),
            hold_or_trim,
            backups,
            mishaps,
        )
        .await;
    };
    context.shared.objects.is_faulty.store(true, Ordering::Relaxed);
    let work = async {
        until_finish(context, Box::pin(work)).await;
        context.shared.objects.unmount_on(&[]);
    };
    join(work, Box::pin(workload.restore())).await;
    context.shared.objects.is_faulty.store(false, Ordering::Relaxed);
    if workload.may_have_gaps && is_tombstone(workload.end().saturating_sub(1)) {
        // The last record has to outlive its time as a tombstone.
        context.environment.clock.sleep(Duration::from_millis(3 * DELETE_RETENTION_MS)).await;
    }
    while workload.scan(&workload.log, ReaderConfig::default(), u64::MAX).await.is_none() {
        context.pause(100).await;
    }
    workload.delete().await;
}

/// Cheaper than a hash: each gap is compared with the records after it.
const fn mixed(offset: u64) -> u64 {
    const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;
    let product = offset.wrapping_mul(GOLDEN);
    (product ^ (product >> 29)).wrapping_mul(GOLDEN)
}

const fn is_tombstone(offset: u64) -> bool {
    mixed(offset) >> 62 == 3
}

pub(super) fn config_of(is_tiered: bool) -> LogConfig {
    LogConfig::default()
        .cleanup_policy(if is_tiered { CleanupPolicy::Delete } else { CleanupPolicy::Compact })
        .local_retention_bytes(is_tiered.then_some(1_000))
        .local_retention_ms(is_tiered.then_some(1_000))
        .delete_retention_ms(DELETE_RETENTION_MS)
        .max_compaction_lag_ms(1_000)
}

impl Workload<'_> {
    fn record(&self, offset: u64) -> Record {
        let value = record(offset, 30).value.filter(|_| !is_tombstone(offset));
        let key = Some(self.key(offset).to_string().into());
        Record { timestamp: Timestamp::new(offset.cast_signed()), key, value, headers: Vec::new() }
    }

    fn key(&self, offset: u64) -> u64 {
        (mixed(offset) >> 32) % self.keys
    }

    fn end(&self) -> u64 {
        *self.end.lock()
    }

    fn violated(&self, promise: &str, details: String) {
        self.context.shared.recorder.violated(now(), Violation::new(promise, details), None);
    }

    async fn append(&self) {
        let compression = if self.context.below(2) == 0 { Compression::None } else { Compression::Lz4 };
        let config = ProducerConfig::default().compression(compression);
        let new = || self.context.client.producer(&self.log, config.clone()).expect("a good one");
        let mut producer = new();
        loop {
            self.context.pause(if self.context.below(60) == 0 { 4_000 } else { 60 }).await;
            let offsets = self.end()..self.end() + 1 + self.context.below(5);
            for offset in offsets.clone() {
                self.sent.lock().entry(offset).or_insert(now());
            }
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

    /// Moves an archive with gaps to the store, or compacts one that is there.
    async fn switch_to(&self, config: LogConfig) {
        let change = LogAlteration::default()
            .cleanup_policy(config.cleanup_policy)
            .local_retention_bytes(config.local_retention_bytes)
            .local_retention_ms(config.local_retention_ms);
        self.context.pause(6_000).await;
        while self.context.client.alter_log(&self.log, change).await.is_err() {
            self.context.pause(100).await;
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
        let deadline = now() + SWEEP_LIMIT;
        let left = || shared.objects.bucket.0.lock().keys().find(|name| name.starts_with("logs/")).cloned();
        while let Some(name) = left() {
            if now() > deadline {
                return self
                    .violated("deleted-logs-leave-no-objects", format!("{name} is there after {SWEEP_LIMIT:?}"));
            }
            self.context.pause(200).await;
        }
    }
}

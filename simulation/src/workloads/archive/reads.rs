//! Readers of the log, and their checks.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::v1::ExportLogRequest;
use quipu_sdk::backups::BackupCalls;
use quipu_sdk::{
    Consistency, LogName, NodeId, Offset, ReadError, ReadFrom, ReadRecord, ReaderConfig, Record, ResyncConfig,
    ResyncError, ResyncEvent, Timestamp,
};

use super::{DELETE_RETENTION_MS, Workload, is_tombstone};
use crate::environment::clock::now;

/// The last value of each key.
type State = BTreeMap<Option<Bytes>, Bytes>;

impl Workload<'_> {
    pub(super) async fn read(&self) {
        loop {
            self.context.pause(500).await;
            let at = self.context.below(self.end());
            let from = match self.context.below(3) {
                0 => ReadFrom::Start,
                1 => ReadFrom::Offset(Offset::new(at)),
                _ => ReadFrom::Time(Timestamp::new(at.cast_signed())),
            };
            let node = Some(self.context.below(4)).filter(|node| *node > 0).map(NodeId::new);
            let config =
                ReaderConfig::default().from(from).node(node).max_records((self.context.below(2) == 0).then_some(5));
            let _ = self
                .context
                .environment
                .clock
                .timeout(Duration::from_secs(2), self.scan(&self.log, config, u64::MAX))
                .await;
        }
    }

    /// Reads `log`, which has no gaps from the offset `held` on. Returns the end; `None` after an error.
    pub(super) async fn scan(&self, log: &LogName, config: ReaderConfig, held: u64) -> Option<u64> {
        let acknowledged = if config.node.is_none() && *log == self.log { self.end() } else { 0 };
        let is_timed = matches!(config.from, ReadFrom::Time(_));
        let mut left = config.max_records;
        let mut next = match config.from {
            ReadFrom::Offset(offset) => offset.get(),
            ReadFrom::Time(at) => at.get().cast_unsigned(),
            _ => 0,
        };
        let mut reader = self.context.client.reader(log, config).expect("a good one");
        let mut state = State::new();
        let began = now();
        while let Some(read) = reader.next().await.map_err(|error| self.check_error(&error)).ok()? {
            let ReadRecord { offset, timestamp, key, value, headers, .. } = read;
            let record = Record { timestamp, key, value, headers };
            if record != self.record(offset.get()) || (offset.get() < next && !is_timed) {
                self.violated("archived-records-stay-the-same", format!("{log}: {record:?} at {offset}, after {next}"));
            }
            let start = next.max(*self.trimmed.lock());
            for missing in start..offset.get() {
                self.check_gap(log, missing, held);
            }
            next = offset.next().get();
            left = left.map(|left| left - 1);
            apply(&mut state, record.key, record.value);
        }
        if left != Some(0) && next.max(*self.trimmed.lock()) < acknowledged {
            self.violated(
                "archived-records-stay-the-same",
                format!("{log} ends at {next}, and {acknowledged} was acknowledged"),
            );
        }
        // A plain reader may miss a tombstone that expires meanwhile.
        if *log != self.log && now() - began < Duration::from_millis(DELETE_RETENTION_MS / 2) {
            self.check_state(&state, next);
        }
        Some(next)
    }

    fn check_gap(&self, log: &LogName, offset: u64, held: u64) {
        let key = self.key(offset);
        let sent = self.sent.lock();
        let is_replaced = sent.range(offset + 1..).any(|(later, _)| self.key(*later) == key);
        let has_expired = is_tombstone(offset) && now() - sent[&offset] >= Duration::from_millis(DELETE_RETENTION_MS);
        if offset >= held {
            self.violated("compaction-stops-at-holds", format!("{log} lacks offset {offset}, with a hold at {held}"));
        } else if !self.may_have_gaps || !(is_replaced || has_expired) {
            self.violated(
                "only-replaced-records-are-removed",
                format!("{log} lacks offset {offset}: {:?}", self.record(offset)),
            );
        }
    }

    fn check_error(&self, error: &ReadError) {
        let is_wrong = match error {
            ReadError::Damaged { .. } | ReadError::Corrupt { .. } | ReadError::NotContiguous { .. } => true,
            ReadError::Lost { offsets } => !self.was_hidden(*offsets),
            ReadError::BelowStart { start, .. } => start.get() > *self.trimmed.lock(),
            _ => false,
        };
        if is_wrong {
            self.violated("archives-lose-nothing", error.to_string());
        }
    }

    fn check_state(&self, state: &State, next: u64) {
        let mut expected = State::new();
        for record in (0..next).map(|offset| self.record(offset)) {
            apply(&mut expected, record.key, record.value);
        }
        let differs = |key: &&Option<Bytes>| {
            state.get(key) != expected.get(key) && (*self.trimmed.lock() == 0 || state.contains_key(key))
        };
        if let Some(key) = state.keys().chain(expected.keys()).find(differs) {
            self.violated(
                "compacted-logs-yield-the-state",
                format!("before offset {next}, {key:?} is {:?}", state.get(key)),
            );
        }
    }

    /// A key-value store that is away for a while, and sometimes loses its state.
    pub(super) async fn resync(&self) {
        let mut state = State::new();
        let mut position = None;
        loop {
            self.context.pause(if self.context.below(4) == 0 { 5_000 } else { 600 }).await;
            let config = ResyncConfig::new("store".parse().expect("a good name")).follow(false);
            let caught_up = async {
                let mut session = self.context.client.resync(&self.log, position, config).await?;
                while let Some(ResyncEvent::Record(record)) = session.next().await? {
                    apply(&mut state, record.key, record.value);
                    position = session.position();
                }
                Ok(())
            };
            let outcome = caught_up.await;
            match &outcome {
                Ok(()) => self.check_state(&state, position.map_or(0, |position| position.next.get())),
                Err(ResyncError::Diverged(why)) => self.violated("archived-records-stay-the-same", why.to_string()),
                Err(ResyncError::TombstonesRemoved { .. }) => {
                    self.context.shared.recorder.mark(now(), "state-missed-tombstones");
                }
                Err(_) => {}
            }
            if self.context.below(3) == 0 {
                state = State::new();
                position = None;
            }
        }
    }

    pub(super) async fn hold(&self) {
        let client = &self.context.client;
        // Many short holds meet a running key compaction. Few long ones let the log sleep.
        let (pause_ms, hold_ms) = if self.context.below(2) == 0 { (900, 400) } else { (4_000, 1_500) };
        for number in 0..=u64::MAX {
            self.context.pause(pause_ms).await;
            let cursor = client.cursor(&self.log, &format!("hold-{number}").parse().expect("a good name"));
            let at = Offset::new(self.end().saturating_sub(self.context.below(40)));
            let config = ReaderConfig::default().from(ReadFrom::Offset(at)).consistency(Consistency::Linearizable);
            if cursor.hold(at, Duration::from_secs(3_600)).await.is_ok()
                && let Ok(log) =
                    BackupCalls::new(client).export_log((&self.log).into(), ExportLogRequest::default()).await
            {
                self.context.pause(hold_ms).await;
                self.scan(&self.log, config, log.compaction.unwrap_or_default().gaps_end.max(at.get())).await;
            }
            let _ = cursor.release().await;
        }
    }
}

fn apply(state: &mut State, key: Option<Bytes>, value: Option<Bytes>) {
    state.remove(&key);
    if let Some(value) = value {
        state.insert(key, value);
    }
}

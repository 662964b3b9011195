//! Compacts a replica's Raft log, and restores rows that the key-value store has lost. Compaction here means a
//! snapshot and a purge, and has nothing to do with the compaction of records by their keys.
//!
//! ```text
//!   applied ─▶ snapshot in the journal ─▶ openraft knows the snapshot ─▶ purge
//! ```
//!
//! Each replica compacts its own log. A snapshot depends only on the applied entries, so it is
//! the same on every replica. A replica that lacks purged entries receives the snapshot and all
//! entries after it.
//!
//! openraft postpones a leader's purge while the entries are being sent to a follower. If the leader steps down
//! meanwhile, the purge resumes only after a request with a higher index. A leader therefore first requests the
//! purge of all entries but the last. It requests the last one when that purge is done or it has stepped down.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use parking_lot::Mutex;
use quipu_protocol::environment::Environment;
use quipu_storage::journal::EntryId;

use super::purges::PendingPurge;
use crate::machine::{CompactionPoint, Machine, Raft, Shared};
use crate::runtime::scope;
use crate::types::TypeConfig;

/// Pause after a failed compaction.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Last applied entry that the compaction task has finished processing; `None` while the task works.
pub(super) type IdleAt = Arc<Mutex<Option<EntryId>>>;

/// Compacts the log whenever that frees at least `step` bytes, until the replica stops.
///
/// Each round has these steps:
///
/// 1. Rows that the key-value store has lost are restored.
/// 2. If more entries may have become purgeable, and enough of them are, a snapshot is written and their purge begins.
/// 3. The task waits for a reason to look again. A leader meanwhile purges the entry that it has kept back.
pub(super) async fn run<M: Machine>(
    raft: Raft,
    purges: Arc<PendingPurge>,
    shared: Arc<Shared<M>>,
    environment: Environment,
    step: u64,
    idle_at: IdleAt,
) {
    let mut applied = shared.applied();
    // A crash may have happened between a snapshot and its purge.
    if let Some(compaction_point) = shared.unpurged() {
        scope(&environment, purge(raft.clone(), compaction_point)).await;
    }
    let mut checked_trigger = None;
    let mut kept_back = None;
    loop {
        *idle_at.lock() = None;
        let applied_at_start = *applied.borrow();
        if let Err(error) = shared.restore_rows().await {
            tracing::warn!(key = %shared.key(), %error, "cannot restore rows that the metadata store has lost; retrying");
            environment.clock.sleep(RETRY_DELAY).await;
            continue;
        }
        let trigger = shared.purge_trigger();
        if checked_trigger != Some(trigger) || M::COMPACTION_POINT == CompactionPoint::Applied {
            checked_trigger = Some(trigger);
            match shared.compact_if_due(step).await {
                Ok(Some(compaction_point)) => {
                    purges.request(compaction_point.index, shared.purged());
                    kept_back = scope(&environment, begin_purge(raft.clone(), compaction_point)).await;
                }
                Ok(None) => {}
                // Nothing is lost: the entries stay until the next attempt.
                Err(error) => {
                    tracing::warn!(key = %shared.key(), %error, "cannot compact a replica's log; retrying");
                    checked_trigger = None;
                    environment.clock.sleep(RETRY_DELAY).await;
                    if applied.has_changed().is_ok() {
                        continue;
                    }
                    return;
                }
            }
        }
        *idle_at.lock() = applied_at_start;
        tokio::select! {
            biased;
            () = async { scope(&environment, finish_purge(raft.clone(), kept_back)).await }, if kept_back.is_some() => {
                kept_back = None;
            }
            changed = applied.changed() => if changed.is_err() {
                return;
            },
            () = shared.rows_are_needed() => {}
            () = shared.trim_is_reported() => {}
        }
    }
}

/// Makes openraft register the snapshot, then purges the entries up to it.
pub(super) async fn purge(raft: Raft, compaction_point: EntryId) {
    let index = compaction_point.index.get();
    register_snapshot(&raft, index).await;
    let _ = raft.trigger().purge_log(index).await;
}

/// Registers the snapshot, and purges the entries up to it. A leader keeps the last entry back, and returns its index.
async fn begin_purge(raft: Raft, compaction_point: EntryId) -> Option<u64> {
    let index = compaction_point.index.get();
    register_snapshot(&raft, index).await;
    let leads = raft.metrics().borrow_watched().state == ServerState::Leader;
    if leads {
        let _ = raft.trigger().purge_log(index.saturating_sub(1)).await;
        return Some(index);
    }
    let _ = raft.trigger().purge_log(index).await;
    None
}

/// Purges the entry that was kept back, once the earlier ones are purged or the replica has stepped down.
async fn finish_purge(raft: Raft, kept_back: Option<u64>) {
    let Some(index) = kept_back else { return };
    let mut metrics = raft.metrics();
    let is_postponed = |metrics: &RaftMetrics<TypeConfig>| {
        metrics.state == ServerState::Leader && metrics.purged.map_or(0, |purged| purged.index + 1) < index
    };
    while is_postponed(&metrics.borrow_watched()) {
        if metrics.changed().await.is_err() {
            return;
        }
    }
    let _ = raft.trigger().purge_log(index).await;
}

/// Makes openraft ask for the snapshot, and waits until it knows one through `index`, or the replica has stopped.
async fn register_snapshot(raft: &Raft, index: u64) {
    let mut metrics = raft.metrics();
    let is_known = |metrics: &RaftMetrics<TypeConfig>| metrics.snapshot.is_some_and(|snapshot| snapshot.index >= index);
    if is_known(&metrics.borrow_watched()) {
        return;
    }
    // These calls fail only if the replica has stopped.
    if raft.trigger().snapshot().await.is_err() {
        return;
    }
    while metrics.changed().await.is_ok() {
        let metrics = metrics.borrow_watched();
        if metrics.running_state.is_err() || is_known(&metrics) {
            return;
        }
    }
}

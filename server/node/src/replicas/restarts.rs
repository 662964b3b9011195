//! Restarts failed replicas whose entries are intact.
//!
//! ```text
//!   start failed, or stopped by an error ─► wait 1 s, 2 s, … 60 s ─► start
//!                                           └ ends once a full disk has space again
//! ```
//!
//! The node checks the free space each [`space_check_interval`]. The first check that finds
//! enough makes the journal prepare a segment. The replicas start as soon as that is done.
//!
//! A lack of files or memory, or an error of the metadata store, is temporary. Damaged replicas
//! are not restarted here: see [`crate::repair`].
//!
//! [`space_check_interval`]: crate::StorageOptions::space_check_interval

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_protocol::point;
use quipu_storage::journal::{Journal, ReplicaKey};
use tokio::sync::oneshot;

use super::Replicas;
use crate::table::{AssignedReplica, RunState};

/// Wait before the first restart. Doubled with each further failure.
const FIRST_WAIT: Duration = Duration::from_secs(1);
/// The longest wait.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// Schedule for the restarts of failed replicas.
#[derive(Debug, Default)]
pub(super) struct Restarts {
    scheduled: BTreeMap<ReplicaKey, Restart>,
}

#[derive(Clone, Copy, Debug)]
struct Restart {
    /// Earliest time of the restart, by the monotonic clock.
    at: Duration,
    /// Length of the wait that ends then.
    wait: Duration,
}

impl Restarts {
    /// Replicas of `failed` whose restart is due at `now`.
    fn due(&mut self, failed: &[ReplicaKey], now: Duration) -> Vec<ReplicaKey> {
        // A replica that has run for as long as its last wait is forgotten, so that its next failure gets the first
        // wait again.
        self.scheduled.retain(|key, restart| failed.contains(key) || now < restart.at);
        for key in failed {
            self.scheduled.entry(*key).or_insert(Restart { at: now + FIRST_WAIT, wait: FIRST_WAIT });
        }
        failed.iter().copied().filter(|key| self.scheduled[key].at <= now).collect()
    }

    /// Records a restart at `now`. If the replica fails again, it waits longer.
    fn record_start(&mut self, key: ReplicaKey, now: Duration) {
        let before = self.scheduled.get(&key).map_or(FIRST_WAIT, |restart| restart.wait);
        let wait = (before * 2).min(MAX_WAIT);
        self.scheduled.insert(key, Restart { at: now + wait, wait });
    }

    /// Restarts the replicas that are due, or all failed ones if `at_once`. Returns false if
    /// one of them cannot be started yet.
    pub(crate) async fn run(&mut self, replicas: &Replicas, at_once: bool) -> bool {
        let now = replicas.context.clock().monotonic();
        let failed = replicas.failed_with_intact_entries();
        let due = self.due(&failed, now);
        let keys = if at_once { failed } else { due };
        let count = keys.len();
        let started = replicas.start_again(keys).await;
        for key in &started {
            self.record_start(*key, now);
        }
        started.len() == count
    }
}

/// True if the replica does not run and its entries are intact.
fn has_failed(here: &AssignedReplica) -> bool {
    matches!(here.state, RunState::Failed { damaged: false, .. })
}

impl Replicas {
    fn failed_with_intact_entries(&self) -> Vec<ReplicaKey> {
        let logs = self.table.lock();
        let failed = logs.active().iter().filter(|(_, here)| has_failed(here));
        failed.map(|(group, here)| ReplicaKey { group: *group, replica: here.replica }).collect()
    }

    /// Makes the reconciler start failed replicas, by removing them from the table. Returns the replicas that can start
    /// now.
    async fn start_again(&self, keys: Vec<ReplicaKey>) -> Vec<ReplicaKey> {
        // A start reads the replica's entries. While the journal's index is being rebuilt, that would delay all other
        // logs.
        if keys.is_empty() || !self.context.journal().can_read_index() {
            return Vec::new();
        }
        let ready = on_stable_storage(self.context.journal(), keys).await;
        for key in &ready {
            let mut logs = self.table.lock();
            if logs.get(key.group).is_some_and(|here| here.replica == key.replica && has_failed(&here)) {
                logs.remove(key.group);
                drop(logs);
                point!("replica-restarted");
                tracing::info!(%key, "a failed replica is started again");
                self.table.note_restart(*key);
                self.reconcile_queue.push(key.group);
            }
        }
        ready
    }
}

/// Waits until everything that stopped replicas have staged is durable, and returns those for
/// which it is. A full disk stops most replicas of a node: their writes share commits.
async fn on_stable_storage(journal: &Journal, keys: Vec<ReplicaKey>) -> Vec<ReplicaKey> {
    let durable = join_all(keys.iter().copied().map(|key| is_on_stable_storage(journal, key))).await;
    keys.into_iter().zip(durable).filter_map(|(key, is_durable)| is_durable.then_some(key)).collect()
}

/// Waits until everything that a stopped replica has staged is durable. A replica that starts
/// treats all entries that it finds as durable, as after a crash.
pub(super) async fn is_on_stable_storage(journal: &Journal, key: ReplicaKey) -> bool {
    let Some(stored_log) = journal.replica(key) else { return true };
    let Some(vote) = stored_log.vote else { return stored_log.last == journal.durable(key) };
    // The journal writes in order. So once this repeated vote is durable, all earlier writes of the replica are too.
    let (done, saved) = oneshot::channel();
    journal.save_vote(key, vote, Box::new(move |saved| drop(done.send(saved))));
    matches!(saved.await, Ok(Ok(())))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;

    use futures_util::FutureExt;
    use quipu_protocol::{ClusterId, Incarnation, LogId, NodeId, ReplicaId, Term};
    use quipu_storage::journal::{JournalConfig, Owner, Vote};
    use quipu_storage::{MemoryDisk, MemoryKv};

    use super::*;

    const KEY: ReplicaKey = ReplicaKey { group: LogId::new(1), replica: ReplicaId::new(2) };

    #[test]
    fn restart_delay_grows_with_each_failure_and_resets_after_a_success() {
        let mut restarts = Restarts::default();
        let mut now = Duration::ZERO;
        for expected in [1, 2, 4, 8, 16, 32, 60, 60] {
            assert_eq!(restarts.due(&[KEY], now), []);
            now += Duration::from_secs(expected) - Duration::from_millis(1);
            assert_eq!(restarts.due(&[KEY], now), []);
            now += Duration::from_millis(1);
            assert_eq!(restarts.due(&[KEY], now), [KEY]);
            restarts.record_start(KEY, now);
        }
        now += MAX_WAIT;
        assert_eq!(restarts.due(&[], now), []);
        assert_eq!(restarts.due(&[KEY], now), []);
        assert_eq!(restarts.due(&[KEY], now + FIRST_WAIT), [KEY]);
    }

    #[tokio::test]
    async fn stopped_replicas_share_commits_before_they_start() {
        let disk = Arc::new(MemoryDisk::new(1));
        let owner = Owner { cluster: ClusterId::new(1), node: NodeId::new(1), incarnation: Incarnation::new(1) };
        let config = JournalConfig { segment_bytes: 1 << 20, tail_cache_bytes: 1 << 20, ..JournalConfig::default() };
        let random = quipu_sdk::system::environment().random;
        let opened = Journal::open(disk.clone(), Arc::new(MemoryKv::new()), random, config, owner);
        let journal = opened.expect("a new journal").0;
        let keys: Vec<ReplicaKey> = (1..=50).map(|group| ReplicaKey { group: LogId::new(group), ..KEY }).collect();
        for key in &keys {
            let vote = Vote { term: Term::new(1), voted_for: None, committed: false };
            journal.save_vote(*key, vote, Box::new(drop));
        }
        let before = journal.counters().commits;
        disk.hold();
        let mut ready = pin!(on_stable_storage(&journal, keys.clone()));
        assert!(ready.as_mut().now_or_never().is_none(), "the disk writes nothing yet");
        disk.release();
        assert_eq!(ready.await, keys);
        let commits = journal.counters().commits - before;
        assert!(commits <= 2, "{commits} commits for {} replicas", keys.len());
    }
}

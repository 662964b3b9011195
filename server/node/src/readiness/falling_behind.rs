//! Notices replicas that miss entries although their node runs, and makes them returning.
//!
//! | cause | replicas |
//! |---|---|
//! | the node has lost its cluster, or was frozen | all: it has missed as much as a node that was stopped |
//! | a replica applies nothing, although it knows of further committed entries | that one |
//! | a leader commits nothing, although a majority answers its heartbeats | that one |
//!
//! A replica that is only slow stays present.

use std::collections::BTreeMap;

use quipu_protocol::LogId;
use quipu_raft::group::{Group, GroupStatus, Role};
use quipu_raft::machine::Machine;

use super::Readiness;
use crate::table::RunState;

impl Readiness {
    /// Watches the node's contact with its cluster, until the node ends.
    pub(crate) async fn watch_contact(&self) {
        let clock = self.context.clock();
        let limit = self.context.election_limit();
        let mut had_contact = false;
        loop {
            let began = clock.monotonic();
            clock.sleep(self.context.config().group.heartbeat).await;
            // An election of the catalog also interrupts the contact, so short gaps in it are tolerated. A freeze of
            // the process is detected separately, by a sleep that has lasted far too long.
            let was_frozen = clock.monotonic() - began > limit / 2;
            let has_contact = self.had_majority_within(LogId::CATALOG, limit);
            if was_frozen || (had_contact && !has_contact) {
                self.mark_all_returning();
            }
            had_contact = has_contact;
        }
    }

    fn mark_all_returning(&self) {
        let mut logs = self.table.lock();
        let asleep = logs.sleeping().map(|key| key.group);
        let all: Vec<LogId> = logs.active().keys().copied().chain(asleep).collect();
        for group in all {
            logs.mark_returning(group);
        }
    }

    /// Watches for replicas that exchange heartbeats and no entries, until the node ends. A network that drops only large
    /// packets has that effect.
    pub(crate) async fn watch_progress(&self) {
        let mut previously_behind = BTreeMap::new();
        let mut was_stuck = false;
        loop {
            self.context.clock().sleep(self.context.election_limit()).await;
            let behind = self.replicas_behind();
            let stuck: Vec<LogId> =
                behind.keys().copied().filter(|id| previously_behind.get(id) == behind.get(id)).collect();
            for group in &stuck {
                self.table.lock().mark_returning(*group);
            }
            if !stuck.is_empty() && !was_stuck {
                tracing::warn!(
                    replicas = stuck.len(),
                    "replicas make no progress although their peers answer: check the disks, and whether the network \
                     drops large packets"
                );
            }
            was_stuck = !stuck.is_empty();
            previously_behind = behind;
        }
    }

    /// The awake replicas that know of entries that they should have applied, each with its last applied index.
    fn replicas_behind(&self) -> BTreeMap<LogId, u64> {
        let awake: Vec<LogId> = self.table.lock().active().keys().copied().collect();
        let mut behind = BTreeMap::new();
        for group in awake {
            let here = self.table.lock().get(group);
            let applied = match here.map(|here| here.state) {
                Some(RunState::Running(replica)) => self.applied_if_behind(replica.group()),
                Some(RunState::Coordinator(replica)) => self.applied_if_behind(replica.group()),
                _ => None,
            };
            if let Some(applied) = applied {
                behind.insert(group, applied);
            }
        }
        behind
    }

    /// Returns the last applied index of `group` if the replica knows of a later committed entry, or leads a majority
    /// and has proposed one.
    fn applied_if_behind<M: Machine>(&self, group: &Group<M>) -> Option<u64> {
        let status = group.status();
        // A learner may wait for the rate limit of copies. It is absent anyway.
        if status.role == Role::Learner {
            return None;
        }
        let applied = status.applied.map_or(0, |id| id.index.get());
        let has_majority = group.majority_age().is_some_and(|age| age <= self.context.config().group.election_max);
        let proposed = if has_majority { last_proposed(&status) } else { 0 };
        (applied < group.known_commit().max(proposed)).then_some(applied)
    }
}

/// Index of the last entry of a leader; 0 for other replicas.
pub(super) fn last_proposed(status: &GroupStatus) -> u64 {
    match status.last {
        Some(last) if status.role == Role::Leader => last.index.get(),
        _ => 0,
    }
}

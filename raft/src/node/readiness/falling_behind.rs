//! Notices replicas that miss entries although their node runs, and makes them returning.
//!
//! | cause | replicas |
//! |---|---|
//! | the node has lost its cluster, or was frozen | all: it has missed as much as a node that was stopped |
//! | a replica applies nothing, although it knows of further committed entries | that one |
//!
//! A replica that is only slow stays present.

use std::collections::BTreeMap;

use quipu_protocol::LogId;

use super::Readiness;
use crate::group::Group;
use crate::machine::Machine;
use crate::node::table::LogState;

impl Readiness {
    /// Watches the node's contact with its cluster, until the node ends.
    pub(crate) async fn watch_contact(&self) {
        let (clock, limit) = (self.context.clock(), self.context.election_limit());
        let mut had_contact = false;
        loop {
            let began = clock.monotonic();
            clock.sleep(self.context.config().group.heartbeat).await;
            // An election of the catalog also ends the contact, but it cannot look like a pause.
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

    /// Watches for replicas that receive heartbeats and no entries, until the node ends. A network that drops only large
    /// packets has that effect.
    pub(crate) async fn watch_progress(&self) {
        let mut earlier = BTreeMap::new();
        loop {
            self.context.clock().sleep(self.context.election_limit()).await;
            let behind = self.replicas_behind();
            for (group, applied) in &behind {
                if earlier.get(group) == Some(applied) {
                    self.table.lock().mark_returning(*group);
                }
            }
            earlier = behind;
        }
    }

    /// The awake replicas that know of committed entries that they have not applied, each with its last applied index.
    fn replicas_behind(&self) -> BTreeMap<LogId, u64> {
        let awake: Vec<LogId> = self.table.lock().active().keys().copied().collect();
        let mut behind = BTreeMap::new();
        for group in awake {
            let here = self.table.lock().get(group);
            let applied = match here.map(|here| here.state) {
                Some(LogState::Running(replica)) => applied_if_behind(replica.group()),
                Some(LogState::Coordinator(replica)) => applied_if_behind(replica.group()),
                _ => None,
            };
            if let Some(applied) = applied {
                behind.insert(group, applied);
            }
        }
        behind
    }
}

fn applied_if_behind<M: Machine>(group: &Group<M>) -> Option<u64> {
    let applied = group.status().applied.map_or(0, |id| id.index.get());
    (applied < group.known_commit()).then_some(applied)
}

//! Recovers a copy of a node's journal, and compares every entry with what its disk has synced. That finds
//! a wrong index, or a lost frame, before any replica needs it.

use std::sync::Arc;
use std::sync::mpsc::channel;

use quipu_protocol::{ClusterId, Incarnation, LogId, NodeId, ReplicaId};
use quipu_storage::journal::{Journal, JournalConfig, Owner, ReplicaKey, ReplicaState};
use quipu_storage::{Kv as _, MemoryDisk, MemoryKv, Space};
use twox_hash::XxHash3_64;

use super::Run;
use crate::commits::{State, number};
use crate::environment::random::SeededRandom;
use crate::scenario::Judgement;

/// Points after which a recovery would find entries in other places.
pub(super) const RESHAPES: &[&str] = &[
    "index-written",
    "segment-reclaimed",
    "segment-sorted",
    "emergency-gc-reclaimed",
    "frame-repaired",
    "entries-truncated",
    "snapshot-installed",
];

impl Run<'_> {
    /// Audits running nodes whose files have changed their shape, as if they crashed now.
    pub(super) fn audit_reshaped(&self) {
        for number in self.reshaped.take() {
            if self.scenario.judgement == Judgement::Journals && !self.audit_journal(number) {
                self.reshaped.borrow_mut().insert(number);
            }
        }
    }

    /// Checks everything that a node would restart with.
    pub(super) fn audit(&self, number: u64) {
        self.check_snapshots(number);
        let kv = self.cluster.nodes[&number].copy_metadata(self.audit_seed());
        for (key, value) in kv.scan(Space::State, &[], &[u8::MAX], usize::MAX).expect("a copy has no faults") {
            let (&[group, replica], Some(state)) = (key.as_chunks().0, State::decode(&value)) else { continue };
            let key = ReplicaKey {
                group: LogId::new(u64::from_be_bytes(group)),
                replica: ReplicaId::new(u64::from_be_bytes(replica)),
            };
            if let Err(violation) = self.cluster.rules.lock().on_saved(key, &state) {
                self.recorder.violated(self.now(), violation, Some(number));
            }
        }
        if self.scenario.judgement == Judgement::Journals {
            self.audit_journal(number);
        }
    }

    /// Checks that snapshots of a node's current states would lose nothing.
    pub(super) fn check_snapshots(&self, number: u64) {
        if let Some(loss) = self.cluster.nodes[&number].server().and_then(|server| server.node().lossy_snapshot()) {
            self.violated("snapshots-restore-their-state", format!("node {number}: {loss}"));
        }
    }

    /// Not drawn, so that an audit changes nothing in the run.
    fn audit_seed(&self) -> u64 {
        self.scenario.seed ^ u64::from(self.now().subsec_millis())
    }

    /// Recovers a journal twice: with its index, and without. Returns false if its content is not certain now.
    fn audit_journal(&self, number: u64) -> bool {
        let node = &self.cluster.nodes[&number];
        let is_good = self.copy_status.node() != Some(number);
        let Some(replicas) = node.medium.replicas(&node.disk()).filter(|keys| is_good && !keys.is_empty()) else {
            return false;
        };
        for (kv, index) in [(node.copy_metadata(self.audit_seed()), "its index"), (MemoryKv::new(), "a new index")] {
            let audited = self.recover(node.disk().copy(0), kv).and_then(|journal| {
                replicas.iter().try_for_each(|key| self.compare(&journal, *key).map_err(|why| format!("{key}: {why}")))
            });
            if let Err(why) = audited {
                self.violated("recovery-finds-what-was-synced", format!("node {number}, with {index}: {why}"));
            }
        }
        true
    }

    fn recover(&self, disk: MemoryDisk, kv: MemoryKv) -> Result<Journal, String> {
        let manifest = disk.content(crate::segments::MANIFEST).unwrap_or_default();
        let [cluster, node, incarnation] = [24, 32, 40].map(|at| number(&manifest, at, 8).unwrap_or_default());
        let owner = Owner {
            cluster: ClusterId::new(cluster),
            node: NodeId::new(node),
            incarnation: Incarnation::new(incarnation),
        };
        let mut config = JournalConfig { low_space_bytes: 0, ..JournalConfig::default() };
        config.segment_bytes = *self.scenario.settings.get("journal.segment_bytes").unwrap_or(&config.segment_bytes);
        let opened = Journal::open(Arc::new(disk), Arc::new(kv), Arc::new(SeededRandom::new(0, 0)), config, owner);
        opened.map(|(journal, _)| journal).map_err(|error| error.to_string())
    }

    fn compare(&self, journal: &Journal, key: ReplicaKey) -> Result<(), String> {
        let (synced, entries) = self.cluster.rules.lock().stable(key);
        let found = ReplicaState { durable: None, ..journal.replica(key).unwrap_or_default() };
        // A new index finds the rotten frame again, although it was repaired or purged.
        let is_old_rot = |damage| self.rotted.iter().any(|rot| rot.key == key && rot.explains(damage));
        if found != synced || !journal.damage(key).is_none_or(is_old_rot) {
            return Err(format!("{found:?} with the damage {:?}; synced was {synced:?}", journal.damage(key)));
        }
        for (id, hash) in entries {
            // This disk completes each operation at once.
            let (done, result) = channel();
            journal.read(key, id.index..id.index.next(), 1, Box::new(move |read| drop(done.send(read))));
            let read =
                result.try_recv().map_err(|error| error.to_string())?.map_err(|error| format!("{id}: {error}"))?;
            let read = read.first().map(|entry| (entry.id, XxHash3_64::oneshot(&entry.payload)));
            if read != Some((id, hash)) {
                return Err(format!("a read of {id} with the hash {hash} returns {read:?}"));
            }
        }
        Ok(())
    }
}

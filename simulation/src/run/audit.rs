//! Recovers a copy of a node's journal, and compares every entry with what its disk has synced. That finds
//! a wrong index, or a lost frame, before any replica needs it.

use std::sync::Arc;
use std::sync::mpsc::channel;

use quipu_protocol::{ClusterId, Incarnation, NodeId};
use quipu_storage::journal::{Journal, JournalConfig, Owner, ReplicaKey, ReplicaState};
use quipu_storage::{MemoryDisk, MemoryKv};
use twox_hash::XxHash3_64;

use super::Run;
use crate::commits::number;
use crate::environment::random::SeededRandom;
use crate::scenario::Judgement;

impl Run<'_> {
    /// Recovers the journal of a node without a process twice: with its index, and without.
    pub(super) fn audit_journal(&self, number: u64) {
        if self.scenario.judgement != Judgement::Journals || self.copy_status.node() == Some(number) {
            return;
        }
        let node = &self.cluster.nodes[&number];
        let Some(replicas) = node.medium.replicas(&node.disk()).filter(|it| !it.is_empty()) else { return };
        for (kv, index) in [(node.copy_metadata(), "its index"), (MemoryKv::new(), "a new index")] {
            let audited = self.recover(node.disk().copy(0), kv).and_then(|journal| {
                replicas.iter().try_for_each(|key| self.compare(&journal, *key).map_err(|why| format!("{key}: {why}")))
            });
            if let Err(why) = audited {
                self.violated("recovery-finds-what-was-synced", format!("node {number}, with {index}: {why}"));
            }
        }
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
        if found != synced || journal.damage(key).is_some() {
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

//! Checks the chunks of checkpoints on the disks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::{Checkpoint, Digest, LogId};
use quipu_raft::Role;
use quipu_storage::MemoryDisk;

use super::judge::{JudgeResult, JudgeTask};
use super::{READING_LIMIT, Run};
use crate::chunk_files;
use crate::scenario::{Job, LogPlan};

/// Limit until every replica has exactly the chunks of the checkpoints. A failed check of the chunks waits up to 30 s.
const TIDY_LIMIT: Duration = Duration::from_secs(45);
/// Interval at which the disks are checked for that.
const TIDY_INTERVAL: Duration = Duration::from_millis(200);

impl Run<'_> {
    /// The log that has checkpoints, and its id.
    fn checkpointed(&self) -> Option<(LogPlan, LogId)> {
        let mut jobs = self.scenario.clients.iter().flat_map(|client| &client.jobs);
        let plan = jobs
            .find_map(|job| if let Job::Checkpoints { log, .. } = job { self.scenario.logs.get(*log) } else { None })?;
        let name = plan.name.parse().ok()?;
        Some((plan.clone(), self.cluster.nodes.values().find_map(|node| node.server()?.node().log_id(&name))?))
    }

    pub(super) fn disks(&self) -> Vec<Arc<MemoryDisk>> {
        self.cluster.nodes.values().map(|node| node.disk()).collect()
    }

    /// Checks that a majority of the disks has each chunk of each checkpoint that exists now. One of
    /// them may be the copy that a fault has destroyed, until its replacement votes.
    pub(super) fn check_chunks_on_a_majority(&mut self) {
        let Some((plan, log)) = self.checkpointed() else { return };
        let servers = self.cluster.nodes.values().filter_map(|node| node.server());
        let newest =
            servers.filter_map(|server| server.node().applied_checkpoints(log)).max_by_key(|(applied, _)| *applied);
        let committed = self.always.committed().get(&log).copied();
        let Some((_, kept)) = newest.filter(|(applied, _)| Some(applied.get()) >= committed) else { return };
        let needed = plan.replicas as usize / 2 + 1 - usize::from(self.copy_status.node().is_some());
        let disks = self.disks();
        let stored: Vec<_> = disks.iter().map(|disk| chunk_files::durable(disk)).collect();
        let copies = |hash: &Digest| stored.iter().filter(|stored| stored.contains(&(log, *hash))).count();
        for checkpoint in kept {
            let fewest =
                chunk_files::named_by(&disks, log, &checkpoint).and_then(|named| named.iter().map(copies).min());
            if fewest.unwrap_or(0) < needed {
                let details =
                    format!("{}: a chunk of {checkpoint:?} is on {fewest:?} disks, not on {needed}", plan.name);
                self.violated("checkpoints-are-on-a-majority", details);
            }
        }
    }

    /// Checks that a replica has every chunk when its leader makes it a voter.
    pub(super) fn check_chunks_of_new_voters(&mut self) {
        let Some((_, log)) = self.checkpointed() else { return };
        let replicas =
            self.always.groups().filter(|(group, _)| *group == log).flat_map(|(_, replicas)| replicas.values());
        let Some(leader) =
            replicas.filter(|replica| replica.status.role == Role::Leader).max_by_key(|replica| replica.status.term)
        else {
            return;
        };
        let Some((_, kept)) =
            self.cluster.nodes[&leader.node].server().and_then(|server| server.node().applied_checkpoints(log))
        else {
            return;
        };
        let membership = &leader.status.membership;
        let known = &mut self.chunk_voters.0;
        let earlier = std::mem::replace(&mut self.chunk_voters.1, kept.clone());
        let mut new = Vec::new();
        for (id, node) in &membership.replicas {
            if membership.is_voter(*id) && known.insert(*id) {
                new.push((id, node));
            }
        }
        for (replica, node) in new {
            let Some(node) = self.cluster.nodes.get(&node.get()) else { continue };
            // A fault may have taken its disk since.
            let is_there = node.server().is_some_and(|server| {
                server.node().journal().replicas_of(log).iter().any(|key| key.replica == *replica)
            });
            let named = kept
                .iter()
                .filter(|checkpoint| earlier.contains(checkpoint))
                .filter_map(|checkpoint| chunk_files::named_by(&self.disks(), log, checkpoint));
            let stored = chunk_files::durable(&node.disk());
            if let Some(hash) = named.flatten().find(|hash| is_there && !stored.contains(&(log, *hash))) {
                self.violated(
                    "new-voters-have-the-chunks",
                    format!("replica {replica} on node {} lacks {hash}", node.number),
                );
            }
        }
    }

    /// Checks that all checkpoints can be read, and that each replica comes to have their chunks intact,
    /// and no others.
    pub(super) fn check_final_chunks(&mut self) {
        let Some((plan, log)) = self.checkpointed() else { return };
        let Some(JudgeResult::Checkpoints(kept)) = self.ask(JudgeTask::Checkpoints(plan.name.clone()), READING_LIMIT)
        else {
            return self
                .violated("checkpoints-are-kept-whole", format!("{}: not read within {READING_LIMIT:?}", plan.name));
        };
        let deadline = self.now() + TIDY_LIMIT;
        while let Some(difference) = self.difference(log, &kept) {
            if self.now() >= deadline || self.recorder.has_violations() {
                return self.violated("replicas-have-exactly-their-chunks", format!("{}: {difference}", plan.name));
            }
            self.until(TIDY_INTERVAL, |_| false);
        }
    }

    fn difference(&self, log: LogId, kept: &[Checkpoint]) -> Option<String> {
        let disks = self.disks();
        let named: BTreeSet<Digest> =
            kept.iter().filter_map(|checkpoint| chunk_files::named_by(&disks, log, checkpoint)).flatten().collect();
        self.cluster.nodes.values().find_map(|node| {
            let has_replica = !node.server()?.node().journal().replicas_of(log).is_empty();
            let disk = node.disk();
            let lacks =
                named.iter().filter(|hash| has_replica && chunk_files::intact(&disk, log, **hash).is_none()).count();
            let others =
                chunk_files::all(&disk).iter().filter(|(of, hash)| *of == log && !named.contains(hash)).count();
            (lacks + others > 0).then(|| format!("node {} lacks {lacks} chunks, and has {others} others", node.number))
        })
    }
}

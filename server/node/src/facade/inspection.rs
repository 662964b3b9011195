//! Read access to a node's internals, for the simulator's checkers, metrics and tests. Changes
//! nothing and sends no requests.

use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::{Checkpoint, CheckpointId, Index, LogId, NodeId, ReplicaId};
use quipu_raft::clocks::Skew;
use quipu_raft::group::{Group, GroupStatus, PauseCounters};
use quipu_raft::machine::Machine;
use quipu_raft::peers::Reliability;
use quipu_state::catalog::Catalog;
use quipu_storage::journal::{EntryId, Journal, ReplicaKey};

use super::RaftNode;
use crate::table::RunState;

/// A log's replica that should run on a node and does not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedReplica {
    /// The log.
    pub log: LogId,
    /// The replica.
    pub replica: ReplicaId,
    /// The reason.
    pub reason: String,
    /// True if its entries are damaged.
    pub damaged: bool,
}

/// A replica that sleeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SleepingReplica {
    /// Its group and id.
    pub key: ReplicaKey,
    /// Its last entry; `None` if it has never run.
    pub last: Option<EntryId>,
    /// True if the replica is known to be a voter.
    pub votes: bool,
}

impl RaftNode {
    /// Replicas that run here, each with the status of its group.
    pub fn replicas(&self) -> Vec<(LogId, ReplicaId, GroupStatus)> {
        let running = self.parts.context.peers().registry().all().into_iter();
        running.map(|(group, local)| (group, local.replica, local.endpoint.status())).collect()
    }

    /// All replicas that sleep here.
    pub fn sleeping_replicas(&self) -> Vec<SleepingReplica> {
        let keys: Vec<_> = {
            let logs = self.parts.table.lock();
            logs.sleeping().map(|key| (key, !logs.is_joining(key.group))).collect()
        };
        keys.into_iter()
            .map(|(key, votes)| SleepingReplica { key, last: self.parts.context.last_entry(key), votes })
            .collect()
    }

    /// The last applied entry and the checkpoints of the replica of `log`, if it runs.
    pub fn applied_checkpoints(&self, log: LogId) -> Option<(Index, Vec<Checkpoint>)> {
        let replica = self.parts.table.lock().get(log)?.state.log()?.clone();
        Some((replica.applied()?.index, replica.local_checkpoints().kept().to_vec()))
    }

    /// Returns the last applied entry of the replica of `log`, its archive in the form of a checkpoint, and the offset
    /// before which it may purge archived entries. `None` unless the replica runs and has an archive.
    pub fn applied_archive(&self, log: LogId) -> Option<(Index, Checkpoint, u64)> {
        let replica = self.parts.table.lock().get(log)?.state.log()?.clone();
        let archive = replica.archive();
        let root = archive.root()?;
        let archive = Checkpoint {
            id: CheckpointId::new(archive.rewrite().get()),
            offset: archive.end(),
            bytes: root.bytes,
            root: root.hash,
            created_at: Default::default(),
        };
        Some((replica.applied()?.index, archive, replica.group().state().archived_end()))
    }

    /// True if clients have appended to a log of this node within the last second.
    pub fn is_busy(&self) -> bool {
        let context = &self.parts.context;
        context.peers().copy_pace().is_busy(context.clock().monotonic())
    }

    /// True if this node has sent a part of a copy for a new replica within the last second.
    pub fn sends_copies(&self) -> bool {
        let context = &self.parts.context;
        context.peers().copy_pace().is_copying(context.clock().monotonic())
    }

    /// Number of replicas that sleep here.
    pub fn sleeping_count(&self) -> usize {
        self.parts.table.lock().sleeping().len()
    }

    /// Number of replicas here that do not sleep, apart from that of the catalog.
    pub fn awake_count(&self) -> usize {
        self.parts.table.lock().active().len()
    }

    /// True if a replica of a log runs here, or is being started or stopped.
    pub fn has_awake_logs(&self) -> bool {
        self.parts.table.lock().active().values().any(|here| here.state.log().is_some() || here.state.is_changing())
    }

    /// Number of replicas that are being started or stopped.
    pub fn changing_count(&self) -> usize {
        self.parts.table.lock().active().values().filter(|here| here.state.is_changing()).count()
    }

    /// The outages of this node, and the nodes that keep failing.
    pub fn reliability(&self) -> &Reliability {
        self.parts.context.peers().reliability()
    }

    /// Numbers of the pauses in which this node's leaders withhold entries from their spare followers.
    pub fn spare_pauses(&self) -> PauseCounters {
        self.parts.context.peers().withheld().counters()
    }

    /// Number of times that a sleeping replica was started, since the node started.
    pub fn wake_ups(&self) -> u64 {
        self.parts.replicas.wake_ups()
    }

    /// Time at which the running replica of a log was started or woken, by the monotonic clock.
    pub fn started_at(&self, key: ReplicaKey) -> Option<Duration> {
        let RunState::Running(replica) = self.parts.table.state(key)? else { return None };
        Some(replica.activity().started())
    }

    /// Time for which the first sleeping replica has waited for its turn to resync or to trim.
    pub fn wake_queue_delay(&self) -> Duration {
        let due = self.parts.table.lock().first_check();
        let now = self.parts.context.clock().monotonic();
        due.map_or(Duration::ZERO, |due| now.saturating_sub(due))
    }

    /// Skew of the node's wall clock, and whether it prevents trimming by age.
    pub fn skew(&self) -> (Skew, bool) {
        let clock = self.parts.context.peers().clock();
        (clock.skew(), clock.is_untrusted())
    }

    /// Description of the loss and of the next step, if a majority of the cluster's nodes have
    /// lost their disks.
    pub fn lost_majority(&self) -> Option<String> {
        self.parts.topology.members.lost_majority()
    }

    /// Time for which this node's disk has completed no writes, if writes wait and it is at
    /// least 2 s.
    pub fn disk_stalled(&self) -> Option<Duration> {
        self.parts.context.journal().stalled()
    }

    /// The node's environment for calls to other nodes. Its connections go around a cut link.
    pub fn routed_environment(&self) -> quipu_protocol::environment::Environment {
        self.parts.context.peers().routed_environment()
    }

    /// True if the catalog's leader has confirmed this node's copy within an election timeout.
    pub fn follows_catalog(&self) -> bool {
        self.parts.readiness.had_majority_within(LogId::CATALOG, self.parts.context.config().group.election_min)
    }

    /// Last commit that the journal of `node` was reported to have.
    pub fn reported_commit(&self, node: NodeId) -> Option<u64> {
        self.parts.context.peers().reported_commit(node)
    }

    /// The logs' replicas that should run here and do not.
    pub fn failed_replicas(&self) -> Vec<FailedReplica> {
        let logs = self.parts.table.lock();
        let failed = logs.active().iter().filter_map(|(log, here)| match &here.state {
            RunState::Failed { reason, damaged } => {
                Some(FailedReplica { log: *log, replica: here.replica, reason: reason.clone(), damaged: *damaged })
            }
            _ => None,
        });
        failed.collect()
    }

    /// Number of times that this replica stopped by itself and was started again, or fell asleep without
    /// saving its state, since the node started. Each time is like a crash.
    pub fn restarts(&self, key: ReplicaKey) -> u64 {
        self.parts.table.repair_status(key).restarts
    }

    /// Returns the id, the last applied entry and a snapshot of each group that runs here, except groups whose state is
    /// just changing. Replicas have equal states at the same entry.
    pub fn states(&self) -> Vec<(LogId, EntryId, Bytes)> {
        let catalog = self.parts.catalog.replica().and_then(|group| Some((LogId::CATALOG, state_of(&group)?)));
        let logs = self.parts.table.lock().active().clone();
        let logs = logs.into_iter().filter_map(|(log, here)| match here.state {
            RunState::Running(replica) => Some((log, state_of(replica.group())?)),
            RunState::Coordinator(replica) => Some((log, state_of(replica.group())?)),
            _ => None,
        });
        catalog.into_iter().chain(logs).map(|(log, (applied, snapshot))| (log, applied, snapshot)).collect()
    }

    /// Checks that each running replica's state survives a snapshot and its installation. Describes the first state
    /// that does not.
    pub fn lossy_snapshot(&self) -> Option<String> {
        let logs = self.parts.table.lock().active().clone();
        let loss_in_logs = logs.into_values().find_map(|here| match here.state {
            RunState::Running(replica) => replica.group().view(snapshot_loss),
            RunState::Coordinator(replica) => replica.group().view(snapshot_loss),
            _ => None,
        });
        loss_in_logs.or_else(|| self.parts.catalog.view(snapshot_loss)?)
    }

    /// Numbers and names of all logs and coordinators that this node knows.
    pub fn log_names(&self) -> Vec<(u64, String)> {
        let names = |catalog: &Catalog| {
            let logs = catalog.logs().iter();
            logs.map(|(id, log)| (id.get(), log.name.to_string())).collect()
        };
        self.parts.catalog.view(names).unwrap_or_default()
    }

    /// Looks at this node's copy of the catalog; `None` before it runs.
    pub fn view_catalog<T>(&self, look: impl FnOnce(&Catalog) -> T) -> Option<T> {
        self.parts.catalog.view(look)
    }

    /// A number that grows with each change of this node's copy of the catalog; 0 before it runs.
    pub fn catalog_version(&self) -> u64 {
        self.parts.catalog.view(Catalog::version).unwrap_or_default()
    }

    /// This node's replica of the catalog; `None` before it runs.
    pub fn catalog_replica(&self) -> Option<Group<Catalog>> {
        self.parts.catalog.replica()
    }

    /// The coordinators and the audit log, as far as they exist.
    pub fn internal_groups(&self) -> Vec<LogId> {
        self.parts.catalog.view(Catalog::internal_groups).unwrap_or_default()
    }

    /// Journal with the entries of its replicas.
    pub fn journal(&self) -> &Journal {
        self.parts.context.journal()
    }
}

/// Returns the last applied entry of a group, and a snapshot as of that entry. `None` while the state changes, or
/// before anything was applied.
fn state_of<M: Machine>(group: &Group<M>) -> Option<(EntryId, Bytes)> {
    let before = *group.applied().borrow();
    let snapshot = group.view(Machine::snapshot);
    let after = *group.applied().borrow();
    if before != after {
        return None;
    }
    Some((before?, snapshot))
}

/// Installs a snapshot of `state` in a blank machine, and describes the difference or the error, if any.
fn snapshot_loss<M: Machine + PartialEq + std::fmt::Debug>(state: &M) -> Option<String> {
    let mut restored = state.blank();
    match restored.install(&state.snapshot()) {
        Ok(()) => (restored != *state).then(|| format!("{state:?} is restored as {restored:?}")),
        Err(error) => Some(error.to_string()),
    }
}

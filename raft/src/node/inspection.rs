//! Read access to a node's internals, for the simulator's checkers, metrics and tests. Changes
//! nothing and sends no requests.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::{Checkpoint, Index, LogId, NodeId, OffsetRange, ReplicaId};
use quipu_storage::journal::{EntryId, Journal, ReplicaKey};

use super::{Inner, LogState, RaftNode};
use crate::catalog::Catalog;
use crate::clocks::Skew;
use crate::group::{Group, GroupStatus, Role};
use crate::log::LogView;
use crate::machine::Machine;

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

/// A log's replica on a node, for metrics.
#[derive(Clone)]
pub struct ObservedLog {
    /// Name of the log; its number while the local copy of the catalog lacks it.
    pub name: String,
    /// Status of the group, as the replica knows it; `None` while it sleeps.
    pub status: Option<GroupStatus>,
    /// Range of records that can be read here.
    pub range: OffsetRange,
    /// True if it has run for longer than an election takes, and knows no leader.
    pub is_leaderless: bool,
    /// True if the replica leads, or did so before the log fell asleep.
    pub(super) is_last_leader: bool,
    pub(super) view: LogView,
}

impl fmt::Debug for ObservedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ObservedLog").field("name", &self.name).field("range", &self.range).finish_non_exhaustive()
    }
}

/// A replica that sleeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SleepingReplica {
    /// Its group and id.
    pub key: ReplicaKey,
    /// Its last entry; `None` if it has never run.
    pub last: Option<EntryId>,
    /// True if it is known to be a voter.
    pub votes: bool,
}

impl RaftNode {
    /// Replicas that run here, each with the status of its group.
    pub fn replicas(&self) -> Vec<(LogId, ReplicaId, GroupStatus)> {
        let running = self.inner().peers().registry().all().into_iter();
        running.map(|(group, local)| (group, local.replica, local.endpoint.status())).collect()
    }

    /// The running replicas of logs and the first `sleeping` others, in the order in which the logs
    /// were created. Wakes none of them.
    pub async fn observe_logs(&self, sleeping: usize) -> Vec<ObservedLog> {
        let inner = self.inner();
        let logs: BTreeSet<LogId> = {
            let logs = inner.logs().lock();
            logs.sleeping().take(sleeping).map(|key| key.group).chain(logs.active().keys().copied()).collect()
        };
        let mut observed = Vec::with_capacity(logs.len());
        for log in logs {
            observed.extend(inner.observe(log).await);
        }
        observed
    }

    /// All replicas that sleep here.
    pub fn sleeping_replicas(&self) -> Vec<SleepingReplica> {
        let inner = self.inner();
        let keys: Vec<_> = {
            let logs = inner.logs().lock();
            logs.sleeping().map(|key| (key, !logs.is_joining(key.group))).collect()
        };
        keys.into_iter().map(|(key, votes)| SleepingReplica { key, last: inner.last_entry(key), votes }).collect()
    }

    /// The last applied entry and the checkpoints of the replica of `log`, if it runs.
    pub fn applied_checkpoints(&self, log: LogId) -> Option<(Index, Vec<Checkpoint>)> {
        let replica = self.inner().logs.lock().get(log)?.state.log()?.clone();
        Some((replica.applied()?.index, replica.local_checkpoints().kept().to_vec()))
    }

    /// Time since the journal's last commit.
    pub fn since_last_write(&self) -> Duration {
        let last = *self.inner().last_write.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        self.inner().environment.clock.monotonic().saturating_sub(last)
    }

    /// Number of replicas that sleep here.
    pub fn sleeping_count(&self) -> usize {
        self.inner().logs().lock().sleeping().len()
    }

    /// True if a replica of a log runs here, or is being started or stopped.
    pub fn has_awake_logs(&self) -> bool {
        self.inner().logs().lock().active().values().any(|here| here.state.log().is_some() || here.state.is_changing())
    }

    /// Number of replicas that are being started or stopped.
    pub fn changing_count(&self) -> usize {
        self.inner().logs().lock().active().values().filter(|here| here.state.is_changing()).count()
    }

    /// Number of times that a sleeping replica was started, since the node started.
    pub fn wake_ups(&self) -> u64 {
        self.inner().wake_ups.load(Ordering::Relaxed)
    }

    /// Time at which the running replica of a log was started or woken, by the monotonic clock.
    pub fn started_at(&self, key: ReplicaKey) -> Option<Duration> {
        let LogState::Running(replica) = self.inner().logs().state(key)? else { return None };
        Some(replica.activity().started())
    }

    /// Time for which the first sleeping replica has waited for its turn to resync or to trim.
    pub fn wake_queue_delay(&self) -> Duration {
        let (due, now) = (self.inner().logs().lock().first_check(), self.inner().environment.clock.monotonic());
        due.map_or(Duration::ZERO, |due| now.saturating_sub(due))
    }

    /// Skew of the node's wall clock, and whether it prevents trimming by age.
    pub fn skew(&self) -> (Skew, bool) {
        let clock = self.inner().peers().clock();
        (clock.skew(), clock.is_untrusted())
    }

    /// Description of the loss and of the next step, if a majority of the cluster's nodes have
    /// lost their disks.
    pub fn lost_majority(&self) -> Option<String> {
        self.inner().lost_majority()
    }

    /// Time for which this node's disk has completed no writes, if writes wait and it is at
    /// least 2 s.
    pub fn disk_stalled(&self) -> Option<Duration> {
        self.inner().journal().stalled()
    }

    /// Last commit that the journal of `node` was reported to have.
    pub fn reported_commit(&self, node: NodeId) -> Option<u64> {
        self.inner().peers().reported_commit(node)
    }

    /// Number of leader changes since the node started, of all groups with a replica here and
    /// of the catalog. A new term of the same leader counts as a change.
    pub fn leader_changes(&self) -> u64 {
        self.inner().leader_changes.load(Ordering::Relaxed)
    }

    /// The logs' replicas that should run here and do not.
    pub fn failed_replicas(&self) -> Vec<FailedReplica> {
        let logs = self.inner().logs().lock();
        let failed = logs.active().iter().filter_map(|(log, here)| match &here.state {
            LogState::Failed { reason, damaged } => {
                Some(FailedReplica { log: *log, replica: here.replica, reason: reason.clone(), damaged: *damaged })
            }
            _ => None,
        });
        failed.collect()
    }

    /// Number of times that this replica stopped by itself and was started again, or fell asleep without
    /// saving its state, since the node started. Each time is like a crash.
    pub fn recoveries(&self, key: ReplicaKey) -> u64 {
        self.inner().repair_status(key).recoveries
    }

    /// State of every group with a replica here, and the entry as of which it is. Replicas have
    /// equal states at the same entry.
    pub fn states(&self) -> Vec<(LogId, EntryId, Bytes)> {
        let inner = self.inner();
        let catalog = inner.catalog().and_then(|group| Some((LogId::CATALOG, state_of(&group)?)));
        let logs = inner.logs().lock().active().clone();
        let logs = logs.into_iter().filter_map(|(log, here)| match here.state {
            LogState::Running(replica) => Some((log, state_of(replica.group())?)),
            LogState::Coordinator(replica) => Some((log, state_of(replica.group())?)),
            _ => None,
        });
        catalog.into_iter().chain(logs).map(|(log, (applied, snapshot))| (log, applied, snapshot)).collect()
    }

    /// Numbers and names of all logs and coordinators that this node knows.
    pub fn log_names(&self) -> Vec<(u64, String)> {
        let names = |catalog: &Catalog| {
            let logs = catalog.logs().iter();
            logs.map(|(id, log)| (id.get(), log.name.to_string())).collect()
        };
        self.inner().view(names).unwrap_or_default()
    }

    /// The coordinators and the audit log, as far as they exist.
    pub fn internal_groups(&self) -> Vec<LogId> {
        self.inner().view(Catalog::internal_groups).unwrap_or_default()
    }

    /// Journal with the entries of its replicas.
    pub fn journal(&self) -> &Journal {
        self.inner().journal()
    }
}

impl Inner {
    /// The replica of a log, if it runs or sleeps.
    pub(super) async fn observe(&self, group: LogId) -> Option<ObservedLog> {
        let here = self.logs.lock().get(group)?;
        let key = ReplicaKey { group, replica: here.replica };
        let settled_at = here.state.log().map(|replica| replica.activity().started() + self.election_limit());
        let (view, status) = match here.state {
            LogState::Running(replica) => (LogView::clone(&replica), Some(replica.group().status())),
            LogState::Asleep(sleep) if self.journal.stalled().is_none() => {
                (Box::pin(self.sleeping_view(key, sleep)).await?, None)
            }
            _ => return None,
        };
        let is_last_leader = match &status {
            Some(status) => status.role == Role::Leader,
            None => self.last_leader(key, &self.catalog_log(group)?).is_some_and(|place| place.replica == key.replica),
        };
        let is_leaderless = status.as_ref().is_some_and(|status| status.leader.is_none())
            && settled_at.is_some_and(|at| at <= self.environment.clock.monotonic());
        let (name, range) = (self.log_name(group), view.range());
        Some(ObservedLog { name, status, range, is_leaderless, is_last_leader, view })
    }
}

/// State of a group, and the entry as of which it is. `None` while the state changes, or before
/// anything was applied.
fn state_of<M: Machine>(group: &Group<M>) -> Option<(EntryId, Bytes)> {
    let before = *group.applied().borrow();
    let snapshot = group.view(Machine::snapshot);
    let after = *group.applied().borrow();
    before.filter(|_| before == after).map(|applied| (applied, snapshot))
}

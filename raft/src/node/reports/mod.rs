//! Reports of a node on itself and its replicas, and the status that results from the reports
//! of all nodes.

mod cursor_lags;
mod disk_usage;
mod majorities;
mod observed_logs;

pub use cursor_lags::CursorLag;
pub use observed_logs::ObservedLog;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::peer::replica_report::{Role, State};
use quipu_protocol::peer::{
    DiskAccount, Electorate, GroupVoters, JournalCounters, LowSpace, NodeReport, ReplicaReport, Voter, VoterSet,
};
use quipu_protocol::{LogConfig, LogId, NodeAddress, NodeId, ReplicaId, RetentionDelay, Timestamp};
use quipu_storage::journal::{EntryId, ReplicaKey};

use crate::catalog::{Catalog, CatalogLog, GroupKind, Place};
use crate::clocks::Skew;
use crate::group::{self, GroupStatus};
use crate::log::{HoldUsage, LogView};
use crate::node::catalog_client::CatalogClient;
use crate::node::checkpoints::Chunks;
use crate::node::context::NodeContext;
use crate::node::readiness::{Absences, Readiness};
use crate::node::replicas::Replicas;
use crate::node::status::{ClusterStatus, LogDescription, NodeStatus, ReplicaDescription, ReplicaState};
use crate::node::table::{LogState, ReplicaTable};
use disk_usage::LargestLogs;

/// A node that does not answer within this time is reported as down.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// A node that does not answer within this time is not chosen for a new log if others are
/// available.
const REACH_TIMEOUT: Duration = Duration::from_millis(300);

/// Describes a node, its logs and its cluster.
pub struct Reports {
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    chunks: Arc<Chunks>,
    replicas: Arc<Replicas>,
    readiness: Arc<Readiness>,
    /// Nodes that answered when all were last asked, and the time of the last answer.
    reachable: tokio::sync::Mutex<(Vec<NodeId>, Duration)>,
    largest_logs: Mutex<LargestLogs>,
    /// The last measurement of the disk.
    disk_account: Arc<Mutex<Option<DiskAccount>>>,
}

impl Reports {
    pub(crate) fn new(
        context: &Arc<NodeContext>,
        catalog: &Arc<CatalogClient>,
        table: &Arc<ReplicaTable>,
        chunks: &Arc<Chunks>,
        replicas: &Arc<Replicas>,
        readiness: &Arc<Readiness>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            catalog: Arc::clone(catalog),
            table: Arc::clone(table),
            chunks: Arc::clone(chunks),
            replicas: Arc::clone(replicas),
            readiness: Arc::clone(readiness),
            reachable: tokio::sync::Mutex::default(),
            largest_logs: Mutex::default(),
            disk_account: Arc::default(),
        })
    }

    /// Report of this node on itself and on its replicas of `groups`.
    pub(crate) async fn report(&self, groups: &[u64]) -> NodeReport {
        let clock_ahead_ms = match self.context.peers().clock().skew() {
            Skew::Ahead { ms, .. } => Some(ms),
            Skew::Alone | Skew::Unmeasured => None,
        };
        let mut replicas = Vec::new();
        for group in groups {
            replicas.extend(self.replica_report(LogId::new(*group)).await);
        }
        // Requests for single replicas are frequent, and need nothing else. So no work is done
        // for the other replicas.
        let is_whole = groups.is_empty();
        let disk = if is_whole { self.disk_account().await } else { None };
        let Absences { absent, is_joining, has_failed, lost } =
            if is_whole { self.readiness.absences() } else { Absences::default() };
        NodeReport {
            disk,
            version: self.context.config().process.version.clone(),
            journal: Some(self.journal_counters()),
            cpu_micros: (self.context.config().process.cpu_micros)(),
            resyncing: is_joining,
            absent: is_whole.then_some(absent),
            has_failed_replicas: has_failed,
            lost: is_whole.then_some(lost),
            replicas,
            services: Some((self.context.config().process.services)()),
            security: is_whole.then(|| (self.context.config().process.security)()).flatten(),
            damaged_replicas: if is_whole { self.damaged_logs() } else { 0 },
            refetched_entries: self.context.journal().counters().repaired_entries,
            clock_ahead_ms,
            age_retention_held: self.context.peers().clock().is_untrusted(),
            disk_stalled_ms: self
                .context
                .journal()
                .stalled()
                .map_or(0, |stalled| u64::try_from(stalled.as_millis()).unwrap_or(u64::MAX)),
            low_space: self
                .context
                .journal()
                .low_space()
                .map(|low| LowSpace { free_bytes: low.free, needed_bytes: low.bound }),
            largest_logs: if is_whole { self.largest_logs().into_iter().map(Into::into).collect() } else { Vec::new() },
            voters: groups.iter().filter_map(|group| self.voters_of(LogId::new(*group))).collect(),
        }
    }

    /// Voters of a group that this node leads.
    fn voters_of(&self, group: LogId) -> Option<GroupVoters> {
        let local = self.context.peers().registry().get(group)?;
        let status = local.endpoint.status();
        if status.role != group::Role::Leader {
            return None;
        }
        let followed = local.endpoint.follower_ages();
        let last = status.last.map_or(0, |last| last.index.get());
        let voter = |replica: ReplicaId| {
            if replica == local.replica {
                return Voter { replica: replica.get(), followed_ms: Some(0), lag: 0 };
            }
            let matched = status.matched.get(&replica).copied().flatten();
            // Rounded up, so that the time is never understated.
            let millis = |ago: &Duration| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX).saturating_add(1);
            Voter {
                replica: replica.get(),
                followed_ms: followed.get(&replica).map(millis),
                lag: last.saturating_sub(matched.map_or(0, |matched| matched.index.get())),
            }
        };
        let voters: BTreeSet<ReplicaId> = status.membership.voters.iter().flatten().copied().collect();
        Some(GroupVoters {
            group: group.get(),
            term: status.term.get(),
            settled: status.membership_committed && !status.membership.is_joint(),
            voters: voters.into_iter().map(voter).collect(),
        })
    }

    fn journal_counters(&self) -> JournalCounters {
        let counters = self.context.journal().counters();
        JournalCounters {
            commits: counters.commits,
            fsyncs: counters.fsyncs,
            payload_bytes: counters.payload_bytes,
            written_bytes: counters.written_bytes,
            prepared_bytes: counters.prepared_bytes,
            metadata_bytes: self.context.kv().bytes_written(),
        }
    }

    async fn replica_report(&self, group: LogId) -> Option<ReplicaReport> {
        // A replica that wakes up or falls asleep is healthy, and has a state again in a moment.
        let settled =
            self.table.wait_for(group, |here| here.is_none_or(|here| !here.state.is_changing()).then_some(()));
        let _ = self.context.clock().timeout(self.context.config().group.heartbeat, settled).await;
        let (observed, log) = (self.observe(group).await, self.catalog.log(group));
        let content = observed.as_ref().zip(log).map(|(observed, log)| content(&observed.view, &log.config));
        let (replica, report) = match (self.context.peers().registry().get(group), observed) {
            (Some(local), _) => (local.replica, running(&local.endpoint.status(), content.unwrap_or_default())),
            (None, Some(observed)) => (observed.view.key().replica, self.asleep(&observed.view, content?)),
            (None, None) => {
                let here = self.table.lock().get(group)?;
                let state = match here.state {
                    LogState::Failed { damaged: true, .. } => State::Damaged,
                    LogState::Failed { .. } => State::Failed,
                    _ => State::Starting,
                };
                (here.replica, ReplicaReport { state: state.into(), ..ReplicaReport::default() })
            }
        };
        let key = ReplicaKey { group, replica };
        let repair_status = self.table.repair_status(key);
        let is_lost = self.table.lock().lost.contains_key(&group) && report.state() != State::Damaged;
        Some(ReplicaReport {
            state: if is_lost { State::Lost.into() } else { report.state },
            electorate: Box::pin(self.electorate(key)).await,
            beyond_repair: repair_status.is_beyond_repair,
            group: group.get(),
            replica: replica.get(),
            damaged_since: repair_status.since.map_or(0, Timestamp::get),
            refetched_entries: repair_status.refetched,
            ..report
        })
    }

    /// Voters in the newest membership of a replica, if that is known.
    async fn electorate(&self, key: ReplicaKey) -> Option<Electorate> {
        let last = self.context.last_entry(key);
        let sets = match (self.context.peers().registry().get(key.group), self.table.state(key)?) {
            (Some(local), _) => {
                let GroupStatus { role, membership, membership_committed, .. } = local.endpoint.status();
                // Such a leader ends a change without the former voters.
                let leads_on = role == group::Role::Leader && membership_committed && membership.is_joint();
                membership.voters.into_iter().skip(usize::from(leads_on)).collect()
            }
            _ if last.is_none() => Vec::new(),
            _ if self.context.journal().stalled().is_some() => return None,
            (None, LogState::Asleep(sleep)) => {
                self.replicas.sleeping_view(key, sleep).await?.newest_voters().await.ok()?
            }
            (None, LogState::Failed { damaged: false, .. }) => {
                let log = self.catalog.log(key.group).filter(|log| log.kind == GroupKind::Records)?;
                self.replicas.load_view(key, &log).await?.newest_voters().await.ok()?
            }
            _ => return None,
        };
        // A replica that has just started may not have published its membership yet.
        let is_known = !sets.is_empty() || last.is_none();
        let set = |set: BTreeSet<ReplicaId>| VoterSet { replicas: set.into_iter().map(ReplicaId::get).collect() };
        is_known.then(|| Electorate { sets: sets.into_iter().map(set).collect() })
    }

    /// Completes the report of a sleeping replica.
    fn asleep(&self, view: &LogView, content: ReplicaReport) -> ReplicaReport {
        let key = view.key();
        let held = self.context.journal().replica(key).unwrap_or_default();
        let votes = view.membership().is_settled_voter(key.replica) || !self.table.lock().is_joining(key.group);
        ReplicaReport {
            state: State::Asleep.into(),
            role: if votes { Role::Follower } else { Role::Learner }.into(),
            term: held.vote.map_or(0, |vote| vote.term.get()),
            last_index: index(held.last),
            durable_index: index(held.durable),
            applied_index: index(view.applied()),
            ..content
        }
    }

    /// Report of `node`, if it answers.
    pub(crate) async fn report_of(&self, node: NodeId, groups: &[u64], deadline: Duration) -> Option<NodeReport> {
        if self.context.is_me(node) {
            return Some(self.report(groups).await);
        }
        // Boxed, so that the futures of callers do not contain a client each.
        let report: BoxFuture<'_, _> = Box::pin(self.context.peers().report(node, groups.to_vec(), deadline));
        report.await.ok()
    }

    /// Nodes that answer now. Concurrent calls share their requests.
    pub(crate) async fn reachable_nodes(&self) -> Vec<NodeId> {
        let called = self.context.clock().monotonic();
        let mut reachable = self.reachable.lock().await;
        if reachable.1 > called {
            return reachable.0.clone();
        }
        let nodes: Vec<NodeId> =
            self.catalog.view(|catalog| catalog.nodes().keys().copied().collect()).unwrap_or_default();
        let asked = nodes.into_iter().map(|node| async move {
            let report = self.report_of(node, &[LogId::CATALOG.get()], REACH_TIMEOUT).await;
            report.map(|_| node)
        });
        *reachable = (join_all(asked).await.into_iter().flatten().collect(), self.context.clock().monotonic());
        reachable.0.clone()
    }

    /// Status of the cluster, as this node sees it, with a report from each node.
    pub async fn cluster_status(&self) -> ClusterStatus {
        let (mut nodes, logs) = self.catalog.view(|catalog| (catalog.peers(), catalog.count())).unwrap_or_default();
        if self.context.peers().cluster().is_some() && !nodes.iter().any(|it| self.context.is_me(it.node)) {
            // Its copy of the catalog is incomplete, and its own report says so.
            nodes
                .push(NodeAddress { node: self.context.config().node, address: self.context.config().address.clone() });
        }
        let asked = self.context.located(nodes).into_iter().map(|NodeAddress { node, address }| async move {
            let report = self.report_of(node, &[], REPORT_TIMEOUT).await;
            NodeStatus { node, address, report }
        });
        let leader = self.catalog.replica().and_then(|catalog| catalog.status().leader);
        let nodes = join_all(asked).await;
        let lost = self.lost_groups(&nodes);
        ClusterStatus {
            cluster: self.context.peers().cluster(),
            recovered: self
                .catalog
                .view(|catalog| catalog.origins().last().map(|it| (it.cluster, it.recovered_at)))
                .flatten(),
            without_majority: self.groups_without_majority(&nodes, &lost),
            lost,
            nodes,
            logs,
            catalog_leader: leader.map(|(_, node)| node),
        }
    }

    /// Describes a log, with the reports on its replicas.
    pub(crate) async fn describe(&self, id: LogId, log: &CatalogLog, peers: &[NodeAddress]) -> LogDescription {
        let asked = log.wanted.iter().map(|place| async move {
            let report = self.report_of(place.node, &[id.get()], REPORT_TIMEOUT).await;
            (place.node, report)
        });
        let reports: BTreeMap<NodeId, Option<NodeReport>> = join_all(asked).await.into_iter().collect();
        let holding = reports.iter().filter(|(_, it)| it.as_ref().is_some_and(|it| it.age_retention_held));
        let holding: BTreeSet<NodeId> = holding.map(|(node, _)| *node).collect();
        let reports: BTreeMap<NodeId, ReplicaAnswer> =
            reports.into_iter().map(|(node, it)| (node, ReplicaAnswer::of(it))).collect();
        let replicas = || reports.iter().filter_map(|(node, answer)| Some((*node, answer.report()?)));
        let leader = replicas().filter(|(_, it)| it.role() == Role::Leader).max_by_key(|(_, it)| it.term);
        let foremost = leader.or_else(|| replicas().max_by_key(|(_, it)| (it.end, it.last_index)));
        let foremost = foremost.map(|(_, it)| it.clone()).unwrap_or_default();
        let address = |node: NodeId| peers.iter().find(|it| it.node == node).map(|it| it.address.clone());
        let describe = |place: &Place| {
            let (state, lag) = match &reports[&place.node] {
                ReplicaAnswer::Silent => (ReplicaState::Unreachable, 0),
                ReplicaAnswer::Replica(report) if report.replica == place.replica.get() => {
                    (ReplicaState::Reported(report.clone()), foremost.last_index.saturating_sub(report.durable_index))
                }
                ReplicaAnswer::NoReplica | ReplicaAnswer::Replica(_) => (ReplicaState::NotStarted, foremost.last_index),
            };
            let address = address(place.node).unwrap_or_default();
            ReplicaDescription { replica: place.replica, node: place.node, address, state, lag }
        };
        LogDescription {
            log: self.catalog.view(|catalog: &Catalog| catalog.summary(id)).flatten(),
            leader: leader.map(|(node, _)| node),
            replicas: log.wanted.iter().map(describe).collect(),
            foremost,
            age_retention_held: log.config.retention_ms.is_some()
                && leader.map_or_else(|| reports.keys().eq(&holding), |(node, _)| holding.contains(&node)),
        }
    }

    /// Number of damaged replicas, apart from that of the catalog.
    fn damaged_logs(&self) -> u64 {
        self.context.journal().damaged().iter().filter(|(key, _)| key.group != LogId::CATALOG).count() as u64
    }
}

/// Report of a node on one replica.
enum ReplicaAnswer {
    Silent,
    NoReplica,
    Replica(Box<ReplicaReport>),
}

impl ReplicaAnswer {
    fn report(&self) -> Option<&ReplicaReport> {
        if let Self::Replica(report) = self { Some(report) } else { None }
    }

    fn of(report: Option<NodeReport>) -> Self {
        match report {
            None => Self::Silent,
            Some(report) => report.replicas.into_iter().next().map(Box::new).map_or(Self::NoReplica, Self::Replica),
        }
    }
}

fn index(id: Option<EntryId>) -> u64 {
    id.map_or(0, |id| id.index.get())
}

/// Completes the report of a running replica.
fn running(status: &GroupStatus, content: ReplicaReport) -> ReplicaReport {
    let role = match status.role {
        group::Role::Leader => Role::Leader,
        group::Role::Follower => Role::Follower,
        group::Role::Learner => Role::Learner,
    };
    ReplicaReport {
        state: State::Running.into(),
        role: role.into(),
        leader: status.leader.map_or(0, |(replica, _)| replica.get()),
        term: status.term.get(),
        last_index: index(status.last),
        durable_index: index(status.durable),
        applied_index: index(status.applied),
        ..content
    }
}

/// The part of a report that describes records and cursors.
fn content(log: &LogView, config: &LogConfig) -> ReplicaReport {
    // Unreadable rows are restored soon. Until then the report is incomplete.
    let (range, retained) = (log.range(), log.retained().unwrap_or_default());
    let cursors = log.local_cursors(|cursors| cursors.totals());
    let holds = log.hold_usages().unwrap_or_default().into_iter().map(|HoldUsage { hold, bytes, .. }| {
        quipu_protocol::peer::HoldUsage {
            cursor: hold.cursor,
            offset: hold.offset.get(),
            until: hold.until.get(),
            bytes,
        }
    });
    let (uncounted_ms, trimmed_at) = RetentionDelay::fields(log.retention_delay(config).ok().flatten());
    ReplicaReport {
        start: range.start().get(),
        end: range.end().get(),
        bytes: retained.bytes,
        entries: retained.entries,
        cursors: cursors.count,
        cursor_bytes: cursors.bytes,
        cursor_entry_bytes: cursors.entry_bytes,
        holds: holds.collect(),
        uncounted_ms,
        trimmed_at,
        ..ReplicaReport::default()
    }
}

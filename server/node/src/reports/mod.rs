//! Reports of a node on itself and its replicas, and the status that results from the reports
//! of all nodes.

mod cursor_lags;
mod disk_usage;
mod inspection;
mod majorities;
mod moves;
mod observed_logs;

pub use cursor_lags::CursorLag;
pub use inspection::MAX_INSPECTED;
#[cfg(test)]
pub(crate) use moves::NodeFacts;
pub(crate) use moves::{LOST, Survey, lost_logs};
pub use observed_logs::ObservedLog;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use disk_usage::LargestLogs;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quipu_formats::peer::{Electorate, GroupVoters, NodeReport, ReplicaReport, StatusRequest, Voter, VoterSet};
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::v1::node_status::State as NodeState;
use quipu_protocol::v1::replica_description::{Role, State};
use quipu_protocol::v1::{self, DiskAccount, JournalCounters};
use quipu_protocol::{ClusterId, LogConfig, LogId, NodeAddress, NodeId, ReplicaId, RetentionDelay, Timestamp};
use quipu_raft::clocks::Skew;
use quipu_raft::group::{self, GroupStatus};
use quipu_raft::peers::convert;
use quipu_state::catalog::{Catalog, CatalogLog, GroupKind, Origin, Place, Survived};
use quipu_state::log::{HoldUsage, LogView};
use quipu_storage::journal::{EntryId, ReplicaKey};

use crate::catalog_client::CatalogClient;
use crate::chunks::Chunks;
use crate::context::NodeContext;
use crate::readiness::{Absences, Readiness};
use crate::replicas::Replicas;
use crate::table::{ReplicaTable, RunState};

/// A node that does not answer within this time is reported as down.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// A node that does not answer within this time is not chosen for a new log if others are
/// available.
const REACH_TIMEOUT: Duration = Duration::from_millis(300);

/// Describes a node, its logs and its cluster.
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub struct Reports {
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    chunks: Arc<Chunks>,
    replicas: Arc<Replicas>,
    readiness: Arc<Readiness>,
    /// Nodes that answered when all were last asked, and the time of the last answer.
    #[new(default)]
    reachable: tokio::sync::Mutex<(Vec<NodeId>, Duration)>,
    #[new(default)]
    largest_logs: Mutex<LargestLogs>,
    /// The last measurement of the disk.
    #[new(default)]
    disk_account: Arc<Mutex<Option<DiskAccount>>>,
}

impl Reports {
    /// Report of this node on itself and on its replicas of `groups`.
    pub(crate) async fn report(&self, groups: &[u64]) -> NodeReport {
        let process = &self.context.config().process;
        let journal = self.context.journal();
        let clock = self.context.peers().clock();
        let mut report = NodeReport::default();
        for group in groups.iter().copied().map(LogId::new) {
            if let Some(replica) = self.replica_report(group).await {
                report.replicas.push(replica);
            }
        }
        report.voters = groups.iter().filter_map(|group| self.voters_of(LogId::new(*group))).collect();
        let mut status = v1::NodeStatus {
            version: process.version.clone(),
            journal: Some(self.journal_counters()),
            cpu_micros: (process.cpu_micros)(),
            services: Some((process.services)()),
            refetched_entries: journal.counters().repaired_entries,
            clock_ahead_ms: if let Skew::Ahead { ms, .. } = clock.skew() { Some(ms) } else { None },
            age_retention_held: clock.is_untrusted(),
            disk_stalled_ms: journal.stalled().map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
            low_space: journal.low_space().map(convert::send_low_space),
            ..v1::NodeStatus::default()
        };
        // Requests for single replicas are frequent, and need nothing else.
        if groups.is_empty() {
            status.disk = self.disk_account().await;
            let Absences { absent, is_joining, has_failed, lost } = self.readiness.absences();
            status.set_state(match absent.count {
                _ if has_failed || status.disk_stalled_ms > 0 || status.low_space.is_some() => NodeState::Degraded,
                0 => NodeState::Up,
                _ => NodeState::Resyncing,
            });
            status.absent_replicas = Some(absent);
            status.archive = Some(self.replicas.archives().status());
            status.security = (process.security)();
            status.detours = self.context.peers().detours();
            status.damaged_replicas = self.damaged_logs();
            status.largest_logs = self.largest_logs().into_iter().map(Into::into).collect();
            report.resyncing = is_joining;
            report.lost = Some(lost);
            report.leaders_to_return = self.leaders_to_return().len() as u64;
        }
        NodeReport { status: Some(status), ..report }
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
        let observed = self.observe(group).await;
        let log = self.catalog.log(group);
        let is_arriving = log.as_ref().is_some_and(|log| log.is_arriving_at(self.context.config().node));
        let content = observed.as_ref().zip(log).map(|(observed, log)| content(&observed.view, &log.config));
        let mut content = content.unwrap_or_default();
        let (replica, state, role, [last, durable, applied]) =
            match (self.context.peers().registry().get(group), observed) {
                (Some(local), _) => {
                    let GroupStatus { role, term, last, durable, applied, .. } = local.endpoint.status();
                    content.term = term.get();
                    let role = match role {
                        group::Role::Leader => Role::Leader,
                        group::Role::Follower => Role::Follower,
                        group::Role::Learner => Role::Learner,
                    };
                    (local.replica, State::Running, role, [last, durable, applied])
                }
                (None, Some(ObservedLog { view, .. })) => {
                    let replica = view.key().replica;
                    let stored = self.context.journal().replica(view.key()).unwrap_or_default();
                    content.term = stored.vote.map_or(0, |vote| vote.term.get());
                    let votes = view.membership().is_settled_voter(replica)
                        || !(is_arriving || self.table.lock().is_joining(group));
                    let role = if votes { Role::Follower } else { Role::Learner };
                    (replica, State::Asleep, role, [stored.last, stored.durable, view.applied()])
                }
                (None, None) => {
                    let here = self.table.lock().get(group)?;
                    let state = match here.state {
                        RunState::Failed { damaged: true, .. } => State::Damaged,
                        RunState::Failed { .. } => State::Failed,
                        _ => State::Starting,
                    };
                    (here.replica, state, Role::Unspecified, [None; 3])
                }
            };
        let key = ReplicaKey { group, replica };
        let repair = self.table.repair_status(key);
        let is_lost = self.table.lock().lost.contains_key(&group) && state != State::Damaged;
        let replica = v1::ReplicaDescription {
            replica: replica.get(),
            role: role.into(),
            state: if is_lost { State::Lost } else { state }.into(),
            durable_index: index(durable),
            applied_index: index(applied),
            end: content.end,
            damaged_since: repair.since.map_or(0, Timestamp::get),
            refetched_entries: repair.refetched,
            ..v1::ReplicaDescription::default()
        };
        Some(ReplicaReport {
            replica: Some(replica),
            log: Some(content),
            last_index: index(last),
            electorate: Box::pin(self.electorate(key)).await,
            beyond_repair: repair.is_beyond_repair,
            checkpoint_bytes: self.chunks.sizes().get(&group).copied().unwrap_or(0),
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
            (None, RunState::Asleep(sleep)) => {
                self.replicas.sleeping_view(key, sleep).await?.newest_voters().await.ok()?
            }
            (None, RunState::Failed { damaged: false, .. }) => {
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

    /// Report of `node`, if it answers.
    pub(crate) async fn report_of(&self, node: NodeId, groups: &[u64], deadline: Duration) -> Option<NodeReport> {
        self.ask(node, StatusRequest { groups: groups.to_vec(), ..StatusRequest::default() }, deadline).await
    }

    /// Report of this node for a `request`.
    pub(crate) async fn answer(&self, request: &StatusRequest) -> NodeReport {
        if request.selection != 0 || !request.inspected.is_empty() {
            return Box::pin(self.inspection(request)).await;
        }
        let sizes = if request.with_sizes { self.sizes() } else { Vec::new() };
        NodeReport { sizes, ..self.report(&request.groups).await }
    }

    async fn ask(&self, node: NodeId, request: StatusRequest, deadline: Duration) -> Option<NodeReport> {
        if self.context.is_me(node) {
            return Some(self.answer(&request).await);
        }
        // Boxed, so that the futures of callers do not contain a client each.
        let report: BoxFuture<'_, _> = Box::pin(self.context.peers().report(node, request, deadline));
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
    pub async fn cluster_status(&self) -> v1::StatusResponse {
        let (mut nodes, logs) = self.catalog.view(|catalog| (catalog.peers(), catalog.count())).unwrap_or_default();
        if self.context.peers().cluster().is_some() && !nodes.iter().any(|peer| self.context.is_me(peer.node)) {
            // Its copy of the catalog is incomplete, and its own report says so.
            nodes
                .push(NodeAddress { node: self.context.config().node, address: self.context.config().address.clone() });
        }
        let asked = self.context.located(nodes).into_iter().map(|NodeAddress { node, address }| async move {
            let NodeReport { status, lost, .. } = self.report_of(node, &[], REPORT_TIMEOUT).await.unwrap_or_default();
            let down = v1::NodeStatus { state: NodeState::Down.into(), ..v1::NodeStatus::default() };
            (v1::NodeStatus { id: node.get(), address, ..status.unwrap_or(down) }, lost.unwrap_or_default())
        });
        let leader = self.catalog.replica().and_then(|catalog| catalog.status().leader);
        let (nodes, lost): (Vec<_>, Vec<_>) = join_all(asked).await.into_iter().unzip();
        let lost = self.lost_groups(&lost);
        let reachable =
            nodes.iter().filter(|node| node.state() != NodeState::Down).map(|node| NodeId::new(node.id)).collect();
        let origin = |catalog: &Catalog| {
            catalog.origins().last().map(|origin| (origin.cluster.get(), origin.recovered_at.get()))
        };
        let (recovered_from, recovered_at) = self.catalog.view(origin).flatten().unwrap_or_default();
        v1::StatusResponse {
            cluster_id: self.context.peers().cluster().map_or(0, ClusterId::get),
            recovered_from,
            recovered_at,
            without_majority: Some(self.groups_without_majority(&nodes, &lost)),
            zone_risks: Some(self.zone_risks()),
            moves: self.moves(&reachable, &lost.first.iter().map(|problem| LogId::new(problem.group)).collect()).await,
            lost: Some(lost),
            nodes,
            logs: logs as u64,
            catalog_leader: leader.map_or(0, |(_, node)| node.get()),
        }
    }

    /// Describes a log, with the reports on its replicas.
    pub(crate) async fn describe(&self, id: LogId, log: &CatalogLog, peers: &[NodeAddress]) -> v1::DescribeLogResponse {
        let groups = [id.get()];
        let asked = log.wanted.iter().map(|place| self.report_of(place.node, &groups, REPORT_TIMEOUT));
        let reports: BTreeMap<NodeId, Option<NodeReport>> =
            log.wanted.iter().map(|place| place.node).zip(join_all(asked).await).collect();
        let holds_retention = |node: &NodeId| {
            reports[node].iter().flat_map(|report| &report.status).any(|status| status.age_retention_held)
        };
        let replicas = || reports.iter().filter_map(|(node, report)| Some((*node, report.as_ref()?.replicas.first()?)));
        let leaders = replicas()
            .filter(|(_, report)| report.replica.as_ref().is_some_and(|replica| replica.role() == Role::Leader));
        let leader = leaders.max_by_key(|(_, report)| report.log.as_ref().map(|log| log.term));
        let foremost = leader.or_else(|| {
            replicas().max_by_key(|(_, report)| (report.log.as_ref().map(|log| log.end), report.last_index))
        });
        let foremost = foremost.map(|(_, report)| report.clone()).unwrap_or_default();
        let describe = |place: &Place| {
            let unknown = |state: State, lag| v1::ReplicaDescription { state: state.into(), lag, ..Default::default() };
            let reported = reports[&place.node].as_ref().map(|report| report.replicas.first()?.replica.clone());
            let described = match reported {
                None => unknown(State::Unreachable, 0),
                Some(Some(replica)) if replica.replica == place.replica.get() => {
                    v1::ReplicaDescription { lag: foremost.last_index.saturating_sub(replica.durable_index), ..replica }
                }
                Some(_) => unknown(State::Starting, foremost.last_index),
            };
            let address =
                peers.iter().find(|peer| peer.node == place.node).map(|peer| peer.address.clone()).unwrap_or_default();
            v1::ReplicaDescription { replica: place.replica.get(), node: place.node.get(), address, ..described }
        };
        let origin = |origin: &Origin| {
            let Survived { committed_end, end } = origin.survived(id);
            v1::LogOrigin { cluster_id: origin.cluster.get(), committed_end: committed_end.get(), end: end.get() }
        };
        v1::DescribeLogResponse {
            log: self.catalog.view(|catalog| catalog.summary(id)).flatten(),
            origins: self.catalog.view(|catalog| catalog.origins().iter().map(origin).collect()).unwrap_or_default(),
            leader: leader.map_or(0, |(node, _)| node.get()),
            replicas: log.wanted.iter().map(describe).collect(),
            age_retention_held: log.config.retention_ms.is_some()
                && leader.map_or_else(|| reports.keys().all(holds_retention), |(node, _)| holds_retention(&node)),
            ..foremost.log.unwrap_or_default()
        }
    }

    /// Number of damaged replicas, apart from that of the catalog.
    fn damaged_logs(&self) -> u64 {
        self.context.journal().damaged().iter().filter(|(key, _)| key.group != LogId::CATALOG).count() as u64
    }
}

fn index(id: Option<EntryId>) -> u64 {
    id.map_or(0, |id| id.index.get())
}

/// The part of a report that describes records and cursors.
fn content(log: &LogView, config: &LogConfig) -> v1::DescribeLogResponse {
    // Unreadable rows are restored soon. Until then the report is incomplete.
    let range = log.range();
    let retained = log.retained().unwrap_or_default();
    let cursors = log.local_cursors(|cursors| cursors.totals());
    let holds = log
        .hold_usages()
        .unwrap_or_default()
        .into_iter()
        .map(|HoldUsage { hold, bytes, .. }| v1::HoldUsage { hold: Some(hold.into()), bytes });
    let (uncounted_ms, trimmed_at) = RetentionDelay::fields(log.retention_delay(config).ok().flatten());
    v1::DescribeLogResponse {
        start: range.start().get(),
        end: range.end().get(),
        bytes: retained.bytes,
        entries: retained.entries,
        archive: log.archive().summary(),
        cursors: cursors.count,
        cursor_bytes: cursors.bytes,
        cursor_entry_bytes: cursors.entry_bytes,
        holds: holds.collect(),
        uncounted_ms,
        trimmed_at,
        ..v1::DescribeLogResponse::default()
    }
}

//! The report of a node on itself and on its replicas. Wakes no log.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_formats::peer::{Electorate, GroupVoters, NodeReport, ReplicaReport, Voter, VoterSet};
use quipu_protocol::v1::node_status::State as NodeState;
use quipu_protocol::v1::replica_description::{Role, State};
use quipu_protocol::v1::{self, JournalCounters};
use quipu_protocol::{LogConfig, LogId, ReplicaId, RetentionDelay, Timestamp};
use quipu_raft::clocks::Skew;
use quipu_raft::group::{self, GroupStatus};
use quipu_raft::peers::convert;
use quipu_state::catalog::GroupKind;
use quipu_state::log::{HoldUsage, LogView};
use quipu_storage::journal::{EntryId, ReplicaKey};

use super::{Reports, index};
use crate::readiness::Absences;
use crate::table::RunState;

/// The position of a replica in its group.
#[derive(Default)]
struct Standing {
    replica: ReplicaId,
    state: State,
    role: Role,
    term: u64,
    last: Option<EntryId>,
    durable: Option<EntryId>,
    applied: Option<EntryId>,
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
            supported_levels: Some(v1::SupportedLevels::of(self.context.level().supported())),
            level: self.context.level().get().get(),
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
            let state = if has_failed || status.disk_stalled_ms > 0 || status.low_space.is_some() {
                NodeState::Degraded
            } else if absent.count > 0 {
                NodeState::Resyncing
            } else {
                NodeState::Up
            };
            status.set_state(state);
            status.absent_replicas = Some(absent);
            status.archive = Some(self.replicas.archives().status());
            status.security = (process.security)();
            status.detours = self.context.peers().detours();
            status.foreign_caller = self.context.peers().foreign_caller();
            status.probation = self.context.peers().reliability().probation().map(|probation| v1::Probation {
                left_ms: u64::try_from(probation.left.as_millis()).unwrap_or(u64::MAX),
                last_outage: probation.last_outage.name().to_owned(),
            });
            status.damaged_replicas = self.damaged_logs();
            status.largest_logs = self.largest_logs().into_iter().map(v1::DiskUsage::of).collect();
            report.resyncing = is_joining;
            report.lost = Some(lost);
            report.waiting_nodes = self.context.waiting_nodes().as_of(self.context.clock().monotonic());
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
            // The time is rounded up, so that it is never understated.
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

    /// Reports on the local replica of `group`; `None` if there is none.
    async fn replica_report(&self, group: LogId) -> Option<ReplicaReport> {
        // A replica that wakes up or falls asleep is healthy, and has a state again in a moment.
        let settled =
            self.table.wait_for(group, |here| here.is_none_or(|here| !here.state.is_changing()).then_some(()));
        let _ = self.context.clock().timeout(self.context.config().group.heartbeat, settled).await;
        let view = self.observe(group).await.map(|observed| observed.view);
        let mut content = match (&view, self.catalog.log(group)) {
            (Some(view), Some(log)) => content(view, &log.config),
            _ => v1::DescribeLogResponse::default(),
        };
        let Standing { replica, state, role, term, last, durable, applied } = self.standing(group, view)?;
        content.term = term;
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
            missing_chunks: self.chunks.missing(group) as u64,
            lost_chunks: self.chunks.lost(group) as u64,
        })
    }

    /// Takes the standing from the running group, or else from the journal and the `view` of a sleeping replica.
    fn standing(&self, group: LogId, view: Option<LogView>) -> Option<Standing> {
        if let Some(local) = self.context.peers().registry().get(group) {
            let GroupStatus { role, term, last, durable, applied, .. } = local.endpoint.status();
            let role = match role {
                group::Role::Leader => Role::Leader,
                group::Role::Follower => Role::Follower,
                group::Role::Learner => Role::Learner,
            };
            return Some(Standing {
                replica: local.replica,
                state: State::Running,
                role,
                term: term.get(),
                last,
                durable,
                applied,
            });
        }
        if let Some(view) = view {
            let replica = view.key().replica;
            let stored = self.context.journal().replica(view.key()).unwrap_or_default();
            let is_arriving = self.catalog.log(group).is_some_and(|log| log.is_arriving_at(self.context.config().node));
            let is_new = is_arriving || self.table.lock().is_joining(group);
            let votes = !is_new || view.membership().is_settled_voter(replica);
            return Some(Standing {
                replica,
                state: State::Asleep,
                role: if votes { Role::Follower } else { Role::Learner },
                term: stored.vote.map_or(0, |vote| vote.term.get()),
                last: stored.last,
                durable: stored.durable,
                applied: view.applied(),
            });
        }
        let here = self.table.lock().get(group)?;
        let state = match here.state {
            RunState::Failed { damaged: true, .. } => State::Damaged,
            RunState::Failed { .. } => State::Failed,
            _ => State::Starting,
        };
        Some(Standing { replica: here.replica, state, role: Role::Unspecified, ..Standing::default() })
    }

    /// Voters in the newest membership of a replica, if that is known.
    async fn electorate(&self, key: ReplicaKey) -> Option<Electorate> {
        let last = self.context.last_entry(key);
        let sets = match (self.context.peers().registry().get(key.group), self.table.state(key)?) {
            (Some(local), _) => {
                let GroupStatus { role, membership, membership_committed, .. } = local.endpoint.status();
                // A leader that has committed a joint membership can finish the change without the former voters, so
                // only the new set counts.
                let can_finish_change = role == group::Role::Leader && membership_committed && membership.is_joint();
                membership.voters.into_iter().skip(usize::from(can_finish_change)).collect()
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

    /// Number of damaged replicas, apart from that of the catalog.
    fn damaged_logs(&self) -> u64 {
        self.context.journal().damaged().iter().filter(|(key, _)| key.group != LogId::CATALOG).count() as u64
    }
}

/// The part of a report that describes records and cursors.
fn content(log: &LogView, config: &LogConfig) -> v1::DescribeLogResponse {
    // If the rows are unreadable, sizes and holds are reported as empty until the rows are restored.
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

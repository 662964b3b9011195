//! Metrics for Prometheus, gathered for each request.
//!
//! docs/reference/metrics.md lists every metric, and packaging/helm/alerts.yml has alerts for them. Names end in
//! their unit. Counters start at zero with the process. `server.metrics_logs` limits the number of
//! logs with their own series.

mod logs;
mod page;
mod queues;
mod security;
mod states;

use std::collections::BTreeMap;
use std::fmt;

use futures_util::FutureExt as _;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, text as openmetrics};
use prometheus_client::registry::Registry;
use quipu_node::{Absences, ChunkCounters, CursorLag, FailedReplica, ObservedLog};
use quipu_protocol::v1::session::Phase;
use quipu_protocol::{ClusterLevel, LogId};
use quipu_raft::{Gauge, Outage, PauseCounters, Role, Skew};
use quipu_state::HoldUsage;
use quipu_storage::journal::Counters;

use self::page::Page;
use crate::health::Health;
use crate::services::SharedNode;
use quipu_protocol::v1::{Session, SessionReport};

/// Metrics of a node at a moment.
#[derive(Debug)]
pub struct MetricsSnapshot {
    version: String,
    /// The level at which the node writes, and the highest one of its build.
    level: ClusterLevel,
    max_level: ClusterLevel,
    ready: bool,
    failed: bool,
    cpu_seconds: Option<f64>,
    clock_ahead_seconds: Option<f64>,
    age_retention_held: bool,
    /// Number of this node's outages, by the name of their kind.
    outages: [(&'static str, u64); Outage::ALL.len()],
    is_unreliable: bool,
    spare_pauses: PauseCounters,
    journal: Counters,
    space_low: bool,
    /// Bytes that the journal can still grow by; `None` if the size of the disk is unknown.
    spare_bytes: Option<u64>,
    /// Use and limit of each bounded resource.
    bounded: Vec<Gauge>,
    /// Name, help text and value of the services' counters. The output appends `_total` to each name.
    counts: Vec<(&'static str, &'static str, u64)>,
    /// Bytes for Kafka's consumers, by the relation of their zone to this node's.
    fetched_bytes: [(&'static str, u64); 3],
    /// Number of errors by the name of their kind.
    append_errors: Vec<(&'static str, u64)>,
    read_errors: Vec<(&'static str, u64)>,
    leads_catalog: bool,
    /// All running replicas, and the sleeping ones that may be shown.
    logs: Vec<ObservedLog>,
    asleep: usize,
    wake_queue_delay_seconds: f64,
    failed_replicas: Vec<FailedReplica>,
    absences: Absences,
    leaderless_internal_groups: usize,
    /// Number of leading entries of `logs` that get series of their own.
    shown: usize,
    cursors: Vec<CursorLag>,
    cursors_left_out: usize,
    /// Group, topic and lag.
    groups: Vec<(String, String, u64)>,
    groups_left_out: usize,
    transactions: quipu_node::TransactionLoad,
    /// Holds of the logs that are shown and led here.
    holds: Vec<(String, Vec<HoldUsage>)>,
    chunks: ChunkCounters,
    archive: quipu_protocol::v1::ArchiveStatus,
    sessions: Vec<Session>,
    security: security::SecurityMetrics,
    states: states::StateMetrics,
}

impl MetricsSnapshot {
    /// Returns the metrics as OpenMetrics text.
    pub fn into_text(self) -> String {
        let mut registry = Registry::default();
        let mut text = String::new();
        registry.register_collector(Box::new(self));
        openmetrics::encode(&mut text, &registry).expect("a string accepts any text");
        text
    }

    /// Gathers the metrics of a node. `cpu_micros` is the CPU time of its process, if that is to be included.
    pub(crate) async fn of(shared: &SharedNode, health: &Health, cpu_micros: Option<u64>) -> Self {
        let node = &shared.node;
        let metrics = &shared.metrics;
        let catalog = node.replicas().into_iter().find(|(group, ..)| *group == LogId::CATALOG);
        let (skew, age_retention_held) = node.skew();
        let shown = usize::try_from(shared.settings.metrics_logs).unwrap_or(usize::MAX);
        let logs = node.reports().observe_logs(shown).await;
        let max_series = usize::try_from(shared.settings.metrics_cursors).unwrap_or(usize::MAX);
        let (cursors, cursors_left_out) = node.reports().cursor_lags(max_series).await;
        let mut groups = crate::services::group_lags(node).await;
        let groups_left_out = groups.len().saturating_sub(max_series);
        groups.truncate(max_series);
        let holds = node.reports().held_records(&logs[..logs.len().min(shown)]);
        Self {
            version: shared.version.clone(),
            level: node.upgrades().node_level(),
            max_level: node.upgrades().supported_levels().max,
            ready: health.is_ready(),
            failed: node.failed().now_or_never().is_some(),
            cpu_seconds: cpu_micros.map(|micros| micros as f64 / 1e6),
            clock_ahead_seconds: match skew {
                Skew::Ahead { ms, .. } => Some(ms as f64 / 1e3),
                Skew::Alone | Skew::Unmeasured => None,
            },
            age_retention_held,
            outages: Outage::ALL.map(|kind| (kind.name(), node.reliability().outages(kind))),
            is_unreliable: node.reliability().is_self_unreliable(),
            spare_pauses: node.spare_pauses(),
            groups,
            groups_left_out,
            transactions: node.transactions().load(),
            journal: node.journal().counters(),
            space_low: node.journal().low_space().is_some(),
            spare_bytes: node.journal().used_and_spare_bytes().1,
            bounded: shared.footprint(),
            counts: vec![
                ("quipu_appends", "Acknowledged appends, including repeated ones", metrics.appends.get()),
                (
                    "quipu_append_duplicates",
                    "Acknowledged appends that repeated a stored one",
                    metrics.duplicates.get(),
                ),
                ("quipu_appended_records", "Records of acknowledged appends", metrics.appended_records.get()),
                ("quipu_appended_bytes", "Bytes of acknowledged appends' batches", metrics.appended_bytes.get()),
                ("quipu_reads", "Read streams started", metrics.reads.get()),
                ("quipu_read_batches", "Batches sent to readers", metrics.read_batches.get()),
                ("quipu_read_bytes", "Bytes of batches sent to readers", metrics.read_bytes.get()),
                (
                    "quipu_background_read_bytes",
                    "Bytes of batches and chunks sent by background reads",
                    metrics.background_bytes.get(),
                ),
                (
                    "quipu_leader_changes",
                    "Leader changes of groups with a replica here",
                    node.leadership().leader_changes(),
                ),
                (
                    "quipu_kafka_referrals",
                    "Partitions for which a consumer was referred to a replica in its rack",
                    metrics.fetches.referrals.get(),
                ),
                ("quipu_wake_ups", "Starts of sleeping replicas", node.wake_ups()),
            ],
            fetched_bytes: [
                ("same", metrics.fetches.same_zone_bytes.get()),
                ("other", metrics.fetches.other_zone_bytes.get()),
                ("unknown", metrics.fetches.unknown_zone_bytes.get()),
            ],
            append_errors: metrics.append_errors.by_reason().collect(),
            read_errors: metrics.read_errors.by_reason().collect(),
            leads_catalog: catalog.is_some_and(|(.., status)| status.role == Role::Leader),
            logs,
            asleep: node.sleeping_count(),
            wake_queue_delay_seconds: node.wake_queue_delay().as_secs_f64(),
            cursors,
            cursors_left_out,
            holds,
            chunks: node.chunk_counters(),
            archive: node.archives().status(),
            sessions: shared.resync_sessions.list(shared.environment.clock.monotonic()),
            failed_replicas: node.failed_replicas(),
            absences: node.readiness().absences(),
            leaderless_internal_groups: node.readiness().leaderless_internal_groups(),
            security: shared.security.as_deref().map(security::SecurityMetrics::of).unwrap_or_default(),
            states: states::StateMetrics::of(&shared.environment.states),
            shown,
        }
    }
}

impl Collector for MetricsSnapshot {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut page = Page(encoder);
        self.write_node(&mut page)?;
        self.write_pauses(&mut page)?;
        self.write_journal(&mut page)?;
        self.write_services(&mut page)?;
        self.write_replicas(&mut page)?;
        self.write_log_series(&mut page)?;
        self.write_group_series(&mut page)?;
        self.write_cursor_series(&mut page)?;
        self.write_queue_series(&mut page)?;
        self.write_transactions(&mut page)?;
        self.write_chunks(&mut page)?;
        self.write_archives(&mut page)?;
        self.write_resyncs(&mut page)?;
        self.states.write(&mut page)?;
        self.security.write(&mut page)
    }
}

impl MetricsSnapshot {
    fn write_node(&self, page: &mut Page<'_>) -> fmt::Result {
        let version = [("version", self.version.as_str())];
        page.gauges("quipu_build_info", "Software version; always 1", [(version, 1)])?;
        page.gauge(
            "quipu_cluster_level",
            "Level of the cluster, as this node has stored it",
            u64::from(self.level.get()),
        )?;
        page.gauge(
            "quipu_node_max_level",
            "Highest level that the node's build supports",
            u64::from(self.max_level.get()),
        )?;
        page.gauge(
            "quipu_ready",
            "1 while the node takes part in its cluster, and no replica is absent",
            u64::from(self.ready),
        )?;
        page.gauge("quipu_failed", "1 once the node cannot continue", u64::from(self.failed))?;
        if let Some(seconds) = self.cpu_seconds {
            page.counter("process_cpu_seconds", "CPU time of the node's process", seconds)?;
        }
        let help = "Difference between the node's clock and the median of its peers' clocks; absent while unknown";
        page.gauge_if_known("quipu_clock_ahead_seconds", help, self.clock_ahead_seconds)?;
        let help = "1 while logs led here are not trimmed by age, because the node's clock may be wrong";
        page.gauge("quipu_age_retention_held", help, u64::from(self.age_retention_held))?;
        let names: Vec<String> = self.bounded.iter().map(|gauge| gauge.name.replace('-', "_")).collect();
        let per_resource = |value: fn(&Gauge) -> u64| {
            let labelled = names.iter().zip(&self.bounded);
            labelled.map(move |(name, gauge)| ([("resource", name.as_str())], value(gauge)))
        };
        let help = "Use of a limited resource, in bytes if its name says so; of several of a kind, the fullest";
        page.gauges("quipu_resource_used", help, per_resource(|gauge| gauge.value))?;
        page.gauges("quipu_resource_limit", "Limit of the resource", per_resource(|gauge| gauge.bound))
    }

    fn write_pauses(&self, page: &mut Page<'_>) -> fmt::Result {
        let by_kind = self.outages.map(|(kind, count)| ([("kind", kind)], count));
        page.counters("quipu_outages", "Failures of this node that lasted long enough for an election", by_kind)?;
        let help = "1 while the node leaves its leaderships to others, because it keeps failing";
        page.gauge("quipu_unreliable", help, u64::from(self.is_unreliable))?;

        let PauseCounters { paused, pauses, ended_at_limit, ended_by_late_commit } = self.spare_pauses;
        page.gauge("quipu_spare_followers_paused", "Followers from which leaders here withhold entries", paused)?;
        page.counter("quipu_spare_pauses", "Pauses of followers that the majority did not need", pauses)?;
        let by_reason = [([("reason", "limit")], ended_at_limit), ([("reason", "late_commit")], ended_by_late_commit)];
        page.counters("quipu_spare_pauses_cut_short", "Pauses of spare followers that ended early", by_reason)
    }

    fn write_journal(&self, page: &mut Page<'_>) -> fmt::Result {
        let Counters {
            commits,
            fsyncs,
            entries,
            payload_bytes,
            written_bytes,
            prepared_bytes,
            relocated_bytes,
            sorted_bytes,
            unsorted_segments,
            created_segments,
            recycled_segments,
            damage_found,
            misreads,
            read_pauses,
            repaired_entries,
            repaired_bytes,
            scrubbed_bytes,
            scrub_passes,
            scrub_findings,
        } = self.journal;
        page.counter("quipu_journal_commits", "Group commits", commits)?;
        page.counter("quipu_journal_fsyncs", "fdatasyncs that appends waited for", fsyncs)?;
        page.counter("quipu_journal_entries", "Entries written", entries)?;
        page.counter("quipu_journal_payload_bytes", "Bytes of entries' payloads", payload_bytes)?;
        page.counter("quipu_journal_written_bytes", "Bytes written by commits, headers included", written_bytes)?;
        page.counter("quipu_journal_prepared_bytes", "Bytes written ahead to prepare segments", prepared_bytes)?;
        page.counter("quipu_journal_relocated_bytes", "Bytes rewritten to free old segments", relocated_bytes)?;
        page.counter("quipu_journal_sorted_bytes", "Bytes written to bring small entries together", sorted_bytes)?;
        page.gauge("quipu_journal_unsorted_segments", "Full segments that wait to be sorted", unsorted_segments)?;
        page.counter("quipu_journal_created_segments", "Segments that needed a new file", created_segments)?;
        page.counter("quipu_journal_recycled_segments", "Segments freed", recycled_segments)?;
        page.counter("quipu_journal_damage_found", "Replicas found damaged while the node ran", damage_found)?;
        let help = "Reads with a wrong checksum that were right when repeated";
        page.counter("quipu_journal_misreads", help, misreads)?;
        let help = "Pauses of the reads of history, because they have delayed commits";
        page.counter("quipu_journal_read_pauses", help, read_pauses)?;
        let help = "Damaged entries replaced from peers";
        page.counter("quipu_journal_refetched_entries", help, repaired_entries)?;
        page.counter(
            "quipu_journal_refetched_bytes",
            "Payload bytes of damaged entries replaced from peers",
            repaired_bytes,
        )?;
        page.counter("quipu_scrub_bytes", "Bytes read to find damage", scrubbed_bytes)?;
        page.counter("quipu_scrub_passes", "Complete passes over all sealed segments", scrub_passes)?;
        page.counter("quipu_scrub_findings", "Damaged frames found by scrubs", scrub_findings)?;
        let help = "Free disk space above the reserve that appends need; absent while unknown";
        page.gauge_if_known("quipu_space_spare_bytes", help, self.spare_bytes.map(|bytes| bytes as f64))?;
        page.gauge("quipu_space_low", "1 while appends are rejected for lack of disk space", u64::from(self.space_low))
    }

    fn write_services(&self, page: &mut Page<'_>) -> fmt::Result {
        for (name, help, count) in &self.counts {
            page.counter(name, help, *count)?;
        }
        let by_zone = self.fetched_bytes.map(|(zone, bytes)| ([("zone", zone)], bytes));
        page.counters(
            "quipu_kafka_fetched_bytes",
            "Bytes of batches sent to Kafka's consumers, by their zone",
            by_zone,
        )?;
        let by_reason = |counts: &[(&'static str, u64)]| {
            counts.iter().map(|(reason, count)| ([("reason", *reason)], *count)).collect::<Vec<_>>()
        };
        let help = "Appends that were not acknowledged; all but outcome_unknown have changed nothing";
        page.counters("quipu_append_errors", help, by_reason(&self.append_errors))?;
        page.counters(
            "quipu_read_errors",
            "Read streams that were rejected or ended by an error",
            by_reason(&self.read_errors),
        )
    }

    fn write_chunks(&self, page: &mut Page<'_>) -> fmt::Result {
        let ChunkCounters { fetched_bytes, removed, missing, .. } = self.chunks;
        page.counter("quipu_chunks_fetched_bytes", "Bytes of chunks of checkpoints fetched from peers", fetched_bytes)?;
        page.counter("quipu_chunks_removed", "Chunks removed because no checkpoint names them", removed)?;
        page.gauge("quipu_chunks_missing", "Chunks of checkpoints that are missing or damaged here", missing)
    }

    fn write_archives(&self, page: &mut Page<'_>) -> fmt::Result {
        let archive = &self.archive;
        page.gauge(
            "quipu_archive_upload_lag_bytes",
            "Bytes that are due for the object store",
            archive.upload_lag_bytes,
        )?;
        page.gauge(
            "quipu_archive_compaction_lag_bytes",
            "Bytes that are due for key compaction",
            archive.compaction_lag_bytes,
        )?;
        page.gauge(
            "quipu_archive_failing_logs",
            "Logs whose last key compaction or upload has failed",
            archive.failing_logs,
        )?;
        page.gauge("quipu_archive_lost_offsets", "Offsets whose objects the store has lost", archive.lost_offsets)?;
        let is_unusable = u64::from(!archive.store_problem.is_empty());
        page.gauge(
            "quipu_archive_store_unusable",
            "1 while the node cannot use the cluster's object store",
            is_unusable,
        )
    }

    fn write_resyncs(&self, page: &mut Page<'_>) -> fmt::Result {
        let phases = [("checkpoint", Phase::Checkpoint), ("records", Phase::Records), ("live", Phase::Live)];
        let count = |phase| self.sessions.iter().filter(|session| session.phase() == phase).count() as u64;
        let counts = phases.map(|(name, phase)| ([("phase", name)], count(phase)));
        page.gauges("quipu_resync_sessions", "Resync sessions that read from this node", counts)?;
        // Sessions of one name and log share a series, which shows the one that is furthest behind.
        let max_per_session = |value: fn(&Session, &SessionReport) -> u64| {
            let mut series = BTreeMap::new();
            for session in &self.sessions {
                let Some(report) = &session.report else { continue };
                let highest =
                    series.entry([("log", session.log.as_str()), ("session", report.name.as_str())]).or_insert(0);
                *highest = value(session, report).max(*highest);
            }
            series
        };
        let help = "Bytes that a resync session has to receive before it follows its log";
        page.gauges(
            "quipu_resync_remaining_bytes",
            help,
            max_per_session(|_, report| report.total_bytes - report.done_bytes),
        )?;
        page.gauges(
            "quipu_resync_lag_records",
            "Records from a session's next one to the log's end",
            max_per_session(|session, _| session.end - session.next),
        )
    }

    fn write_transactions(&self, page: &mut Page<'_>) -> fmt::Result {
        let transactions = self.transactions;
        page.gauge(
            "quipu_transactions_unfinished",
            "Transactions coordinated here that are open, or lack a marker",
            transactions.unfinished as u64,
        )?;
        page.gauge(
            "quipu_transaction_oldest_seconds",
            "Age of the oldest of these; 0 for none",
            transactions.oldest.as_secs_f64(),
        )?;
        page.gauge(
            "quipu_transaction_unstable_records",
            "Offsets behind open transactions, in logs led here",
            transactions.unstable_records,
        )?;
        page.gauge(
            "quipu_transaction_held_up_readers",
            "Readers that wait here for such offsets",
            transactions.held_up_readers as u64,
        )
    }
}

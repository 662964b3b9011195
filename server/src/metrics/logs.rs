//! Metrics of the node's replicas, and the series of single logs, cursors and consumer groups.

use std::fmt;

use quipu_node::ObservedLog;
use quipu_raft::{GroupStatus, Role};
use quipu_state::HoldUsage;
use quipu_storage::journal::EntryId;

use super::{MetricsSnapshot, Page};

impl MetricsSnapshot {
    pub(super) fn replicas(&self, page: &mut Page<'_>) -> fmt::Result {
        let running = |which: fn(&GroupStatus) -> bool| {
            self.logs.iter().filter(|log| log.status.as_ref().is_some_and(which)).count()
        };
        let led = running(|status| status.role == Role::Leader);
        let leaderless = self.logs.iter().filter(|log| log.is_leaderless).count();
        let damaged = self.failed_replicas.iter().filter(|failed| failed.damaged).count();
        page.gauge("quipu_replicas", "Running replicas of logs", running(|_| true))?;
        page.gauge("quipu_replicas_asleep", "Replicas that do not run because their logs are idle", self.asleep)?;
        let delay = "Longest wait of a sleeping replica for its turn to resync or to trim";
        page.gauge("quipu_wake_queue_delay_seconds", delay, self.wake_queue_delay_seconds)?;
        page.gauge("quipu_replicas_led", "Running replicas that lead", led)?;
        page.gauge(
            "quipu_replicas_leaderless",
            "Running replicas that know no leader, apart from new ones",
            leaderless,
        )?;
        page.gauge(
            "quipu_replicas_failed",
            "Replicas of logs that should run here and do not",
            self.failed_replicas.len(),
        )?;
        page.gauge("quipu_replicas_damaged", "Replicas that do not run because of damaged entries", damaged)?;
        let absent = "Replicas that do not vote yet, have failed, or have not caught up since they started";
        page.gauge("quipu_replicas_absent", absent, self.absences.absent.count)?;
        page.gauge("quipu_logs_lost", "Logs that can never have a leader again", self.absences.lost.count)?;
        let internal = "Replicas of the catalog and of coordinators that know no leader with a majority";
        page.gauge("quipu_internal_groups_leaderless", internal, self.leaderless_internal_groups)?;
        page.gauge("quipu_catalog_led", "1 while this node leads the catalog", u64::from(self.leads_catalog))?;
        let left_out = (running(|_| true) + self.asleep).saturating_sub(self.shown);
        page.gauge("quipu_logs_not_shown", "Logs without series of their own, beyond server.metrics_logs", left_out)
    }

    pub(super) fn each_log(&self, page: &mut Page<'_>) -> fmt::Result {
        let shown = || self.logs.iter().take(self.shown);
        let of = |value: fn(&ObservedLog) -> u64| shown().map(move |log| ([("log", log.name.as_str())], value(log)));
        page.gauges("quipu_log_start_offset", "First readable offset here", of(|log| log.range.start().get()))?;
        page.gauges(
            "quipu_log_end_offset",
            "Next offset, as far as this replica has applied",
            of(|log| log.range.end().get()),
        )?;
        page.gauges("quipu_log_leader", "1 while the replica here leads", of(|log| u64::from(leads(log))))?;
        page.gauges("quipu_log_asleep", "1 while the replica here sleeps", of(|log| u64::from(log.status.is_none())))?;
        let lag = "Committed entries that are not applied here yet";
        page.gauges(
            "quipu_log_applied_lag_entries",
            lag,
            of(|log| log.status.as_ref().map_or(0, |status| behind(status.committed, status.applied))),
        )?;
        let lag = "Entries that the slowest replica has not fsynced, according to the leader";
        let led = shown().filter(|log| leads(log)).map(|log| ([("log", log.name.as_str())], furthest_behind(log)));
        page.gauges("quipu_log_replication_lag_entries", lag, led)?;
        self.holds_of_each_log(page)
    }

    fn holds_of_each_log(&self, page: &mut Page<'_>) -> fmt::Result {
        let of = |value: fn(&[HoldUsage]) -> Option<u64>| {
            self.holds.iter().map(move |(log, holds)| ([("log", log.as_str())], value(holds).unwrap_or(0)))
        };
        page.gauges("quipu_log_holds", "Active holds of a log led here", of(|holds| Some(holds.len() as u64)))?;
        let records = "Records from the first held offset of a log led here to its end, which are not trimmed";
        page.gauges("quipu_log_held_records", records, of(|holds| holds.iter().map(|hold| hold.records).max()))?;
        let bytes = "Bytes of the batches with these records";
        page.gauges("quipu_log_held_bytes", bytes, of(|holds| holds.iter().map(|hold| hold.bytes).max()))
    }

    pub(super) fn each_group(&self, page: &mut Page<'_>) -> fmt::Result {
        let groups = self
            .groups
            .iter()
            .map(|(group, topic, lag)| ([("group", group.as_str()), ("topic", topic.as_str())], *lag));
        page.gauges(
            "quipu_group_lag_records",
            "Records of a topic after the offsets of a consumer group coordinated here",
            groups,
        )?;
        page.gauge(
            "quipu_groups_not_shown",
            "Series of consumer groups beyond server.metrics_cursors",
            self.groups_left_out as u64,
        )
    }

    pub(super) fn each_cursor(&self, page: &mut Page<'_>) -> fmt::Result {
        let lag = "Readable records from a cursor of a log led here to the end";
        let labelled = || {
            self.cursors
                .iter()
                .map(|cursor| ([("log", cursor.log.as_str()), ("cursor", cursor.cursor.as_str())], cursor))
        };
        page.gauges("quipu_cursor_lag_records", lag, labelled().map(|(labels, cursor)| (labels, cursor.records)))?;
        let held = labelled().filter_map(|(labels, cursor)| Some((labels, cursor.held_bytes?)));
        page.gauges("quipu_cursor_held_bytes", "Bytes of the batches that a cursor with an active hold keeps", held)?;
        let left_out = "Cursors of the logs led here without a series of their own, beyond server.metrics_cursors";
        page.gauge("quipu_cursors_not_shown", left_out, self.cursors_left_out)
    }
}

fn leads(log: &ObservedLog) -> bool {
    log.status.as_ref().is_some_and(|status| status.role == Role::Leader)
}

fn furthest_behind(log: &ObservedLog) -> u64 {
    let Some(status) = &log.status else { return 0 };
    status.matched.values().map(|matched| behind(status.last, *matched)).max().unwrap_or_default()
}

/// Number of entries by which `reached` is behind `goal`.
fn behind(goal: Option<EntryId>, reached: Option<EntryId>) -> u64 {
    let index = |entry: Option<EntryId>| entry.map_or(0, |entry| entry.index.get());
    index(goal).saturating_sub(index(reached))
}

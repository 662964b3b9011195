//! Metrics of the node's replicas, and the series of single logs, cursors and consumer groups.

use std::fmt;

use quipu_node::ObservedLog;
use quipu_raft::Role;
use quipu_state::HoldUsage;
use quipu_storage::journal::EntryId;

use super::{MetricsSnapshot, Page};

impl MetricsSnapshot {
    /// Writes the numbers of this node's replicas in each state.
    pub(super) fn write_replicas(&self, page: &mut Page<'_>) -> fmt::Result {
        let running = self.logs.iter().filter(|log| log.status.is_some()).count();
        let led = self.logs.iter().filter(|log| leads(log)).count();
        let leaderless = self.logs.iter().filter(|log| log.is_leaderless).count();
        let damaged = self.failed_replicas.iter().filter(|failed| failed.damaged).count();
        page.gauge("quipu_replicas", "Running replicas of logs", running)?;
        page.gauge("quipu_replicas_asleep", "Replicas that do not run because their logs are idle", self.asleep)?;
        let help = "Longest wait of a sleeping replica for its turn to resync or to trim";
        page.gauge("quipu_wake_queue_delay_seconds", help, self.wake_queue_delay_seconds)?;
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
        let help = "Replicas that do not vote yet, have failed, or have not caught up since they started";
        page.gauge("quipu_replicas_absent", help, self.absences.absent.count)?;
        page.gauge("quipu_logs_lost", "Logs that can never have a leader again", self.absences.lost.count)?;
        let help = "Replicas of the catalog and of coordinators that know no leader with a majority";
        page.gauge("quipu_internal_groups_leaderless", help, self.leaderless_internal_groups)?;
        page.gauge("quipu_catalog_led", "1 while this node leads the catalog", u64::from(self.leads_catalog))?;
        let left_out = (running + self.asleep).saturating_sub(self.shown);
        page.gauge("quipu_logs_not_shown", "Logs without series of their own, beyond server.metrics_logs", left_out)
    }

    /// Writes the series of single logs, for at most `server.metrics_logs` of them.
    pub(super) fn write_log_series(&self, page: &mut Page<'_>) -> fmt::Result {
        let help = "First readable offset here";
        self.write_per_log(page, "quipu_log_start_offset", help, |log| log.range.start().get())?;
        let help = "Next offset, as far as this replica has applied";
        self.write_per_log(page, "quipu_log_end_offset", help, |log| log.range.end().get())?;
        let help = "1 while the replica here leads";
        self.write_per_log(page, "quipu_log_leader", help, |log| u64::from(leads(log)))?;
        let help = "1 while the replica here sleeps";
        self.write_per_log(page, "quipu_log_asleep", help, |log| u64::from(log.status.is_none()))?;
        let help = "Committed entries that are not applied here yet";
        self.write_per_log(page, "quipu_log_applied_lag_entries", help, applied_lag)?;

        let help = "Entries that the slowest replica has not fsynced, according to the leader";
        let led = self.logs.iter().take(self.shown).filter(|log| leads(log));
        let series = led.map(|log| ([("log", log.name.as_str())], max_replication_lag(log)));
        page.gauges("quipu_log_replication_lag_entries", help, series)?;
        self.write_hold_series(page)
    }

    /// Writes the gauge `name` with one series for each log that is shown.
    fn write_per_log(
        &self,
        page: &mut Page<'_>,
        name: &str,
        help: &str,
        value: fn(&ObservedLog) -> u64,
    ) -> fmt::Result {
        let shown = self.logs.iter().take(self.shown);
        page.gauges(name, help, shown.map(|log| ([("log", log.name.as_str())], value(log))))
    }

    /// Writes the series about holds, which keep a log's records from being trimmed.
    fn write_hold_series(&self, page: &mut Page<'_>) -> fmt::Result {
        let help = "Active holds of a log led here";
        self.write_per_log_with_holds(page, "quipu_log_holds", help, |holds| holds.len() as u64)?;
        let help = "Records from the first held offset of a log led here to its end, which are not trimmed";
        self.write_per_log_with_holds(page, "quipu_log_held_records", help, max_held_records)?;
        let help = "Bytes of the batches with these records";
        self.write_per_log_with_holds(page, "quipu_log_held_bytes", help, max_held_bytes)
    }

    /// Writes the gauge `name` with one series for each log in `self.holds`.
    fn write_per_log_with_holds(
        &self,
        page: &mut Page<'_>,
        name: &str,
        help: &str,
        value: fn(&[HoldUsage]) -> u64,
    ) -> fmt::Result {
        let series = self.holds.iter().map(|(log, holds)| ([("log", log.as_str())], value(holds)));
        page.gauges(name, help, series)
    }

    /// Writes the lag of each consumer group that this node coordinates, for each of its topics.
    pub(super) fn write_group_series(&self, page: &mut Page<'_>) -> fmt::Result {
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

    /// Writes the series of the cursors in the logs that this node leads.
    pub(super) fn write_cursor_series(&self, page: &mut Page<'_>) -> fmt::Result {
        let help = "Readable records from a cursor of a log led here to the end";
        let labelled = || {
            self.cursors
                .iter()
                .map(|cursor| ([("log", cursor.log.as_str()), ("cursor", cursor.cursor.as_str())], cursor))
        };
        page.gauges("quipu_cursor_lag_records", help, labelled().map(|(labels, cursor)| (labels, cursor.records)))?;
        let held = labelled().filter_map(|(labels, cursor)| Some((labels, cursor.held_bytes?)));
        page.gauges("quipu_cursor_held_bytes", "Bytes of the batches that a cursor with an active hold keeps", held)?;
        let help = "Cursors of the logs led here without a series of their own, beyond server.metrics_cursors";
        page.gauge("quipu_cursors_not_shown", help, self.cursors_left_out)
    }
}

fn leads(log: &ObservedLog) -> bool {
    log.status.as_ref().is_some_and(|status| status.role == Role::Leader)
}

/// Returns the number of committed entries that the replica has not applied; 0 while it sleeps.
fn applied_lag(log: &ObservedLog) -> u64 {
    log.status.as_ref().map_or(0, |status| entries_behind(status.committed, status.applied))
}

/// Returns the number of records that the largest hold keeps; 0 without holds.
fn max_held_records(holds: &[HoldUsage]) -> u64 {
    holds.iter().map(|hold| hold.records).max().unwrap_or(0)
}

/// Returns the number of bytes that the largest hold keeps; 0 without holds.
fn max_held_bytes(holds: &[HoldUsage]) -> u64 {
    holds.iter().map(|hold| hold.bytes).max().unwrap_or(0)
}

/// Returns the number of entries that the slowest replica lacks, as far as the leader knows.
fn max_replication_lag(log: &ObservedLog) -> u64 {
    let Some(status) = &log.status else { return 0 };
    status.matched.values().map(|matched| entries_behind(status.last, *matched)).max().unwrap_or_default()
}

/// Number of entries by which `reached` is behind `goal`.
fn entries_behind(goal: Option<EntryId>, reached: Option<EntryId>) -> u64 {
    let index = |entry: Option<EntryId>| entry.map_or(0, |entry| entry.index.get());
    index(goal).saturating_sub(index(reached))
}

//! A status and a receiver's progress as Prometheus metrics. An unknown figure has no metric.

use std::time::Duration;

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use super::figures::{ServerStatus, Status};
use crate::receive::{Phase, Progress};

/// Returns the metrics of one scrape. `status` is `None` if the log cannot be read. `server` is passed separately,
/// because its figures matter most in that case: its slot then retains more and more WAL.
pub(super) fn registry(
    progress: &Progress,
    server: Option<&ServerStatus>,
    status: Option<&Status>,
    certificate: Option<Duration>,
) -> Registry {
    let mut registry = Registry::with_prefix("quipu_postgres");
    registry.register("receiver_failures", "Failed attempts to stream", ConstCounter::new(progress.failures));
    let mut gauge = |name: &str, help: &str, value: Option<f64>| {
        if let Some(value) = value {
            registry.register(name, help, ConstGauge::new(value));
        }
    };
    let flag = |value: bool| Some(f64::from(value));
    let number = |value: u64| Some(value as f64);
    gauge("receiver_streaming", "1 while this receiver streams", flag(progress.phase == Phase::Streaming));
    gauge("receiver_waiting", "1 while it waits for another receiver", flag(progress.phase == Phase::Waiting));
    gauge("receiver_flushed_lsn", "End of the WAL that it has reported as flushed", number(progress.flushed.get()));
    gauge("receiver_pending_bytes", "WAL that waits for a majority", number(progress.written.since(progress.flushed)));
    gauge(
        "certificate_expiry_seconds",
        "Time until its certificate ends",
        certificate.map(|time_left| time_left.as_secs_f64()),
    );
    gauge("log_up", "1 if the log was read", flag(status.is_some()));
    if let Some(Status { log, lag_bytes, lag_seconds, backups, .. }) = status {
        gauge("timeline", "Timeline of the log's end", Some(log.timeline.into()));
        gauge("start_lsn", "Oldest WAL in the log", number(log.start_lsn.get()));
        gauge("end_lsn", "End of the WAL in the log", number(log.end_lsn.get()));
        gauge("last_append_seconds", "Age of the log's last record", Some(log.last_append_seconds));
        gauge("writer_epoch", "Epoch of the log's writer", number(log.writer_epoch));
        gauge("fenced", "1 if no server has continued the log since a fence", flag(log.fenced));
        gauge("lag_bytes", "WAL that the server has flushed and the log lacks", lag_bytes.and_then(number));
        gauge("lag_seconds", "Age of the log's last record while it lacks WAL", *lag_seconds);
        let ages = || backups.iter().filter(|backup| backup.restores).map(|backup| backup.age_seconds);
        gauge("backups", "Backups that restore to the log's end", number(ages().count() as u64));
        gauge("backup_age_seconds", "Age of the newest of them", ages().reduce(f64::min));
    }
    gauge("server_up", "1 if the server was queried", flag(server.is_some()));
    let Some(server) = server else { return registry };
    gauge("synchronous", "1 if only the receiver can acknowledge commits", flag(server.synchronous));
    gauge("namesakes", "Other WAL senders with the receiver's name", Some(server.namesakes.into()));
    let Some(slot) = &server.slot else { return registry };
    gauge("slot_active", "1 while a receiver uses the slot", flag(slot.active));
    gauge("slot_retained_bytes", "WAL that the slot keeps on the server", slot.retained_bytes.and_then(number));
    gauge(
        "slot_safe_bytes",
        "WAL that can be written before the slot is lost",
        slot.safe_bytes.map(|bytes| bytes as f64),
    );
    gauge("slot_lost", "1 if the slot's wal_status is lost", flag(slot.wal_status.as_deref() == Some("lost")));
    registry
}

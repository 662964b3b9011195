//! Receivers of PostgreSQL's WAL, which compete for a scripted primary, and a fail-over.
//!
//! ```text
//!   primary ══ WAL ══► receive ══ appends ══► log ◄── fence, then a primary on timeline 2
//!      ▲                  │                    ▲
//!      └───── report ─────┴╌╌╌╌╌► a read of the end, which has to cover the report
//! ```
//!
//! Their calls are not in the history: [`WalHistory`](crate::checkers::wal::WalHistory) judges the reports.

mod database;
mod walsender;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use quipu_postgres::log::{AtEnd, WalLog, WalLogError};
use quipu_postgres::receive::{Progress, ReceiveConfig, ReceiveError, Refusal, receive};
use quipu_postgres::report::with_sources;
use quipu_postgres::wal::{Lsn, TimelineId};
use quipu_protocol::environment::{BoxFuture, Environment};
use quipu_sdk::{LogName, ReaderConfig};
use tokio::sync::{Notify, watch};

use super::{Context, until_finish};
use crate::checkers::wal::{FIRST_LSN, StoredWal, check_committed};
use crate::environment::clock::now;
use crate::scenario::WalPlan;
use crate::scenario::names::WAL;
use crate::violation::Violation;
use walsender::Walsender;

pub(crate) use database::Database;

/// Longest time between the end of a receiver and the start of the next one, in milliseconds.
const DOWNTIME_MS: u64 = 500;
/// Longest time after which a failed call is repeated, in milliseconds.
const RETRY_MS: u64 = 200;
/// One receiver in this many replaces the active one.
const ONE_IN_TAKING_OVER: u64 = 4;
/// One receiver in this many connects to the old primary after a fail-over.
const ONE_IN_OUTDATED: u64 = 4;

/// Runs one receiver after the other, and checks some of their reports at once.
pub(super) async fn run(context: Context, log: usize, plan: WalPlan) {
    let name = context.log(log);
    let reports = Arc::new(Notify::new());
    context.database(|database| {
        let primary = database.primary(TimelineId::FIRST);
        primary.end = primary.end.max(Lsn::new(FIRST_LSN.get() + plan.backlog_bytes));
    });
    let receivers: BoxFuture<'_, ()> = Box::pin(run_receivers(&context, &name, plan, &reports));
    let checks: BoxFuture<'_, ()> = Box::pin(check_reports(&context, &name, plan.pause_ms, &reports));
    until_finish(&context, Box::pin(async move { _ = join(receivers, checks).await })).await;
}

/// Fences the first timeline, and starts a primary at its end. The old primary continues.
pub(super) async fn promote(context: Context, log: usize, after_ms: u64) {
    let name = context.log(log);
    let promotion: BoxFuture<'_, ()> = Box::pin(async {
        context.environment.clock.sleep(Duration::from_millis(after_ms)).await;
        let log = open(&context, &name).await;
        let end = loop {
            if let Ok(end) = log.fence(TimelineId::FIRST, "promotion").await {
                break end.position;
            }
            context.pause(RETRY_MS).await;
        };
        context.record_wal_check(context.database(|database| database.history.fence(end)));
        if end.timeline == TimelineId::FIRST
            && context.database(|database| database.primary(TimelineId::FIRST).end > end.lsn)
        {
            context.shared.recorder.mark(now(), "wal-written-beyond-the-fence");
        }
    });
    until_finish(&context, promotion).await;
}

/// Reads the whole log. Returns `None` if the cluster has not answered.
pub(crate) async fn read(context: &Context) -> Option<StoredWal> {
    let name = WAL.parse::<LogName>().expect("a good name");
    let mut stored = StoredWal::default();
    let mut reader = context.client.reader(&name, ReaderConfig::default()).expect("a good configuration");
    while let Some(record) = reader.next().await.ok()? {
        stored.keys.push(record.key.unwrap_or_default());
    }
    let reading: BoxFuture<'_, Result<(), WalLogError>> = Box::pin(read_wal(context, &name, &mut stored.bytes));
    let outcome = reading.await;
    match outcome {
        Ok(()) | Err(WalLogError::Empty(_)) => {}
        Err(WalLogError::Log(_) | WalLogError::Read(_)) => return None,
        Err(error) => stored.error = Some(with_sources(&error)),
    }
    Some(stored)
}

async fn read_wal(context: &Context, name: &LogName, bytes: &mut Vec<u8>) -> Result<(), WalLogError> {
    let log = WalLog::open(&context.client, name).await?;
    let (_, description) = log.describe().await?;
    let mut reader = log.read(&description.history, description.history.timeline(), FIRST_LSN, AtEnd::Stop)?;
    while let Some(piece) = reader.next().await? {
        bytes.extend_from_slice(&piece.bytes);
    }
    Ok(())
}

async fn run_receivers(context: &Context, name: &LogName, plan: WalPlan, reports: &Arc<Notify>) {
    loop {
        context.pause(DOWNTIME_MS).await;
        let newest = context.database(Database::end).timeline;
        let timeline = if context.disturbs_once_in(ONE_IN_OUTDATED) { TimelineId::FIRST } else { newest };
        let walsender =
            Walsender { context: context.clone(), timeline, pause_ms: plan.pause_ms, reports: Arc::clone(reports) };
        // The client keeps the host's network.
        let environment = Environment { network: Arc::new(walsender), ..context.environment.clone() };
        let source = "host=primary sslmode=disable".parse().expect("a good connection string");
        let config = ReceiveConfig {
            name: format!("client-{}", context.number),
            take_over: context.disturbs_once_in(ONE_IN_TAKING_OVER),
            // The database has one log.
            adopt_slot: true,
            report_applied: context.below(2) == 0,
            in_flight: plan.in_flight,
            ..ReceiveConfig::new(name.clone(), source)
        };
        let (progress, _) = watch::channel(Progress::default());
        let receiver: BoxFuture<'_, Result<Infallible, ReceiveError>> =
            Box::pin(receive(&context.client, &environment, config, &progress));
        tokio::select! {
            biased;
            ended = receiver => {
                if let Some(error) = ended.err() {
                    on_ended(context, timeline, &error);
                }
            }
            () = killed(context, plan.life_ms) => {
                let last = *progress.borrow();
                if last.written > last.flushed {
                    context.shared.recorder.mark(now(), "wal-receiver-killed-with-appends");
                }
            }
        }
    }
}

/// Waits for the time at which a receiver is killed. Never completes once the database is calm.
async fn killed(context: &Context, life_ms: u64) {
    context.environment.clock.sleep(Duration::from_millis(context.below(life_ms))).await;
    if context.database(|database| database.is_calm) {
        std::future::pending::<()>().await;
    }
}

fn on_ended(context: &Context, timeline: TimelineId, error: &ReceiveError) {
    let recorder = &context.shared.recorder;
    match error {
        ReceiveError::Fenced { .. } => recorder.mark(now(), "wal-receiver-fenced"),
        ReceiveError::Refused(Refusal::Superseded { .. }) if timeline == TimelineId::FIRST => {
            recorder.mark(now(), "wal-old-primary-refused");
        }
        // Faults cause some that are not retryable: full disks, other clusters, and ended certificates.
        ReceiveError::Log(
            WalLogError::Log(_)
            | WalLogError::Read(_)
            | WalLogError::Writer(_)
            | WalLogError::Append(_)
            | WalLogError::Create(_),
        ) => {}
        _ => {
            let details = format!("client {}, on timeline {timeline}: {}", context.number, with_sources(error));
            context.record_wal_check(Err(Violation::new("wal-receivers-can-go-on", details)));
        }
    }
}

/// Reads the log's end directly after a report. The read often overtakes the append of a premature one.
async fn check_reports(context: &Context, name: &LogName, pause_ms: u64, reports: &Notify) {
    let log = open(context, name).await;
    loop {
        reports.notified().await;
        let flushed = context.database(|database| database.history.flushed());
        if let Ok(end) = log.end().await {
            context.record_wal_check(check_committed(flushed, end.map(|end| end.position.lsn)));
        }
        context.pause(pause_ms).await;
    }
}

async fn open(context: &Context, name: &LogName) -> WalLog {
    loop {
        if let Ok(log) = WalLog::open(&context.client, name).await {
            return log;
        }
        context.pause(RETRY_MS).await;
    }
}

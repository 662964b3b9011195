//! Workers that wait for jobs, in one line for each queue.
//!
//! Only the first worker of a line watches the log. When there are jobs, it *claims* as many as it wants, leaves the line,
//! and proposes its request. The next worker goes on only if jobs remain unclaimed. So a new record costs one request,
//! however many workers wait, and idle workers get jobs in turn.
//!
//! A claim is a hint, and exists only in this node's memory. The log's state machine decides who gets a job.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_node::LogReader;
use quipu_protocol::environment::Clock;
use quipu_protocol::{CursorName, LogId};
use quipu_raft::BarrierError;
use quipu_state::{Holder, LogView};
use tokio::sync::watch;

/// Interval at which a line checks that its replica has the newest records. Without this check, the workers at a replica
/// that is cut off from the others would wait for ever.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(5);

type Lines = Mutex<BTreeMap<(LogId, CursorName), Weak<Line>>>;

/// The lines of a node. A line exists only while a request uses it.
#[derive(Default)]
pub(crate) struct WorkerLines(Arc<Lines>);

/// The workers that wait for one queue.
pub(super) struct Line {
    lines: Arc<Lines>,
    log: LogId,
    /// The queue's cursor.
    cursor: CursorName,
    /// Held by the first worker. The others wait for it in the order of their arrival.
    first: tokio::sync::Mutex<()>,
    /// Number of the jobs that workers have claimed.
    claimed: watch::Sender<u64>,
    /// Monotonic time of the last successful check of the replica.
    checked_at: Mutex<Option<Duration>>,
}

/// The jobs that a worker is about to ask for. Dropping it lets the next worker count them again.
pub(super) struct Claim {
    line: Arc<Line>,
    jobs: u64,
}

impl WorkerLines {
    /// Returns the line for the queue whose position is `cursor`.
    pub(super) fn line(&self, log: LogId, cursor: CursorName) -> Arc<Line> {
        let mut lines = self.0.lock();
        let entry = lines.entry((log, cursor.clone())).or_default();
        if let Some(line) = entry.upgrade() {
            return line;
        }
        let line = Arc::new(Line {
            lines: Arc::clone(&self.0),
            log,
            cursor,
            first: tokio::sync::Mutex::default(),
            claimed: watch::Sender::new(0),
            checked_at: Mutex::default(),
        });
        *entry = Arc::downgrade(&line);
        line
    }
}

impl Line {
    /// Waits until a request of `holder` for `max_jobs` is likely to get some, or to be refused because there is no such
    /// queue.
    ///
    /// # Errors
    /// If the worker has to wait at another replica.
    pub(super) async fn claim(
        self: &Arc<Self>,
        replica: &mut LogReader,
        holder: Holder,
        max_jobs: u32,
        clock: &dyn Clock,
    ) -> Result<Claim, BarrierError> {
        let has_locks = |log: &LogView| log.has_locks(&self.cursor, holder);
        if has_locks(replica.view()) {
            return Ok(Claim { line: Arc::clone(self), jobs: 0 });
        }
        let _first = self.first.lock().await;
        let mut claims = self.claimed.subscribe();
        loop {
            let claimed = *claims.borrow_and_update();
            let is_ready =
                |log: &LogView| has_locks(log) || log.available_jobs(&self.cursor).is_none_or(|jobs| jobs > claimed);
            tokio::select! {
                biased;
                ready = replica.wait_as_leader(&is_ready) => break ready?,
                _ = claims.changed() => {}
                () = clock.sleep(LEADER_CHECK_INTERVAL) => self.check(replica, clock).await?,
            }
        }
        let jobs = u64::from(max_jobs);
        self.claimed.send_modify(|claimed| *claimed += jobs);
        Ok(Claim { line: Arc::clone(self), jobs })
    }

    /// Checks that workers miss no jobs by waiting at `replica`, unless the line has done that recently.
    pub(super) async fn check(&self, replica: &mut LogReader, clock: &dyn Clock) -> Result<(), BarrierError> {
        let now = clock.monotonic();
        if self.checked_at.lock().is_some_and(|checked_at| now < checked_at + LEADER_CHECK_INTERVAL) {
            return Ok(());
        }
        Box::pin(replica.confirm_newest()).await?;
        self.on_checked(now);
        Ok(())
    }

    /// Waits until the last successful check is too old. A worker whose waits are short then makes the next one itself.
    pub(super) async fn wait_until_check_is_due(&self, clock: &dyn Clock) {
        loop {
            let due_at = self.checked_at.lock().map(|checked_at| checked_at + LEADER_CHECK_INTERVAL);
            let left = due_at.unwrap_or_default().saturating_sub(clock.monotonic());
            if left.is_zero() {
                return;
            }
            clock.sleep(left).await;
        }
    }

    /// Records that the replica had the newest records at the monotonic time `now`.
    pub(super) fn on_checked(&self, now: Duration) {
        *self.checked_at.lock() = Some(now);
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        let mut lines = self.lines.lock();
        let key = (self.log, self.cursor.clone());
        // Another request may have begun a new line already.
        if lines.get(&key).is_some_and(|line| line.strong_count() == 0) {
            lines.remove(&key);
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.line.claimed.send_modify(|claimed| *claimed -= self.jobs);
    }
}

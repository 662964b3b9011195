//! The audit log: JSON records of administrative calls, logins and denials.
//!
//! ```text
//!   a change ─▶ record "begun" ─▶ appended to _audit ─▶ executed ─▶ record of its result
//!                                  └ not in time: refused                  │
//!   a change that ends an emergency ───────────────────▶ executed ─────────┤
//!   a login, a denial ─────────────────────────────────────────────────────┴▶ queue ─▶ _audit
//!                                                                              └ waits long: spool file
//! ```
//!
//! Each node appends its own records, as a client of its cluster.

mod queue;
mod record;
mod spool;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_node::RaftNode;
use quipu_protocol::environment::{Clock, Environment};
use quipu_protocol::{LogAlteration, LogConfig, LogName, NodeId, UserName, v1};
use quipu_sdk::{AppendError, BoxError, Client, ClientConfig, Producer, ProducerConfig};
use quipu_storage::Disk;
use tokio::sync::watch;

use self::queue::Queue;
use self::spool::Spool;

pub(super) use self::record::{Event, Outcome};

/// Longest time that a change waits for its record "begun" to be appended. While any record has been waiting for this
/// long, further changes are refused at once.
const MAX_RECORD_WAIT: Duration = Duration::from_secs(3);
/// Pause before a failed append is repeated. It is also the minimum interval between two reports of dropped records.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Time after which waiting records are written to the disk.
const SPOOL_AFTER: Duration = Duration::from_millis(500);

/// The records of this node that are not appended yet.
pub(crate) struct Audit {
    node: NodeId,
    clock: Arc<dyn Clock>,
    queue: Mutex<Queue>,
    /// Notified after each change of the queue.
    changed: watch::Sender<()>,
    spool: tokio::sync::Mutex<Spool>,
    /// Error of the last append, if that has failed.
    failure: Mutex<Option<String>>,
}

impl Audit {
    /// Continues with the records that the node's last process has left on `disk`.
    pub(super) fn new(node: NodeId, clock: Arc<dyn Clock>, disk: Arc<dyn Disk>) -> Self {
        let (spool, spooled) = Spool::open(disk);
        let queue = Mutex::new(Queue::of(spooled, clock.monotonic()));
        Self { node, clock, queue, changed: watch::Sender::default(), spool: spool.into(), failure: Mutex::default() }
    }

    /// Adds a record. Returns its size in bytes; 0 if a limit has dropped it.
    pub(super) fn record(&self, event: &Event<'_>, outcome: Outcome, message: &str) -> u64 {
        let record = record::encode(self.node, self.clock.wall(), Some(event), outcome, message);
        let is_queued = self.queue.lock().push(event, outcome, record.clone(), self.clock.monotonic());
        if matches!(outcome, Outcome::Ok | Outcome::Unknown) || (is_queued && outcome == Outcome::Failed) {
            // The node's log gets a second copy, which needs no space in the data directory.
            tracing::info!(record = %String::from_utf8_lossy(&record), "audit");
        }
        self.changed.send_replace(());
        if is_queued { record.len() as u64 } else { 0 }
    }

    /// Adds a record, unless one with the same user and `key` was added within the last hour. An event without a user
    /// is not recorded.
    pub(super) fn record_hourly(&self, event: &Event<'_>, key: Bytes, outcome: Outcome, message: &str) {
        let Some(user) = event.user() else { return };
        let repeated = (user.clone(), key);
        let now = self.clock.monotonic();
        if self.queue.lock().is_recent(&repeated, now) {
            return;
        }
        let recorded_bytes = self.record(event, outcome, message);
        if recorded_bytes > 0 {
            self.queue.lock().remember(repeated, now);
        }
    }

    /// Reserves room in the queue for the records of an administrative call of `user`, until [`release`](Self::release)
    /// is called. Fails if the user's share of the queue is full.
    pub(super) fn reserve(&self, user: &UserName) -> Result<(), v1::Error> {
        self.queue.lock().reserve(user)
    }

    pub(super) fn release(&self, user: &UserName) {
        self.queue.lock().release(user, 1);
    }

    /// Fails if the oldest record has been waiting for [`MAX_RECORD_WAIT`] or longer.
    pub(super) fn check_progress(&self) -> Result<(), v1::Error> {
        if self.delay() >= MAX_RECORD_WAIT { Err(self.refusal()) } else { Ok(()) }
    }

    /// Time for which the oldest record has waited.
    pub(crate) fn delay(&self) -> Duration {
        self.queue.lock().waiting_since().map_or(Duration::ZERO, |since| self.clock.monotonic().saturating_sub(since))
    }

    /// Waits for a short time until all records so far are appended.
    pub(super) async fn confirm(&self) -> Result<(), v1::Error> {
        let accepted = self.queue.lock().progress().accepted;
        let appended =
            self.clock.timeout(MAX_RECORD_WAIT, self.wait_until(|queue| queue.progress().appended >= accepted));
        appended.await.map_err(|_| self.refusal())
    }

    /// The answer to a change that cannot be recorded.
    pub(super) fn refusal(&self) -> v1::Error {
        let why = self.failure.lock().clone().unwrap_or_else(|| "it may lack a majority, or disk space".to_owned());
        v1::Error::unavailable(format!(
            "the change cannot be audited, because _audit accepts no records ({why}): see `quipu status`. Trims, \
             deletions and revocations still work"
        ))
    }

    /// Returns the size of the waiting records and its limit, in KiB. Each record is rounded up to whole KiB.
    pub(crate) fn waiting(&self) -> (u64, u64) {
        (self.queue.lock().units(), queue::MAX_UNITS)
    }

    /// Number of records that were dropped since the node started.
    pub(crate) fn dropped(&self) -> u64 {
        self.queue.lock().dropped()
    }

    /// Waits up to `limit` until all records are appended. Then saves any remaining ones to the spool file, which may
    /// take up to `limit` again.
    pub(crate) async fn flush(&self, limit: Duration) {
        let appended = self.wait_until(|queue| queue.waiting_since().is_none() && !queue.has_unreported());
        let _ = self.clock.timeout(limit, appended).await;
        let _ = self.clock.timeout(limit, self.save()).await;
    }

    async fn wait_until(&self, condition: impl Fn(&Queue) -> bool) {
        // The wait cannot fail, because `self` owns the channel's sender.
        let _ = self.changed.subscribe().wait_for(|()| condition(&self.queue.lock())).await;
    }

    /// Appends the records through the nodes at `addresses`, and saves those that wait. Never returns.
    pub(super) async fn run(&self, node: &RaftNode, addresses: Vec<String>, environment: Environment) {
        futures_util::future::join(self.append_records(node, addresses, environment), self.save_records()).await;
    }

    /// Appends the waiting records in batches, and repeats a batch until it is stored. At most once in each
    /// [`RETRY_DELAY`], a batch ends with a record that reports the number of dropped ones.
    async fn append_records(&self, node: &RaftNode, addresses: Vec<String>, environment: Environment) {
        let mut producer = None;
        let mut next_report = Duration::ZERO;
        loop {
            self.wait_until(|queue| queue.waiting_since().is_some() || queue.has_unreported()).await;
            // If only a report of dropped records is pending, it waits for its turn. Otherwise a flood would cause a
            // new report after every append.
            let pause = next_report.saturating_sub(self.clock.monotonic());
            let _ = self.clock.timeout(pause, self.wait_until(|queue| queue.waiting_since().is_some())).await;
            let (mut records, unreported) = self.queue.lock().next_batch();
            let count = records.len();
            let reported = if self.clock.monotonic() >= next_report { unreported } else { 0 };
            if reported > 0 {
                let message = format!("{reported} records were dropped{}", self.queue.lock().take_dropped_users());
                records.push(record::encode(self.node, self.clock.wall(), None, Outcome::Dropped, &message));
                next_report = self.clock.monotonic() + RETRY_DELAY;
            }
            let appended = async {
                let producer = match &producer {
                    Some(producer) => producer,
                    None => {
                        let client = Client::new(ClientConfig::new(addresses.clone()), environment.clone())?;
                        producer.insert(client.producer(&LogName::audit(), ProducerConfig::default())?)
                    }
                };
                append(node, producer, &records).await
            };
            let failure = Box::pin(appended).await.err().map(|error| error.to_string());
            self.failure.lock().clone_from(&failure);
            if let Some(error) = failure {
                tracing::warn!(error, "cannot append to the audit log: trying again");
                producer = None;
                self.clock.sleep(RETRY_DELAY).await;
            } else {
                self.queue.lock().on_appended(count, reported);
                self.changed.send_replace(());
            }
        }
    }

    /// Copies the queue to the spool file at intervals. The file is created once a record has waited for
    /// [`SPOOL_AFTER`], and is removed when the queue is empty.
    async fn save_records(&self) {
        loop {
            if self.spool.lock().await.is_empty() {
                self.wait_until(|queue| queue.waiting_since().is_some()).await;
            }
            self.clock.sleep(SPOOL_AFTER).await;
            if self.delay() >= SPOOL_AFTER || !self.spool.lock().await.is_empty() {
                self.save().await;
            }
        }
    }

    async fn save(&self) {
        let mut spool = self.spool.lock().await;
        let (progress, records) = {
            let queue = self.queue.lock();
            (queue.progress(), queue.records().collect())
        };
        spool.replace(progress, records).await;
    }
}

/// Appends `records`. Creates the log if it does not exist.
async fn append(node: &RaftNode, producer: &Producer, records: &[Bytes]) -> Result<(), BoxError> {
    let append = || producer.append_settled(records.iter().map(|record| producer.record(record.clone())).collect());
    let mut appended = append().await;
    if matches!(appended, Err(AppendError::UnknownLog { .. })) {
        let config = LogConfig {
            retention_ms: Some(LogConfig::AUDIT_RETENTION_MS),
            max_batch_bytes: Some(4 << 20),
            ..LogConfig::default()
        };
        node.create_log(&LogName::audit(), config).await?;
        appended = append().await;
    }
    appended?;
    Ok(())
}

/// Checks a change of the audit log's configuration. Only its retention time may change, and must stay at least a day.
/// Any other change could delete recent records, or block new ones.
pub(crate) fn check_alteration(change: LogAlteration) -> Result<(), v1::Error> {
    let keeps_a_day = change.retention_ms.flatten().is_none_or(|ms| ms >= LogConfig::MIN_AUDIT_RETENTION_MS);
    let only_retention = LogAlteration { retention_ms: change.retention_ms, ..LogAlteration::default() };
    if keeps_a_day && change == only_retention {
        return Ok(());
    }
    Err(v1::Error::invalid_argument("change", "only retention_ms of the audit log can be changed, to a day or more"))
}

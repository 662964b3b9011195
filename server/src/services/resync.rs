//! The list of resync sessions that read from this node, for operators.
//!
//! A resync session is a client that catches up with a log: it may read a checkpoint, then the records after it, and
//! then follow the log. The list is kept only in memory, and no read depends on it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::v1::session::Phase;
use quipu_protocol::{LogName, Offset, OffsetRange, SessionName, UserName, v1};

use super::log::Log;
use super::permit::Permit;
use super::{SharedNode, error_mapping, parse};

/// Maximum number of listed sessions.
pub(crate) const MAX_SESSIONS: usize = 1_000;
/// Maximum number of listed sessions of one user.
const MAX_SESSIONS_OF_USER: usize = MAX_SESSIONS / 4;
/// Time for which a session is listed after its last read.
const LISTED_FOR: Duration = Duration::from_secs(3);

/// The user of a session, and the id that its client has chosen.
type Key = (Option<UserName>, u64);

/// The sessions of a node.
#[derive(Default)]
pub(crate) struct ResyncSessions(Mutex<BTreeMap<Key, Listed>>);

/// The last known state of one session.
struct Listed {
    report: v1::SessionReport,
    log: LogName,
    phase: Phase,
    /// Records from the next one to send to the log's end.
    behind: OffsetRange,
    open_reads: usize,
    last_read: Duration,
}

/// An open read of a session.
pub(super) struct SessionRead {
    shared: SharedNode,
    id: Key,
}

impl ResyncSessions {
    /// Returns the active sessions, and removes those that have been idle for [`LISTED_FOR`].
    pub(crate) fn list(&self, now: Duration) -> Vec<v1::Session> {
        let mut sessions = self.0.lock();
        sessions.retain(|_, listed| listed.idle(now) < LISTED_FOR);
        let sessions = sessions.values().map(|listed| v1::Session {
            report: Some(listed.report.clone()),
            log: listed.log.to_string(),
            phase: listed.phase.into(),
            next: listed.behind.start().get(),
            end: listed.behind.end().get(),
            idle_ms: u64::try_from(listed.idle(now).as_millis()).unwrap_or(u64::MAX),
        });
        sessions.collect()
    }
}

impl Listed {
    fn idle(&self, now: Duration) -> Duration {
        if self.open_reads > 0 { Duration::ZERO } else { now.saturating_sub(self.last_read) }
    }
}

impl SessionRead {
    /// Lists the session of a read; `None` if the list is full.
    pub(super) fn open(permit: &Permit, report: v1::SessionReport, phase: Phase) -> Option<Self> {
        let shared = permit.shared();
        let user = permit.caller().user();
        let id = (user.cloned(), report.id);
        let now = shared.environment.clock.monotonic();
        let mut sessions = shared.resync_sessions.0.lock();
        if !sessions.contains_key(&id) {
            sessions.retain(|_, listed| listed.idle(now) < LISTED_FOR);
            let sessions_of_user =
                sessions.keys().filter(|(owner, _)| owner.is_some() && owner.as_ref() == user).count();
            if sessions.len() >= MAX_SESSIONS || sessions_of_user >= MAX_SESSIONS_OF_USER {
                return None;
            }
        }
        let open_reads = sessions.get(&id).map_or(0, |listed| listed.open_reads) + 1;
        let log = permit.log_name().clone();
        sessions.insert(
            id.clone(),
            Listed { report, log, phase, behind: OffsetRange::default(), open_reads, last_read: now },
        );
        Some(Self { shared: Arc::clone(shared), id })
    }

    /// Adds an answer of `bytes` bytes to the session's progress. `behind` is the range of records that are still
    /// unread.
    pub(super) fn on_answer(&self, bytes: u64, behind: OffsetRange) {
        if let Some(session) = self.shared.resync_sessions.0.lock().get_mut(&self.id) {
            session.report.done_bytes = session.report.done_bytes.saturating_add(bytes).min(session.report.total_bytes);
            session.behind = behind;
        }
    }
}

impl Drop for SessionRead {
    fn drop(&mut self) {
        if let Some(listed) = self.shared.resync_sessions.0.lock().get_mut(&self.id) {
            listed.open_reads -= 1;
            listed.last_read = self.shared.environment.clock.monotonic();
        }
    }
}

/// Checks the field `session` of a read.
pub(super) fn check_report(report: Option<v1::SessionReport>) -> Result<Option<v1::SessionReport>, v1::Error> {
    let Some(report) = report else { return Ok(None) };
    parse::<SessionName>("session", &report.name)?;
    Ok(Some(v1::SessionReport { done_bytes: report.done_bytes.min(report.total_bytes), ..report }))
}

pub(super) async fn list_sessions(
    permit: &Permit,
    _: v1::ListSessionsRequest,
) -> Result<v1::ListSessionsResponse, v1::Error> {
    let mut sessions = permit.shared().resync_sessions.list(permit.shared().environment.clock.monotonic());
    sessions.retain(|session| permit.caller().sees(&session.log));
    Ok(v1::ListSessionsResponse { sessions })
}

/// Returns the size of the batches between two offsets.
pub(super) async fn count_bytes(
    permit: &Permit,
    request: v1::CountBytesRequest,
) -> Result<v1::CountBytesResponse, v1::Error> {
    let from = Offset::new(request.from);
    let to = Offset::new(request.to);
    if from > to {
        return Err(v1::Error::invalid_argument("from", format!("{from} is above `to`, which is {to}")));
    }
    let log = Log::open(permit, request.log_id).await?;
    let replica = log.replica()?;
    let range = replica.linearizable_range().await.map_err(|error| log.unanswered(error))?;
    // If the range is not readable, the error names the offset that lies outside the log.
    let outside = if to > range.end() { to } else { from };
    let bytes = replica.bytes_of(OffsetRange::new(from, to));
    let bytes = bytes.map_err(|error| error_mapping::of_read(permit.node().id(), outside, error))?;
    Ok(v1::CountBytesResponse { bytes, bytes_per_second: permit.shared().settings.background_read_bytes_per_second })
}

//! The resync sessions that read from this node, for operators. Kept in memory; no read depends on them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quipu_protocol::v1::session::Phase;
use quipu_protocol::{LogName, Offset, OffsetRange, SessionName, UserName, v1};

use super::log::{Log, LogRef};
use super::{SharedNode, error_mapping};
use crate::security::Caller;

/// Maximum number of listed sessions.
pub(crate) const MAX_SESSIONS: usize = 1_000;
/// Maximum number of those of one user.
const MAX_SESSIONS_OF_USER: usize = MAX_SESSIONS / 4;
/// Time for which a session is listed after its last read.
const LISTED_FOR: Duration = Duration::from_secs(3);

/// The user of a session, and the id that its client has chosen.
type Key = (Option<UserName>, u64);

/// The sessions of a node.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<BTreeMap<Key, Listed>>);

/// A session as an operator sees it.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    pub(crate) report: Report,
    pub(crate) log: LogName,
    pub(crate) phase: Phase,
    /// Records from the next one to send to the log's end.
    pub(crate) behind: OffsetRange,
}

/// A client's description of its session.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    pub(crate) id: u64,
    pub(crate) name: SessionName,
    pub(crate) done_bytes: u64,
    pub(crate) total_bytes: u64,
}

struct Listed {
    session: Session,
    open_reads: usize,
    last_read: Duration,
}

/// An open read of a session.
pub(super) struct SessionRead {
    shared: SharedNode,
    id: Key,
}

impl Sessions {
    /// The sessions, each with the time since its last read.
    pub(crate) fn list(&self, now: Duration) -> Vec<(Session, Duration)> {
        let mut sessions = self.lock();
        sessions.retain(|_, listed| listed.idle(now) < LISTED_FOR);
        sessions.values().map(|listed| (listed.session.clone(), listed.idle(now))).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Listed>> {
        // Every change under the lock is a single step.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Listed {
    fn idle(&self, now: Duration) -> Duration {
        if self.open_reads > 0 { Duration::ZERO } else { now.saturating_sub(self.last_read) }
    }
}

impl SessionRead {
    /// Lists the session of a read; `None` if the list is full.
    pub(super) fn open(
        shared: &SharedNode,
        caller: &Caller,
        report: Report,
        log: LogName,
        phase: Phase,
    ) -> Option<Self> {
        let (id, now) = ((caller.user().cloned(), report.id), shared.environment.clock.monotonic());
        let mut sessions = shared.sessions.lock();
        if !sessions.contains_key(&id) {
            sessions.retain(|_, listed| listed.idle(now) < LISTED_FOR);
            let of_user = sessions.keys().filter(|(user, _)| user.is_some() && *user == id.0).count();
            if sessions.len() >= MAX_SESSIONS || of_user >= MAX_SESSIONS_OF_USER {
                return None;
            }
        }
        let open_reads = sessions.get(&id).map_or(0, |listed| listed.open_reads) + 1;
        let session = Session { report, log, phase, behind: OffsetRange::default() };
        sessions.insert(id.clone(), Listed { session, open_reads, last_read: now });
        Some(Self { shared: Arc::clone(shared), id })
    }

    /// Records an answer with so many `bytes`, after which the session is `behind` by these records.
    pub(super) fn on_answer(&self, bytes: u64, behind: OffsetRange) {
        if let Some(Listed { session, .. }) = self.shared.sessions.lock().get_mut(&self.id) {
            session.report.done_bytes = session.report.done_bytes.saturating_add(bytes).min(session.report.total_bytes);
            session.behind = behind;
        }
    }
}

impl Drop for SessionRead {
    fn drop(&mut self) {
        if let Some(listed) = self.shared.sessions.lock().get_mut(&self.id) {
            listed.open_reads -= 1;
            listed.last_read = self.shared.environment.clock.monotonic();
        }
    }
}

/// Returns the size of the batches from the offset `from` to `to`.
pub(crate) async fn count_bytes(shared: &SharedNode, log: LogRef, from: Offset, to: Offset) -> Result<u64, v1::Error> {
    if from > to {
        return Err(v1::Error::invalid_argument("from", format!("{from} is above `to`, which is {to}")));
    }
    let log = Log::find(shared, log).await?;
    let replica = log.replica()?;
    let range = replica.linearizable_range().await.map_err(|error| log.unanswered(error))?;
    let outside = if to > range.end() { to } else { from };
    replica.bytes_of(OffsetRange::new(from, to)).map_err(|error| error_mapping::of_read(shared.node_id, outside, error))
}

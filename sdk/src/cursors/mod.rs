//! Cursors: named positions that a log stores for its readers.

mod holding;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quipu_protocol::v1::cursors_client::CursorsClient;
use quipu_protocol::{CursorName, LogId, LogName, Offset, OffsetRange, Timestamp, UserName, v1};

use crate::cluster::{Cluster, NodeResponse, Target};
use crate::requests::decode;
use crate::wire::{FromMessage, MalformedResponse, TryFromMessage};
use crate::{CursorError, CursorHold, LogError, LogRef};

pub use holding::RenewingHold;

/// A cursor of a log: a named position that the log stores. It need not exist yet.
///
/// The first use binds it to the log that has the name then. It never reads or changes a later log
/// of the same name. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("Cursor {{ log: {log:?}, name: {name:?}, .. }}")]
pub struct Cursor {
    cluster: Arc<Cluster>,
    log: LogName,
    /// Id of the log; 0 before it is known. Shared by all clones.
    log_id: Arc<AtomicU64>,
    name: CursorName,
}

/// A new position for a cursor; see [`Cursor::at`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CursorCommit {
    cursor: CursorName,
    position: Offset,
    /// The log that the position belongs to, if it is not the cursor's own.
    of: Option<LogId>,
    generation: u64,
    metadata: Bytes,
    /// The condition of the commit, if it has one. `Some(None)` requires that the cursor has no position.
    expected: Option<Option<Offset>>,
    /// Duration of the hold that the commit begins; 0 if it begins none.
    hold_ms: u64,
}

/// State of a cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CursorDescription {
    /// Its name.
    pub name: CursorName,
    /// Offset of the next record to read; `None` until the first commit.
    pub position: Option<Offset>,
    /// The log that the position belongs to, if it is not the cursor's own.
    pub of: Option<LogId>,
    /// Its generation. Commits under a lower one are rejected.
    pub generation: u64,
    /// User data of the last commit.
    pub metadata: Bytes,
    /// Time of the last commit or claim, on the clock of the log's leader.
    pub committed_at: Timestamp,
    /// Its present or last hold; `None` if it never had one. An active hold expires its duration
    /// after `committed_at`. It is reported as expired from the log's next entry on.
    pub hold: Option<CursorHold>,
    /// User of the last commit or claim; `None` without access control.
    pub owner: Option<UserName>,
    /// Readable offsets of the cursor's log, at the time of the answer.
    pub range: OffsetRange,
}

impl Cursor {
    pub(crate) fn new(cluster: Arc<Cluster>, log: LogRef<'_>, name: CursorName) -> Self {
        Self { cluster, log: log.name().clone(), log_id: Arc::new(log.id_on_wire().into()), name }
    }

    /// Returns the state of the cursor; `None` if it does not exist. Includes every commit that was
    /// acknowledged before.
    pub async fn get(&self) -> Result<Option<CursorDescription>, CursorError> {
        let log_id = self.log_id.load(Ordering::Relaxed);
        let request = || v1::GetCursorRequest { log: self.log.to_string(), cursor: self.name.to_string(), log_id };
        let call = |channel| async { CursorsClient::new(channel).get_cursor(request()).await };
        let answer = self.cluster.call(Target::Leader(self.log.clone()), call).await;
        let answer = answer.map_err(|error| LogError::of(&self.log, error))?;
        // The first id stays, so that the cursor never switches to a later log of the same name.
        let _ = self.log_id.compare_exchange(0, answer.value.log_id, Ordering::Relaxed, Ordering::Relaxed);
        let Found(found) = decode(answer)?;
        Ok(found)
    }

    /// Returns the log's id. All changes name it, so that a retry cannot reach a later log of the
    /// same name.
    async fn log_id(&self) -> Result<u64, CursorError> {
        if self.log_id.load(Ordering::Relaxed) == 0 {
            self.get().await?;
        }
        Ok(self.log_id.load(Ordering::Relaxed))
    }

    /// Creates a commit that moves the cursor to `position`, the offset of the next record to read.
    /// Pass it to [`commit_as`](Self::commit_as), or to an append to the cursor's log
    /// ([`Producer::append_with`](crate::Producer::append_with)).
    pub fn at(&self, position: Offset) -> CursorCommit {
        let cursor = self.name.clone();
        let metadata = Bytes::new();
        CursorCommit { cursor, position, of: None, generation: 0, metadata, expected: None, hold_ms: 0 }
    }

    /// Moves the cursor to `position`, the offset of the next record to read, forward or backward.
    /// Creates the cursor if it does not exist. Commits are grouped, which takes up to a second.
    pub async fn commit(&self, position: Offset) -> Result<(), CursorError> {
        self.commit_as(self.at(position)).await
    }

    /// Same as [`commit`](Self::commit), with the conditions and user data of `commit`.
    ///
    /// Retries until the outcome is known. A retry commits nothing twice.
    pub async fn commit_as(&self, commit: CursorCommit) -> Result<(), CursorError> {
        let request_id = self.cluster.environment.random.next().max(1);
        let log_id = self.log_id().await?;
        let commit = commit.on_wire();
        let request =
            || v1::CommitCursorRequest { log: self.log.to_string(), commit: Some(commit.clone()), request_id, log_id };
        let call = |channel| async { CursorsClient::new(channel).commit_cursor(request()).await };
        let answer = self.cluster.call(Target::Leader(self.log.clone()), call).await;
        answer.map(|_| ()).map_err(|error| CursorError::of(&self.log, error))
    }

    /// Claims the cursor for `generation`, and returns its position. From then on, commits under a
    /// lower generation are rejected. Creates the cursor, without a position, if it does not exist.
    /// May be repeated.
    pub async fn claim(&self, generation: u64) -> Result<Option<Offset>, CursorError> {
        let log_id = self.log_id().await?;
        let request =
            || v1::ClaimCursorRequest { log: self.log.to_string(), cursor: self.name.to_string(), generation, log_id };
        let call = |channel| async { CursorsClient::new(channel).claim_cursor(request()).await };
        let answer = self.cluster.call(Target::Leader(self.log.clone()), call).await;
        let claimed = answer.map_err(|error| CursorError::of(&self.log, error))?.value.cursor;
        Ok(claimed.and_then(|cursor| cursor.position).map(Offset::new))
    }

    /// Deletes the cursor. Returns whether it existed, as far as this attempt or an earlier one can
    /// tell. May be repeated. Fails while the cursor has an active [hold](Self::hold).
    pub async fn delete(&self) -> Result<bool, CursorError> {
        let log_id = self.log_id().await?;
        let request = || v1::DeleteCursorRequest { log: self.log.to_string(), cursor: self.name.to_string(), log_id };
        let call = |channel| async { CursorsClient::new(channel).delete_cursor(request()).await };
        let answer = self.cluster.call(Target::Leader(self.log.clone()), call).await;
        Ok(answer.map_err(|error| CursorError::of(&self.log, error))?.value.deleted)
    }
}

impl CursorCommit {
    /// Declares that the position belongs to the log with this id, instead of the cursor's own log.
    /// It is then not compared with the end of the cursor's log.
    #[must_use]
    pub fn of(self, log: LogId) -> Self {
        Self { of: Some(log), ..self }
    }

    /// Commits under this generation. Fails if the cursor's generation is higher. The cursor keeps
    /// the new one.
    #[must_use]
    pub fn under(self, generation: u64) -> Self {
        Self { generation, ..self }
    }

    /// Adds user data of up to 1 KiB.
    #[must_use]
    pub fn with_metadata(self, metadata: impl Into<Bytes>) -> Self {
        Self { metadata: metadata.into(), ..self }
    }

    /// Commits only if the cursor is at `position`. `None` means that it has no position or does
    /// not exist.
    #[must_use]
    pub fn expecting(self, position: Option<Offset>) -> Self {
        Self { expected: Some(position), ..self }
    }

    /// Begins a [hold](Cursor::hold) that ends after `duration` without a commit or claim, at least
    /// 1 ms. Without this, a commit moves and renews an active hold, and begins none.
    #[must_use]
    pub fn holding(self, duration: Duration) -> Self {
        Self { hold_ms: u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).max(1), ..self }
    }

    /// Name of the cursor.
    pub fn cursor(&self) -> &CursorName {
        &self.cursor
    }

    pub(crate) fn on_wire(&self) -> v1::CursorCommit {
        use v1::cursor_commit::{Expected, NoPosition};
        v1::CursorCommit {
            cursor: self.cursor.to_string(),
            position: self.position.get(),
            of: self.of.map_or(0, LogId::get),
            generation: self.generation,
            metadata: self.metadata.clone(),
            hold_ms: self.hold_ms,
            expected: self.expected.map(|expected| match expected {
                Some(position) => Expected::PositionIs(position.get()),
                None => Expected::NoPosition(NoPosition {}),
            }),
        }
    }
}

impl CursorDescription {
    /// Number of records from the position to the log's end, without trimmed ones. `None` if the
    /// position belongs to another log.
    pub fn lag(&self) -> Option<u64> {
        let from = self.position.unwrap_or_default().max(self.range.start()).min(self.range.end());
        self.of.is_none().then(|| self.range.end().since(from))
    }
}

/// Lists the cursors of a log whose names begin with `prefix`, sorted by name.
pub(crate) async fn list(
    cluster: &Arc<Cluster>,
    log: LogRef<'_>,
    prefix: &str,
) -> Result<Vec<CursorDescription>, CursorError> {
    let mut all: Vec<CursorDescription> = Vec::new();
    // Later pages name the log id of the first response, so that all pages come from the same log.
    let mut log_id = log.id_on_wire();
    let log = log.name();
    loop {
        let after = all.last().map(|last| last.name.to_string()).unwrap_or_default();
        let request = || v1::ListCursorsRequest {
            log: log.to_string(),
            after: after.clone(),
            limit: 0,
            prefix: prefix.to_owned(),
            log_id,
        };
        let call = |channel| async {
            CursorsClient::new(channel).max_decoding_message_size(MAX_PAGE_BYTES).list_cursors(request()).await
        };
        let answer = cluster.call(Target::Leader(log.clone()), call).await;
        let answer: NodeResponse<v1::ListCursorsResponse> = answer.map_err(|error| LogError::of(log, error))?;
        let more = answer.value.more;
        log_id = answer.value.log_id;
        let Page(page) = decode(answer)?;
        // A page without new names would be requested forever.
        let has_new_names = page.last().is_some_and(|last| last.name.as_str() > after.as_str());
        all.extend(page);
        if !more || !has_new_names {
            return Ok(all);
        }
    }
}

/// Maximum size of a page: the maximum number of cursors, each of maximum size.
const MAX_PAGE_BYTES: usize = 4 << 20;

/// One cursor, or none.
struct Found(Option<CursorDescription>);

impl TryFromMessage<v1::GetCursorResponse> for Found {
    fn of(answer: v1::GetCursorResponse) -> Result<Self, MalformedResponse> {
        let range = range(answer.start, answer.end)?;
        answer.cursor.map(|cursor| description(cursor, range)).transpose().map(Self)
    }
}

/// A page of a listing.
struct Page(Vec<CursorDescription>);

impl TryFromMessage<v1::ListCursorsResponse> for Page {
    fn of(answer: v1::ListCursorsResponse) -> Result<Self, MalformedResponse> {
        let range = range(answer.start, answer.end)?;
        answer.cursors.into_iter().map(|cursor| description(cursor, range)).collect::<Result<_, _>>().map(Self)
    }
}

fn description(cursor: v1::Cursor, range: OffsetRange) -> Result<CursorDescription, MalformedResponse> {
    Ok(CursorDescription {
        name: cursor.name.parse()?,
        position: cursor.position.map(Offset::new),
        of: log_id(cursor.of),
        generation: cursor.generation,
        metadata: cursor.metadata,
        committed_at: Timestamp::new(cursor.committed_at),
        hold: cursor.hold.map(FromMessage::of),
        owner: cursor.owner.parse().ok(),
        range,
    })
}

fn range(start: u64, end: u64) -> Result<OffsetRange, MalformedResponse> {
    if start > end {
        return Err(MalformedResponse::Range { start, end });
    }
    Ok(OffsetRange::new(Offset::new(start), Offset::new(end)))
}

/// Converts the id of a log; 0 stands for the cursor's own.
fn log_id(id: u64) -> Option<LogId> {
    (id != 0).then_some(LogId::new(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(position: Option<u64>, of: Option<u64>) -> CursorDescription {
        CursorDescription {
            name: "a".parse().expect("a name"),
            position: position.map(Offset::new),
            of: of.map(LogId::new),
            generation: 0,
            metadata: Bytes::new(),
            committed_at: Timestamp::new(0),
            hold: None,
            owner: None,
            range: OffsetRange::new(Offset::new(5), Offset::new(9)),
        }
    }

    #[test]
    fn lag_counts_the_readable_records_after_the_position() {
        for (position, lag) in [(None, 4), (Some(0), 4), (Some(6), 3), (Some(9), 0), (Some(99), 0)] {
            assert_eq!(described(position, None).lag(), Some(lag), "{position:?}");
        }
        assert_eq!(described(Some(6), Some(3)).lag(), None, "nothing is known of the other log");
    }
}

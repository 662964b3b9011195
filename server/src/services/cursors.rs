//! Named positions in a log.

use bytes::Bytes;
use quipu_protocol::{CursorName, LogId, OffsetRange, stored, v1};
use quipu_raft::{Cursor, CursorAction, CursorAnswer, CursorView, MAX_CURSOR_METADATA_BYTES};

use super::SharedNode;
use super::log::{Log, LogRef};

/// Cursors of a log, sorted by name.
pub(crate) struct CursorPage {
    pub(crate) log: LogId,
    pub(crate) cursors: Vec<(String, Cursor)>,
    /// True if more cursors follow.
    pub(crate) more: bool,
    /// The log's readable range.
    pub(crate) range: OffsetRange,
}

/// Moves a cursor. Creates it if it does not exist.
pub(crate) async fn commit(
    shared: &SharedNode,
    log: LogRef,
    cursor: &CursorName,
    commit: stored::CommitCursor,
) -> Result<LogId, v1::Error> {
    check_metadata(&commit.metadata)?;
    let log = Log::find(shared, log).await?;
    log.run_cursor(cursor, CursorAction::Commit(for_log(commit, &log)?)).await?;
    Ok(log.id())
}

/// Raises a cursor's generation, and returns the cursor.
pub(crate) async fn claim(
    shared: &SharedNode,
    log: LogRef,
    cursor: &CursorName,
    generation: u64,
) -> Result<(LogId, Option<Cursor>), v1::Error> {
    let log = Log::find(shared, log).await?;
    let claimed = match log.run_cursor(cursor, CursorAction::Claim(stored::ClaimCursor { generation })).await? {
        CursorAnswer::Claimed(claimed) => Some(claimed),
        CursorAnswer::Committed | CursorAnswer::Deleted { .. } => None,
    };
    Ok((log.id(), claimed))
}

/// Returns a cursor, if it exists, and the log's readable range.
pub(crate) async fn get(
    shared: &SharedNode,
    log: LogRef,
    cursor: &CursorName,
) -> Result<(LogId, Option<Cursor>, OffsetRange), v1::Error> {
    let log = Log::find(shared, log).await?;
    let looked = log.replica()?.cursors(|cursors| cursors.get(cursor.as_str()).map(|found| by_clock(&cursors, found)));
    let (found, range) = looked.await.map_err(|error| log.unanswered(error))?;
    Ok((log.id(), found, range))
}

/// Lists at most `limit` cursors whose names begin with `prefix`, from the first name
/// after `after` on.
pub(crate) async fn list(
    shared: &SharedNode,
    log: LogRef,
    prefix: &str,
    after: &str,
    limit: usize,
) -> Result<CursorPage, v1::Error> {
    let log = Log::find(shared, log).await?;
    let looked = log.replica()?.cursors(|cursors| {
        let mut found = cursors.named(prefix, after);
        let page = found.by_ref().take(limit);
        let page: Vec<_> = page.map(|(name, cursor)| (name.to_owned(), by_clock(&cursors, cursor))).collect();
        (page, found.next().is_some())
    });
    let ((cursors, more), range) = looked.await.map_err(|error| log.unanswered(error))?;
    Ok(CursorPage { log: log.id(), cursors, more, range })
}

/// Deletes a cursor. Returns false if it did not exist.
pub(crate) async fn delete(shared: &SharedNode, log: LogRef, cursor: &CursorName) -> Result<(LogId, bool), v1::Error> {
    let log = Log::find(shared, log).await?;
    let answer = log.run_cursor(cursor, CursorAction::Delete(stored::DeleteCursor {})).await?;
    Ok((log.id(), answer == CursorAnswer::Deleted { existed: true }))
}

/// Ends the hold with this number, or any if that is 0. Returns false if it was not active.
pub(crate) async fn release(
    shared: &SharedNode,
    log: LogRef,
    cursor: &CursorName,
    number: u64,
) -> Result<(LogId, bool), v1::Error> {
    let log = Log::find(shared, log).await?;
    let released = log.replica()?.release_hold(cursor.to_string(), number).await;
    Ok((log.id(), released.map_err(|error| log.refused(error))?))
}

/// Checks the size of a cursor's metadata.
pub(crate) fn check_metadata(metadata: &Bytes) -> Result<(), v1::Error> {
    let (limit, actual) = (MAX_CURSOR_METADATA_BYTES as u64, metadata.len() as u64);
    if actual > limit {
        return Err(v1::Error::too_large("max_cursor_metadata_bytes", limit, actual));
    }
    Ok(())
}

/// Checks a commit against the settings of `log`. Replaces the id of that log by 0: only such
/// positions are compared with its range.
pub(super) fn for_log(commit: stored::CommitCursor, log: &Log) -> Result<stored::CommitCursor, v1::Error> {
    if let Some(limit) = log.replica()?.settings().max_hold_ms.filter(|limit| commit.hold_ms > *limit) {
        return Err(v1::Error::too_large("max_hold_ms", limit, commit.hold_ms));
    }
    Ok(if commit.of == log.id().get() { stored::CommitCursor { of: 0, ..commit } } else { commit })
}

/// Returns the cursor with its time by the clock of the log's leader.
fn by_clock(cursors: &CursorView<'_>, cursor: &Cursor) -> Cursor {
    Cursor { committed_at: cursors.committed_at(cursor), ..cursor.clone() }
}

//! The calls about cursors. A cursor is a named position that is stored in a log. It may have a hold, which keeps the
//! records from that position on from being trimmed.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;
use quipu_formats::stored;
use quipu_protocol::access::Action;
use quipu_protocol::grpc::check_fields;
use quipu_protocol::{CursorName, LogId, Offset, Timestamp, v1};
use quipu_raft::CursorAnswer;
use quipu_state::{
    Cursor, CursorAction, CursorHold, HoldState, MAX_CARRIED_BYTES, MAX_CARRIED_COMMITS, MAX_CURSOR_METADATA_BYTES,
    MAX_CURSORS,
};

use super::log::Log;
use super::permit::Permit;
use super::{parse, queues};

pub(super) async fn commit_cursor(
    permit: &Permit,
    request: v1::CommitCursorRequest,
) -> Result<v1::CommitCursorResponse, v1::Error> {
    let commit = request.commit.ok_or_else(|| v1::Error::invalid_argument("commit", "it is missing"))?;
    let name = parse("cursor", &commit.cursor)?;
    let commit = stored::CommitCursor { request_id: request.request_id, ..command(commit)? };
    authorize_change(permit, &name).await?;
    let log = Log::open(permit, request.log_id).await?;
    let commit = log.check_commit(commit)?;
    log.run_cursor(&name, CursorAction::Commit(commit)).await?;
    Ok(v1::CommitCursorResponse { log_id: log.id().get() })
}

pub(super) async fn claim_cursor(
    permit: &Permit,
    request: v1::ClaimCursorRequest,
) -> Result<v1::ClaimCursorResponse, v1::Error> {
    let name = parse("cursor", &request.cursor)?;
    authorize_change(permit, &name).await?;
    let log = Log::open(permit, request.log_id).await?;
    let claim = CursorAction::Claim(stored::ClaimCursor { generation: request.generation });
    let cursor = match log.run_cursor(&name, claim).await? {
        CursorAnswer::Claimed(cursor) => Some(message(name.as_str(), &cursor, cursor.committed_at)),
        CursorAnswer::Committed | CursorAnswer::Deleted { .. } | CursorAnswer::Queue(_) => None,
    };
    Ok(v1::ClaimCursorResponse { cursor, log_id: log.id().get() })
}

pub(super) async fn get_cursor(
    permit: &Permit,
    request: v1::GetCursorRequest,
) -> Result<v1::GetCursorResponse, v1::Error> {
    let name: CursorName = parse("cursor", &request.cursor)?;
    let log = Log::open(permit, request.log_id).await?;
    let name = name.as_str();
    let read = log.replica()?.cursors(|cursors| {
        let cursor = cursors.get(name)?;
        Some(message(name, cursor, cursors.committed_at(cursor)))
    });
    let (cursor, range) = read.await.map_err(|error| log.unanswered(error))?;
    Ok(v1::GetCursorResponse { cursor, start: range.start().get(), end: range.end().get(), log_id: log.id().get() })
}

pub(super) async fn list_cursors(
    permit: &Permit,
    request: v1::ListCursorsRequest,
) -> Result<v1::ListCursorsResponse, v1::Error> {
    let limit = if request.limit == 0 { MAX_CURSORS } else { MAX_CURSORS.min(request.limit as usize) };
    let log = Log::open(permit, request.log_id).await?;
    let read = log.replica()?.cursors(|cursors| {
        let mut remaining = cursors.named(&request.prefix, &request.after);
        let page = remaining
            .by_ref()
            .take(limit)
            .map(|(name, cursor)| message(name, cursor, cursors.committed_at(cursor)))
            .collect();
        (page, remaining.next().is_some())
    });
    let ((cursors, more), range) = read.await.map_err(|error| log.unanswered(error))?;
    Ok(v1::ListCursorsResponse {
        cursors,
        more,
        start: range.start().get(),
        end: range.end().get(),
        log_id: log.id().get(),
    })
}

pub(super) async fn delete_cursor(
    permit: &Permit,
    request: v1::DeleteCursorRequest,
) -> Result<v1::DeleteCursorResponse, v1::Error> {
    let name = parse("cursor", &request.cursor)?;
    authorize_change(permit, &name).await?;
    let log = Log::open(permit, request.log_id).await?;
    let answer = log.run_cursor(&name, CursorAction::Delete(stored::DeleteCursor {})).await?;
    Ok(v1::DeleteCursorResponse { deleted: answer == CursorAnswer::Deleted { existed: true }, log_id: log.id().get() })
}

pub(super) async fn release_hold(
    permit: &Permit,
    request: v1::ReleaseHoldRequest,
) -> Result<v1::ReleaseHoldResponse, v1::Error> {
    let name = parse("cursor", &request.cursor)?;
    let log = Log::open(permit, request.log_id).await?;
    queues::authorize_release(permit, &log, &name).await?;
    let released = log.replica()?.release_hold(request.cursor, request.number).await;
    let released = released.map_err(|error| log.refused(error))?;
    Ok(v1::ReleaseHoldResponse { released, log_id: log.id().get() })
}

/// Requires `append` or `checkpoint` if `cursor` is a state report, and `append` if it counts dead letters.
///
/// A state report is a cursor in which an application's replica publishes its progress. It decides when replicas are
/// ready and when they write checkpoints, so a user who may only read must not change it.
async fn authorize_change(permit: &Permit, cursor: &CursorName) -> Result<(), v1::Error> {
    if cursor.as_str().starts_with(CursorName::STATE_REPORTS) {
        let log = permit.log_name().clone();
        permit.for_log(&[Action::Append, Action::Checkpoint], log).await?;
    }
    if [CursorName::DEAD_LETTERS, CursorName::RETRIED].iter().any(|prefix| cursor.as_str().starts_with(prefix)) {
        permit.for_log(&[Action::Append], permit.log_name().clone()).await?;
    }
    Ok(())
}

/// Decodes and checks the cursor commits that an append carries in its field `cursors`.
pub(super) fn carried(encoded: &Bytes) -> Result<Vec<stored::CarriedCommit>, v1::Error> {
    if encoded.is_empty() {
        return Ok(Vec::new());
    }
    // The size is checked before decoding, because decoded commits may take many times as much memory.
    let actual = encoded.len() as u64;
    if actual > MAX_CARRIED_BYTES {
        return Err(v1::Error::too_large("max_carried_bytes", MAX_CARRIED_BYTES, actual));
    }
    let decoded =
        v1::CarriedCommits::decode(encoded.clone()).map_err(|error| v1::Error::invalid_argument("cursors", error))?;
    check_fields("quipu.v1.CarriedCommits", &decoded, encoded)?;
    let commits = decoded.commits;
    if commits.len() > MAX_CARRIED_COMMITS {
        return Err(v1::Error::too_large("max_carried_commits", MAX_CARRIED_COMMITS as u64, commits.len() as u64));
    }
    let mut names = BTreeSet::new();
    let mut carried = Vec::new();
    for commit in commits {
        let name: CursorName = parse("cursor", &commit.cursor)?;
        let is_new = names.insert(name);
        if !is_new {
            return Err(v1::Error::invalid_argument("cursors", format!("{:?} occurs twice", commit.cursor)));
        }
        let cursor = commit.cursor.clone();
        carried.push(stored::CarriedCommit { cursor, commit: Some(command(commit)?) });
    }
    Ok(carried)
}

/// Checks the size of a commit, and converts it to a command of the log.
fn command(commit: v1::CursorCommit) -> Result<stored::CommitCursor, v1::Error> {
    if CursorName::counts_dead_letters(&commit.cursor) {
        let reason = format!("{:?} counts the dead letters of a queue, which alone may move it", commit.cursor);
        return Err(v1::Error::invalid_argument("cursor", reason));
    }
    use stored::commit_cursor::Expected;
    use v1::cursor_commit::Expected as Requested;
    let limit = MAX_CURSOR_METADATA_BYTES as u64;
    let actual = commit.metadata.len() as u64;
    if actual > limit {
        return Err(v1::Error::too_large("max_cursor_metadata_bytes", limit, actual));
    }
    Ok(stored::CommitCursor {
        position: commit.position,
        of: commit.of,
        generation: commit.generation,
        metadata: commit.metadata,
        expected: commit.expected.map(|expected| match expected {
            Requested::PositionIs(position) => Expected::PositionIs(position),
            Requested::NoPosition(_) => Expected::NoPosition(stored::Blank {}),
        }),
        request_id: 0,
        hold_ms: commit.hold_ms,
    })
}

fn hold_message(hold: CursorHold) -> v1::CursorHold {
    use v1::cursor_hold::State;
    let state = match hold.state {
        HoldState::Active => State::Active,
        HoldState::Released => State::Released,
        HoldState::Expired => State::Expired,
        HoldState::TooManyBytes => State::TooManyBytes,
        HoldState::Trimmed => State::Trimmed,
    };
    v1::CursorHold { number: hold.number, ms: hold.ms, state: state.into() }
}

/// Converts a cursor to its message. `committed_at` is a time on the clock of the log's leader.
fn message(name: &str, cursor: &Cursor, committed_at: Timestamp) -> v1::Cursor {
    v1::Cursor {
        name: name.to_owned(),
        position: cursor.position.map(Offset::get),
        of: cursor.of.map_or(0, LogId::get),
        generation: cursor.generation,
        metadata: cursor.metadata.clone(),
        committed_at: committed_at.get(),
        hold: cursor.hold.map(hold_message),
        owner: cursor.owner.clone(),
    }
}

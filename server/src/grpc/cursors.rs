//! The service `quipu.v1.Cursors`: named positions in a log.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;
use quipu_protocol::v1::cursors_server::Cursors;
use quipu_protocol::{CursorName, LogId, Offset, stored, v1};
use quipu_raft::{Cursor, CursorHold, HoldState, MAX_CARRIED_BYTES, MAX_CARRIED_COMMITS, MAX_CURSORS};
use tonic::{Request, Response, Status};

use super::{log_ref, status, wake_lane};
use crate::services::{SharedNode, cursors};

/// Serves the cursors of the logs that this node leads.
pub(crate) struct CursorsService {
    shared: SharedNode,
}

impl CursorsService {
    pub(crate) fn new(shared: SharedNode) -> Self {
        Self { shared }
    }

    async fn commit(&self, request: Request<v1::CommitCursorRequest>) -> Result<v1::CommitCursorResponse, v1::Error> {
        let lane = wake_lane(&request);
        let v1::CommitCursorRequest { log, commit, request_id, log_id } = request.into_inner();
        let commit = commit.ok_or_else(|| v1::Error::invalid_argument("commit", "it is missing"))?;
        let cursor = cursor_name(&commit.cursor)?;
        let commit = stored::CommitCursor { request_id, ..command(commit) };
        let log = cursors::commit(&self.shared, log_ref(&log, log_id)?.in_lane(lane), &cursor, commit).await?;
        Ok(v1::CommitCursorResponse { log_id: log.get() })
    }

    async fn claim(&self, request: Request<v1::ClaimCursorRequest>) -> Result<v1::ClaimCursorResponse, v1::Error> {
        let lane = wake_lane(&request);
        let v1::ClaimCursorRequest { log, cursor, generation, log_id } = request.into_inner();
        let name = cursor_name(&cursor)?;
        let (log, claimed) =
            cursors::claim(&self.shared, log_ref(&log, log_id)?.in_lane(lane), &name, generation).await?;
        Ok(v1::ClaimCursorResponse { cursor: claimed.map(|it| message(cursor, it)), log_id: log.get() })
    }

    async fn get(&self, request: v1::GetCursorRequest) -> Result<v1::GetCursorResponse, v1::Error> {
        let v1::GetCursorRequest { log, cursor, log_id } = request;
        let name = cursor_name(&cursor)?;
        let (log, found, range) = cursors::get(&self.shared, log_ref(&log, log_id)?, &name).await?;
        Ok(v1::GetCursorResponse {
            cursor: found.map(|it| message(cursor, it)),
            start: range.start().get(),
            end: range.end().get(),
            log_id: log.get(),
        })
    }

    async fn list(&self, request: v1::ListCursorsRequest) -> Result<v1::ListCursorsResponse, v1::Error> {
        let v1::ListCursorsRequest { log, after, limit, prefix, log_id } = request;
        let limit = match usize::try_from(limit) {
            Ok(0) | Err(_) => MAX_CURSORS,
            Ok(limit) => limit.min(MAX_CURSORS),
        };
        let page = cursors::list(&self.shared, log_ref(&log, log_id)?, &prefix, &after, limit).await?;
        Ok(v1::ListCursorsResponse {
            cursors: page.cursors.into_iter().map(|(name, cursor)| message(name, cursor)).collect(),
            more: page.more,
            start: page.range.start().get(),
            end: page.range.end().get(),
            log_id: page.log.get(),
        })
    }

    async fn delete(&self, request: v1::DeleteCursorRequest) -> Result<v1::DeleteCursorResponse, v1::Error> {
        let v1::DeleteCursorRequest { log, cursor, log_id } = request;
        let cursor = cursor_name(&cursor)?;
        let (log, deleted) = cursors::delete(&self.shared, log_ref(&log, log_id)?, &cursor).await?;
        Ok(v1::DeleteCursorResponse { deleted, log_id: log.get() })
    }

    async fn release(&self, request: v1::ReleaseHoldRequest) -> Result<v1::ReleaseHoldResponse, v1::Error> {
        let v1::ReleaseHoldRequest { log, cursor, number, log_id } = request;
        let cursor = cursor_name(&cursor)?;
        let (log, released) = cursors::release(&self.shared, log_ref(&log, log_id)?, &cursor, number).await?;
        Ok(v1::ReleaseHoldResponse { released, log_id: log.get() })
    }
}

#[tonic::async_trait]
impl Cursors for CursorsService {
    async fn commit_cursor(
        &self,
        request: Request<v1::CommitCursorRequest>,
    ) -> Result<Response<v1::CommitCursorResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        self.commit(request).await.map(Response::new).map_err(status)
    }

    async fn claim_cursor(
        &self,
        request: Request<v1::ClaimCursorRequest>,
    ) -> Result<Response<v1::ClaimCursorResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        self.claim(request).await.map(Response::new).map_err(status)
    }

    async fn get_cursor(
        &self,
        request: Request<v1::GetCursorRequest>,
    ) -> Result<Response<v1::GetCursorResponse>, Status> {
        self.get(request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn list_cursors(
        &self,
        request: Request<v1::ListCursorsRequest>,
    ) -> Result<Response<v1::ListCursorsResponse>, Status> {
        self.list(request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn delete_cursor(
        &self,
        request: Request<v1::DeleteCursorRequest>,
    ) -> Result<Response<v1::DeleteCursorResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        self.delete(request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn release_hold(
        &self,
        request: Request<v1::ReleaseHoldRequest>,
    ) -> Result<Response<v1::ReleaseHoldResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        self.release(request.into_inner()).await.map(Response::new).map_err(status)
    }
}

fn cursor_name(name: &str) -> Result<CursorName, v1::Error> {
    name.parse().map_err(|error| v1::Error::invalid_argument("cursor", error))
}

/// Decodes the commits that an append carries, and checks them.
pub(super) fn carried(encoded: &Bytes) -> Result<Vec<stored::CarriedCommit>, v1::Error> {
    if encoded.is_empty() {
        return Ok(Vec::new());
    }
    // Decoded, they may take many times as much memory.
    let actual = encoded.len() as u64;
    if actual > MAX_CARRIED_BYTES {
        return Err(v1::Error::too_large("max_carried_bytes", MAX_CARRIED_BYTES, actual));
    }
    let v1::CarriedCommits { commits } =
        v1::CarriedCommits::decode(encoded.clone()).map_err(|error| v1::Error::invalid_argument("cursors", error))?;
    if commits.len() > MAX_CARRIED_COMMITS {
        return Err(v1::Error::too_large("max_carried_commits", MAX_CARRIED_COMMITS as u64, commits.len() as u64));
    }
    let mut names = BTreeSet::new();
    let one = |commit: &v1::CursorCommit| {
        if !names.insert(cursor_name(&commit.cursor)?) {
            return Err(v1::Error::invalid_argument("cursors", format!("{:?} occurs twice", commit.cursor)));
        }
        cursors::check_metadata(&commit.metadata)?;
        Ok(stored::CarriedCommit { cursor: commit.cursor.clone(), commit: Some(command(commit.clone())) })
    };
    commits.iter().map(one).collect()
}

/// Converts a commit to a command of the log.
fn command(commit: v1::CursorCommit) -> stored::CommitCursor {
    use stored::commit_cursor::Expected;
    use v1::cursor_commit::Expected as Asked;
    stored::CommitCursor {
        position: commit.position,
        of: commit.of,
        generation: commit.generation,
        metadata: commit.metadata,
        expected: commit.expected.map(|expected| match expected {
            Asked::PositionIs(position) => Expected::PositionIs(position),
            Asked::NoPosition(_) => Expected::NoPosition(stored::Blank {}),
        }),
        request_id: 0,
        hold_ms: commit.hold_ms,
    }
}

fn message(name: String, cursor: Cursor) -> v1::Cursor {
    v1::Cursor {
        name,
        position: cursor.position.map(Offset::get),
        of: cursor.of.map_or(0, LogId::get),
        generation: cursor.generation,
        metadata: cursor.metadata,
        committed_at: cursor.committed_at.get(),
        hold: cursor.hold.map(hold_message),
    }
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

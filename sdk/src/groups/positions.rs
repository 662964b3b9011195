//! Storage of a reader group's positions.

use std::sync::Arc;

use quipu_protocol::environment::BoxFuture;
use quipu_protocol::v1::cursors_client::CursorsClient;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{Generation, LogId, LogName, Offset, Position, ReaderGroupName, v1};

use crate::cluster::{CallError, Cluster, Refusal, Target};
use crate::{CursorName, PositionError, RequestError};

/// Stores a reader group's position in each log.
///
/// # Contract
/// - After `claim` has returned, no `commit` under a lower generation takes effect, from any
///   member. This fences a member that has lost a log without noticing it. `claim` returns the last
///   committed position.
/// - Both calls may be repeated.
/// - The whole [`Position`] is stored. A member does not read at one of another cluster, or at one whose
///   records were lost in a recovery.
pub trait Positions: Send + Sync + 'static {
    /// Claims a log's position for `generation`, and returns it. `None` if none was ever committed.
    fn claim(
        &self,
        log: &LogName,
        id: LogId,
        generation: Generation,
    ) -> BoxFuture<'static, Result<Option<Position>, PositionError>>;

    /// Commits `position`: all records before it are processed.
    fn commit(
        &self,
        log: &LogName,
        generation: Generation,
        position: Position,
    ) -> BoxFuture<'static, Result<(), PositionError>>;
}

/// Positions in cursors of the logs themselves, named `group:` and the group's name. This is the
/// default.
pub(crate) struct CursorPositions {
    cluster: Arc<Cluster>,
    cursor: CursorName,
}

impl CursorPositions {
    pub(crate) fn new(cluster: Arc<Cluster>, group: &ReaderGroupName) -> Self {
        let cursor = format!("group:{group}").parse();
        Self { cluster, cursor: cursor.expect("a group's name is short and has no control characters") }
    }

    /// Name of the group's cursor in each log.
    pub(crate) const fn cursor(&self) -> &CursorName {
        &self.cursor
    }
}

impl Positions for CursorPositions {
    fn claim(
        &self,
        log: &LogName,
        id: LogId,
        generation: Generation,
    ) -> BoxFuture<'static, Result<Option<Position>, PositionError>> {
        let cluster = Arc::clone(&self.cluster);
        let log = log.clone();
        let request = v1::ClaimCursorRequest {
            log: log.to_string(),
            cursor: self.cursor.to_string(),
            generation: generation.get(),
            log_id: id.get(),
        };
        Box::pin(async move {
            let call = |channel| async { CursorsClient::new(channel).claim_cursor(request.clone()).await };
            let claimed = cluster.call(Target::Leader(log), call).await.map_err(position_error_of)?.value.cursor;
            let cluster = cluster.bind().await.map_err(position_error_of)?;
            let position = |next| Position { cluster, log: id, next: Offset::new(next) };
            Ok(claimed.and_then(|cursor| cursor.position).map(position))
        })
    }

    fn commit(
        &self,
        log: &LogName,
        generation: Generation,
        position: Position,
    ) -> BoxFuture<'static, Result<(), PositionError>> {
        let cluster = Arc::clone(&self.cluster);
        let log = log.clone();
        let commit = v1::CursorCommit {
            cursor: self.cursor.to_string(),
            position: position.next.get(),
            generation: generation.get(),
            ..v1::CursorCommit::default()
        };
        let request = v1::CommitCursorRequest {
            log: log.to_string(),
            commit: Some(commit),
            request_id: cluster.environment.random.next().max(1),
            log_id: position.log.get(),
        };
        Box::pin(async move {
            let call = |channel| async { CursorsClient::new(channel).commit_cursor(request.clone()).await };
            cluster.call(Target::Leader(log), call).await.map(drop).map_err(position_error_of)
        })
    }
}

/// Converts the error of a request to a log's cursor.
fn position_error_of(error: CallError) -> PositionError {
    use v1::cursor_refused::Reason;
    if let CallError::Refused { refusal: Refusal { error: refused, .. }, .. } = &error {
        match &refused.kind {
            Some(Kind::CursorRefused(v1::CursorRefused { reason: Some(Reason::Fenced(_)), .. })) => {
                return PositionError::Fenced;
            }
            Some(Kind::UnknownLog(_)) => return PositionError::LogDeleted,
            _ => {}
        }
    }
    let error: RequestError = error.into_request_error();
    if error.is_retryable() {
        PositionError::Unavailable(Arc::new(error))
    } else {
        PositionError::Failed(Arc::new(error))
    }
}

//! Reasons for which a takeover fails.

use std::time::Duration;

use crate::client::ConnectionError;
use crate::log::WalLogError;
use crate::receive::{ReceiveError, Refusal};
use crate::wal::{Lsn, Position, TimelineId};

/// Error of a takeover. The takeover may be repeated after each of them.
#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    /// The role cannot promote the standby.
    #[error(
        "role {0} may not promote: on the primary, run GRANT EXECUTE ON FUNCTION pg_promote TO {0}, or use a superuser"
    )]
    NoPrivilege(String),
    /// The standby does not replay all WAL at once.
    #[error("the standby would not replay to the log's end: reset {0}")]
    ReplayLimited(String),
    /// Replay is paused.
    #[error("the standby's replay is paused: run SELECT pg_wal_replay_resume()")]
    Paused,
    /// The standby has no source of WAL, or does not follow the log's timeline.
    #[error(
        "the standby stays at {replayed}, and does not follow the log to {log}: \
         point its primary_conninfo at `serve`, or its restore_command at `fetch`; this run has fenced nothing"
    )]
    NotFollowing {
        /// End of the replayed WAL.
        replayed: Position,
        /// End of the log.
        log: Position,
    },
    /// The standby does not replay the WAL that it has.
    #[error(
        "the standby has received WAL up to {received}, but its replay stays at {replayed}: end the queries that \
         block it (see pg_stat_activity and max_standby_streaming_delay); this run has fenced nothing"
    )]
    Blocked {
        /// End of the replayed WAL.
        replayed: Position,
        /// End of the received WAL.
        received: Lsn,
    },
    /// The standby needs WAL that the log no longer has.
    #[error(
        "the standby stays at {replayed}, and the log begins at {start}: create a standby with `restore --standby`; \
         this run has fenced nothing"
    )]
    BeforeLog {
        /// End of the replayed WAL.
        replayed: Position,
        /// Start of the log.
        start: Position,
    },
    /// The standby did not reach the end of the fenced log.
    #[error(
        "the log is fenced at {log}, and the standby stays at {replayed}: {}, and repeat the takeover; \
         or pass --force to abandon the commits in between",
        if *is_blocked { "end the queries that block its replay" } else { "point its primary_conninfo at a running `serve`" }
    )]
    Stalled {
        /// End of the replayed WAL.
        replayed: Position,
        /// End of the log.
        log: Position,
        /// True if it has received WAL that it does not replay.
        is_blocked: bool,
    },
    /// Another server has continued the log, or another takeover has fenced a later timeline.
    #[error("another takeover has moved the log to timeline {0}: this run has not promoted the server")]
    Overtaken(TimelineId),
    /// Recovery did not end after the promotion.
    #[error("the server is still in recovery {0:?} after pg_promote: read its log, and repeat the takeover")]
    StillInRecovery(Duration),
    /// The server does not continue the log, or the server or the log has failed.
    #[error(transparent)]
    Receive(#[from] ReceiveError),
}

impl From<Refusal> for TakeoverError {
    fn from(error: Refusal) -> Self {
        Self::Receive(error.into())
    }
}

impl From<ConnectionError> for TakeoverError {
    fn from(error: ConnectionError) -> Self {
        Self::Receive(error.into())
    }
}

impl From<WalLogError> for TakeoverError {
    fn from(error: WalLogError) -> Self {
        Self::Receive(error.into())
    }
}

//! The checks before a receiver acquires the log: they find the start, and never disturb the log's writer.

use super::error::{ReceiveError, Refusal};
use super::resume::{self, Resume};
use crate::client::Identity;
use crate::log::{AtEnd, Description, LogEnd, Overlap, WalLog, WalLogError};
use crate::wal::{Lsn, Position};

/// The start of a stream.
pub(super) struct Plan {
    /// Position of the first byte to append.
    pub start: Position,
    /// The log's WAL just before `start`. The server has to send the same bytes. That detects a server which has lost
    /// WAL, and has written different WAL in its place.
    pub overlap: Overlap,
}

impl Plan {
    /// Plans the start of an empty log: at the start of the segment of `lsn`.
    pub(super) fn first(server: &Description, lsn: Lsn) -> Self {
        Self { start: server.history.position(server.segment_size.start_of(lsn)), overlap: Overlap::default() }
    }

    /// Plans to continue after `end`. Only with `force`, whole WAL records of the log may be abandoned.
    pub(super) async fn after(
        log: &WalLog,
        end: &LogEnd,
        identity: Identity,
        server: &Description,
        force: bool,
    ) -> Result<Self, ReceiveError> {
        let log_history = match log.description_at(end).await {
            Ok(description) => Some(description.history),
            Err(WalLogError::DescriptionTrimmed(_)) => None,
            Err(error) => return Err(error.into()),
        };
        let start = match resume::decide(end, log_history.as_ref(), identity, &server.history)? {
            Resume::AtEnd(start) => start,
            Resume::BeforeEnd(switch) if is_unfinished_record(log, end.position, server, switch.lsn).await? => switch,
            Resume::BeforeEnd(switch) | Resume::OnBranch(switch) if force => {
                tracing::warn!("abandoning the log's WAL up to {}, and continuing at {switch}", end.position);
                return Ok(Self { start: switch, overlap: Overlap::default() });
            }
            Resume::BeforeEnd(switch) | Resume::OnBranch(switch) => {
                return Err(Refusal::PromotedEarly { switch, log: end.position }.into());
            }
        };
        Ok(Self { start, overlap: Overlap::before(log, server, start).await? })
    }

    /// Position from which the server has to send: the start of the overlap. It keeps the timeline of `start` even if
    /// the overlap is older, because a timeline's first segment file also has the bytes of its ancestors.
    pub(super) fn request(&self) -> Position {
        Position { lsn: Lsn::new(self.start.lsn.get() - self.overlap.len() as u64), ..self.start }
    }
}

/// Returns true if the log's WAL from `switch` on is a part of one WAL record.
async fn is_unfinished_record(
    log: &WalLog,
    end: Position,
    server: &Description,
    switch: Lsn,
) -> Result<bool, WalLogError> {
    let Some(history) = server.history.of(end.timeline) else { return Ok(false) };
    log.read(&history, end.timeline, switch, AtEnd::Stop)?.has_no_record(end.lsn, server.segment_size).await
}

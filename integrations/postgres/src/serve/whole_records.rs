//! Reading a timeline without the unfinished record at its end.
//!
//! ```text
//!   timeline 1 ──────────┬╌╌╌╌┤ acknowledged, but never finished
//!   timeline 2           └─►
//! ```
//!
//! If a standby has received a part of that record, it waits for the rest, even after it has switched to timeline 2. It
//! then replays nothing until timeline 2 has grown past that point, and is stuck for ever after a second switch. So a
//! record is sent only once the log has all of it.

use std::collections::VecDeque;

use crate::log::{AtEnd, Description, WalLog, WalLogError, WalPiece, WalReader};
use crate::wal::{History, Position, RecordEnds};

/// Most WAL that waits in memory for the end of a record, in bytes. A longer record is read twice.
const MAX_HELD_BYTES: u64 = 4 << 20;

/// A reader of one timeline that holds each WAL record back until its end is in the log.
pub(super) struct WholeRecords {
    log: WalLog,
    history: History,
    /// The next byte to return, and the timeline that is read.
    next: Position,
    /// Reads ahead of `next`, to find the ends of records.
    ahead: WalReader,
    /// True once `ahead` has reached the end of the timeline.
    has_ended: bool,
    ends: RecordEnds,
    /// WAL that `ahead` has read, and that is not yet returned. It is dropped when it exceeds [`MAX_HELD_BYTES`].
    held: VecDeque<WalPiece>,
    /// Reads the WAL that was dropped from `held` a second time, once the end of its long record is known.
    rereader: Option<WalReader>,
}

impl WholeRecords {
    pub(super) fn new(log: &WalLog, description: Description, from: Position) -> Result<Self, WalLogError> {
        let Description { history, segment_size, .. } = description;
        let ahead = log.read(&history, from.timeline, from.lsn, AtEnd::Follow)?;
        let ends = RecordEnds::new(from.lsn, segment_size);
        let held = VecDeque::new();
        Ok(Self { log: log.clone(), history, next: from, ahead, has_ended: false, ends, held, rereader: None })
    }

    /// Start of the next timeline, once it is known.
    pub(super) fn timeline_end(&self) -> Option<Position> {
        self.ahead.timeline_end()
    }

    /// Waits for the next piece. Returns `None` at the end of the timeline.
    pub(super) async fn next(&mut self) -> Result<Option<WalPiece>, WalLogError> {
        let limit = loop {
            let switch = self.timeline_end().filter(|_| self.has_ended);
            let limit = switch.map_or(self.ends.complete(), |switch| switch.lsn);
            if self.next.lsn < limit {
                break limit;
            }
            if self.has_ended {
                return Ok(None);
            }
            self.read_ahead().await?;
        };
        let mut piece = match self.held.pop_front() {
            Some(piece) if piece.start.lsn == self.next.lsn => piece,
            Some(after_gap) => {
                self.held.push_front(after_gap);
                self.read_again().await?
            }
            None => self.read_again().await?,
        };
        let rest = piece.bytes.split_off(limit.since_at_most(self.next.lsn, piece.bytes.len()));
        if !rest.is_empty() {
            self.held.push_front(WalPiece { start: piece.start.advance(piece.bytes.len()), bytes: rest, ..piece });
        }
        self.next = self.next.advance(piece.bytes.len());
        Ok(Some(piece))
    }

    async fn read_ahead(&mut self) -> Result<(), WalLogError> {
        self.rereader = None;
        if self.ahead.position().since(self.next.lsn) > MAX_HELD_BYTES {
            self.held.clear();
        }
        match self.ahead.next().await? {
            Some(piece) => {
                self.ends.push(&piece.bytes);
                self.held.push_back(piece);
            }
            None => self.has_ended = true,
        }
        Ok(())
    }

    async fn read_again(&mut self) -> Result<WalPiece, WalLogError> {
        let reader = match &mut self.rereader {
            Some(reader) => reader,
            vacant => vacant.insert(self.log.read(&self.history, self.next.timeline, self.next.lsn, AtEnd::Stop)?),
        };
        let next = Position { lsn: self.ahead.position(), ..self.next };
        reader.next().await?.ok_or(WalLogError::Missing { wanted: self.next, next })
    }
}

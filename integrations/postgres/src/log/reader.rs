//! Reads the WAL of one timeline the way a server on that timeline has it: each ancestor's bytes up to its *switch*,
//! the LSN at which its child begins, and then the timeline's own bytes.

use bytes::Bytes;
use quipu_sdk::{ReadFrom, Reader, ReaderConfig, Timestamp};

use super::error::WalLogError;
use super::record::{Kind, Stored};
use super::wal_log::WalLog;
use crate::wal::{History, Lsn, Position, SegmentSize, TimelineId, UnfinishedRecord};

/// Action of a reader at the log's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtEnd {
    /// Returns `None`.
    Stop,
    /// Waits for more WAL.
    Follow,
}

/// Consecutive bytes of WAL, never empty, within one segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalPiece {
    /// Position of the first byte, with the timeline that has written it.
    pub start: Position,
    /// At most [`MAX_PIECE_BYTES`](super::MAX_PIECE_BYTES).
    pub bytes: Bytes,
    /// Time of the append, on the receiver's clock.
    pub time: Timestamp,
}

/// Reads the WAL of one timeline and its ancestors without gaps. See [`WalLog::read`].
pub struct WalReader {
    log: WalLog,
    at_end: AtEnd,
    /// Newest known history of the log. It contains the timeline that is read.
    newest: History,
    /// History of the timeline that is read.
    own: History,
    next: Lsn,
    /// Reader of the log's records. `None` if the next call first has to seek the record at `next`.
    records: Option<Reader>,
}

impl WalLog {
    /// Creates a reader of `timeline`, starting at `from`. `history` must come from the log's newest description.
    pub fn read(
        &self,
        history: &History,
        timeline: TimelineId,
        from: Lsn,
        at_end: AtEnd,
    ) -> Result<WalReader, WalLogError> {
        let own = history_of(history, timeline)?;
        Ok(WalReader { log: self.clone(), at_end, newest: history.clone(), own, next: from, records: None })
    }
}

impl WalReader {
    /// Returns the next piece. Returns `None` at the [end of the timeline](Self::timeline_end), and with
    /// [`AtEnd::Stop`] at the log's end. Dropping the future loses nothing, but may repeat a seek.
    pub async fn next(&mut self) -> Result<Option<WalPiece>, WalLogError> {
        while self.timeline_end().is_none_or(|end| self.next < end.lsn) {
            let wanted = self.own.position(self.next);
            let records = match &mut self.records {
                Some(records) => records,
                vacant => {
                    let offset = self.log.seek(wanted).await?;
                    let follow = self.at_end == AtEnd::Follow;
                    let max_records = self.log.records_from(offset);
                    if max_records == Some(0) {
                        break;
                    }
                    let config =
                        ReaderConfig::default().from(ReadFrom::Offset(offset)).follow(follow).max_records(max_records);
                    vacant.insert(self.log.client().reader(self.log.reference(), config)?)
                }
            };
            let Some(record) = records.next().await? else { break };
            let record = Stored::decode(record)?;
            match record.key.kind {
                Kind::Description => self.on_history(record.description()?.history)?,
                Kind::Wal | Kind::CompressedWal if record.key.end() > wanted => {
                    return self.take_piece(record, wanted).map(Some);
                }
                Kind::Wal | Kind::CompressedWal | Kind::Fence => {}
            }
        }
        Ok(None)
    }

    /// LSN of the next byte.
    pub const fn position(&self) -> Lsn {
        self.next
    }

    /// Returns the start of the next timeline, once it is known. A reader that follows may have returned
    /// WAL beyond it before, like PostgreSQL's walsender.
    pub fn timeline_end(&self) -> Option<Position> {
        self.newest.switch_from(self.own.timeline())
    }

    /// Adopts `history` if it has a newer timeline. Fails if it no longer contains the timeline that is read.
    fn on_history(&mut self, history: History) -> Result<(), WalLogError> {
        if history.timeline() > self.newest.timeline() {
            history_of(&history, self.own.timeline())?;
            self.newest = history;
        }
        Ok(())
    }

    /// Returns the WAL of `record` from `wanted` on, up to the next switch of timelines, and advances the reader past
    /// it.
    fn take_piece(&mut self, record: Stored, wanted: Position) -> Result<WalPiece, WalLogError> {
        let start = record.key.start;
        let time = record.timestamp;
        if start > wanted {
            return Err(WalLogError::Missing { wanted, next: start });
        }
        let wal = record.wal()?;
        let mut bytes = wal.slice(wanted.lsn.since_at_most(start.lsn, wal.len())..);
        let switches = [self.own.next_switch(wanted.lsn), self.timeline_end().map(|end| end.lsn)];
        if let Some(switch) = switches.into_iter().flatten().min()
            && switch <= wanted.lsn.advance(bytes.len())
        {
            bytes.truncate(switch.since_at_most(wanted.lsn, bytes.len()));
            // The old timeline may go on for long after the switch. Seek again, to skip that abandoned WAL.
            self.records = None;
        }
        self.next = wanted.lsn.advance(bytes.len());
        Ok(WalPiece { start: wanted, bytes, time })
    }

    /// Returns true if there is no whole WAL record between the reader's position, which is the end of a
    /// record, and `end`.
    pub(crate) async fn has_no_record(mut self, end: Lsn, size: SegmentSize) -> Result<bool, WalLogError> {
        let mut record = UnfinishedRecord::new(self.position(), size);
        while self.position() < end {
            match self.next().await {
                Ok(Some(piece)) if record.accepts(&piece.bytes) => {}
                Ok(_) | Err(WalLogError::Missing { .. }) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

fn history_of(newest: &History, timeline: TimelineId) -> Result<History, WalLogError> {
    newest.of(timeline).ok_or(WalLogError::UnknownTimeline { timeline, newest: newest.timeline() })
}

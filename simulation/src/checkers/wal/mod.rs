//! Checks of PostgreSQL's WAL: the reports of receivers against the fence, and against the log.
//!
//! ```text
//!   timeline 1   FIRST_LSN ─────────┬╌╌╌╌ sent, and never reported
//!   timeline 2                switch└───────►
//! ```
//!
//! No WAL of the log is ever abandoned, so an LSN alone names a byte of the surviving history.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use quipu_postgres::wal::{Lsn, Position, TimelineId};

use crate::violation::Violation;

/// Start of the WAL, and of a segment.
pub(crate) const FIRST_LSN: Lsn = Lsn::new(3 << 20);

/// Contents of the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoredWal {
    /// Keys of all records. They show repeats, which a reader of WAL skips.
    pub(crate) keys: Vec<Bytes>,
    /// WAL of the newest timeline and its ancestor, from [`FIRST_LSN`] on.
    pub(crate) bytes: Vec<u8>,
    /// The error that ended the reading of `bytes`.
    pub(crate) error: Option<String>,
}

/// Reports that the primaries have received, and the fail-over.
#[derive(Debug, Default)]
pub(crate) struct WalHistory {
    /// Highest LSN that was reported as flushed, by the timeline of the primary.
    reported: BTreeMap<TimelineId, Lsn>,
    switch: Option<Lsn>,
}

impl WalHistory {
    /// End of the first timeline, once its fence has returned.
    pub(crate) const fn switch(&self) -> Option<Lsn> {
        self.switch
    }

    /// Highest LSN that was reported as flushed to any primary.
    pub(crate) fn flushed(&self) -> Lsn {
        self.reported.values().copied().max().unwrap_or(Lsn::ZERO)
    }

    /// Returns true if `goal` was reported, or anything on a later timeline.
    pub(crate) fn has_reached(&self, goal: Position) -> bool {
        self.reported.iter().any(|(&timeline, &lsn)| Position { timeline, lsn } >= goal)
    }

    /// Returns the byte at `lsn` of the primary on `timeline`.
    pub(crate) fn byte(&self, timeline: TimelineId, lsn: Lsn) -> u8 {
        let is_inherited = self.switch.is_none_or(|switch| lsn < switch);
        let writer = if is_inherited { TimelineId::FIRST } else { timeline };
        // Periodic within 64 KiB, so that a whole segment compresses to almost nothing.
        (lsn.get() % 251 + (lsn.get() >> 16) * 7 + u64::from(writer.get()) * 101).to_le_bytes()[0]
    }

    /// Records a status that the primary on `timeline` has received.
    pub(crate) fn report(&mut self, timeline: TimelineId, flushed: Lsn) -> Result<(), Violation> {
        if flushed <= self.reported.get(&timeline).copied().unwrap_or(Lsn::ZERO) {
            return Ok(());
        }
        self.reported.insert(timeline, flushed);
        if timeline == TimelineId::FIRST { self.check_fence() } else { Ok(()) }
    }

    /// Records the end that a fence of the first timeline has returned. A client repeats the fence after its
    /// crash. That returns the same end, or one on the next timeline.
    pub(crate) fn fence(&mut self, end: Position) -> Result<(), Violation> {
        let switch = *self.switch.get_or_insert(end.lsn);
        if end.timeline == TimelineId::FIRST && end.lsn != switch {
            let details = format!("a repeated fence has returned {end}, and the first one {switch}");
            return Err(Violation::new("fenced-primary-gets-no-report", details));
        }
        self.check_fence()
    }

    fn check_fence(&self) -> Result<(), Violation> {
        match (self.reported.get(&TimelineId::FIRST), self.switch) {
            (Some(&reported), Some(switch)) if reported > switch => {
                let details = format!("{reported} was reported to the old primary, and its fence is at {switch}");
                Err(Violation::new("fenced-primary-gets-no-report", details))
            }
            _ => Ok(()),
        }
    }

    /// Judges the final contents of the log.
    pub(crate) fn judge(&self, stored: &StoredWal) -> Result<(), Violation> {
        check_keys(&stored.keys)?;
        let end = FIRST_LSN.advance(stored.bytes.len());
        let flushed = self.flushed();
        let newest = TimelineId::FIRST.next();
        let differs = |&index: &usize| stored.bytes[index] != self.byte(newest, FIRST_LSN.advance(index));
        let details = if let Some(index) = (0..stored.bytes.len()).find(differs) {
            format!("the byte at {} is not the primary's", FIRST_LSN.advance(index))
        } else if let Some(error) = &stored.error {
            format!("the WAL cannot be read from {end} on: {error}")
        } else if end < flushed {
            format!("{flushed} was reported as flushed, and the log's WAL ends at {end}")
        } else {
            return Ok(());
        };
        Err(Violation::new("flushed-wal-is-kept", details))
    }
}

/// Checks the log's `end`, from a linearizable read that began after `flushed` was reported. Such a read
/// returns only committed records.
pub(crate) fn check_committed(flushed: Lsn, end: Option<Lsn>) -> Result<(), Violation> {
    let end = end.unwrap_or(Lsn::ZERO);
    if end >= flushed {
        return Ok(());
    }
    let details = format!("{flushed} was reported as flushed, and a later read found the log's end at {end}");
    Err(Violation::new("flushed-wal-is-committed", details))
}

/// Checks that each record begins at the end of the previous one.
fn check_keys(keys: &[Bytes]) -> Result<(), Violation> {
    let mut expected = FIRST_LSN;
    for (offset, key) in keys.iter().enumerate() {
        let details = match extent(key) {
            Some((start, bytes)) if start == expected => {
                expected = start.advance(bytes);
                continue;
            }
            Some((start, _)) => format!("the record at offset {offset} begins at {start}, not at {expected}"),
            None => format!("the record at offset {offset} has the key {key:?}"),
        };
        return Err(Violation::new("wal-has-no-gap-and-no-repeat", details));
    }
    Ok(())
}

/// Returns the LSN and the number of WAL bytes in a key. Independent of the decoder under test.
fn extent(key: &[u8]) -> Option<(Lsn, usize)> {
    let lsn = u64::from_be_bytes(key.get(14..22)?.try_into().ok()?);
    let bytes = u32::from_be_bytes(key.get(22..26)?.try_into().ok()?);
    Some((Lsn::new(lsn), bytes as usize))
}

//! The files of a WAL archive, rebuilt from the log: segments and timeline histories.
//!
//! ```text
//!   segment in which timeline 2 begins and the log ends:   │ 1 1 1 1 │ 2 2 2 │ 0 0 0 0 │
//!   the same segment of timeline 1:                        │ 1 1 1 1 │ 0 0 0 0 0 0 0 0 │
//! ```
//!
//! Recovery ends at the first file that does not exist. A file is therefore reported as absent only if the
//! log proves that, and every doubt is an error.

use std::io;

use bytes::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::log::{AtEnd, Description, WalLog, WalLogError};
use crate::wal::{History, Lsn, PAGE_BYTES, Position, RecordEnds, TimelineId};

/// Outcome of [`fetch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fetched {
    /// The whole file was written.
    Written,
    /// The log's history has no such file, or not yet. Nothing was written.
    Absent,
}

/// Error of [`fetch`]. The file may exist, and a part of it may have been written.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The log cannot be read, or [no longer has](WalLogError::Missing) the file.
    #[error(transparent)]
    Log(#[from] WalLogError),
    /// The output failed.
    #[error("cannot write the file")]
    Write(#[from] io::Error),
}

/// Writes the archive file `name` to `output`.
pub async fn fetch(log: &WalLog, name: &str, output: &mut (impl AsyncWrite + Unpin)) -> Result<Fetched, FetchError> {
    Ok(fetch_with_end(log, name, output).await?.fetched)
}

/// Outcome of [`fetch_with_end`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchedFile {
    /// The outcome that [`fetch`] returns.
    pub fetched: Fetched,
    /// Number of bytes before the added zeros, if the log ends within the file.
    pub bytes_before_log_end: Option<u64>,
}

impl FetchedFile {
    const ABSENT: Self = Self { fetched: Fetched::Absent, bytes_before_log_end: None };
}

/// Writes a file like [`fetch`], and also reports where the log ends in it.
pub async fn fetch_with_end(
    log: &WalLog,
    name: &str,
    output: &mut (impl AsyncWrite + Unpin),
) -> Result<FetchedFile, FetchError> {
    let (_, description) = log.describe().await?;
    let fetched = if let Some(segment) = description.segment_size.parse_file_name(name) {
        write_segment(log, &description, segment, output).await?
    } else if let Some(file) =
        TimelineId::of_history_file(name).and_then(|timeline| history_file(&description.history, timeline))
    {
        output.write_all(&file).await?;
        FetchedFile { fetched: Fetched::Written, bytes_before_log_end: None }
    } else {
        FetchedFile::ABSENT
    };
    output.flush().await?;
    Ok(fetched)
}

/// Returns the history file of `timeline`, for a log whose newest timeline has `history`.
///
/// Returns `None` for the first timeline, and for one beyond the newest.
///
/// Recovery tries the timeline numbers in order, and takes the last one before a missing file as the latest timeline.
/// So a number that the history skips gets a file without entries.
pub fn history_file(history: &History, timeline: TimelineId) -> Option<Bytes> {
    let skipped = Bytes::from_static(b"# This timeline was abandoned. The log has no history of it.\n");
    let exists = TimelineId::FIRST < timeline && timeline <= history.timeline();
    exists.then(|| history.of(timeline).map_or(skipped, |history| history.content().clone()))
}

/// Writes the segment that begins at a position.
///
/// 1. Copy its WAL from the log, but hold back its last page.
/// 2. If the log ends with the segment, and within a record, cut that record's part off the last page.
/// 3. Write the rest of that page, and fill the segment with zeros.
async fn write_segment(
    log: &WalLog,
    Description { history, segment_size, .. }: &Description,
    Position { timeline, lsn: start }: Position,
    output: &mut (impl AsyncWrite + Unpin),
) -> Result<FetchedFile, FetchError> {
    let end = segment_size.end_of(start);
    // A timeline has no files before the segment in which it begins.
    let has_begun = history.of(timeline).is_some_and(|own| own.position(Lsn::new(end.get() - 1)).timeline == timeline);
    if !has_begun {
        return Ok(FetchedFile::ABSENT);
    }
    let mut reader = log.read(history, timeline, start, AtEnd::Stop)?;
    let mut written = start;
    let mut ends = RecordEnds::new(start, *segment_size);
    // The last page waits until it is known whether its last record is whole.
    let last_page = Lsn::new(end.get() - PAGE_BYTES as u64);
    let mut held = Vec::new();
    while written < end
        && let Some(piece) = reader.next().await?
    {
        let bytes = &piece.bytes[..end.since_at_most(written, piece.bytes.len())];
        let (before_last_page, in_last_page) = bytes.split_at(last_page.since_at_most(written, bytes.len()));
        output.write_all(before_last_page).await?;
        held.extend_from_slice(in_last_page);
        ends.push(bytes);
        written = written.advance(bytes.len());
    }
    if written == start {
        return Ok(FetchedFile::ABSENT);
    }
    // If the log ends with this segment and within a record, remove the record's bytes from the last page. Otherwise a
    // standby would wait for the next file with the rest of the record, even after a new timeline has abandoned it.
    // When it finds an invalid page instead, it reads the record again from its start.
    if written == end && ends.complete() < end && reader.next().await?.is_none() {
        written = ends.complete().max(last_page);
        held.truncate(written.since_at_most(last_page, PAGE_BYTES));
    }
    output.write_all(&held).await?;
    tokio::io::copy(&mut tokio::io::repeat(0).take(end.since(written)), output).await?;
    // The zeros may stand for the end of the timeline or for the end of the log. Only the end of the log is reported: a
    // server's WAL beyond it is still valid, but WAL beyond the end of a timeline is abandoned.
    let has_log_end = written < end && reader.timeline_end().is_none_or(|switch| written < switch.lsn);
    let bytes_before_log_end = has_log_end.then(|| written.since(start));
    Ok(FetchedFile { fetched: Fetched::Written, bytes_before_log_end })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_up_to_the_newest_timeline_has_a_history_file() {
        let id = |number| TimelineId::new(number).expect("not 0");
        let history = History::parse(id(4), "1\t0/1\tx\n\n2\t0/2\ty\n".into()).expect("valid");
        let files = [1, 2, 3, 4, 5].map(|number| history_file(&history, id(number)));
        assert_eq!(files.each_ref().map(Option::is_some), [false, true, true, true, false]);
        assert_eq!(files[1], Some("1\t0/1\tx\n".into()));
        let skipped = History::parse(id(3), files[2].clone().expect("a file")).expect("valid");
        assert_eq!(skipped.timelines().count(), 1);
    }
}

//! Finds frames whose commit headers are damaged.
//!
//! ```text
//!   from                                                      to
//!   ? damaged header ? │ frame │ frame │ 0 0 ┆ ? header ? │ frame │ 0
//!   └ 64 + 24 × frames ┘                     └ next sector
//! ```
//!
//! The layout is strict: the number of frames determines the length of header and
//! directory, frames are adjacent, and zeros fill a commit up to the end of its sector.
//! If this explains every byte of a region, only headers are lost. Otherwise frames of
//! any replica may be missing.

use super::finding::{Finding, known_header};
use super::scan::Scanner;
use crate::journal::error::OpenError;
use crate::journal::format::{COMMIT_HEADER, DIRECTORY_ITEM, FRAME_HEADER, FRAME_MAGIC, SECTOR, whole_sectors};

/// Result of the search in a region.
pub(in crate::journal) struct Rescued {
    pub(in crate::journal) findings: Vec<Finding>,
    /// The first byte that the layout does not explain.
    pub(in crate::journal) unexplained: Option<u64>,
    /// Highest sequence of a commit with a frame in the region; 0 for none.
    pub(in crate::journal) sequence: u64,
}

/// Searches the bytes `from..to` for the frames of the commits whose sequences lie strictly between `last` and
/// `before`.
pub(in crate::journal) fn frames(
    scanner: &mut Scanner<'_>,
    from: u64,
    to: u64,
    last: u64,
    before: u64,
) -> Result<Rescued, OpenError> {
    let mut rescued = Rescued { findings: Vec::new(), unexplained: None, sequence: 0 };
    let mut commit = from;
    while commit < to {
        let header = scanner.bytes(commit, COMMIT_HEADER as u64)?;
        let erased = header.iter().all(|byte| *byte == 0);
        let expected = commit + COMMIT_HEADER as u64;
        let Some((first, mut frame)) = next_frame(scanner, expected, to, last, before)? else {
            // No frame was found. That is explained only by a mark: one sector with a commit header and zeros.
            if erased || to - commit != SECTOR || !scanner.is_zero(expected, to)? {
                rescued.unexplained.get_or_insert(commit);
            }
            break;
        };
        let directory = first - expected;
        let mut frames = 0;
        let mut at = first;
        loop {
            frames += 1;
            at += u64::from(frame.finding.length);
            rescued.sequence = rescued.sequence.max(frame.sequence);
            rescued.findings.push(frame.finding);
            match frame_at(scanner, at, to, last, before)? {
                Some(next) => frame = next,
                None => break,
            }
        }
        let end = whole_sectors(at).min(to);
        if erased || directory != frames * DIRECTORY_ITEM as u64 || !scanner.is_zero(at, end)? {
            rescued.unexplained.get_or_insert(commit);
        }
        commit = end;
    }
    Ok(rescued)
}

/// A frame with a valid header.
struct Found {
    finding: Finding,
    sequence: u64,
}

/// The first frame at or after `byte`, and its offset.
fn next_frame(
    scanner: &mut Scanner<'_>,
    byte: u64,
    to: u64,
    last: u64,
    before: u64,
) -> Result<Option<(u64, Found)>, OpenError> {
    let mut at = byte;
    while at + FRAME_HEADER as u64 <= to {
        if let Some(found) = frame_at(scanner, at, to, last, before)? {
            return Ok(Some((at, found)));
        }
        at += 8;
    }
    Ok(None)
}

fn frame_at(scanner: &mut Scanner<'_>, byte: u64, to: u64, last: u64, before: u64) -> Result<Option<Found>, OpenError> {
    if byte + FRAME_HEADER as u64 > to || scanner.bytes(byte, FRAME_MAGIC.len() as u64)? != FRAME_MAGIC {
        return Ok(None);
    }
    let segment = scanner.segment();
    let frame = scanner.bytes(byte, to - byte)?;
    let Some(header) = known_header(&segment, byte, frame)? else { return Ok(None) };
    if header.sequence <= last || header.sequence >= before {
        return Ok(None);
    }
    let length = usize::try_from(header.frame_length()).expect("a frame was found in memory");
    let finding = Finding::of(segment.nonce, byte, &header, &frame[..length]);
    Ok(finding.map(|finding| Found { finding, sequence: header.sequence }))
}

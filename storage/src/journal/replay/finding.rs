//! Frames as replay finds them: with their effect, or at least with their replica.

use quipu_protocol::Index;

use super::scan::Scanner;
use crate::journal::entry::ReplicaKey;
use crate::journal::error::{DamagedPart, OpenError};
use crate::journal::format::{CommitHeader, DirectoryItem, FrameHeader};
use crate::journal::frame::{Change, unknown_damage};
use crate::journal::manifest::Segment;
use crate::journal::segment::path;

/// Information about one frame.
pub(in crate::journal) struct Finding {
    pub(in crate::journal) key: ReplicaKey,
    pub(in crate::journal) byte: u64,
    pub(in crate::journal) length: u32,
    /// Code of the frame's kind.
    pub(in crate::journal) kind: u8,
    /// Index of the frame's first entry, if it has entries and its header is valid.
    pub(in crate::journal) index: Option<Index>,
    /// The frame's effect, if its header is valid.
    pub(in crate::journal) change: Option<Change>,
    pub(in crate::journal) damage: Option<DamagedPart>,
}

impl Finding {
    /// Describes a frame with a valid header; `None` if its fields contradict each other.
    pub(in crate::journal) fn of(nonce: u64, byte: u64, header: &FrameHeader, frame: &[u8]) -> Option<Self> {
        let change = Change::of(header, frame)?;
        let index = match &change {
            Change::Entries { first, .. } | Change::Relocated { first, .. } => Some(*first),
            _ => None,
        };
        let damage = header.payload(nonce, frame).is_none().then_some(DamagedPart::Payload);
        let length = u32::try_from(header.frame_length()).ok()?;
        Some(Self { key: header.key, byte, length, kind: header.kind.code(), index, change: Some(change), damage })
    }
}

/// Verifies the header of the frame at `byte` of `segment`; `None` if it is damaged. Fails if a later release has
/// written the frame.
pub(super) fn known_header(segment: &Segment, byte: u64, frame: &[u8]) -> Result<Option<FrameHeader>, OpenError> {
    let later_release = |unknown| OpenError::LaterRelease { path: path(segment.id), unknown };
    if let Some(unknown) = FrameHeader::unknown_part(segment.nonce, byte, frame) {
        return Err(later_release(unknown));
    }
    let Some(header) = FrameHeader::decode(segment.nonce, byte, frame) else { return Ok(None) };
    if let Some(unknown) = unknown_damage(segment.nonce, &header, frame) {
        return Err(later_release(unknown));
    }
    Ok(Some(header))
}

/// Examines every frame that a valid commit header lists.
pub(in crate::journal) fn examine(
    scanner: &mut Scanner<'_>,
    byte: u64,
    header: &CommitHeader,
) -> Result<Vec<Finding>, OpenError> {
    let segment = scanner.segment();
    let commit = scanner.bytes(byte, header.length)?;
    let mut at = usize::try_from(header.frames_start()).unwrap_or(usize::MAX);
    let mut findings = Vec::new();
    for ordinal in 0..header.frames as usize {
        let item = DirectoryItem::decode(ordinal, commit);
        // A frame that reaches beyond its commit yields no bytes, and so counts as a damaged header.
        let frame = commit.get(at..at.saturating_add(item.length as usize)).unwrap_or_default();
        let byte = byte + at as u64;
        let whole = known_header(&segment, byte, frame)?.filter(|frame| {
            frame.key == item.key && frame.kind.code() == item.kind && frame.frame_length() == u64::from(item.length)
        });
        let finding = whole.and_then(|whole| Finding::of(segment.nonce, byte, &whole, frame));
        findings.push(finding.unwrap_or(Finding {
            key: item.key,
            byte,
            length: item.length,
            kind: item.kind,
            index: None,
            change: None,
            damage: Some(DamagedPart::FrameHeader),
        }));
        at = at.saturating_add(item.length as usize);
    }
    Ok(findings)
}

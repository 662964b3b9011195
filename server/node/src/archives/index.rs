//! The index of an archive: its extents in the order of their offsets.
//!
//! ```text
//!   root ─▶ lists ─▶ page, page, …, chunks of the extents that are on the replicas
//! ```
//!
//! Pages and lists end where their hashes say so. A change at either end of an archive changes few of them.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use prost::Message as _;
use quipu_formats::stored::{self, Span};
use quipu_protocol::chunk_list::{ChunkList, ChunkRef, ChunkSize, Level};
use quipu_protocol::{Digest, Offset};
use quipu_state::log::Archive;

use super::error::ArchiveError;
use crate::chunks::ChunkError;

/// Size at which a page ends at the latest.
const PAGE_BYTES: usize = 128 << 10;

/// Number of spans of each size in an outline. The first ones are single extents, and then the size doubles.
const SPANS_PER_SIZE: usize = 4;

/// Batches that are stored and read together.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Extent {
    pub(super) span: Span,
    /// Hashes of its chunks, or the one of its object. Not empty. All chunks but the last have the average size, rounded up.
    pub(super) hashes: Vec<Digest>,
    pub(super) object: Option<String>,
}

#[derive(Default)]
pub(crate) struct Index {
    pub(crate) extents: Vec<Extent>,
    /// Its root, lists and pages.
    pub(super) chunks: BTreeSet<Digest>,
}

impl Index {
    /// Reads the index of `archive`. `chunk` returns the chunk with a hash.
    pub(crate) async fn load<F>(archive: &Archive, chunk: impl Fn(Digest) -> F) -> Result<Self, ArchiveError>
    where
        F: Future<Output = Result<Bytes, ChunkError>>,
    {
        let mut index = Self::default();
        let Some(root) = archive.root() else { return Ok(index) };
        let lists = ChunkList::decode(&chunk(root.hash).await?, Level::Root, root.bytes);
        let mut left = archive.pages as usize;
        index.chunks.insert(root.hash);
        for list in lists.map_err(ArchiveError::invalid)?.entries {
            index.chunks.insert(list.hash);
            if left == 0 {
                continue;
            }
            let chunks = ChunkList::decode(&chunk(list.hash).await?, Level::List, list.bytes);
            for page in chunks.map_err(ArchiveError::invalid)?.entries.into_iter().take(left) {
                index.add_page(chunk(page.hash).await?)?;
                index.chunks.insert(page.hash);
                left -= 1;
            }
        }
        Ok(index)
    }

    /// The extents that end after `offset`.
    pub(super) fn extents_from(&self, offset: Offset) -> &[Extent] {
        let first = self.extents.partition_point(|extent| extent.span.end <= offset.get());
        &self.extents[first..]
    }

    /// The extents whose last offset is among `offsets`.
    pub(super) fn extents_ending_in(&self, offsets: Range<Offset>) -> &[Extent] {
        let later = self.extents_from(offsets.start);
        &later[..later.partition_point(|extent| extent.span.end <= offsets.end.get())]
    }

    fn add_page(&mut self, page: Bytes) -> Result<(), ArchiveError> {
        for stored::Extent { span, hashes, object } in
            stored::ArchivePage::decode(page).map_err(ArchiveError::invalid)?.extents
        {
            let hashes: Result<Vec<Digest>, _> = hashes.iter().map(|hash| hash[..].try_into()).collect();
            let hashes = hashes
                .ok()
                .filter(|hashes| !hashes.is_empty())
                .ok_or_else(|| ArchiveError::invalid("an extent has no hash"))?;
            self.extents.push(Extent {
                span: span.unwrap_or_default(),
                hashes,
                object: Some(object).filter(|name| !name.is_empty()),
            });
        }
        Ok(())
    }
}

/// Returns an archive with the fields that follow from its `extents`, and the chunks of its index.
pub(super) fn encode(extents: &[Extent]) -> (stored::Archive, Vec<(Digest, Bytes)>) {
    let mut chunks = Vec::new();
    let mut add = |chunk: Bytes, bytes: u64| {
        let hash = Digest::of(&chunk);
        chunks.push((hash, chunk));
        ChunkRef { hash, bytes }
    };
    let mut entries: Vec<ChunkRef> =
        pages(extents).into_iter().map(|page| add(page.clone(), page.len() as u64)).collect();
    let pages = u32::try_from(entries.len()).unwrap_or(u32::MAX);
    for extent in extents.iter().filter(|extent| extent.object.is_none()) {
        let size = extent.span.bytes.div_ceil(extent.hashes.len() as u64);
        let sizes = (0..).map(|number| extent.span.bytes.saturating_sub(number * size).min(size));
        entries.extend(extent.hashes.iter().zip(sizes).map(|(&hash, bytes)| ChunkRef { hash, bytes }));
    }
    let [mut root, mut list] = [Level::Root, Level::List].map(|level| ChunkList::new(level, ChunkSize::default()));
    for (count, entry) in (1..).zip(&entries) {
        list.entries.push(*entry);
        if list.is_at_boundary() || count == entries.len() {
            root.entries.push(add(list.encode(), list.bytes()));
            list.entries.clear();
        }
    }
    let archive = stored::Archive {
        root: if extents.is_empty() { Bytes::new() } else { add(root.encode(), 0).hash.to_bytes() },
        root_bytes: root.bytes(),
        pages,
        end: extents.last().map_or(0, |extent| extent.span.end),
        stored_end: extents
            .iter()
            .take_while(|extent| extent.object.is_some())
            .last()
            .map_or(0, |extent| extent.span.end),
        stored_bytes: extents.iter().filter(|extent| extent.object.is_some()).map(|extent| extent.span.bytes).sum(),
        outline: outline(extents),
        ..Default::default()
    };
    (archive, chunks)
}

fn pages(extents: &[Extent]) -> Vec<Bytes> {
    let mut pages = Vec::new();
    let mut page = Vec::new();
    for (count, Extent { span, hashes, object }) in (1..).zip(extents) {
        let extent = stored::Extent {
            span: Some(*span),
            hashes: hashes.iter().map(|hash| hash.to_bytes()).collect(),
            object: object.clone().unwrap_or_default(),
        };
        // Encoded messages that follow each other are one message.
        page.extend(stored::ArchivePage { extents: vec![extent] }.encode_to_vec());
        if hashes[0].as_bytes()[0] == 0 || page.len() >= PAGE_BYTES || count == extents.len() {
            pages.push(std::mem::take(&mut page).into());
        }
    }
    pages
}

/// Exact where a retention limit is about to act: at the start, and at the first extent on the replicas.
fn outline(extents: &[Extent]) -> Vec<Span> {
    let mut spans = Vec::new();
    let stored = extents.iter().take_while(|extent| extent.object.is_some()).count();
    for mut rest in [&extents[..stored], &extents[stored..]] {
        let before = spans.len();
        while !rest.is_empty() {
            let (some, later) = rest.split_at(rest.len().min(1 << ((spans.len() - before) / SPANS_PER_SIZE)));
            spans.extend(some.iter().map(|extent| extent.span).reduce(joined));
            rest = later;
        }
    }
    spans
}

pub(super) fn joined(first: Span, next: Span) -> Span {
    Span {
        start: first.start,
        first_time: first.first_time,
        bytes: first.bytes + next.bytes,
        newest: first.newest.max(next.newest),
        ..next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_index_is_read_back_and_changes_little_at_its_ends() {
        let extent = |start: u64| Extent {
            span: Span { start, end: start + 1, bytes: 100, ..Span::default() },
            hashes: vec![Digest::of(&start.to_le_bytes())],
            object: Some(start.to_string()),
        };
        let extents: Vec<Extent> = (0..50_000).map(extent).collect();
        let (archive, chunks) = encode(&extents[..49_990]);
        let mut index = Index::default();
        chunks[..archive.pages as usize].iter().for_each(|(_, page)| index.add_page(page.clone()).expect("a page"));
        assert!(index.extents == extents[..49_990] && archive.outline.len() < 64);
        assert_eq!(archive.outline.iter().map(|span| span.bytes).sum::<u64>(), archive.stored_bytes);
        assert!(encode(&extents[10..]).1.iter().filter(|chunk| !chunks.contains(chunk)).count() <= 5);
    }
}

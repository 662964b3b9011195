//! The index of an archive: its extents in the order of their offsets.
//!
//! ```text
//!   root ─▶ lists ─▶ page, page, …, chunks of the extents that are on the replicas
//! ```
//!
//! A *page* is a chunk with the descriptions of some extents. A *list* is a chunk that names other chunks. The
//! boundaries of pages and lists depend on the hashes of their entries, not on their positions. So a change at either
//! end of an archive changes few pages and lists, and the replicas have the others already.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use prost::Message as _;
use quipu_formats::stored::{self, Span};
use quipu_protocol::chunk_list::{ChunkList, ChunkRef, ChunkSize, Level};
use quipu_protocol::{Digest, Offset, lossless};
use quipu_state::log::Archive;

use super::error::ArchiveError;
use crate::chunks::ChunkError;

/// Size at which a page ends at the latest.
const PAGE_BYTES: usize = 128 << 10;

/// Number of spans of each size in an *outline*: the coarse list of spans that the state machine keeps in place of the
/// index. The first spans are single extents, and then their size doubles.
const SPANS_PER_SIZE: usize = 4;

/// Batches that are stored and read together.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Extent {
    pub(super) span: Span,
    /// Hashes of the extent's chunks, or the single hash of its object. Empty only while the writer uploads the object.
    /// All chunks but the last have the average size, rounded up.
    pub(super) hashes: Vec<Digest>,
    /// Name of its object; `None` if it is stored as chunks.
    pub(super) object: Option<String>,
}

impl Extent {
    /// Returns the extent's chunks with their sizes. An extent that is stored as an object has none.
    fn chunks(&self) -> Vec<ChunkRef> {
        if self.object.is_some() {
            return Vec::new();
        }
        let average = self.span.bytes.div_ceil(self.hashes.len() as u64);
        let mut left = self.span.bytes;
        let mut chunks = Vec::new();
        for &hash in &self.hashes {
            let bytes = left.min(average);
            chunks.push(ChunkRef { hash, bytes });
            left -= bytes;
        }
        chunks
    }

    fn encode(&self) -> stored::Extent {
        stored::Extent {
            span: Some(self.span),
            hashes: self.hashes.iter().map(|hash| hash.to_bytes()).collect(),
            object: self.object.clone().unwrap_or_default(),
        }
    }

    fn decode(stored::Extent { span, hashes, object }: stored::Extent) -> Result<Self, ArchiveError> {
        let hashes: Result<Vec<Digest>, _> = hashes.iter().map(|hash| hash[..].try_into()).collect();
        let hashes = match hashes {
            Ok(hashes) if !hashes.is_empty() => hashes,
            _ => return Err(ArchiveError::invalid("an extent has no hash")),
        };
        Ok(Self { span: span.unwrap_or_default(), hashes, object: (!object.is_empty()).then_some(object) })
    }
}

/// The decoded index of one archive.
#[derive(Default)]
pub(crate) struct ArchiveIndex {
    pub(crate) extents: Vec<Extent>,
    /// Hashes of the chunks that store the index itself: the root, the lists and the pages.
    pub(super) chunks: BTreeSet<Digest>,
}

impl ArchiveIndex {
    /// Reads the index of `archive`. `chunk` returns the chunk with a hash.
    pub(crate) async fn load<F>(archive: &Archive, chunk: impl Fn(Digest) -> F) -> Result<Self, ArchiveError>
    where
        F: Future<Output = Result<Bytes, ChunkError>>,
    {
        let mut index = Self::default();
        let Some(root) = archive.root() else { return Ok(index) };
        let lists = ChunkList::decode(&chunk(root.hash).await?, Level::Root, root.bytes);
        // The lists name the pages first, and then the chunks of the extents.
        let mut pages_left = archive.pages as usize;
        index.chunks.insert(root.hash);
        for list in lists?.entries {
            index.chunks.insert(list.hash);
            if pages_left == 0 {
                continue;
            }
            let chunks = ChunkList::decode(&chunk(list.hash).await?, Level::List, list.bytes);
            for page in chunks?.entries.into_iter().take(pages_left) {
                index.add_page(chunk(page.hash).await?)?;
                index.chunks.insert(page.hash);
                pages_left -= 1;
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
        let remaining = self.extents_from(offsets.start);
        &remaining[..remaining.partition_point(|extent| extent.span.end <= offsets.end.get())]
    }

    fn add_page(&mut self, page: Bytes) -> Result<(), ArchiveError> {
        // Each rewrite of the archive encodes its extents again, and would drop an unknown field.
        let page: stored::ArchivePage = lossless::decode(page)?;
        for extent in page.extents {
            self.extents.push(Extent::decode(extent)?);
        }
        Ok(())
    }
}

/// Returns an archive with the fields that follow from its `extents`, and the chunks of its index.
///
/// 1. The extents are described in pages.
/// 2. Lists name the pages, and the chunks of the extents that are on the replicas. A replica needs to understand only
///    the lists to keep all chunks of the archive, as it does for a checkpoint.
/// 3. The root names the lists.
pub(super) fn encode(extents: &[Extent]) -> (stored::Archive, Vec<(Digest, Bytes)>) {
    let mut chunks = Vec::new();
    let mut entries = Vec::new();
    for page in pages(extents) {
        let bytes = page.len() as u64;
        entries.push(ChunkRef { hash: add_chunk(&mut chunks, page), bytes });
    }
    let pages = u32::try_from(entries.len()).unwrap_or(u32::MAX);
    entries.extend(extents.iter().flat_map(Extent::chunks));

    let mut root = ChunkList::new(Level::Root, ChunkSize::default());
    let mut list = ChunkList::new(Level::List, ChunkSize::default());
    for (count, entry) in (1..).zip(&entries) {
        list.entries.push(*entry);
        if list.is_at_boundary() || count == entries.len() {
            root.entries.push(ChunkRef { hash: add_chunk(&mut chunks, list.encode()), bytes: list.bytes() });
            list.entries.clear();
        }
    }

    let mut archive = stored::Archive { root_bytes: root.bytes(), pages, ..summary(extents) };
    if !extents.is_empty() {
        archive.root = add_chunk(&mut chunks, root.encode()).to_bytes();
    }
    (archive, chunks)
}

/// Adds `chunk` to `chunks`, and returns its hash.
fn add_chunk(chunks: &mut Vec<(Digest, Bytes)>, chunk: Bytes) -> Digest {
    let hash = Digest::of(&chunk);
    chunks.push((hash, chunk));
    hash
}

fn pages(extents: &[Extent]) -> Vec<Bytes> {
    let mut pages = Vec::new();
    let mut page = Vec::new();
    for (count, extent) in (1..).zip(extents) {
        assert!(!extent.hashes.is_empty(), "the extent at offset {} has no hash", extent.span.start);
        // Protobuf merges concatenated messages, so appending a page with one extent adds that extent to the page.
        page.extend(stored::ArchivePage { extents: vec![extent.encode()] }.encode_to_vec());
        // One in 256 extents ends its page, wherever it stands in the archive.
        let is_boundary = extent.hashes[0].as_bytes()[0] == 0;
        if is_boundary || page.len() >= PAGE_BYTES || count == extents.len() {
            pages.push(std::mem::take(&mut page).into());
        }
    }
    pages
}

/// The facts about `extents` that the state machine needs without their index.
fn summary(extents: &[Extent]) -> stored::Archive {
    let end_of = |extents: &[Extent]| extents.last().map_or(0, |last| last.span.end);
    let first_local = extents.iter().take_while(|extent| extent.object.is_some()).count();
    let (in_store, rest) = extents.split_at(first_local);
    let objects = extents.iter().filter(|extent| extent.object.is_some());
    stored::Archive {
        end: end_of(extents),
        stored_end: end_of(in_store),
        stored_bytes: objects.map(|extent| extent.span.bytes).sum(),
        // Retention acts at the start, and tiering at the first extent on the replicas. The outline is exact at both.
        outline: [outline(in_store), outline(rest)].concat(),
        ..Default::default()
    }
}

/// Merges `extents` into a few spans: the first ones are single extents, and later ones have more and more.
fn outline(mut extents: &[Extent]) -> Vec<Span> {
    let mut spans = Vec::new();
    while !extents.is_empty() {
        let size = 1 << (spans.len() / SPANS_PER_SIZE);
        let (merged, rest) = extents.split_at(extents.len().min(size));
        spans.push(span_of(merged).expect("at least one extent is merged"));
        extents = rest;
    }
    spans
}

/// One span for consecutive `extents`; `None` if there are none.
pub(super) fn span_of(extents: &[Extent]) -> Option<Span> {
    extents.iter().map(|extent| extent.span).reduce(joined)
}

/// One span for `first` and the `next` one.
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
    use crate::archives::samples::{local_extent, stored_extent};

    #[test]
    fn large_index_is_read_back_and_changes_little_at_its_ends() {
        let extents: Vec<Extent> = (0..50_000).map(|at| stored_extent(at..at + 1, &at.to_string())).collect();
        let (archive, chunks) = encode(&extents[..49_990]);
        let mut index = ArchiveIndex::default();
        for (_, page) in &chunks[..archive.pages as usize] {
            index.add_page(page.clone()).expect("a page");
        }
        assert!(index.extents == extents[..49_990] && archive.outline.len() < 64);
        assert_eq!(archive.outline.iter().map(|span| span.bytes).sum::<u64>(), archive.stored_bytes);
        let (_, shifted) = encode(&extents[10..]);
        assert!(shifted.iter().filter(|chunk| !chunks.contains(chunk)).count() <= 5);
    }

    #[test]
    fn lists_name_the_pages_and_the_chunks_of_local_extents_with_their_sizes() {
        let hashes = [b"a", b"b", b"c"].map(|data| Digest::of(data));
        let local = Extent { hashes: hashes.to_vec(), ..local_extent(5..9) };
        let (archive, chunks) = encode(&[stored_extent(0..5, "object"), local]);
        let chunk = |hash: Digest| &chunks.iter().find(|(stored, _)| *stored == hash).expect("is in the index").1;
        let root = chunk(archive.root[..].try_into().unwrap());
        let mut named = Vec::new();
        for list in ChunkList::decode(root, Level::Root, archive.root_bytes).unwrap().entries {
            named.extend(ChunkList::decode(chunk(list.hash), Level::List, list.bytes).unwrap().entries);
        }
        let data: Vec<_> = named[archive.pages as usize..].iter().map(|entry| (entry.hash, entry.bytes)).collect();
        assert_eq!(data, [(hashes[0], 34), (hashes[1], 34), (hashes[2], 32)]);
    }

    #[test]
    fn outline_is_exact_at_the_start_and_at_the_first_local_extent() {
        let in_store = (0..8).map(|at| stored_extent(at..at + 1, "object"));
        let extents: Vec<Extent> = in_store.chain((8..14).map(|at| local_extent(at..at + 1))).collect();
        let archive = summary(&extents);
        assert_eq!((archive.stored_end, archive.stored_bytes, archive.end), (8, 800, 14));
        let ends: Vec<u64> = archive.outline.iter().map(|span| span.end).collect();
        assert_eq!(ends, [1, 2, 3, 4, 6, 8, 9, 10, 11, 12, 14]);
    }

    #[test]
    fn archive_without_extents_has_no_chunks() {
        assert_eq!(encode(&[]), (stored::Archive::default(), Vec::new()));
    }

    #[test]
    fn extent_belongs_to_the_offsets_that_contain_its_last_record() {
        let index = ArchiveIndex { extents: [0..4, 6..8, 8..12].map(local_extent).to_vec(), ..ArchiveIndex::default() };
        let starts = |start, end| -> Vec<u64> {
            let extents = index.extents_ending_in(Offset::new(start)..Offset::new(end));
            extents.iter().map(|extent| extent.span.start).collect()
        };
        assert_eq!(starts(3, 8), [0, 6]);
        assert_eq!(starts(4, 11), [6]);
        assert_eq!(starts(12, 8), [0; 0]);
        assert_eq!(index.extents_from(Offset::new(5))[0].span.start, 6, "an offset in a gap finds the next extent");
    }

    #[test]
    fn page_with_an_unknown_field_is_refused_and_its_records_are_not_called_lost() {
        let mut page = pages(&[stored_extent(0..1, "object")]).remove(0).to_vec();
        prost::encoding::uint64::encode(999, &1, &mut page);

        let error = ArchiveIndex::default().add_page(page.into()).unwrap_err();

        assert!(error.to_string().contains("a later release"), "{error}");
        assert!(!error.is_missing());
    }
}

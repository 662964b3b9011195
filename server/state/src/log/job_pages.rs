//! Decodes the records of a log for its queues, a page at a time.
//!
//! A worker may ask for one record of a large, compressed batch, and the next worker for the next one. So a node keeps
//! the pages that its queues are in the middle of. A page is dropped once its last offset was used, or when newer ones
//! need the memory. Committed records never change, so a page cannot become wrong.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_protocol::Offset;
use quipu_protocol::batch::{self, BatchError, BatchHeader, BatchKind, Header, PlacedBatch, Record, placeholder};
use quipu_protocol::environment::Spawn;
use quipu_raft::gauge::Gauge;
use quipu_storage::journal::ReplicaKey;

use super::{LogView, ReadError};

/// Size after which a page ends, in bytes.
const PAGE_BYTES: usize = 256 << 10;

/// Memory of a record or a header besides its bytes.
const OVERHEAD_BYTES: usize = 128;

/// A batch with more bytes of records is decompressed on a thread of its own, and only one on a node at a time.
const INLINE_BYTES: usize = 4 << 20;

/// The content of one offset.
pub(super) enum Content<'a> {
    /// A committed record.
    Record(&'a StoredRecord),
    /// A record that cannot be read.
    Unreadable(&'a Fault),
    /// No record, up to `end`: these offsets belong to markers or aborted records, or were compacted or trimmed.
    Gap { end: Offset },
}

/// The reason why records cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("the record was lost with its object in the archive")]
    Lost,
    #[error("the record cannot be decoded: {0}")]
    Undecodable(BatchError),
    /// The records may be intact. A node with a higher limit can read them.
    #[error("its batch is too large when it is decompressed: raise the setting log.max_decompressed_bytes")]
    TooLarge,
}

impl From<BatchError> for Fault {
    fn from(error: BatchError) -> Self {
        if matches!(error, BatchError::TooLarge { .. }) { Self::TooLarge } else { Self::Undecodable(error) }
    }
}

/// A record of a page. It shares no memory with its batch.
#[derive(Debug)]
pub(super) struct StoredRecord {
    pub(super) record: Record,
    /// True if the timestamp is the time of the append.
    pub(super) has_append_time: bool,
}

/// The contents of consecutive offsets.
#[derive(Debug)]
pub(super) struct Page {
    start: Offset,
    end: Offset,
    /// The readable records, by offset.
    records: Vec<(Offset, StoredRecord)>,
    /// If set, all offsets of the page are unreadable for this reason.
    fault: Option<Fault>,
    bytes: usize,
}

impl Page {
    fn empty(start: Offset, end: Offset) -> Self {
        Self { start, end, records: Vec::new(), fault: None, bytes: OVERHEAD_BYTES }
    }

    pub(super) fn contains(&self, offset: Offset) -> bool {
        (self.start..self.end).contains(&offset)
    }

    /// Returns the content of `offset`, which the page has to contain.
    pub(super) fn content(&self, offset: Offset) -> Content<'_> {
        assert!(self.contains(offset), "offset {offset} is not in the page from {} to {}", self.start, self.end);
        if let Some(fault) = &self.fault {
            return Content::Unreadable(fault);
        }
        match self.records.get(self.records.partition_point(|(at, _)| *at < offset)) {
            Some((at, record)) if *at == offset => Content::Record(record),
            Some((at, _)) => Content::Gap { end: *at },
            None => Content::Gap { end: self.end },
        }
    }

    /// Adds the records of `batch` that follow the page's end. Returns false if the page cannot take further batches.
    ///
    /// An unreadable batch gets a page of its own.
    fn extend(&mut self, batch: &PlacedBatch, max_decompressed_bytes: usize) -> Result<bool, BatchError> {
        let header = header_of(batch)?;
        if header.kind == BatchKind::Control {
            self.end = header.end();
            return Ok(true);
        }
        let records = batch::records(batch.shared(), max_decompressed_bytes)?;
        let stored_base = records.header().base_offset;
        for decoded in records {
            let (stored_offset, record) = decoded?;
            let offset = header.base_offset.advance(stored_offset.since(stored_base));
            if offset < self.end {
                continue;
            }
            if self.bytes >= PAGE_BYTES {
                return Ok(false);
            }
            self.bytes += size_of_record(&record);
            self.records.push((offset, StoredRecord { record: copy(record), has_append_time: header.has_append_time }));
            self.end = offset.next();
        }
        self.end = self.end.max(header.end());
        Ok(self.bytes < PAGE_BYTES)
    }
}

/// The pages of all logs of a node. Clones share them.
#[derive(Clone, derive_more::Debug)]
#[debug("JobPages")]
pub struct JobPages(Arc<Shared>);

struct Shared {
    max_bytes: usize,
    max_decompressed_bytes: usize,
    cache: Mutex<Cache>,
    /// Held while a large batch is decompressed.
    expanding: tokio::sync::Mutex<()>,
}

/// A page's place in the cache: its replica, and its end.
type PageKey = (ReplicaKey, Offset);

#[derive(Default)]
struct Cache {
    /// Each page, and its key in `by_age`.
    pages: BTreeMap<PageKey, (Arc<Page>, u64)>,
    by_age: BTreeMap<u64, PageKey>,
    inserted: u64,
    bytes: usize,
}

impl Cache {
    fn get(&self, replica: ReplicaKey, offset: Offset) -> Option<Arc<Page>> {
        let mut later = self.pages.range((replica, offset.next())..=(replica, Offset::new(u64::MAX)));
        let (_, (page, _)) = later.next()?;
        page.contains(offset).then(|| Arc::clone(page))
    }

    fn insert(&mut self, replica: ReplicaKey, page: Arc<Page>, max_bytes: usize) {
        let key = (replica, page.end);
        self.remove(key);
        self.inserted += 1;
        self.bytes += page.bytes;
        self.by_age.insert(self.inserted, key);
        self.pages.insert(key, (page, self.inserted));
        while self.bytes > max_bytes
            && let Some((_, oldest)) = self.by_age.first_key_value()
        {
            self.remove(*oldest);
        }
    }

    fn remove(&mut self, key: PageKey) {
        if let Some((page, age)) = self.pages.remove(&key) {
            self.by_age.remove(&age);
            self.bytes -= page.bytes;
        }
    }
}

impl JobPages {
    /// Creates a cache of at most `max_bytes`. A batch whose records have more than `max_decompressed_bytes` counts as
    /// unreadable.
    pub fn new(max_bytes: usize, max_decompressed_bytes: usize) -> Self {
        let expanding = tokio::sync::Mutex::default();
        Self(Arc::new(Shared { max_bytes, max_decompressed_bytes, cache: Mutex::default(), expanding }))
    }

    /// Size of the cached pages, and its limit, in bytes.
    pub fn footprint(&self) -> Gauge {
        Gauge { name: "job-cache-bytes", value: self.0.cache.lock().bytes as u64, bound: self.0.max_bytes as u64 }
    }
}

/// The limits for a log without a node.
impl Default for JobPages {
    fn default() -> Self {
        Self::new(32 << 20, 128 << 20)
    }
}

/// Reads the contents of one log's offsets.
pub(super) struct PageReader {
    pages: JobPages,
    tasks: Arc<dyn Spawn>,
    /// Held during a read. The workers of one entry need the same page, and only the first one should read it.
    reading: tokio::sync::Mutex<()>,
}

impl PageReader {
    pub(super) fn new(pages: JobPages, tasks: Arc<dyn Spawn>) -> Self {
        Self { pages, tasks, reading: tokio::sync::Mutex::default() }
    }

    /// Returns a page that contains `offset`, which has to be before the log's last stable offset.
    pub(super) async fn page(&self, log: &LogView, offset: Offset) -> Result<Arc<Page>, ReadError> {
        let Shared { cache, max_bytes, .. } = &*self.pages.0;
        let cached = || cache.lock().get(log.key(), offset);
        if let Some(page) = cached() {
            return Ok(page);
        }
        let _alone = self.reading.lock().await;
        if let Some(page) = cached() {
            return Ok(page);
        }
        let page = Arc::new(Box::pin(self.read(log, offset)).await?);
        if !page.contains(offset) {
            return Err(ReadError::unavailable(format!("this replica cannot read offset {offset} yet")));
        }
        cache.lock().insert(log.key(), Arc::clone(&page), *max_bytes);
        Ok(page)
    }

    /// Drops `page` from the cache if the offsets before `used_end` include its last record.
    pub(super) fn on_used(&self, log: &LogView, page: &Page, used_end: Offset) {
        let records_end = page.records.last().map_or(page.start, |(last, _)| last.next());
        if used_end >= records_end {
            self.pages.0.cache.lock().remove((log.key(), page.end));
        }
    }

    /// Reads and decodes the page that begins at `from`.
    async fn read(&self, log: &LogView, from: Offset) -> Result<Page, ReadError> {
        let read = match log.read(from, PAGE_BYTES as u64).await {
            Ok(read) => read,
            Err(ReadError::OutOfRange { range }) if from < range.start() => {
                return Ok(Page::empty(from, range.start()));
            }
            Err(error) => return Err(error),
        };
        let mut page = Page::empty(from, from);
        for batch in &read.batches {
            let header = header_of(batch).map_err(ReadError::storage)?;
            let extended = if placeholder::is_loss(batch.shared()) {
                Err(Fault::Lost)
            } else {
                self.extend(&mut page, batch).await?.map_err(Fault::from)
            };
            match extended {
                Ok(true) => {}
                Ok(false) => break,
                // The page ends before the unreadable records, which begin the next one.
                Err(_) if page.end > from => break,
                Err(_) if header.base_offset > from => return Ok(Page::empty(from, header.base_offset)),
                Err(fault) => return Ok(Page { fault: Some(fault), ..Page::empty(from, header.end()) }),
            }
        }
        Ok(page)
    }

    /// Calls [`Page::extend`], on a thread of its own if the batch is large.
    async fn extend(&self, page: &mut Page, batch: &PlacedBatch) -> Result<Result<bool, BatchError>, ReadError> {
        let Shared { max_decompressed_bytes, expanding, .. } = &*self.pages.0;
        let max_bytes = *max_decompressed_bytes;
        match page.extend(batch, INLINE_BYTES.min(max_bytes)) {
            Err(BatchError::TooLarge { .. }) if max_bytes > INLINE_BYTES => {}
            extended => return Ok(extended),
        }
        let _alone = expanding.lock().await;
        let mut moved = std::mem::replace(page, Page::empty(page.start, page.start));
        let batch = batch.clone();
        let computed = self.tasks.compute("decode-jobs", move || {
            let extended = moved.extend(&batch, max_bytes);
            (moved, extended)
        });
        let (moved, extended) = computed.await.ok_or_else(|| ReadError::unavailable("the node is ending"))?;
        *page = moved;
        Ok(extended)
    }
}

/// Returns the header of `batch`, with its base offset in the log.
fn header_of(batch: &PlacedBatch) -> Result<BatchHeader, BatchError> {
    Ok(BatchHeader { base_offset: batch.base_offset()?, ..BatchHeader::parse_sparse(batch.shared())? })
}

/// Memory that `record` takes, in bytes. No encoding of it is larger.
pub(super) fn size_of_record(record: &Record) -> usize {
    let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter().map(|header| OVERHEAD_BYTES + header.key.len() + length(&header.value));
    OVERHEAD_BYTES + length(&record.key) + length(&record.value) + headers.sum::<usize>()
}

/// Copies the bytes of `record`, so that it does not keep its whole batch in memory.
fn copy(record: Record) -> Record {
    let copied = |bytes: Option<Bytes>| bytes.as_deref().map(Bytes::copy_from_slice);
    let headers = record.headers.into_iter().map(|header| Header { key: header.key, value: copied(header.value) });
    Record {
        timestamp: record.timestamp,
        key: copied(record.key),
        value: copied(record.value),
        headers: headers.collect(),
    }
}

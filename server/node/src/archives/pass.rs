//! One pass: reads the old archive and the entries after it, and writes the next archive.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_formats::stored::{self, Span};
use quipu_protocol::Offset;
use quipu_protocol::batch::{self, PlacedBatch};
use quipu_state::log::{Due, LogReplica, ReadError, Work};

use super::Archives;
use super::error::ArchiveError;
use super::index::{Extent, Index};
use super::keys::KeyMap;
use super::pace::GrowthCredit;
use super::writer::ArchiveWriter;

/// Size of one read from the journal.
const PORTION_BYTES: u64 = 1 << 20;

/// Number of objects after which an upload is committed, so that the replicas can free their space.
const OBJECTS_PER_PASS: u64 = 64;

impl Archives {
    pub(super) async fn pass(&self, log: &LogReplica) -> Result<(), ArchiveError> {
        let mut writer = ArchiveWriter::begin(self, log).await?;
        let committed = async {
            let old = match self.load_index(log.key().group, &writer.before).await {
                // Otherwise a lost index would stay forever, and new replicas would wait for it.
                Err(_) if writer.before.end() <= log.range().start() => None,
                loaded => Some(loaded?),
            };
            let credit = GrowthCredit::new(log);
            let empty = Index::default();
            Pass { owner: self, log, old: old.as_ref().unwrap_or(&empty), writer: &mut writer, credit }.run().await?;
            Ok(old.map(|old| old.extents))
        };
        match committed.await {
            Ok(old) => self.sweep(log, writer.id, old.as_deref(), &writer.extents).await,
            Err(error) => {
                writer.abort().await;
                Err(error)
            }
        }
    }
}

struct Pass<'a, 'b> {
    owner: &'a Archives,
    log: &'a LogReplica,
    old: &'a Index,
    writer: &'a mut ArchiveWriter<'b>,
    credit: GrowthCredit,
}

/// An extent, or some entries.
struct Portion<'a> {
    batches: Vec<Bytes>,
    span: Span,
    extent: Option<&'a Extent>,
}

impl<'a> Pass<'a, '_> {
    async fn run(mut self) -> Result<(), ArchiveError> {
        // Planned again: the commit of a former leader may have been applied since.
        let keys = match self.log.next_pass(&self.writer.config)? {
            Due::Now(Work::Compact { new, expired, .. }) => Some(self.compact(new, expired).await?),
            Due::Now(Work::Upload { offsets, .. }) => {
                self.upload(offsets).await?;
                None
            }
            _ => {
                self.keep(Offset::ZERO..self.writer.before.end()).await?;
                None
            }
        };
        let mut archive = self.writer.finish(self.old).await?;
        if let Some(keys) = &keys {
            keys.lock().describe(&mut archive, self.log.times_of(None)?.0);
        }
        self.writer
            .commit(stored::CommitArchive { archive: Some(archive), compacts: keys.is_some(), imported_start: None })
            .await
    }

    async fn compact(&mut self, new: Range<Offset>, expired: Offset) -> Result<Arc<Mutex<KeyMap>>, ArchiveError> {
        let salt = self.owner.context.environment().random.next();
        let keys = Arc::new(Mutex::new(KeyMap::new(new.clone(), expired, self.owner.options().max_keys, salt)));
        let mut rest = new;
        while let Some(Portion { batches, .. }) = self.read(&mut rest).await? {
            let keys = Arc::clone(&keys);
            let add = move || {
                let mut keys = keys.lock();
                for batch in &batches {
                    keys.add(batch);
                }
                keys.end()
            };
            rest.end = self.owner.compute(add).await?;
        }
        let first_survivor = self
            .owner
            .compute({
                let keys = Arc::clone(&keys);
                move || keys.lock().first_survivor()
            })
            .await?;
        rest.start = Offset::ZERO;
        loop {
            if rest.start.max(self.log.range().start()) >= self.writer.before.end() {
                rest.start = rest.start.max(first_survivor);
            }
            let Some(Portion { batches, span, extent }) = self.read(&mut rest).await? else { break };
            let keys = Arc::clone(&keys);
            let max_bytes = self.writer.config.max_batch_bytes.unwrap_or_default() as usize;
            let filter = move || {
                let kept: Vec<Bytes> = batches.iter().flat_map(|batch| keys.lock().filter(batch, max_bytes)).collect();
                (kept == batches, kept)
            };
            let (is_unchanged, kept) = self.owner.compute(filter).await?;
            match extent.filter(|extent| {
                is_unchanged && extent.object.is_none() && span.bytes >= self.writer.extent_bytes() / 2
            }) {
                Some(extent) => self.writer.keep(extent).await?,
                None => self.writer.add(&kept, span).await?,
            }
        }
        self.keep(rest.start..self.writer.before.end()).await?;
        Ok(keys)
    }

    async fn upload(&mut self, mut offsets: Range<Offset>) -> Result<(), ArchiveError> {
        self.keep(Offset::ZERO..offsets.start).await?;
        let mut bytes = 0;
        while bytes < OBJECTS_PER_PASS * self.writer.extent_bytes()
            && let Some(portion) = self.read(&mut offsets).await?
        {
            self.writer.add(&portion.batches, portion.span).await?;
            bytes += portion.span.bytes;
        }
        self.keep(offsets.start..self.writer.before.end()).await
    }

    /// Keeps the extents whose last record is among `offsets`, and is not trimmed.
    async fn keep(&mut self, offsets: Range<Offset>) -> Result<(), ArchiveError> {
        let start = offsets.start.max(self.log.range().start());
        for extent in &self.old.extents {
            if start.get() < extent.span.end && extent.span.end <= offsets.end.get() {
                self.writer.keep(extent).await?;
            }
        }
        Ok(())
    }

    /// Reads the first of `offsets` that are not trimmed, and removes them. Extents and batches are not cut.
    async fn read(&mut self, offsets: &mut Range<Offset>) -> Result<Option<Portion<'a>>, ArchiveError> {
        let portion = loop {
            self.writer.check_is_wanted()?;
            offsets.start = offsets.start.max(self.log.range().start());
            if offsets.is_empty() {
                return Ok(None);
            }
            let extents = &self.old.extents;
            if let Some(extent) = extents.get(extents.partition_point(|extent| extent.span.end <= offsets.start.get()))
            {
                let batches = batch::split(self.owner.load(self.log.key().group, extent).await?);
                let batches = batches.map(|batch| batch.map(|(_, batch)| batch)).collect::<Result<_, _>>()?;
                break Portion { batches, span: extent.span, extent: Some(extent) };
            }
            match read_entries(self.log, offsets).await {
                Err(_) if offsets.start < self.log.range().start() => {}
                Err(ReadError::Overloaded { .. }) => self.owner.context.clock().sleep(super::CHECK_INTERVAL).await,
                portion => break portion?,
            }
        };
        offsets.start = Offset::new(portion.span.end);
        let pause = self.owner.pause_for(self.log, &mut self.credit, portion.span.bytes);
        self.writer.is_paced = !pause.is_zero();
        if !pause.is_zero() {
            self.owner.context.clock().sleep(pause).await;
        }
        Ok(Some(portion))
    }
}

async fn read_entries(log: &LogReplica, offsets: &Range<Offset>) -> Result<Portion<'static>, ReadError> {
    let mut read = log.read(offsets.start, PORTION_BYTES).await?;
    while let Some(Ok(base)) = read.batches.last().map(PlacedBatch::base_offset)
        && base >= offsets.end
    {
        read.batches.pop();
        read.next = base;
    }
    let (first_time, _) = log.times_of(Some(offsets.start))?;
    let (time, clock) = log.times_of(Some(Offset::new(read.next.get() - 1)))?;
    let span = Span {
        end: read.next.get(),
        bytes: read.batches.iter().map(|batch| batch.len() as u64).sum(),
        first_time: first_time.get(),
        time: time.get(),
        clock: clock.get(),
        ..Span::default()
    };
    Ok(Portion { batches: read.batches.into_iter().map(PlacedBatch::into_bytes).collect(), span, extent: None })
}

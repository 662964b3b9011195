//! Background work: preparing segments ahead of use, and indexing full ones.
//!
//! ```text
//!   segment full ─► next spare: file, space, header, sync ─► manifest ─► ready
//!                └► manifest: its end ─► index rows ─► seal hook ─► Kv::flush ─► memory released
//!                     └► oldest segments relocated, reclaimed, reused (gc)
//! ```
//!
//! One task after another, on the background lane.

use std::io;
use std::sync::Arc;

use quipu_protocol::point;

use super::committer::Event;
use super::space::Need;
use super::state::JournalState;
use crate::disk::{Lane, Operation, Outcome};
use crate::journal::Shared;
use crate::journal::index::{self, Indexed, LiveBytes, SealedSegment};
use crate::journal::manifest::Segment;
use crate::journal::segment::{self, Preparation, SegmentFile};
use crate::kv::KvError;

impl Shared {
    /// Runs `task` on the background lane, or `refused` if the lane is full or closed.
    pub(in crate::journal) fn submit_task(
        self: &Arc<Self>,
        task: impl FnOnce(&Arc<Self>) + Send + 'static,
        refused: impl FnOnce(&Arc<Self>, io::Error) + Send + 'static,
    ) {
        let running = self.clone();
        let refusing = self.clone();
        let operation = Operation::Task(Box::new(move || task(&running)));
        let done = Box::new(move |result: io::Result<Outcome>| {
            if let Err(error) = result {
                refused(&refusing, error);
            }
        });
        self.disk.submit(Lane::Background, operation, done);
    }

    /// Returns whether another segment should be prepared now. After a failure, or while
    /// space is low, only if the committer cannot continue without one. Refused writes
    /// start an attempt by [`retry_spare`](Self::retry_spare).
    pub(in crate::journal) fn wants_spare(&self, state: &JournalState) -> bool {
        let starved = state.committer.is_starved();
        let wanted = starved || self.lacks_spare(state);
        let is_tight = state.no_space.is_some() || state.low_space.is_some();
        let due = !is_tight || starved;
        let writing = state.committer.stopped().is_none() && !state.committer.is_closed();
        wanted && due && writing && !state.preparing
    }

    /// Returns whether fewer segments are prepared than the configuration wants.
    pub(in crate::journal) fn lacks_spare(&self, state: &JournalState) -> bool {
        let lacks_room = self.config.allocates_reserve && state.committer.available() < self.config.prepared_room();
        lacks_room || state.committer.spares() < self.config.spare_segments
    }

    pub(in crate::journal) fn submit_preparation(self: &Arc<Self>) {
        let prepare = |shared: &Arc<Self>| _ = shared.prepare_for(Need::Ahead);
        self.submit_task(prepare, |shared, error| shared.no_spare(&error, Need::Promised));
    }

    /// Prepares a segment if `need` or the committer asks for one. Returns true if it did.
    pub(in crate::journal) fn prepare_for(self: &Arc<Self>, need: Need) -> bool {
        let state = self.lock();
        let lacks_spare = self.lacks_spare(&state);
        let starved = state.committer.is_starved();
        let need = if starved && state.committer.is_blocked() {
            Need::Promised
        } else if starved {
            Need::Now
        } else {
            need
        };
        // An entry, or data from an older configuration, may need a longer one.
        let min_bytes = if starved { state.committer.least_segment() } else { 0 };
        drop(state);
        let bytes = self.config.segment_bytes.max(min_bytes);
        // A reclaimed segment may have become a spare meanwhile.
        let wanted = need != Need::Ahead || lacks_spare;
        let prepared = if wanted { self.may_prepare_segment(need, bytes) } else { Ok(false) };
        let mut prepared = prepared.and_then(|has_space| has_space.then(|| self.prepare_segment(bytes)).transpose());
        // The copies of an emergency round may have taken the last sector, and nothing is reclaimed without a mark
        // behind them. Sorted segments are short, so the ones that were reclaimed may have freed less than a segment.
        if prepared.is_err() && starved && need == Need::Now && self.background().gc.awaits_mark() {
            prepared = self.prepare_segment(min_bytes).map(Some);
        }
        match prepared {
            Ok(Some(file)) => {
                self.note_low_space();
                let mut state = self.lock();
                state.preparing = false;
                state.counters.created_segments += 1;
                let low = state.low_space.is_some();
                drop(state);
                self.spare_ready(file);
                if low && let Err(error) = self.limit_writes() {
                    tracing::warn!(%error, "cannot determine the free space of the disk");
                }
                return true;
            }
            // No segment was prepared: a spare exists already, or the remaining space is kept for writes that
            // cannot continue without it.
            Ok(None) => {
                let mut state = self.lock();
                state.preparing = false;
                let was_refused = state.no_space.take().is_some();
                drop(state);
                self.drive();
                if was_refused {
                    self.report_space();
                }
            }
            Err(error) => self.no_spare(&error, need),
        }
        false
    }

    /// Prepares a segment of at least `min_bytes` from free space that is too little for a usual one. Returns true if it
    /// did.
    pub(in crate::journal) fn prepare_short_segment(self: &Arc<Self>, min_bytes: u64) -> bool {
        let bytes = self.disk.free_bytes().map_or(0, |free| self.short_segment_bytes(free));
        if bytes < min_bytes {
            return false;
        }
        match self.prepare_segment(bytes) {
            Ok(file) => {
                self.lock().counters.created_segments += 1;
                self.spare_ready(file);
                true
            }
            Err(error) => {
                tracing::warn!(%error, bytes, "cannot prepare a short journal segment");
                false
            }
        }
    }

    /// Adds a segment that can be written to from now on.
    pub(in crate::journal) fn spare_ready(self: &Arc<Self>, file: SegmentFile) {
        // If the disk has no space for a further segment, `no_space` stays set, so that only writes which fit are
        // accepted.
        let is_last = self.disk.free_bytes().map_or(true, |free| self.check_reserve(free).is_err());
        let mut state = self.lock();
        let was_refused = !is_last && state.no_space.take().is_some();
        let Segment { id: segment, bytes, .. } = file.segment;
        state.segments.insert(segment, file.segment);
        state.writable.insert(segment, Arc::new(file));
        state.step(Event::SpareReady { segment, bytes });
        drop(state);
        self.drive();
        if was_refused {
            self.report_space();
        }
    }

    /// Prepares a segment of `bytes`. It replaces the spares that are too short for the
    /// next frame.
    fn prepare_segment(&self, bytes: u64) -> io::Result<SegmentFile> {
        let mut background = self.background();
        let manifest = &mut background.manifest;
        // The number is used up even if this fails: the manifest on the disk
        // may list the segment then.
        let segment = Segment::empty(manifest.take_number(), 1, self.random.next(), bytes);
        if segment::prepare(self.disk.as_ref(), &segment, &self.owner, &self.prepare_writes)? == Preparation::Zeroed {
            let mut state = self.lock();
            state.counters.prepared_bytes += bytes;
            state.zero_ahead.disable();
        }
        point!("segment-prepared");
        self.make_space_for_manifest();
        let short = self.lock().committer.short_spares();
        let mut extended = manifest.clone();
        extended.segments.retain(|segment| !short.contains(&segment.id));
        extended.segments.push(segment);
        extended.write(self.disk.as_ref())?;
        *manifest = extended;
        drop(background);
        self.drop_spares(&short);
        SegmentFile::open(&self.disk, segment)
    }

    /// Removes spares that the manifest does not list any more.
    fn drop_spares(&self, ids: &[u64]) {
        let mut state = self.lock();
        state.committer.drop_spares(ids);
        for id in ids {
            state.segments.remove(id);
            state.writable.remove(id);
        }
        drop(state);
        for id in ids {
            // If it stays, the next start removes it.
            let _ = self.disk.remove(&segment::path(*id));
        }
    }

    /// Records that no segment was prepared for `need`.
    pub(in crate::journal) fn no_spare(self: &Arc<Self>, error: &io::Error, need: Need) {
        point!("no-space");
        let reason: Arc<str> = error.to_string().into();
        let mut state = self.lock();
        state.preparing = false;
        if state.no_space.is_none() {
            tracing::error!(%error, "no journal segment can be prepared");
        }
        state.no_space = Some(reason.clone());
        // If accepted writes began to wait during this attempt, the committer is not told of the failure, which
        // would stop it. They get another attempt, which may use all free space.
        if need == Need::Promised || !state.committer.is_blocked() {
            state.step(Event::NoSpare { reason });
        }
        drop(state);
        self.drive();
    }

    /// Tries again to prepare a segment, after a write was refused for lack of one.
    pub(in crate::journal) fn retry_spare(self: &Arc<Self>) {
        let mut state = self.lock();
        if state.preparing || state.no_space.is_none() || state.committer.stopped().is_some() {
            return;
        }
        state.preparing = true;
        drop(state);
        self.submit_preparation();
    }

    /// Adds sealed segments to the index, oldest first. One that fails stays first: it is
    /// tried again with the next sealed segment, and at each [check of the
    /// space](crate::journal::Journal::check_space).
    pub(in crate::journal) fn index_segments(self: &Arc<Self>) {
        if !self.resolve_switch() {
            return;
        }
        loop {
            let next = {
                let unindexed = &mut self.lock().unindexed;
                assert!(
                    unindexed.iter().is_sorted_by_key(|sealed| sealed.indexed.segment),
                    "segments are indexed in their order"
                );
                unindexed.pop_front()
            };
            let Some(sealed) = next else { return };
            let segment = sealed.indexed.segment;
            match self.index_segment(&sealed) {
                Ok(()) => {
                    if std::mem::take(&mut self.background().index_behind) {
                        point!("index-caught-up");
                        tracing::info!(segment, "a journal segment is indexed after a failure");
                    }
                    self.indexed(sealed);
                }
                Err(error) => {
                    self.lock().unindexed.push_front(sealed);
                    if !std::mem::replace(&mut self.background().index_behind, true) {
                        let error: &(dyn std::error::Error + 'static) = &error;
                        tracing::error!(error, segment, "cannot index a journal segment; retrying later");
                    }
                    return;
                }
            }
        }
    }

    /// Tries again to index segments after a failure.
    pub(in crate::journal) fn retry_index(self: &Arc<Self>) {
        let mut state = self.lock();
        let is_behind = !state.unindexed.is_empty() || state.is_switching;
        let is_due = is_behind && !state.is_closing();
        // At most one attempt waits in the lane, however long the lane hangs.
        let submits = is_due && !state.retrying_index;
        if submits {
            state.retrying_index = true;
        }
        drop(state);
        if submits {
            let retry = |shared: &Arc<Self>| {
                shared.lock().retrying_index = false;
                shared.index_segments();
            };
            self.submit_task(retry, |shared, _| shared.lock().retrying_index = false);
        }
    }

    /// Adds one segment's rows and makes them durable. May be repeated.
    fn index_segment(self: &Arc<Self>, sealed: &SealedSegment) -> Result<(), KvError> {
        let SealedSegment { indexed, replicas, .. } = sealed;
        self.make_space_for_index();
        let mut background = self.background();
        if background.manifest.seal(indexed.segment, indexed.end)
            && let Err(error) = background.manifest.write(self.disk.as_ref())
        {
            // This is harmless: the next segment's first commit also records the end of this one.
            tracing::warn!(%error, segment = indexed.segment, "cannot record in the manifest that a segment is full");
        }
        point!("segment-sealed");
        if background.index_behind {
            // The attempt that failed counted rows that were not written.
            background.gc.live_bytes = LiveBytes::load(self.kv.as_ref())?;
        }
        index::add_segment(self.kv.as_ref(), &mut background.gc.live_bytes, replicas, *indexed)?;
        drop(background);
        if let Some(hook) = self.hooks.seal.get() {
            self.run_callback(|| hook());
        }
        point!("index-written");
        self.kv.flush()
    }

    /// Updates the state after the index covers a segment, on stable storage.
    fn indexed(self: &Arc<Self>, sealed: SealedSegment) {
        let SealedSegment { indexed: Indexed { segment, .. }, replicas, state_bytes } = sealed;
        let mut state = self.lock();
        for sealed in &replicas {
            if sealed.is_retired() {
                state.drop_retired(sealed.key());
            } else if let Some(replica) = state.replicas.get_mut(&sealed.key()) {
                replica.indexed(segment);
            }
        }
        // Liveness that was unknown before may be known now.
        state.may_free = true;
        // Reads that began before may still use older locations from the index.
        let barrier = state.next_read;
        drop(state);
        self.background().gc.indexed(segment, state_bytes, barrier);
        self.collect_garbage();
    }

    /// Flushes the index, and then reports that the journal is closed.
    pub(in crate::journal) fn flush_and_close(self: &Arc<Self>) {
        if let Err(error) = self.kv.flush() {
            tracing::warn!(%error, "cannot flush the journal's index");
        }
        self.closed();
    }

    /// Calls the callbacks that wait for the journal to close.
    pub(in crate::journal) fn closed(self: &Arc<Self>) {
        let closers = std::mem::take(&mut self.lock().closers);
        for done in closers {
            self.run_callback(|| done(Ok(())));
        }
    }
}

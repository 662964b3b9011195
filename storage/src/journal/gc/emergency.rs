//! Reclaims space while the disk is below the low-space mark.
//!
//! The regular garbage collection starts when a segment fills up. On a nearly full disk few appends are accepted,
//! so that rarely happens. This module instead works in *rounds*, each of which empties and reclaims some of the
//! oldest segments. A quiet journal fills no segments either, and makes such rounds if its oldest segments
//! are mostly dead together.
//!
//! ```text
//!   estimate the gain ─► relocate live data of the ─► durable and marked
//!   before any write     oldest segments                │ earlier reads are done
//!                                                       ▼
//!                                                     reclaim them
//! ```
//!
//! Relocated data goes into prepared segments, without sealing the open one. If needed,
//! one more segment is prepared from the reserve below the mark; the first reclaimed
//! segment returns that space. Until a segment is sealed, rows of the index may point
//! into reclaimed segments. Such rows belong to purged entries, which are never read, or
//! to relocated ones, whose new location is kept in memory.
//!
//! # Invariants
//! - Each round leaves room for other writes ([`Shared::kept_by_round`]). If those writes take the room that the
//!   round had planned to use, it reclaims the segments that it has emptied so far.
//! - A round begins only if reclaiming all segments up to some target is worthwhile. That has to free at least a
//!   quarter of a segment, and either 1/16 of the reclaimed bytes or all the missing space. It may take several
//!   rounds to reach the target.
//! - A reclaimed segment holds nothing that replay needs after a crash: all its live data is in a later segment,
//!   followed by a durable mark.

use std::sync::Arc;

use quipu_protocol::point;

use crate::journal::manifest::Segment;
use crate::journal::write::committer::Event;
use crate::journal::write::packing::Packing;
use crate::journal::write::state::Liveness;
use crate::journal::{Shared, index};
use crate::kv::KvError;

/// Bytes of frames that are examined in one step.
const LOOK_BYTES: u64 = 4 << 20;

/// Number of index rows that are read at once.
const ROWS: usize = 1024;

/// Maximum amount of live data that one round relocates, in segments.
const MAX_RELOCATED_SEGMENTS: u64 = 16;

/// Number of segments' worth of live data that the round of a quiet journal may move to reach the dead data behind it.
const MAX_QUIETLY_PASSED_SEGMENTS: u64 = 2;

/// Assumed frame size of hard state and snapshots, in bytes.
const STATE_PIECE_BYTES: u64 = 4 << 10;

/// The net gain of a round must be at least the reclaimed bytes divided by this number. Otherwise too much would be
/// rewritten for too little space, and appends stay refused.
const WORTH: u64 = 16;

/// Progress of a round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::journal) enum Round {
    /// No round is running.
    #[default]
    Idle,
    /// Live data of the segments through this one is being relocated.
    Writing { through: u64 },
    /// The relocation from the segments through this one has ended, as far as there was room.
    Written { through: u64 },
    /// The segments through this one hold no live data, once a durable mark follows all frames that were staged
    /// through `frame`.
    Settling { through: u64, frame: u64 },
    /// The segments through this one hold no live data, but reads with a number below `barrier` may still use them.
    Dead { through: u64, barrier: u64 },
}

impl Shared {
    /// Continues the round as far as possible. Runs on the background lane.
    pub(in crate::journal) fn run_emergency_gc(self: &Arc<Self>) {
        let mut state = self.lock();
        state.emergency_gc_queued = false;
        let low = state.low_space.is_some();
        let writing = state.is_writing();
        drop(state);
        if low && self.kv.has_failed() {
            self.make_space_for_index();
        }
        if !writing || self.background().index_behind {
            return;
        }
        if !low {
            // Appends fill segments again, which starts the regular garbage collection.
            self.background().gc.end_round();
            return;
        }
        if let Err(error) = self.continue_round() {
            tracing::error!(%error, "cannot determine the live data of journal segments");
        }
    }

    /// Continues the round of a quiet journal on the background lane.
    pub(in crate::journal) fn collect_quietly(self: &Arc<Self>) {
        let mut state = self.lock();
        if state.low_space.is_some() || state.emergency_gc_queued {
            return;
        }
        state.emergency_gc_queued = true;
        drop(state);
        let collect = |shared: &Arc<Self>| {
            shared.lock().emergency_gc_queued = false;
            let is_writing = shared.lock().is_writing();
            let is_ready = is_writing && !shared.background().index_behind;
            if is_ready && let Err(error) = shared.continue_round() {
                tracing::warn!(%error, "cannot determine the live data of journal segments");
            }
        };
        self.submit_task(collect, |shared, _| shared.lock().emergency_gc_queued = false);
    }

    /// Advances the round from state to state, until it has to wait or has ended.
    fn continue_round(self: &Arc<Self>) -> Result<(), KvError> {
        self.load_last_indexed()?;
        self.reclaim_dead();
        loop {
            let round = self.background().gc.round;
            tracing::debug!(?round, "emergency collection");
            match round {
                Round::Idle => self.begin_round()?,
                Round::Writing { .. } => {}
                Round::Written { through } => self.find_dead(through)?,
                Round::Settling { through, frame } => self.settle(through, frame),
                Round::Dead { through, barrier } => self.reclaim_through(through, barrier),
            }
            if self.background().gc.round == round {
                return Ok(());
            }
        }
    }

    /// Loads the number of the last indexed segment from Kv, unless it is known. After a start it is unknown until
    /// a segment is sealed.
    fn load_last_indexed(&self) -> Result<(), KvError> {
        let mut background = self.background();
        if background.gc.has_indexed() {
            return Ok(());
        }
        let kv = self.kv.as_ref();
        let (Some(indexed), Some(replicas)) = (index::indexed(kv)?, index::replicas(kv)?) else { return Ok(()) };
        let state_bytes = replicas.iter().map(|(_, replica)| replica).collect();
        background.gc.indexed(indexed.segment, state_bytes, 0);
        Ok(())
    }

    /// Begins a round if one is worthwhile. That is estimated only if data may have died since the last estimate.
    fn begin_round(self: &Arc<Self>) -> Result<(), KvError> {
        let has_changed = || {
            let state = &mut *self.lock();
            let may_free = if state.low_space.is_some() { &mut state.may_free } else { &mut state.may_free_quietly };
            std::mem::take(may_free)
        };
        if self.background().gc.is_relocating() || !has_changed() {
            return Ok(());
        }
        let Some((through, kept_bytes)) = self.worthwhile_round()? else { return Ok(()) };
        point!("emergency-gc-round");
        self.background().gc.round = Round::Writing { through };
        let oldest = self.background().reclaimable().first().copied();
        if let Some(oldest) = oldest {
            self.background().gc.begin_emergency(oldest, kept_bytes, true);
            self.relocate();
        }
        Ok(())
    }

    /// Plans a round. Returns the last segment to relocate live data from, and the room that the relocation of the
    /// oldest segment has to leave. Returns `None` if no round is worthwhile.
    ///
    /// 1. It simulates the relocation of one segment after the other, oldest first.
    /// 2. `fitting` becomes the last segment whose live data still fits into the available space.
    /// 3. `best` becomes the last segment up to which the gain is worth the writes. Unless space is low, that segment
    ///    has to be mostly dead, and so have all segments up to it together.
    /// 4. The round ends at the earlier of the two.
    fn worthwhile_round(&self) -> Result<Option<(u64, u64)>, KvError> {
        let segment_bytes = self.config.segment_bytes;
        let candidates = self.background().reclaimable();
        let state = self.lock();
        let mut packing = state.committer.packing();
        let start = packing.reached();
        let spares = state.committer.spares() as u64;
        let low = state.low_space;
        let segments = spares + low.map_or(0, |low| self.reserve(low));
        // Nothing is freed before the oldest segment is, so its relocation may use all free space.
        let for_oldest = spares + low.map_or(0, |low| low.free / segment_bytes);
        let short_bytes = low.map_or(0, |low| self.short_segment_bytes(low.free % segment_bytes));
        let state_bytes = state.state_bytes.clone();
        drop(state);
        let missing = low.map_or(u64::MAX, |low| low.bound.saturating_sub(low.free));
        let mut written = 0;
        let mut freed = 0;
        let mut all_live_bytes = 0;
        let mut all_collectable_bytes = 0;
        let mut passed_bytes = 0;
        let mut fits = true;
        let mut fitting = None;
        let mut best = None;
        let mut kept_by_oldest = 0;
        for (ordinal, segment) in candidates.iter().enumerate() {
            let state_bytes = state_bytes.in_segment(segment.id);
            let Some(live_bytes) = self.pack(segment.id, state_bytes, &mut packing)? else { break };
            written = packing.reached() - start;
            freed += segment.bytes;
            let background = self.background();
            let collectable_bytes = background.gc.collectable_bytes(segment, None, &background.sorter);
            drop(background);
            let is_mostly_dead = self.config.is_mostly_dead(live_bytes, collectable_bytes);
            all_live_bytes += live_bytes;
            all_collectable_bytes += collectable_bytes;
            if !is_mostly_dead {
                passed_bytes += live_bytes;
            }
            let has_passed_too_much = low.is_none() && passed_bytes > MAX_QUIETLY_PASSED_SEGMENTS * segment_bytes;
            if written > MAX_RELOCATED_SEGMENTS * segment_bytes || has_passed_too_much {
                break;
            }
            let kept = self.kept_by_round(ordinal == 0, live_bytes);
            kept_by_oldest = if ordinal == 0 { kept } else { kept_by_oldest };
            fits &= match ordinal {
                // As a last resort, the oldest segment may also use the space that is reserved for other writes.
                0 if packing.segments() == for_oldest + 1 => segment_bytes - packing.left() <= short_bytes,
                0 => packing.segments() <= for_oldest,
                _ => packing.segments() + u64::from(packing.left() < kept) <= segments,
            };
            if fits {
                fitting = Some(segment.id);
            }
            let gained = freed.saturating_sub(written);
            // The last segment must contribute to the gain, too.
            let contributes = live_bytes <= segment.bytes - segment.bytes / WORTH;
            let are_mostly_dead = is_mostly_dead && self.config.is_mostly_dead(all_live_bytes, all_collectable_bytes);
            let is_worthwhile = gained >= segment_bytes / 4 && gained >= freed / WORTH && contributes;
            if is_worthwhile && (low.is_some() || are_mostly_dead) {
                best = Some(segment.id);
                if gained >= missing.saturating_add(segment_bytes) {
                    break;
                }
            }
        }
        if best.is_none() && fitting.is_some() && low.is_some() {
            best = self.end_of_dead_entries(&candidates, missing)?;
        }
        let through = fitting.zip(best).map(|(fitting, best)| best.min(fitting));
        tracing::debug!(segments, written, freed, ?fitting, ?best, "estimated gain of an emergency collection");
        Ok(through.map(|through| (through, kept_by_oldest)))
    }

    /// Room that a round leaves after it has relocated `live_bytes` of a segment, in bytes.
    ///
    /// No space returns without the oldest segment. It leaves room only for small writes, and
    /// even that only if it has much to copy. Later segments can wait for the next round, so they
    /// leave room for the appends that were accepted before the disk was known to be full.
    fn kept_by_round(&self, is_oldest: bool, live_bytes: u64) -> u64 {
        match (is_oldest, live_bytes) {
            (true, _) => live_bytes.min(self.config.segment_bytes / 8),
            (false, 0) => 0,
            (false, _) => self.config.segment_bytes / 2,
        }
    }

    /// Returns the first segment up to which the dead entries add up to the `missing` bytes, or to enough to be
    /// worth the rewriting. Any number of segments with live data may lie before it. Each round moves some of them
    /// to the end of the journal.
    fn end_of_dead_entries(&self, candidates: &[Segment], missing: u64) -> Result<Option<u64>, KvError> {
        let mut gained = 0;
        let mut freed = 0;
        for segment in candidates {
            let dead_bytes = self.dead_entry_bytes(segment.id)?;
            freed += segment.bytes;
            if dead_bytes >= segment.bytes / WORTH {
                gained += dead_bytes;
                if gained >= self.config.segment_bytes / 4 && gained >= missing.min(freed / WORTH) {
                    return Ok(Some(segment.id));
                }
            }
        }
        Ok(None)
    }

    /// Size of the dead entries in segment `id`, in bytes. Examines its frames only if a
    /// purge or a retirement has reached it.
    fn dead_entry_bytes(&self, id: u64) -> Result<u64, KvError> {
        let usage = self.background().gc.live_bytes.usage(id);
        let mut after = None;
        let mut is_reached = false;
        while !is_reached {
            let page = index::sealed_in(self.kv.as_ref(), id, after, ROWS)?;
            let state = self.lock();
            is_reached = page.iter().filter(|(_, share)| !share.entries.is_empty()).any(|(key, share)| {
                state.replicas.get(key).is_none_or(|replica| {
                    replica.is_retired() || replica.purged().is_some_and(|purged| purged.index >= share.entries.start)
                })
            });
            after = page.last().map(|(key, ..)| *key);
            if page.len() < ROWS {
                break;
            }
        }
        let live_bytes = if is_reached {
            self.pack(id, 0, &mut Packing::from(0, self.config.segment_bytes))?
        } else {
            Some(usage.live_bytes)
        };
        Ok(live_bytes.map_or(0, |live_bytes| usage.entry_bytes.saturating_sub(live_bytes)))
    }

    /// Adds the live data of segment `id` to `packing`, as relocation would write it,
    /// including `state_bytes` bytes of hard state and snapshots. Returns its size in
    /// bytes; `None` if that is unknown.
    fn pack(&self, id: u64, state_bytes: u64, packing: &mut Packing) -> Result<Option<u64>, KvError> {
        let mut live_bytes = state_bytes;
        let pack = |packing: &mut Packing, length| {
            packing.add(length) || {
                packing.roll(self.config.segment_bytes);
                // Segments may have been configured larger before.
                packing.add(length)
            }
        };
        let mut left = state_bytes;
        while left > 0 {
            let piece = left.min(STATE_PIECE_BYTES);
            if !pack(packing, piece) {
                return Ok(None);
            }
            left -= piece;
        }
        let mut at = None;
        loop {
            // The amount that goes into one commit.
            let portion = self.live_frames(id, at, self.config.rewrite_bytes)?;
            let state = self.lock();
            for (key, frame) in portion.frames {
                match state.replicas.get(&key).map_or(Liveness::Dead, |replica| replica.liveness_unless_copied(&frame))
                {
                    Liveness::Live => {
                        let length = u64::from(frame.length);
                        live_bytes += length;
                        if !pack(packing, length) {
                            return Ok(None);
                        }
                    }
                    Liveness::Dead => {}
                    Liveness::Unknown => return Ok(None),
                }
            }
            packing.end_commit();
            drop(state);
            at = portion.next;
            if at.is_none() {
                return Ok(Some(live_bytes));
            }
        }
    }

    /// Returns whether segment `id` holds live entries, or may hold some.
    fn may_hold_live_entries(&self, id: u64) -> Result<bool, KvError> {
        let mut at = None;
        loop {
            let portion = self.live_frames(id, at, LOOK_BYTES)?;
            let state = self.lock();
            let lives = |key, frame| {
                state.replicas.get(key).is_some_and(|replica| replica.liveness_unless_copied(frame) != Liveness::Dead)
            };
            if portion.frames.iter().any(|(key, frame)| lives(key, frame)) {
                return Ok(true);
            }
            drop(state);
            at = portion.next;
            if at.is_none() {
                return Ok(false);
            }
        }
    }

    /// Starts to relocate the round's next segment after `done`. Returns false if there
    /// is none.
    pub(in crate::journal) fn next_of_round(self: &Arc<Self>, done: u64) -> bool {
        let mut background = self.background();
        let Round::Writing { through } = background.gc.round else { return false };
        let next =
            background.manifest.segments.iter().find(|segment| done < segment.id && segment.id <= through).copied();
        if let Some(segment) = next {
            background.gc.begin_emergency(segment, self.kept_by_round(false, segment.bytes), false);
            return true;
        }
        drop(background);
        self.end_writing();
        false
    }

    /// Records that the round relocates nothing more.
    pub(in crate::journal) fn end_writing(self: &Arc<Self>) {
        let mut background = self.background();
        let Round::Writing { through } = background.gc.round else { return };
        background.gc.round = Round::Written { through };
        drop(background);
        self.mark();
    }

    /// Requests a durable mark behind everything that is staged.
    fn mark(self: &Arc<Self>) {
        self.lock().step(Event::MarkWanted);
        self.drive();
    }

    /// Finds the segments through `through` that hold no live data.
    fn find_dead(&self, through: u64) -> Result<(), KvError> {
        let first_with_state = self.lock().state_bytes.first_segment().unwrap_or(u64::MAX);
        let candidates = self.background().reclaimable();
        let mut dead = None;
        for segment in candidates.iter().take_while(|segment| segment.id <= through && segment.id < first_with_state) {
            if self.may_hold_live_entries(segment.id)? {
                break;
            }
            dead = Some(segment.id);
        }
        let mut background = self.background();
        // The purge that made the data dead may only be staged. So the round waits until everything staged so far
        // is marked.
        let frame = self.lock().committer.staged_through();
        background.gc.round = dead.map_or(Round::Idle, |through| Round::Settling { through, frame });
        Ok(())
    }

    /// Advances the round to [`Round::Dead`] if no crash can make data of the segments live again. Otherwise
    /// requests the durable mark that ensures this.
    fn settle(self: &Arc<Self>, through: u64, frame: u64) {
        let mut background = self.background();
        let state = self.lock();
        if state.committer.marked_through() >= frame {
            background.gc.round = Round::Dead { through, barrier: state.next_read };
            return;
        }
        drop((state, background));
        self.mark();
    }

    /// Reclaims the segments through `through` and ends the round, unless a read from before `barrier` still runs.
    fn reclaim_through(self: &Arc<Self>, through: u64, barrier: u64) {
        if self.lock().reads_before(barrier) {
            return;
        }
        loop {
            let oldest = self.background().reclaimable().first().copied().filter(|oldest| oldest.id <= through);
            let Some(oldest) = oldest else { break };
            if let Err(error) = self.reclaim(oldest) {
                tracing::error!(%error, segment = oldest.id, "cannot reclaim a journal segment");
                return;
            }
            point!("emergency-gc-reclaimed");
        }
        self.background().gc.round = Round::Idle;
        // A round that was too large before may fit now.
        let mut state = self.lock();
        state.may_free = true;
        state.may_free_quietly = true;
    }
}

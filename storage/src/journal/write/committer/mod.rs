//! Decides when staged frames are written: one commit in flight, with everything that was
//! staged before it.
//!
//! ```text
//!            staged, or a mark wanted          written and synced
//!   idle ───────────────────────────────► busy ───────────────────► idle
//!     │ what is next does not fit          │ failed
//!     ▼                                    ▼
//!   roll to a prepared segment           stopped, for ever
//!   (or wait for one)
//! ```
//!
//! A pure step function: events in, commands out, in order. It handles sizes and
//! positions, not bytes. The executor keeps staged frames in the same order, and takes as
//! many from the front as a command says.

use std::collections::VecDeque;
use std::sync::Arc;

use super::packing::Packing;
use crate::journal::config::MAX_COMMIT_BYTES;
use crate::journal::format::{FIRST_COMMIT, Position, SECTOR, commit_header_length, segment_for, whole_sectors};

/// Input of the committer.
#[derive(Clone, Debug)]
pub(in crate::journal) enum Event {
    /// A frame of this length was staged. If it does not force a commit, it waits for the
    /// next one.
    Staged { length: u64, forces: bool },
    /// With true, no commit begins, because more frames are about to be staged. False ends that delay.
    Plugged(bool),
    /// The journal is idle: the last commit needs its mark.
    MarkWanted,
    /// The journal should continue in the next segment, although the open one has room. This is ignored unless the
    /// committer is idle and has a spare.
    SealWanted,
    /// A prepared segment of this length is available.
    SpareReady { segment: u64, bytes: u64 },
    /// No segment can be prepared.
    NoSpare { reason: Arc<str> },
    /// The commit in flight is on stable storage.
    Synced,
    /// A write or a sync failed.
    Failed { reason: Arc<str> },
    /// No more frames will be staged. Write the rest and a mark, then report
    /// [`Command::Closed`].
    Closing,
}

/// Output of the committer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::journal) enum Command {
    /// The segment is full: nothing is written to it any more, and its last
    /// commit is synced.
    Seal { segment: u64, end: u64, sequence: u64 },
    /// Write the next `frames` staged frames as one commit, and sync it.
    Commit(Commit),
    /// The commit in flight is durable.
    Complete { wants_mark: bool },
    /// No further write becomes durable: fail the commit in flight and all staged frames.
    Stop { reason: Arc<str> },
    /// Everything staged before closing is durable and marked.
    Closed,
}

/// One commit to be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::journal) struct Commit {
    pub(in crate::journal) place: Position,
    pub(in crate::journal) sequence: u64,
    pub(in crate::journal) mark: Position,
    pub(in crate::journal) frames: usize,
}

/// Position where the journal continues, as replay found it.
#[derive(Clone, Copy, Debug)]
pub(in crate::journal) struct Resume {
    pub(in crate::journal) place: Position,
    /// Length of the open segment's file, in bytes.
    pub(in crate::journal) bytes: u64,
    /// Sequence of the next commit.
    pub(in crate::journal) sequence: u64,
    /// End of the last commit.
    pub(in crate::journal) mark: Position,
    /// True if the last commit holds frames and no later commit marks it.
    pub(in crate::journal) unmarked: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    Idle,
    /// A commit is being written: its end, size, and number of frames.
    Busy {
        end: u64,
        bytes: u64,
        frames: usize,
    },
    Closed,
    Stopped {
        reason: Arc<str>,
    },
}

/// The state machine that groups staged frames into commits.
#[derive(Debug)]
pub(in crate::journal) struct Committer {
    phase: Phase,
    /// Position of the commit in flight, or of the next one.
    place: Position,
    /// Length of the open segment, in bytes.
    segment_bytes: u64,
    /// Sequence of the commit in flight, or of the next one.
    sequence: u64,
    /// End of the last synced commit.
    mark: Position,
    /// Progress of the frames. They are numbered in the order of staging, and number 1 stands for all that replay
    /// found.
    frames: Frames,
    mark_wanted: bool,
    closing: bool,
    is_plugged: bool,
    waiting: VecDeque<Waiting>,
    /// Number of waiting frames that force a commit.
    forcing: usize,
    waiting_bytes: u64,
    /// Number and length in bytes of each prepared segment, in the order of use.
    spares: VecDeque<(u64, u64)>,
}

/// Number of the last frame in each state.
#[derive(Clone, Copy, Debug)]
struct Frames {
    /// The last one that was staged.
    staged: u64,
    /// The last one that forces a commit.
    forcing: u64,
    /// The last one in a commit that is on stable storage.
    synced: u64,
    /// The last one in a commit that is followed by another one.
    marked: u64,
}

#[derive(Clone, Copy, Debug)]
struct Waiting {
    length: u64,
    forces: bool,
}

impl Committer {
    pub(in crate::journal) fn new(resume: Resume) -> Self {
        Self {
            phase: Phase::Idle,
            place: resume.place,
            segment_bytes: resume.bytes,
            sequence: resume.sequence,
            mark: resume.mark,
            frames: Frames { staged: 1, forcing: 1, synced: 1, marked: u64::from(!resume.unmarked) },
            mark_wanted: false,
            closing: false,
            is_plugged: false,
            waiting: VecDeque::new(),
            forcing: 0,
            waiting_bytes: 0,
            spares: VecDeque::new(),
        }
    }

    /// Handles an event; appends the resulting commands to `commands`.
    pub(in crate::journal) fn step(&mut self, event: Event, commands: &mut VecDeque<Command>) {
        if matches!(self.phase, Phase::Stopped { .. } | Phase::Closed) {
            return;
        }
        match event {
            Event::Staged { length, forces } => {
                self.waiting.push_back(Waiting { length, forces });
                self.waiting_bytes += length;
                self.forcing += usize::from(forces);
                self.frames.staged += 1;
                if forces {
                    self.frames.forcing = self.frames.staged;
                }
            }
            Event::Plugged(is_plugged) => self.is_plugged = is_plugged,
            Event::MarkWanted => self.mark_wanted = true,
            Event::SealWanted => {
                if self.is_ready() && self.roll(commands) {
                    // The first commit of a segment records the end of the one before it.
                    self.commit(commands);
                }
            }
            Event::SpareReady { segment, bytes } => {
                let newest = self.spares.back().map_or(self.place.segment, |(newest, _)| *newest);
                assert!(newest < segment, "segments are used in order: {segment} came after {newest}");
                self.spares.push_back((segment, bytes));
            }
            Event::NoSpare { reason } => {
                if self.is_blocked() {
                    return self.stop(format!("no segment can be prepared: {reason}").into(), commands);
                }
                // Only a mark was waiting for the segment. It is given up until it is wanted again.
                self.mark_wanted = false;
            }
            Event::Synced => self.synced(commands),
            Event::Failed { reason } => return self.stop(reason, commands),
            Event::Closing => self.closing = true,
        }
        self.advance(commands);
    }

    /// Bytes that are staged or in flight.
    pub(in crate::journal) fn staged_bytes(&self) -> u64 {
        let in_flight = if let Phase::Busy { bytes, .. } = self.phase { bytes } else { 0 };
        self.waiting_bytes + in_flight
    }

    /// Bytes that are staged and not in flight.
    pub(in crate::journal) fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes
    }

    /// Returns whether the waiting frames, and then frames of these lengths, fit into the
    /// prepared segments.
    pub(in crate::journal) fn fits_prepared(&self, more: &[u64]) -> bool {
        let mut spares = self.spares.iter();
        let mut packing = self.place_after_flight();
        for next in self.waiting.iter().map(|waiting| waiting.length).chain(more.iter().copied()) {
            while !packing.add(next) {
                let Some((_, spare)) = spares.next() else { return false };
                packing.roll(*spare);
            }
        }
        true
    }

    /// Position of the frames that are staged after all waiting ones.
    pub(in crate::journal) fn packing(&self) -> Packing {
        let mut packing = self.place_after_flight();
        let segment_bytes = self.spares.front().map_or(self.segment_bytes, |(_, bytes)| *bytes);
        for waiting in &self.waiting {
            if !packing.add(waiting.length) {
                packing.roll(segment_bytes.max(segment_for(waiting.length)));
                packing.add(waiting.length);
            }
        }
        packing.end_commit();
        packing
    }

    fn place_after_flight(&self) -> Packing {
        Packing::from(self.place.byte + self.in_flight_sectors(), self.segment_bytes)
    }

    /// Bytes left in the open segment and in the spare ones.
    pub(in crate::journal) fn available(&self) -> u64 {
        let open = self.segment_bytes - self.place.byte;
        let spares: u64 = self.spares.iter().map(|(_, bytes)| bytes - FIRST_COMMIT).sum();
        open + spares - self.in_flight_sectors()
    }

    /// End of the synced commits in the open segment.
    pub(in crate::journal) fn end(&self) -> Position {
        self.place
    }

    /// Number of prepared segments that wait for use.
    pub(in crate::journal) fn spares(&self) -> usize {
        self.spares.len()
    }

    /// Reason of the stop, if the committer has stopped.
    pub(in crate::journal) fn stopped(&self) -> Option<&Arc<str>> {
        if let Phase::Stopped { reason } = &self.phase { Some(reason) } else { None }
    }

    /// The number of the last staged frame that a caller relies on.
    pub(in crate::journal) fn staged_through(&self) -> u64 {
        self.frames.forcing
    }

    /// The last frame that is on stable storage, with a mark behind it.
    pub(in crate::journal) fn marked_through(&self) -> u64 {
        self.frames.marked
    }

    /// Returns whether a caller waits for the disk.
    pub(in crate::journal) fn awaits_disk(&self) -> bool {
        self.forcing > 0 || matches!(self.phase, Phase::Busy { .. })
    }

    /// Returns whether the next frame would begin a commit.
    pub(in crate::journal) fn is_ready(&self) -> bool {
        !self.awaits_disk() && !self.is_plugged
    }

    /// Number of the last commit on stable storage.
    pub(in crate::journal) fn last_synced(&self) -> u64 {
        self.sequence - 1
    }

    fn is_unmarked(&self) -> bool {
        self.frames.marked < self.frames.synced
    }

    /// Returns whether the committer is closed: everything staged before is written.
    pub(in crate::journal) fn is_closed(&self) -> bool {
        self.phase == Phase::Closed
    }

    /// Returns whether nothing can be written for lack of a prepared segment that is long
    /// enough.
    pub(in crate::journal) fn is_starved(&self) -> bool {
        let mark = self.is_unmarked() && self.mark_wanted;
        self.phase == Phase::Idle && self.next_spare().is_none() && (self.must_write() || mark) && !self.fits()
    }

    /// Returns whether accepted frames wait for a segment. The committer stops if it gets none.
    pub(in crate::journal) fn is_blocked(&self) -> bool {
        self.is_starved() && self.must_write()
    }

    /// Length of the shortest segment that holds what is written next, bytes.
    pub(in crate::journal) fn least_segment(&self) -> u64 {
        segment_for(self.waiting.front().map_or(0, |waiting| waiting.length))
    }

    /// Length of a segment that can hold any waiting frame, and any of these lengths, in bytes.
    pub(in crate::journal) fn segment_for_all(&self, more: impl Iterator<Item = u64>) -> u64 {
        segment_for(self.waiting.iter().map(|waiting| waiting.length).chain(more).max().unwrap_or(0))
    }

    /// Prepared segments that are of no use because the next frame needs a longer
    /// one. They stay unused until [`drop_spares`](Self::drop_spares).
    pub(in crate::journal) fn short_spares(&self) -> Vec<u64> {
        if !self.is_starved() {
            return Vec::new();
        }
        self.spares.iter().map(|(segment, _)| *segment).collect()
    }

    /// Removes the prepared segments `ids`.
    pub(in crate::journal) fn drop_spares(&mut self, ids: &[u64]) {
        self.spares.retain(|(segment, _)| !ids.contains(segment));
    }

    /// The prepared segment that the journal continues in once the open one is full.
    fn next_spare(&self) -> Option<(u64, u64)> {
        self.spares.front().copied().filter(|(_, bytes)| self.least_segment() <= *bytes)
    }

    /// Returns whether a caller waits for frames that are not written yet.
    fn must_write(&self) -> bool {
        self.forcing > 0 || self.closing
    }

    fn in_flight_sectors(&self) -> u64 {
        if let Phase::Busy { end, .. } = self.phase { end - self.place.byte } else { 0 }
    }

    fn synced(&mut self, commands: &mut VecDeque<Command>) {
        let Phase::Busy { end, frames, .. } = self.phase else {
            unreachable!("a commit was synced that was not written");
        };
        self.place.byte = end;
        self.mark = self.place;
        self.sequence += 1;
        // This commit marks the ones before it.
        self.frames.marked = self.frames.synced;
        self.frames.synced += frames as u64;
        self.phase = Phase::Idle;
        commands.push_back(Command::Complete { wants_mark: self.is_unmarked() });
    }

    fn stop(&mut self, reason: Arc<str>, commands: &mut VecDeque<Command>) {
        self.phase = Phase::Stopped { reason: reason.clone() };
        self.waiting.clear();
        self.forcing = 0;
        self.waiting_bytes = 0;
        commands.push_back(Command::Stop { reason });
    }

    /// Starts a commit if there is a reason for one and nothing is in flight.
    fn advance(&mut self, commands: &mut VecDeque<Command>) {
        if self.phase != Phase::Idle || self.is_plugged {
            return;
        }
        let has_leftovers = self.closing && !self.waiting.is_empty();
        let needs_mark = self.is_unmarked() && (self.mark_wanted || self.closing);
        if self.forcing == 0 && !needs_mark && !has_leftovers {
            self.mark_wanted = false;
            if self.closing {
                self.phase = Phase::Closed;
                commands.push_back(Command::Closed);
            }
            return;
        }
        if self.fits() || self.roll(commands) {
            self.commit(commands);
        }
    }

    /// Seals the open segment, and continues in the next spare. Returns false if there is none.
    fn roll(&mut self, commands: &mut VecDeque<Command>) -> bool {
        let Some((segment, bytes)) = self.next_spare() else { return false };
        self.spares.pop_front();
        let Position { segment: full, byte: end } = self.place;
        commands.push_back(Command::Seal { segment: full, end, sequence: self.sequence - 1 });
        self.place = Position { segment, byte: FIRST_COMMIT };
        self.segment_bytes = bytes;
        assert!(self.fits(), "segment {segment} has {bytes} bytes, less than its first frame needs");
        true
    }

    /// Returns whether a commit with the next frame, or an empty one, fits into the open
    /// segment.
    fn fits(&self) -> bool {
        let next = self.waiting.front().map_or(0, |waiting| waiting.length);
        let frames = usize::from(!self.waiting.is_empty());
        whole_sectors(commit_header_length(frames) + next) <= self.segment_bytes - self.place.byte
    }

    fn commit(&mut self, commands: &mut VecDeque<Command>) {
        let available = (self.segment_bytes - self.place.byte).min(MAX_COMMIT_BYTES);
        let mut frames = 0;
        let mut length = 0;
        while let Some(next) = self.waiting.front() {
            let whole = whole_sectors(commit_header_length(frames + 1) + length + next.length);
            // The first frame fits into the segment, however large it is.
            if frames > 0 && whole > available {
                break;
            }
            frames += 1;
            length += next.length;
            self.forcing -= usize::from(next.forces);
            self.waiting.pop_front();
        }
        self.waiting_bytes -= length;
        let end = self.place.byte + whole_sectors(commit_header_length(frames) + length);
        debug_assert!(end <= self.segment_bytes, "a commit ends in its segment");
        self.phase = Phase::Busy { end, bytes: length, frames };
        self.mark_wanted = false;
        commands.push_back(Command::Commit(Commit {
            place: self.place,
            sequence: self.sequence,
            mark: self.mark,
            frames,
        }));
    }
}

const _: () = assert!(FIRST_COMMIT == SECTOR, "a spare has space for commits everywhere but in its header sector");

#[cfg(test)]
mod tests;

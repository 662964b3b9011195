//! Applies a trim: moves the log's start forward, as far as its holds allow.

use quipu_formats::stored::{self, OnHolds};
use quipu_protocol::Offset;
use quipu_raft::types::{Hold, HoldState, LogReply, Trimmed};

use super::LogMachine;

impl LogMachine {
    /// Moves the log's start towards `trim.to`, but not past the last stable offset.
    ///
    /// 1. Find the holds that are in the way. A cursor's hold is ignored if it keeps too many bytes, or if its only
    ///    user was deleted.
    /// 2. If there are any, the command decides: nothing is trimmed, or only the records before the first hold are, or
    ///    the trim is forced.
    /// 3. Move the start, and end the holds and checkpoints before it. Queues give up their records before it.
    pub(super) fn trim(&mut self, trim: &stored::Trim) -> LogReply {
        let mut to = Offset::new(trim.to).min(self.stable_end());
        let oversized_before = Offset::new(trim.past_before);
        let mut holds = self.holds();
        let is_abandoned = |hold: &Hold| !hold.is_shared && trim.deleted_users.contains(&hold.owner);
        let has_lapsed = |hold: &Hold| hold.offset < oversized_before || is_abandoned(hold);
        let is_in_the_way = |hold: &&Hold| hold.offset < to && (hold.is_checkpoint || !has_lapsed(hold));
        let in_the_way: Vec<Hold> = holds.iter().filter(is_in_the_way).cloned().collect();

        // A forced trim may name the checkpoints that it is allowed to delete.
        if let Some(deletable) = &trim.deletable {
            let protected_checkpoints: Vec<Hold> =
                self.checkpoints.holds_except(&deletable.ids).filter(|hold| hold.offset < to).collect();
            if !protected_checkpoints.is_empty() {
                return LogReply::Held(protected_checkpoints);
            }
        }
        match trim.on_holds() {
            OnHolds::Refuse if !in_the_way.is_empty() => return LogReply::Held(in_the_way),
            OnHolds::Stop => to = in_the_way.iter().map(|hold| hold.offset).fold(to, Offset::min),
            OnHolds::Refuse | OnHolds::End => {}
        }
        let is_forced = trim.on_holds() == OnHolds::End;
        let passes_hold = in_the_way.iter().any(|hold| hold.offset < to);
        assert!(!passes_hold || is_forced, "only a forced trim passes a hold");
        let passes_checkpoint = holds.iter().any(|hold| hold.is_checkpoint && hold.offset < to);
        assert!(!passes_checkpoint || is_forced, "only a forced trim ends a checkpoint");

        self.advance_start(to);
        holds.retain(|hold| hold.offset < self.start);
        for Hold { cursor, offset, .. } in holds.iter().filter(|hold| !hold.is_checkpoint) {
            let state = if *offset < oversized_before { HoldState::TooManyBytes } else { HoldState::Trimmed };
            self.cursors.end_hold(cursor, state);
        }
        self.cursors.trim_queues(self.start, self.time.now());
        LogReply::Trim(Trimmed { range: self.range(), ended: holds })
    }

    fn advance_start(&mut self, to: Offset) {
        if to > self.start {
            self.start = to;
            self.history.trimmed_at = self.time.by_clock(self.time.now());
        }
        assert!(self.start <= self.end, "the start {} has passed the end {}", self.start, self.end);
        self.times.trim(self.start, self.end);
        self.checkpoints.trim(self.start);
    }
}

//! Lets the next append of a busy log carry the commit index.
//!
//! After each commit, openraft sends its followers an append without entries: a commit notice. That
//! doubles the messages of a log with one append in flight.
//!
//! ```text
//!   from openraft   entries  notice entries  notice entries  notice
//!   sent            entries  notice entries         entries  ·· 1 ms ·· notice
//! ```
//!
//! A notice waits only if the previous notice was followed by entries within [`MAX_DELAY`]. So if a log has pauses
//! between its appends, its followers learn of each commit at once. A notice also waits in the middle of a change
//! of the membership, because the next step of the change follows soon.
//!
//! If nobody reads from the follower, the notice for a command waits without a limit, because the node's next
//! heartbeat has the commit index too. Small appends to that follower then also repeat the old commit index, so
//! that it applies many entries at once.

use std::time::Duration;

use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;

use crate::types::{RaftLogId, TypeConfig, payload_bytes};

/// Longest time for which a notice waits.
const MAX_DELAY: Duration = Duration::from_millis(1);

/// Longest time for which a notice waits between two steps of a change of the membership.
const MAX_DELAY_IN_CHANGE: Duration = Duration::from_millis(50);

/// Limits of the entries that a follower without readers receives without a newer commit index. They bound the
/// backlog that it has to apply before it can lead.
const MAX_UNTOLD_ENTRIES: usize = 64;
const MAX_UNTOLD_BYTES: usize = 256 << 10;

type Append = AppendEntriesRequest<TypeConfig>;

/// An append to send.
#[derive(Debug)]
pub(super) struct Combined {
    pub(super) append: Append,
    /// Number of earlier notices that are not sent, because this append has the same previous entry. Its success is
    /// reported as their success too.
    pub(super) replaces: usize,
}

/// Notices of one stream of appends.
#[derive(Default)]
pub(super) struct CommitNotices {
    /// True if no reader waits on the follower.
    pub(super) is_unread: bool,
    /// True if the last entry is a command.
    is_after_command: bool,
    /// True if entries followed the previous notice within [`MAX_DELAY`].
    is_busy: bool,
    /// True if the last entry is a membership with a learner, or with two sets of voters.
    is_in_change: bool,
    /// Time of the first notice after the last entries.
    first_at: Option<Duration>,
    /// The notice that is being held back.
    waiting: Option<Combined>,
    told: Told,
}

/// The last commit index that entries have carried, and the number and size of the entries since.
#[derive(Default)]
struct Told {
    commit: Option<RaftLogId>,
    entries: usize,
    bytes: usize,
}

impl Told {
    /// Counts the entries of `append`. If the commit index `may_wait` and the limits allow, replaces it with the
    /// last one that was sent.
    fn on_entries(&mut self, append: &mut Append, may_wait: bool) {
        self.entries += append.entries.len();
        self.bytes += append.entries.iter().map(payload_bytes).sum::<usize>();
        if may_wait && self.entries < MAX_UNTOLD_ENTRIES && self.bytes < MAX_UNTOLD_BYTES {
            append.leader_commit = self.commit;
        } else {
            *self = Self { commit: append.leader_commit, ..Self::default() };
        }
    }
}

impl CommitNotices {
    /// Processes the next `append` of the stream. Returns the appends to send, in order: a waiting notice that it does
    /// not replace, and `append` itself unless that is a notice that waits.
    pub(super) fn on_append(&mut self, append: Append, now: Duration) -> [Option<Combined>; 2] {
        let covers = |waiting: &mut Combined| {
            waiting.append.prev_log_id == append.prev_log_id && waiting.append.vote == append.vote
        };
        let replaces = self.waiting.take_if(covers).map_or(0, |replaced| replaced.replaces + 1);
        let uncovered = self.waiting.take();
        let mut next = Combined { append, replaces };
        if let Some(last) = next.append.entries.last() {
            self.is_in_change = matches!(&last.payload, EntryPayload::Membership(members)
                if members.get_joint_config().len() > 1 || members.non_write_voter_ids().next().is_some());
            let follows_command = self.is_after_command;
            self.is_after_command = matches!(last.payload, EntryPayload::Normal(_));
            self.told.on_entries(&mut next.append, follows_command && self.awaits_heartbeat());
            if let Some(notice_at) = self.first_at.take() {
                self.is_busy = now <= notice_at + MAX_DELAY;
            }
            return [uncovered, Some(next)];
        }
        self.first_at.get_or_insert(now);
        if self.is_busy || self.is_in_change || self.awaits_heartbeat() {
            self.waiting = Some(next);
            return [uncovered, None];
        }
        [uncovered, Some(next)]
    }

    /// Time at which the waiting notice has to be sent, if there is one.
    pub(super) fn deadline(&self) -> Option<Duration> {
        if self.waiting.is_none() || self.awaits_heartbeat() {
            return None;
        }
        let delay = if self.is_in_change { MAX_DELAY_IN_CHANGE } else { MAX_DELAY };
        Some(self.first_at? + delay)
    }

    const fn awaits_heartbeat(&self) -> bool {
        self.is_unread && self.is_after_command
    }

    /// Returns the waiting notice, at its deadline or at the end of the stream.
    pub(super) fn flush(&mut self) -> Option<Combined> {
        self.is_busy = false;
        self.is_in_change = false;
        self.waiting.take()
    }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry as _;
    use quipu_protocol::{Index, Term};
    use quipu_storage::journal::EntryId;

    use super::*;
    use crate::types::{self, Vote};

    /// Passes on an append after the entry `previous` at so many microseconds. Returns the number of
    /// entries and of replaced notices of each append that is sent.
    fn sent(notices: &mut CommitNotices, micros: u64, previous: u64, entries: u64) -> Vec<(usize, usize)> {
        let id = |index| types::log_id(EntryId { term: Term::new(1), index: Index::new(index) });
        let entries = (1..=entries).map(|at| openraft::Entry::new_blank(id(previous + at))).collect();
        let append = Append { vote: Vote::new(1, 1), prev_log_id: Some(id(previous)), entries, leader_commit: None };
        let sent = notices.on_append(append, Duration::from_micros(micros));
        sent.into_iter().flatten().map(|combined| (combined.append.entries.len(), combined.replaces)).collect()
    }

    fn busy() -> CommitNotices {
        let mut notices = CommitNotices::default();
        assert_eq!(sent(&mut notices, 0, 1, 0), [(0, 0)]);
        assert_eq!(sent(&mut notices, 500, 1, 1), [(1, 0)]);
        notices
    }

    #[test]
    fn notices_of_a_log_with_pauses_never_wait() {
        let mut notices = CommitNotices::default();
        for index in 0..3 {
            assert_eq!(sent(&mut notices, 5_000 * index, index, 1), [(1, 0)]);
            assert_eq!(sent(&mut notices, 5_000 * index + 500, index + 1, 0), [(0, 0)]);
        }
    }

    #[test]
    fn next_entries_of_a_busy_log_replace_its_notices() {
        let mut notices = busy();
        assert_eq!([sent(&mut notices, 1_000, 2, 0), sent(&mut notices, 1_100, 2, 0)], [[], []]);
        assert_eq!(sent(&mut notices, 1_200, 2, 3), [(3, 2)]);
        assert_eq!(notices.deadline(), None);
    }

    #[test]
    fn last_notice_is_sent_at_the_deadline_of_the_first() {
        let mut notices = busy();
        assert_eq!([sent(&mut notices, 1_000, 2, 0), sent(&mut notices, 1_900, 2, 0)], [[], []]);
        assert_eq!(notices.deadline(), Some(Duration::from_millis(2)));
        assert_eq!(notices.flush().map(|notice| notice.replaces), Some(1));
        assert_eq!(sent(&mut notices, 2_100, 2, 0), [(0, 0)]);
    }

    #[test]
    fn unread_follower_is_told_of_commits_after_many_entries_and_a_reader_at_once() {
        let mut notices = CommitNotices::default();
        let is_told = |index: &u64| {
            notices.is_unread = *index < 149;
            let id = |index| RaftLogId::new_term_index(1, index);
            let entries =
                vec![openraft::Entry::new(id(index + 1), EntryPayload::Normal(types::Command::encode(&7_u32)))];
            let commit = Some(id(*index));
            let append = Append { vote: Vote::new(1, 1), prev_log_id: commit, entries, leader_commit: commit };
            let [_, sent] = notices.on_append(append, Duration::ZERO);
            sent.unwrap().append.leader_commit == commit
        };
        assert_eq!((0..=150).filter(is_told).collect::<Vec<_>>(), [0, 64, 128, 149, 150]);
    }

    #[test]
    fn append_after_another_entry_replaces_no_notice() {
        let mut notices = busy();
        assert_eq!(sent(&mut notices, 1_000, 2, 0), []);
        assert_eq!(sent(&mut notices, 1_100, 1, 1), [(0, 0), (1, 0)]);
    }
}

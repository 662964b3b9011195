//! Decides which entries a follower accepts while its disk is nearly full.
//!
//! A write that the journal refuses would stop the replica, and no trim would reach it any more.
//! So the follower refuses the leader's request instead, and falls behind. It still votes, installs
//! snapshots, and frees what the leader's heartbeats report as trimmed.
//!
//! | the request has | it is accepted |
//! |---|---|
//! | no new records | always |
//! | records | if the room for garbage collection remains |
//! | records that the group cannot commit without this replica | if the room for small writes remains |
//!
//! Entries of the last kind were in flight when the leader began to refuse appends. A later trim cannot commit
//! before they do, so refusing them would keep the disk full forever.

use std::sync::Arc;
use std::time::Duration;

use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use quipu_protocol::environment::Clock;
use quipu_protocol::point;
use quipu_storage::journal::{Journal, ReplicaKey, Urgency};

use super::Group;
use crate::machine::Machine;
use crate::types::{self, RaftLogId, TypeConfig};

/// Upper bound of the bytes that the journal adds to an entry.
const ENTRY_OVERHEAD: u64 = 128;

/// Checks the appends that a follower receives against the space on its disk. It does not keep its replica running.
pub(crate) struct SpaceGate {
    key: ReplicaKey,
    journal: Journal,
    clock: Arc<dyn Clock>,
    /// Time without a commit after which the group needs this replica.
    patience: Duration,
    refusals: Mutex<Refusals>,
}

/// A follower has refused an append for lack of space.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the follower's disk has no space for further records")]
pub struct NoSpace;

#[derive(Default)]
struct Refusals {
    /// True if the last request with records was refused.
    is_behind: bool,
    /// The leader's commit index when uncommitted records were first refused, and that time.
    waiting: Option<(Option<u64>, Duration)>,
    /// Time until which the group counts as needing this replica.
    needed_until: Duration,
}

impl Refusals {
    /// Records that there is no room for uncommitted entries. Returns true if the group needs this replica to
    /// commit them. That is assumed once the leader's commit index has stood still for `patience`, and then for as
    /// long again.
    fn on_uncommitted(&mut self, committed: Option<u64>, now: Duration, patience: Duration) -> bool {
        match self.waiting {
            Some((before, since)) if before == committed => {
                if now >= since + patience {
                    self.needed_until = now + patience;
                }
            }
            _ => self.waiting = Some((committed, now)),
        }
        now < self.needed_until
    }
}

impl<M: Machine> Group<M> {
    pub(crate) fn space_gate(&self) -> &Arc<SpaceGate> {
        &self.inner.space_gate
    }

    /// True if this follower refuses records for lack of space, and has already freed everything that the leader
    /// had trimmed when it applied the entry `index`.
    pub fn waits_for_space(&self, index: u64) -> bool {
        let SpaceGate { journal, refusals, .. } = &*self.inner.space_gate;
        let knows_trims = self.inner.shared.reported().is_some_and(|reported| reported.applied >= index);
        journal.low_space().is_some() && refusals.lock().is_behind && knows_trims && !self.is_compacting()
    }
}

impl SpaceGate {
    pub(super) fn new(key: ReplicaKey, journal: Journal, clock: Arc<dyn Clock>, patience: Duration) -> Self {
        Self { key, journal, clock, patience, refusals: Mutex::default() }
    }

    pub(crate) fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Refuses an append whose records do not fit, by the table in the module's description. The replica must have
    /// processed all earlier requests.
    pub(crate) fn check<M: Machine>(&self, request: &AppendEntriesRequest<TypeConfig>) -> Result<(), NoSpace> {
        let purged = self.journal.replica(self.key).and_then(|held| held.purged);
        let is_held = |id: &RaftLogId| {
            let id = types::entry_id(id);
            purged.is_some_and(|purged| id.index <= purged.index)
                || self.journal.entry_id(self.key, id.index).is_ok_and(|own| own == Some(id))
        };
        let lacks = |id: &RaftLogId| !is_held(id) && self.journal.entry_id(self.key, types::entry_id(id).index).is_ok();
        // A request whose previous entry is missing here writes nothing, and the leader needs its answer.
        if request.prev_log_id.as_ref().is_some_and(lacks) {
            return Ok(());
        }
        let new = request.entries.iter().skip_while(|entry| is_held(&entry.log_id));
        let commands: Vec<_> = new
            .filter_map(|entry| match &entry.payload {
                EntryPayload::Normal(command) => Some(command),
                EntryPayload::Blank | EntryPayload::Membership(_) => None,
            })
            .collect();
        if !commands.iter().any(|command| M::has_records(&command.body())) {
            return Ok(());
        }
        let lengths: Vec<u64> = commands.iter().map(|command| command.length() as u64 + ENTRY_OVERHEAD).collect();
        let committed = request.leader_commit.map(|id| id.index);
        let last = request.entries.last().map(|entry| entry.log_id.index);
        let mut refusals = self.refusals.lock();
        let mut has_room = self.journal.has_room(&lengths, Urgency::CanWait);
        if !has_room && last > committed {
            let is_needed = refusals.on_uncommitted(committed, self.clock.monotonic(), self.patience);
            has_room = is_needed && self.journal.has_room(&lengths, Urgency::BlocksTrims);
        }
        refusals.is_behind = !has_room;
        if has_room {
            return Ok(());
        }
        point!("records-refused-by-a-follower");
        Err(NoSpace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_needs_a_full_follower_only_if_it_commits_nothing_without_it() {
        let mut refusals = Refusals::default();
        let mut is_needed =
            |committed, ms| refusals.on_uncommitted(Some(committed), Duration::from_millis(ms), Duration::from_secs(1));
        assert_eq!([is_needed(5, 0), is_needed(6, 900), is_needed(6, 1_800)], [false; 3], "others commit");
        assert_eq!([is_needed(6, 1_900), is_needed(7, 2_000)], [true; 2], "the entries in flight follow at once");
        assert!(!is_needed(8, 2_900));
    }
}

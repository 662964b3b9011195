//! Checks replicated state machines and their leaders against their promises, as they happen.
//!
//! ```text
//!   offset    0   1   2   3
//!   command   7   4   9   8      each at one offset, for all replicas and all proposers
//!   state   0   1   2   3   4    one hash for each number of commands
//!                   └ returned   a leader's local read includes as many
//!                           └ committed: a linearizable read includes as many
//! ```
//!
//! A run has one thread, so that the order of the calls here is that of causes and effects.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::violation::Violation;

#[cfg(test)]
mod tests;

/// A state: the number of its commands, and a hash of them in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) count: u64,
    pub(crate) hash: u64,
}

impl State {
    /// The state after another command.
    pub(crate) const fn after(self, command: u64) -> Self {
        Self { count: self.count + 1, hash: (self.hash.rotate_left(5) ^ command).wrapping_mul(0x9e37_79b9_7f4a_7c15) }
    }
}

/// A command at its offset. Also the output of applying it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Placed {
    pub(crate) command: u64,
    pub(crate) offset: u64,
}

/// Known outcome of a proposal.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Proposed {
    /// It has returned this output.
    Applied(Placed),
    /// It was appended at this offset, and its output is lost.
    Appended(u64),
    /// It was not appended, and never will be.
    Rejected,
}

/// Numbers of commands that reads have to include. Invariant: `returned <= committed`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ends {
    /// End of the proposals that have returned an output.
    pub(crate) returned: u64,
    /// End of all acknowledged proposals and of all reads.
    pub(crate) committed: u64,
}

/// A leadership that a campaign has returned.
pub(crate) struct Leader {
    pub(crate) client: u64,
    pub(crate) session_timeout: Duration,
    /// Asks the leadership, even if its client is paused. False once it was dropped.
    pub(crate) may_answer: Box<dyn Fn() -> bool + Send>,
}

/// Commands, states and leaderships of all replicas of one log.
#[derive(Default)]
pub(crate) struct Replicas {
    /// Commands are numbered from 1, in the order of their proposals.
    last_command: u64,
    /// Last command that a leader has proposed with success.
    last_of_a_leader: u64,
    /// Command at each offset, and offset of each command.
    commands: BTreeMap<u64, u64>,
    offsets: BTreeMap<u64, u64>,
    rejected: BTreeSet<u64>,
    /// Hash of the state with each number of commands.
    hashes: BTreeMap<u64, u64>,
    ends: Ends,
    /// Leaderships by epoch.
    leaders: BTreeMap<u64, Leader>,
    /// Epochs that were acquired without a campaign, with the time of each answer.
    acquisitions: BTreeMap<u64, Duration>,
}

impl Replicas {
    /// Returns a new command.
    pub(crate) const fn next_command(&mut self) -> u64 {
        self.last_command += 1;
        self.last_command
    }

    /// Lower bounds for a read that begins now.
    pub(crate) const fn ends(&self) -> Ends {
        self.ends
    }

    /// Client with the newest leadership, which may have ended.
    pub(crate) fn last_leader(&self) -> Option<u64> {
        self.leaders.last_key_value().map(|(_, leader)| leader.client)
    }

    /// Returns true if a leader has proposed a later command than `command` with success.
    pub(crate) const fn has_led_since(&self, command: u64) -> bool {
        self.last_of_a_leader > command
    }

    /// Records that a leader has proposed `command` with success.
    pub(crate) fn on_led(&mut self, command: u64) {
        self.last_of_a_leader = self.last_of_a_leader.max(command);
    }

    /// Checks a record that a replica has applied, and its `state` afterwards.
    pub(crate) fn on_applied(&mut self, record: Placed, state: State) -> Result<(), Violation> {
        self.on_state(record.offset + 1, state)?;
        self.place(record)
    }

    /// Checks a state that is said to include the records before `next`.
    pub(crate) fn on_state(&mut self, next: u64, state: State) -> Result<(), Violation> {
        let first = State { count: next, hash: *self.hashes.entry(next).or_insert(state.hash) };
        if state != first {
            let details = format!("the state before offset {next} is {state:?}, and not {first:?}");
            return Err(Violation::new("commands-are-applied-once", details));
        }
        Ok(())
    }

    /// Checks the outcome of a proposal, which may have `expected` an offset.
    pub(crate) fn on_proposed(
        &mut self,
        command: u64,
        expected: Option<u64>,
        outcome: Proposed,
    ) -> Result<(), Violation> {
        let untrue = |fact: String| {
            let details = format!("the proposal of command {command} has ended with {outcome:?}, but {fact}");
            Err(Violation::new("proposals-get-their-own-outcome", details))
        };
        let offset = match outcome {
            Proposed::Applied(output) if output.command != command => {
                return untrue("that is the output of another one".to_owned());
            }
            Proposed::Applied(Placed { offset, .. }) => {
                self.ends.returned = self.ends.returned.max(offset + 1);
                offset
            }
            Proposed::Appended(offset) => offset,
            Proposed::Rejected => {
                self.rejected.insert(command);
                return self.offsets.get(&command).map_or(Ok(()), |offset| untrue(format!("it is at offset {offset}")));
            }
        };
        if let Some(expected) = expected.filter(|expected| *expected != offset) {
            return untrue(format!("it has expected the offset {expected}"));
        }
        self.ends.committed = self.ends.committed.max(offset + 1);
        self.place(Placed { command, offset })
    }

    /// Checks a read that had to include `least` commands.
    pub(crate) fn on_read(&mut self, least: u64, next: u64, state: State) -> Result<(), Violation> {
        self.on_state(next, state)?;
        self.ends.committed = self.ends.committed.max(next);
        if next < least {
            let details = format!("a read has {next} commands, and {least} were acknowledged before it began");
            return Err(Violation::new("state-reads-miss-nothing", details));
        }
        Ok(())
    }

    /// Checks a leadership at the moment at which its campaign returns.
    pub(crate) fn on_elected(&mut self, epoch: u64, leader: Leader, now: Duration) -> Result<(), Violation> {
        self.check_new(epoch)?;
        self.leaders.insert(epoch, leader);
        self.check_leaders(now)
    }

    /// Checks an acquisition without a campaign, which has returned no later than `at`.
    pub(crate) fn on_acquired(&mut self, epoch: u64, at: Duration) -> Result<(), Violation> {
        self.check_new(epoch)?;
        self.acquisitions.insert(epoch, at);
        Ok(())
    }

    /// Checks that no leadership may answer that was replaced. Call it on a host: they read their clocks.
    pub(crate) fn check_leaders(&self, now: Duration) -> Result<(), Violation> {
        for (epoch, leader) in self.leaders.iter().filter(|(_, leader)| (leader.may_answer)()) {
            let answers = || format!("client {} may answer under epoch {epoch}", leader.client);
            if let Some((newer, other)) = self.leaders.range(epoch + 1..).next() {
                let details = format!("{}, and client {} has won epoch {newer}", answers(), other.client);
                return Err(Violation::new("one-leader-may-answer", details));
            }
            let mut fences = self.acquisitions.range(epoch + 1..);
            if let Some((newer, at)) = fences.find(|(_, at)| **at + leader.session_timeout <= now) {
                let details = format!("{}, and epoch {newer} was acquired {:?} ago", answers(), now - *at);
                return Err(Violation::new("fenced-leader-stops-answering", details));
            }
        }
        Ok(())
    }

    fn check_new(&self, epoch: u64) -> Result<(), Violation> {
        if self.leaders.contains_key(&epoch) || self.acquisitions.contains_key(&epoch) {
            return Err(Violation::new("epoch-is-given-once", format!("epoch {epoch} was acquired twice")));
        }
        Ok(())
    }

    /// Records the offset of a command, of which a replica or its proposer has learned.
    fn place(&mut self, record: Placed) -> Result<(), Violation> {
        let Placed { command, offset } = record;
        let first_offset = *self.offsets.entry(command).or_insert(offset);
        let first_command = *self.commands.entry(offset).or_insert(command);
        for first in [Placed { command, offset: first_offset }, Placed { command: first_command, offset }] {
            if first != record {
                return Err(Violation::new("commands-are-applied-once", format!("{record:?} contradicts {first:?}")));
            }
        }
        if self.rejected.contains(&command) {
            let details = format!("command {command} is at offset {offset}, and its proposal had no side effects");
            return Err(Violation::new("proposals-get-their-own-outcome", details));
        }
        Ok(())
    }
}

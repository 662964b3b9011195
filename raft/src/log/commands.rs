//! Commands to a log, as its leader proposes them.
//!
//! A replica applies old entries again after a restart. Their results must stay the same,
//! so each command carries the version of the rules by which it is applied.
//!
//! | rules | change |
//! |---|---|
//! | 0 | entries from before rules had versions |
//! | 1 | producer ids that the catalog has not issued are refused, and not remembered |
//! | 2 | active producers are not forgotten: a full log refuses new ones |
//! | 3 | log time counts only time that passed while a leader was running; a producer id may first be used at any time |
//! | 4 | an issued producer id that is forgotten stays refused, whatever the clocks show |
//! | 5 | leases become cursors with holds |
//! | 6 | acquisitions have conditions and sessions; uploads can be exclusive |

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quipu_protocol::batch::Producer;
use quipu_protocol::stored::log_command::Command;
use quipu_protocol::{ProducerId, Timestamp, stored};

use crate::clocks::{NodeClock, Stamp};
use crate::types;

/// Version of the rules for new commands, and the newest that can be applied.
pub(super) const RULES: u32 = 6;

/// The first rules under which producer ids are refused that the catalog has not issued.
pub(super) const RULES_REFUSING_UNISSUED_IDS: u32 = 1;

/// The first rules under which a jump of a leader's clock does not move log time.
pub(super) const RULES_IGNORING_CLOCK_JUMPS: u32 = 3;

/// The first rules under which an entry says which producer ids have been issued.
pub(super) const RULES_WITH_ISSUED_IDS: u32 = 4;

/// The first rules without leases.
pub(super) const RULES_WITH_HOLDS: u32 = 5;

/// Producer ids that can have been issued.
#[derive(Clone)]
pub struct IssuedProducers(Arc<dyn Fn(Timestamp) -> ProducerBounds + Send + Sync>);

/// Bounds of the producer ids that the catalog has issued.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProducerBounds {
    /// First id that has not been issued, according to this node's copy of the catalog.
    pub next: ProducerId,
    /// First id that cannot have been issued yet.
    pub unissued: ProducerId,
}

impl IssuedProducers {
    /// Uses `bounds`, which returns the bounds for a clock that shows the given time.
    pub fn new(bounds: impl Fn(Timestamp) -> ProducerBounds + Send + Sync + 'static) -> Self {
        Self(Arc::new(bounds))
    }
}

impl fmt::Debug for IssuedProducers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IssuedProducers")
    }
}

/// Encodes a leader's commands.
#[derive(Clone)]
pub(super) struct Commands {
    clock: NodeClock,
    issued: Option<IssuedProducers>,
}

impl Commands {
    pub(super) fn new(clock: NodeClock, issued: Option<IssuedProducers>) -> Self {
        Self { clock, issued }
    }

    /// Clock that stamps the commands.
    pub(super) fn clock(&self) -> &NodeClock {
        &self.clock
    }

    /// Encodes a command with the current time.
    pub(super) fn now(&self, command: Command) -> types::Command {
        self.at(self.clock.stamp(), command, Bytes::new())
    }

    /// Encodes a command with the time `stamp` and the `trace` that it belongs to.
    pub(super) fn at(&self, stamp: Stamp, command: Command, trace: Bytes) -> types::Command {
        let issued = self.issued.as_ref().map(|issued| issued.0(stamp.at)).unwrap_or_default();
        types::Command::encode(&stored::LogCommand {
            stamp: stamp.at.get(),
            command: Some(command),
            trace,
            rules: RULES,
            unissued_producer: issued.unissued.get(),
            steady_ms: stamp.steady_ms,
            next_producer: issued.next.get(),
        })
    }
}

/// First command of a log in a cluster that was recovered at `now`.
pub(crate) fn recovery_command(now: Timestamp, recovery: stored::RecoverLog) -> types::Command {
    let command = Some(Command::Recover(recovery));
    types::Command::encode(&stored::LogCommand { stamp: now.get(), command, rules: RULES, ..Default::default() })
}

/// Command that settles the outcome of the append that begins with `append`'s sequence.
pub(super) fn resolve(append: Producer) -> Command {
    Command::Resolve(stored::Resolve {
        producer_id: append.id.get(),
        producer_epoch: append.epoch.get().into(),
        sequence: append.sequence.get(),
    })
}

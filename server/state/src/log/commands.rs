//! Commands to a log, as its leader proposes them.

use std::sync::Arc;

use bytes::Bytes;
use quipu_formats::stored;
use quipu_formats::stored::log_command::Command;
use quipu_protocol::batch::Producer;
use quipu_protocol::{ClusterLevel, ProducerId, Timestamp, WriterEpoch};
use quipu_raft::clocks::{NodeClock, Stamp};
use quipu_raft::machine::{NodeLevel, encode_command};
use quipu_raft::types;

/// A view of the catalog that tells a log's leader which producer ids can have been issued. The leader puts these
/// bounds into its commands, so that all replicas refuse the same forged ids.
#[derive(Clone, derive_more::Debug)]
#[debug("IssuedProducers")]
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

/// Encodes a leader's commands.
#[derive(Clone)]
pub(super) struct Commands {
    clock: NodeClock,
    level: NodeLevel,
    issued: Option<IssuedProducers>,
}

impl Commands {
    pub(super) fn new(clock: NodeClock, level: NodeLevel, issued: Option<IssuedProducers>) -> Self {
        Self { clock, level, issued }
    }

    /// Clock that stamps the commands.
    pub(super) fn clock(&self) -> &NodeClock {
        &self.clock
    }

    /// Encodes a command with the current time.
    pub(super) fn now(&self, command: Command) -> types::Command {
        self.at(self.clock.stamp(), command, Bytes::new())
    }

    /// Encodes a command with the current time. If there is an `epoch`, the log refuses the command unless that is its
    /// writer epoch.
    pub(super) fn now_as_writer(&self, epoch: Option<WriterEpoch>, command: Command) -> types::Command {
        let writer_epoch = epoch.map(WriterEpoch::get);
        encode_command(&stored::LogCommand { writer_epoch, ..self.stamped(self.clock.stamp(), command) })
    }

    /// Encodes a command with the time `stamp` and the `trace` that it belongs to.
    pub(super) fn at(&self, stamp: Stamp, command: Command, trace: Bytes) -> types::Command {
        encode_command(&stored::LogCommand { trace, ..self.stamped(stamp, command) })
    }

    fn stamped(&self, stamp: Stamp, command: Command) -> stored::LogCommand {
        // Without a catalog, both bounds are 0, which the log reads as "no bound".
        let issued = self.issued.as_ref().map(|issued| issued.0(stamp.at)).unwrap_or_default();
        stored::LogCommand {
            stamp: stamp.at.get(),
            command: Some(command),
            trace: Bytes::new(),
            level: self.level.get().get(),
            unissued_producer: issued.unissued.get(),
            steady_ms: stamp.steady_ms,
            next_producer: issued.next.get(),
            writer_epoch: None,
        }
    }
}

/// First command of a log in a cluster that was recovered at `now`, with `level`.
pub fn recovery_command(now: Timestamp, level: ClusterLevel, recovery: stored::RecoverLog) -> types::Command {
    let command = Some(Command::Recover(recovery));
    encode_command(&stored::LogCommand { stamp: now.get(), command, level: level.get(), ..Default::default() })
}

/// Command that settles the outcome of the append that begins with `append`'s sequence.
pub(super) fn resolve(append: Producer, user: String) -> Command {
    Command::Resolve(stored::Resolve {
        producer_id: append.id.get(),
        producer_epoch: append.epoch.get().into(),
        sequence: append.sequence.get(),
        user,
    })
}

//! Levels of commands and states, by which replicas of different builds apply the same entries alike.
//!
//! ```text
//!   a leader writes its node's level ─▶ command ─▶ the state's level = max(its level, the command's)
//!              ▲                                              │
//!              └──── the node stores a higher level ◀─────────┘
//! ```
//!
//! A machine chooses its rules by the level of its state, and never by its build or its node. The first level above
//! the old one comes from the catalog, when an operator finalizes an upgrade. A log that sleeps keeps its level, and
//! gets the new one with its next command.
//!
//! # Invariants
//! - `level of any command <= level of the cluster <= highest level of every member's build`.
//! - A command or a snapshot is applied completely, or not at all. If it has a higher level than the build supports,
//!   or an unknown field, the node ends.

mod test_marks;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use prost::{DecodeError, Message};
use quipu_formats::stored;
use quipu_protocol::lossless::{self, Undecodable};
use quipu_protocol::{ClusterLevel, SupportedLevels, TEST_LEVEL};
use tokio::sync::{SetOnce, watch};

use super::MachineError;
use crate::types::Command;

#[doc(hidden)]
pub use test_marks::marked_command;

/// A command or a snapshot, which names the level at which it was written.
pub trait Leveled: Message + Default {
    /// Its level.
    fn written_at(&self) -> ClusterLevel;
}

macro_rules! leveled {
    ($($message:ident),*) => {$(
        impl Leveled for stored::$message {
            fn written_at(&self) -> ClusterLevel {
                ClusterLevel::new(self.level)
            }
        }
    )*};
}

leveled!(LogCommand, LogState, CatalogCommand, Catalog, CoordinatorCommand, GroupCoordinator, ImportCluster);

/// Encodes a command as the entry that stores it.
pub fn encode_command(command: &impl Leveled) -> Command {
    if command.written_at() == TEST_LEVEL { marked_command(command) } else { Command::encode(command) }
}

/// The level of a node, which all its replicas share. Clones are handles to the same one.
#[derive(Clone, Debug)]
pub struct NodeLevel(Arc<Levels>);

#[derive(Debug)]
struct Levels {
    supported: SupportedLevels,
    /// Number of the level that the data directory has.
    stored: AtomicU32,
    /// Highest level that any state on this node has reached.
    reached: watch::Sender<ClusterLevel>,
    /// The first command or snapshot that this build was too old for.
    too_new: SetOnce<MachineError>,
}

impl NodeLevel {
    /// Creates the level of a node whose build has the `supported` levels, and whose data directory the level `stored`.
    pub fn new(supported: SupportedLevels, stored: ClusterLevel) -> Self {
        let reached = watch::Sender::new(stored);
        Self(Arc::new(Levels { supported, stored: stored.get().into(), reached, too_new: SetOnce::new() }))
    }

    /// The level at which the node writes: that of its data directory.
    pub fn get(&self) -> ClusterLevel {
        ClusterLevel::new(self.0.stored.load(Ordering::Acquire))
    }

    /// The levels of the node's build.
    pub fn supported(&self) -> SupportedLevels {
        self.0.supported
    }

    /// Watches the highest level of any state on this node. The cluster has at least that level.
    pub fn reached(&self) -> watch::Receiver<ClusterLevel> {
        self.0.reached.subscribe()
    }

    /// Records that the data directory has `level` on stable storage.
    pub fn on_stored(&self, level: ClusterLevel) {
        self.0.stored.fetch_max(level.get(), Ordering::Release);
    }

    /// Waits until a replica meets something that only a later release understands.
    pub async fn too_new(&self) -> MachineError {
        self.0.too_new.wait().await.clone()
    }
}

/// The level of a replica that belongs to no node.
impl Default for NodeLevel {
    fn default() -> Self {
        Self::new(SupportedLevels::RELEASED, ClusterLevel::FIRST)
    }
}

/// The level of a group's state. Each machine has one, and decodes its commands and snapshots with it.
#[derive(Clone, Default, derive_more::Debug)]
pub struct GroupLevel {
    level: ClusterLevel,
    /// Number of commands that had a mark. It is 0 outside of tests.
    test_marks: u64,
    /// Not part of the state.
    #[debug(skip)]
    node: NodeLevel,
}

impl PartialEq for GroupLevel {
    fn eq(&self, other: &Self) -> bool {
        (self.level, self.test_marks) == (other.level, other.test_marks)
    }
}

impl Eq for GroupLevel {}

impl GroupLevel {
    /// Creates the level of a state that has applied nothing, on `node`.
    pub fn on(node: NodeLevel) -> Self {
        Self { level: ClusterLevel::FIRST, test_marks: 0, node }
    }

    /// Creates the level of an initial state on the same node.
    #[must_use]
    pub fn blank(&self) -> Self {
        Self::on(self.node.clone())
    }

    /// Highest level of all commands so far.
    pub fn get(&self) -> ClusterLevel {
        self.level
    }

    /// Decodes a command or a snapshot with `decode`, and raises the level to that of the message. `what` names it in
    /// errors.
    ///
    /// # Errors
    /// If the message is malformed. Also if it is too new for this build, which ends the node.
    pub fn decode<M: Leveled>(
        &mut self,
        what: &'static str,
        encoded: &Bytes,
        decode: impl FnOnce(Bytes) -> Result<M, DecodeError>,
    ) -> Result<M, MachineError> {
        let (marks, encoded) = test_marks::split(encoded, self.node.supported());
        let length = encoded.len();
        let message = decode(encoded).map_err(|error| MachineError::new(what, error))?;
        // The level is checked first, because it says more than an unknown field does.
        self.check_supported(what, message.written_at(), "")?;
        if lossless::check(&message, length).is_err() {
            return Err(self.unknown_field(what));
        }
        self.raise(what, message.written_at(), "")?;
        self.test_marks = self.test_marks.wrapping_add(marks);
        Ok(message)
    }

    /// Encodes the `snapshot` of the state that has this level.
    pub fn encode_snapshot(&self, snapshot: &impl Leveled) -> Bytes {
        assert_eq!(snapshot.written_at(), self.level, "a snapshot names the level of its state");
        test_marks::join(self.test_marks, snapshot)
    }

    /// Raises the level to `level`, unless it is higher already. `release` is the first one that supports it, if known.
    ///
    /// # Errors
    /// If the level is too new for this build, which ends the node.
    pub fn raise(&mut self, what: &'static str, level: ClusterLevel, release: &str) -> Result<(), MachineError> {
        if level <= self.level {
            return Ok(());
        }
        self.check_supported(what, level, release)?;
        self.level = level;
        self.node.0.reached.send_if_modified(|reached| {
            let is_higher = level > *reached;
            *reached = level.max(*reached);
            is_higher
        });
        Ok(())
    }

    /// Ends the node, because `what` has a field that this build does not know. Returns the error for the replica.
    pub fn unknown_field(&self, what: &'static str) -> MachineError {
        self.end_node(MachineError::new(what, Undecodable::UnknownField))
    }

    /// Lower levels than the build's lowest one pass: every build applies the entries of all earlier releases.
    fn check_supported(&self, what: &'static str, level: ClusterLevel, release: &str) -> Result<(), MachineError> {
        let readable = SupportedLevels { min: ClusterLevel::FIRST, ..self.node.supported() };
        let checked = readable.check(level, release);
        checked.map_err(|unsupported| self.end_node(MachineError::new(what, format!("it has {unsupported}"))))
    }

    fn end_node(&self, error: MachineError) -> MachineError {
        // Only the first error is kept.
        let _ = self.node.0.too_new.set(error.clone());
        error
    }
}

#[cfg(test)]
mod tests;

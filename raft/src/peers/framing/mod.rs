//! Messages between nodes: their types, their division into pieces, and the clock readings
//! that go with them.

pub(super) mod buffers;
pub mod bundles;
pub mod convert;
pub(super) mod pieces;
pub(super) mod readings;

/// Kind of a stream to a peer. There is one of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StreamKind {
    /// For messages that must never wait.
    Control,
    /// For messages that may be large.
    Data,
}

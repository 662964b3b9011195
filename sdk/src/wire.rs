//! The traits that convert the protocol's messages to this crate's types.
//!
//! No message is part of this crate's interface, so that prost and tonic can be upgraded without breaking a program.
//! Each public type is declared in this crate, or is a plain type of `quipu-protocol`. `scripts/check-interface`
//! checks that.

use quipu_protocol::{CheckpointId, LogId, NameError, NodeId, Offset, Timestamp, WriterEpoch};

/// Conversion from a message that may be malformed. A private trait, since `TryFrom` would make the
/// messages part of this crate's interface.
pub(crate) trait TryFromMessage<M>: Sized {
    fn of(message: M) -> Result<Self, MalformedResponse>;
}

/// Conversion from a message that cannot be malformed.
pub(crate) trait FromMessage<M> {
    fn of(message: M) -> Self;
}

/// Reason why a response is malformed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MalformedResponse {
    #[error("the answer names no log")]
    NoLog,
    #[error("the answer has no topic with a valid number of partitions")]
    NoTopic,
    #[error("the answer has no outcome that this client knows")]
    NoOutcome,
    #[error("the answer contains an invalid name: {0}")]
    Name(#[from] NameError),
    #[error("the log starts at {start} and ends at {end}")]
    Range { start: u64, end: u64 },
}

/// Converts the id of a node. Ids start at 1: 0 stands for no node.
pub(crate) fn node(id: u64) -> Option<NodeId> {
    Some(id).filter(|id| *id != 0).map(NodeId::new)
}

/// Implements [`FromMessage`] for the types of fields that need no conversion.
macro_rules! unchanged {
    ($($type:ty),*) => {$(
        impl FromMessage<Self> for $type {
            fn of(value: Self) -> Self {
                value
            }
        }
    )*};
}

unchanged!(bool, i32, i64, u32, u64, String);

impl<M, T: FromMessage<M>> FromMessage<Vec<M>> for Vec<T> {
    fn of(messages: Vec<M>) -> Self {
        messages.into_iter().map(T::of).collect()
    }
}

impl<M, T: FromMessage<M>> FromMessage<Option<M>> for Option<T> {
    fn of(message: Option<M>) -> Self {
        message.map(T::of)
    }
}

/// Implements [`FromMessage`] for the types that wrap a number.
macro_rules! newtypes {
    ($($type:ident($number:ty)),*) => {$(
        impl FromMessage<$number> for $type {
            fn of(number: $number) -> Self {
                Self::new(number)
            }
        }
    )*};
}

newtypes!(CheckpointId(u64), LogId(u64), NodeId(u64), Offset(u64), Timestamp(i64), WriterEpoch(u64));

impl FromMessage<u64> for Option<NodeId> {
    fn of(id: u64) -> Self {
        node(id)
    }
}

/// A message holds 0 for a missing time.
impl FromMessage<i64> for Option<Timestamp> {
    fn of(ms: i64) -> Self {
        if ms == 0 { None } else { Some(Timestamp::new(ms)) }
    }
}

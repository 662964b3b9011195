//! The kinds of Kafka's clients in a scenario.

use serde::{Deserialize, Serialize};

/// Work of one of Kafka's clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KafkaRole {
    /// Sends pipelined batches with sequences, and repeats them until they are acknowledged.
    IdempotentProducer,
    /// Sends pipelined batches once. Some have an expected offset, or `acks=0`.
    Producer,
    /// Fetches from any node, with and without a session.
    Fetcher,
    /// Asks any node for the ends of partitions.
    OffsetLister,
    /// Joins a group, commits, and stalls, leaves or vanishes.
    Member,
    /// Commits while it is removed from its group, and while an operator sets the offset.
    EvictedMember,
}

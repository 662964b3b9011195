//! Types for numbers with different meanings, so that they cannot be confused.
//!
//! `new` and `get` convert from and to numbers, at the network and at the disk. There are no
//! implicit conversions.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        newtype! { $(#[$doc])* $name($inner) }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

macro_rules! newtype {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name($inner);

        impl $name {
            /// Wraps a number from the network, a disk or a command line.
            pub const fn new(value: $inner) -> Self {
                Self(value)
            }

            /// The number, for the network, a disk or a text.
            pub const fn get(self) -> $inner {
                self.0
            }
        }
    };
}

number! {
    /// Number of a node, from 1, chosen by its operator.
    NodeId(u64)
}

impl NodeId {
    /// Returns the number with which a host's name ends, such as 3 for `quipu-3` and for `quipu-3.example.com`. The name
    /// may also be only that number. `None` if there is no number, or it is 0.
    pub fn of_host(name: &str) -> Option<Self> {
        let (label, domain) = name.split_once('.').unwrap_or((name, ""));
        let prefix = label.trim_end_matches(|character: char| character.is_ascii_digit());
        // A sign, a fraction and an IP address are mistakes, and no names.
        let is_name = prefix.starts_with(|first: char| first.is_ascii_alphabetic());
        let is_number = prefix.is_empty() && domain.is_empty();
        let number: u64 = label[prefix.len()..].parse().ok()?;
        ((is_name || is_number) && number >= 1).then_some(Self::new(number))
    }
}

number! {
    /// Id of a log, and of the Raft group that replicates it. Never reused.
    #[derive(serde::Serialize, serde::Deserialize)]
    #[serde(transparent)]
    LogId(u64)
}
number! {
    /// Id of an upload to a log, and of the checkpoint that it becomes. From 1, never reused in the log.
    CheckpointId(u64)
}
number! {
    /// Id of one member of a group on one node. Allocated by the catalog, never reused, and bound
    /// to (group, node, disk incarnation).
    ReplicaId(u64)
}
number! {
    /// Position in a group's Raft log. Not an [`Offset`](crate::Offset): blank entries, memberships
    /// and commands have an index and no offset.
    Index(u64)
}
number! {
    /// A Raft term.
    Term(u64)
}
number! {
    /// Fencing token of a log: appends with an older one are rejected.
    WriterEpoch(u64)
}
number! {
    /// Number of a member of a reader group. Never reused.
    MemberId(u64)
}
number! {
    /// Version of a reader group's members and of their logs. Positions in a log are committed
    /// under the generation at which the log was assigned.
    Generation(u64)
}
number! {
    /// Id of a producer, allocated by the catalog. Positive and never reused.
    ProducerId(i64)
}
number! {
    /// Epoch of a producer id. Lower ones are fenced.
    ProducerEpoch(i16)
}
number! {
    /// Position of a record in a producer's stream. Wraps from 2³¹−1 to 0.
    Sequence(i32)
}
number! {
    /// Random number of a data directory, drawn when it is created. A node that lost its disk gets
    /// another one.
    Incarnation(u64)
}
number! {
    /// Number of starts of a data directory. Never decreases.
    BootCount(u64)
}
newtype! {
    /// Random number of a cluster, drawn when it is bootstrapped or recovered.
    ClusterId(u64)
}
number! {
    /// Milliseconds since 1970-01-01T00:00:00Z.
    Timestamp(i64)
}

/// Hexadecimal, because it is an identity and not a quantity.
impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl serde::Serialize for ClusterId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for ClusterId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let id = u64::from_str_radix(&text, 16).ok().filter(|_| text.len() == 16);
        let invalid = || format!("invalid cluster id {text:?}: expected 16 hexadecimal digits");
        id.map(Self).ok_or_else(|| serde::de::Error::custom(invalid()))
    }
}

impl LogId {
    /// Group of the catalog.
    pub const CATALOG: Self = Self(0);
}

impl Index {
    /// The index after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Sequence {
    /// The sequence `count` records further on, wrapping from 2³¹−1 to 0.
    #[must_use]
    pub const fn advance(self, count: u32) -> Self {
        debug_assert!(self.0 >= 0, "a sequence is not negative");
        Self(((self.0 as i64 + count as i64) & 0x7fff_ffff) as i32)
    }

    /// Returns true if `later` is ahead of this sequence, by less than half of the range in which sequences wrap.
    #[must_use]
    pub const fn precedes(self, later: Self) -> bool {
        let distance = later.0.wrapping_sub(self.0) & i32::MAX;
        distance > 0 && distance < 1 << 30
    }
}

#[cfg(test)]
mod tests {
    use super::Sequence;

    #[test]
    fn sequence_wraps_to_0_after_its_largest_value() {
        assert_eq!(Sequence::new(i32::MAX).advance(1), Sequence::new(0));
        assert_eq!(Sequence::new(i32::MAX - 1).advance(3), Sequence::new(1));
        assert_eq!(Sequence::new(7).advance(0), Sequence::new(7));
    }
}

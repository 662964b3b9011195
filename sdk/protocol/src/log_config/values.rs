//! Types of the settings, and their numbers on the wire.

use crate::batch::Codecs;

/// Clients that may append to a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, derive_more::Display)]
pub enum Writers {
    /// All clients. An append that names a writer epoch needs the present one.
    #[default]
    #[display("shared")]
    Shared,
    /// Only the holder of the log's writer epoch.
    #[display("exclusive")]
    Exclusive,
    /// A value of a later version.
    #[display("unknown ({_0})")]
    Unknown(u32),
}

/// Records that a log removes by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, derive_more::Display)]
pub enum CleanupPolicy {
    /// It removes the records beyond its retention.
    #[default]
    #[display("delete")]
    Delete,
    /// It removes the records whose key has a newer record. Its retention has no effect.
    #[display("compact")]
    Compact,
    /// It removes the records of both kinds.
    #[display("compact,delete")]
    CompactAndDelete,
    /// It removes no records. Its retention has no effect.
    #[display("keep")]
    Keep,
    /// A value of a later version.
    #[display("unknown ({_0})")]
    Unknown(u32),
}

/// Type of a field, and its number on the wire. `None` is the default.
pub(super) trait Value: Copy {
    fn number(self) -> Option<u64>;
    fn of(number: Option<u64>) -> Self;
}

impl Value for Option<u64> {
    fn number(self) -> Option<u64> {
        self
    }

    fn of(number: Option<u64>) -> Self {
        number
    }
}

impl Value for Option<u32> {
    fn number(self) -> Option<u64> {
        self.map(u64::from)
    }

    fn of(number: Option<u64>) -> Self {
        number.map(saturated)
    }
}

impl Value for bool {
    fn number(self) -> Option<u64> {
        Some(self.into())
    }

    fn of(number: Option<u64>) -> Self {
        number.is_some_and(|number| number != 0)
    }
}

impl Value for Codecs {
    fn number(self) -> Option<u64> {
        Some(self.bits().into())
    }

    fn of(number: Option<u64>) -> Self {
        Self::from_bits(number.map_or(0, saturated))
    }
}

impl Value for Writers {
    fn number(self) -> Option<u64> {
        Some(match self {
            Self::Shared => 0,
            Self::Exclusive => 1,
            Self::Unknown(number) => number.into(),
        })
    }

    fn of(number: Option<u64>) -> Self {
        match number {
            None | Some(0) => Self::Shared,
            Some(1) => Self::Exclusive,
            Some(number) => Self::Unknown(saturated(number)),
        }
    }
}

impl Value for CleanupPolicy {
    fn number(self) -> Option<u64> {
        Some(match self {
            Self::Delete => 0,
            Self::Compact => 1,
            Self::CompactAndDelete => 2,
            Self::Keep => 3,
            Self::Unknown(number) => number.into(),
        })
    }

    fn of(number: Option<u64>) -> Self {
        match number {
            None | Some(0) => Self::Delete,
            Some(1) => Self::Compact,
            Some(2) => Self::CompactAndDelete,
            Some(3) => Self::Keep,
            Some(number) => Self::Unknown(saturated(number)),
        }
    }
}

fn saturated(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

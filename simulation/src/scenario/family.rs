//! Families of scenarios. The seed decides the family.

use std::fmt;

use serde::Deserialize;

use super::KAFKA_SEEDS;
use super::small::{FOCUSES, focus_of};

/// One seed in this many gives a full run.
const ONE_IN_FULL: u64 = 10;

/// A set of seeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum Family {
    /// Every seed.
    All,
    /// Long runs that mix all features: the multiples of ten.
    Full,
    /// Long runs with Kafka's clients and little other work: [`KAFKA_SEEDS`].
    Kafka,
    /// All other seeds.
    Small,
    /// The small scenarios with the focus of this name.
    Focus(#[serde(skip)] &'static str),
}

impl Family {
    /// The narrowest family of `seed`.
    pub fn of(seed: u64) -> Self {
        match seed {
            _ if KAFKA_SEEDS.contains(&seed) => Self::Kafka,
            _ if seed.is_multiple_of(ONE_IN_FULL) => Self::Full,
            _ => Self::Focus(focus_of(seed).name),
        }
    }

    /// Its seeds, beginning with `from`.
    pub fn seeds(self, from: u64) -> impl Iterator<Item = u64> {
        let (start, end) = (KAFKA_SEEDS.start, KAFKA_SEEDS.end);
        let from = match self {
            // The first half, so that a sweep stays in the range.
            Self::Kafka => start + from % ((end - start) / 2),
            Self::Full | Self::Small | Self::Focus(_) if KAFKA_SEEDS.contains(&from) => end,
            _ => from,
        };
        (from..=u64::MAX).filter(move |seed| match (self, Self::of(*seed)) {
            (Self::All, _) | (Self::Small, Self::Focus(_)) => true,
            (wanted, found) => wanted == found,
        })
    }

    /// The names of all families.
    pub fn names() -> Vec<&'static str> {
        Self::all().map(Self::name).collect()
    }

    fn all() -> impl Iterator<Item = Self> {
        [Self::All, Self::Full, Self::Kafka, Self::Small]
            .into_iter()
            .chain(FOCUSES.iter().map(|focus| Self::Focus(focus.name)))
    }

    const fn name(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Full => "full",
            Self::Kafka => "kafka",
            Self::Small => "small",
            Self::Focus(name) => name,
        }
    }
}

impl fmt::Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl TryFrom<String> for Family {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        Self::all()
            .find(|family| family.name() == name)
            .ok_or_else(|| format!("{name}: expected one of {}", Self::names().join(", ")))
    }
}

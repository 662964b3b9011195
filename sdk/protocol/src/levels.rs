//! Levels: the versions of Quipu's formats, by which builds of different releases work together.
//!
//! ```text
//!   level              1        2        3
//!   release A          ●────────●
//!   release B                   ●────────●
//!   the cluster                 ▲ its nodes may run A or B, until an operator raises the level to 3
//! ```
//!
//! A cluster has one level, and each build supports a range of them. A node writes and sends only what the cluster's
//! level allows. So it can be replaced by any other build that supports this level, also by an older one.

use std::fmt;

use crate::v1;

/// For each level from 1 on, the first release that supports it.
const FIRST_RELEASES: [&str; 2] = ["0.1.0", "0.2.0"];

/// A level that exists only in tests. It stands for that of the next release.
pub const TEST_LEVEL: ClusterLevel = ClusterLevel(ClusterLevel::LATEST.0 + 1);

/// The levels of a build that plays the next release in a test.
pub const WITH_TEST_LEVEL: SupportedLevels = SupportedLevels { max: TEST_LEVEL, ..SupportedLevels::RELEASED };

/// The environment variable that gives a process the levels [`WITH_TEST_LEVEL`] if it is `1`.
///
/// No release can open the data of a cluster that has been raised to that level.
pub const TEST_LEVEL_VARIABLE: &str = "QUIPU_UNSAFE_TEST_LEVEL";

/// The level of a cluster, of a data directory, or of something that was written at that level. It never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display, serde::Serialize)]
#[serde(transparent)]
pub struct ClusterLevel(u32);

impl ClusterLevel {
    /// The level of the first release.
    pub const FIRST: Self = Self(1);

    /// The level that brings work queues.
    pub const QUEUES: Self = Self(2);

    /// The highest level of this release.
    pub const LATEST: Self = Self(2);

    /// Wraps a number from the network, a disk or a command line. A field that is not set has the value 0, which
    /// stands for the first level.
    pub const fn new(number: u32) -> Self {
        if number == 0 { Self::FIRST } else { Self(number) }
    }

    /// The number, from 1.
    pub const fn get(self) -> u32 {
        self.0
    }

    /// Version of the first release that supports this level; empty if this build does not know it.
    pub fn first_release(self) -> &'static str {
        if self == TEST_LEVEL {
            return concat!(env!("CARGO_PKG_VERSION"), "+test-level");
        }
        let position = usize::try_from(self.0 - 1).unwrap_or(usize::MAX);
        FIRST_RELEASES.get(position).copied().unwrap_or_default()
    }
}

const _: () = assert!(FIRST_RELEASES.len() == ClusterLevel::LATEST.0 as usize, "each level names its release");

impl Default for ClusterLevel {
    fn default() -> Self {
        Self::FIRST
    }
}

/// The levels of the clusters in which a build can run. The default is those of this release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub struct SupportedLevels {
    /// The lowest level.
    pub min: ClusterLevel,
    /// The highest level.
    pub max: ClusterLevel,
}

impl SupportedLevels {
    /// The levels of this release.
    pub const RELEASED: Self = Self { min: ClusterLevel::FIRST, max: ClusterLevel::LATEST };

    /// Wraps two numbers from the network or a disk.
    pub const fn new(min: u32, max: u32) -> Self {
        Self { min: ClusterLevel::new(min), max: ClusterLevel::new(max) }
    }

    /// Returns true if the build can run in a cluster of `level`.
    pub fn contains(self, level: ClusterLevel) -> bool {
        (self.min..=self.max).contains(&level)
    }

    /// Checks that the build can run in a cluster of `level`. `release` is the first one that supports that level,
    /// according to whoever has reported the level; it may be empty.
    ///
    /// # Errors
    /// If it cannot.
    pub fn check(self, level: ClusterLevel, release: &str) -> Result<(), UnsupportedLevel> {
        if self.contains(level) {
            return Ok(());
        }
        Err(UnsupportedLevel { level, release: release.to_owned(), supported: self })
    }
}

impl Default for SupportedLevels {
    fn default() -> Self {
        Self::RELEASED
    }
}

// These are not conversions with `From`, which would put the message into the SDK's interface.
impl v1::SupportedLevels {
    /// Returns the message for `levels`.
    pub const fn of(levels: SupportedLevels) -> Self {
        Self { min: levels.min.get(), max: levels.max.get() }
    }

    /// Returns the levels that the message names.
    pub const fn levels(self) -> SupportedLevels {
        SupportedLevels::new(self.min, self.max)
    }
}

/// Writes `level 1`, or `levels 1 to 2`.
impl fmt::Display for SupportedLevels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.min == self.max {
            write!(f, "level {}", self.min)
        } else {
            write!(f, "levels {} to {}", self.min, self.max)
        }
    }
}

/// A build has met a level that it does not support. The text continues a sentence such as "the cluster has".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("level {level}, and this build supports only {supported}: {}", self.advice())]
pub struct UnsupportedLevel {
    /// The level.
    pub level: ClusterLevel,
    /// Version of the first release that supports it; empty if that is unknown.
    pub release: String,
    /// The levels of the build.
    pub supported: SupportedLevels,
}

impl UnsupportedLevel {
    fn advice(&self) -> String {
        let Self { level, release, supported } = self;
        if *level < supported.min {
            format!("first upgrade to Quipu {}, and run `quipu upgrade finalize`", supported.min.first_release())
        } else if release.is_empty() {
            format!("it needs a later release of Quipu, whose `quipu --version` names level {level}")
        } else {
            format!("it needs Quipu {release} or later")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_of_a_higher_level_names_the_release_that_its_writer_has_recorded() {
        let refusal = SupportedLevels::new(1, 2).check(ClusterLevel::new(7), "1.4.0").unwrap_err();
        assert_eq!(
            refusal.to_string(),
            "level 7, and this build supports only levels 1 to 2: it needs Quipu 1.4.0 or later"
        );
    }

    #[test]
    fn refusal_of_a_lower_level_names_the_step_between() {
        let supported = SupportedLevels { min: TEST_LEVEL, max: TEST_LEVEL };
        let refusal = supported.check(ClusterLevel::FIRST, "0.1.0").unwrap_err().to_string();
        let step = format!("first upgrade to Quipu {}, and run", TEST_LEVEL.first_release());
        assert!(refusal.contains(&step), "{refusal}");
    }

    #[test]
    fn release_does_not_support_the_level_of_tests() {
        assert!(!SupportedLevels::RELEASED.contains(TEST_LEVEL));
        assert!(WITH_TEST_LEVEL.contains(ClusterLevel::LATEST));
    }
}

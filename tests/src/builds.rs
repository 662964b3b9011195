//! The builds of two releases.

use std::env;
use std::path::PathBuf;

use quipu_protocol::{ClusterLevel, TEST_LEVEL_VARIABLE};

use crate::quipu;

/// A program `quipu`, as one release has it.
#[derive(Clone, Debug)]
pub struct Build {
    pub(crate) program: PathBuf,
    /// True if it plays a later release, by the level that exists only in tests.
    pub(crate) has_test_level: bool,
}

impl Build {
    /// The binary under test.
    pub(crate) fn under_test() -> Self {
        Self { program: quipu().to_owned(), has_test_level: false }
    }

    /// The build before an upgrade: the program in `QUIPU_FORMER_BINARY`, or else the binary under test.
    pub fn former() -> Self {
        let program = env::var_os("QUIPU_FORMER_BINARY").map_or_else(|| quipu().to_owned(), PathBuf::from);
        Self { program, has_test_level: false }
    }

    /// The build after an upgrade: the binary under test, with a level more if it has no other one than the former.
    pub fn next() -> Self {
        Self { has_test_level: Self::former().highest_level() == ClusterLevel::LATEST, ..Self::under_test() }
    }

    /// Highest level that the build supports, according to `quipu --version`.
    pub fn highest_level(&self) -> ClusterLevel {
        let output = std::process::Command::new(&self.program)
            .arg("--version")
            .envs(self.variable())
            .output()
            .expect("it starts");
        let version = String::from_utf8_lossy(&output.stdout);
        let levels = version.split([',', ')']).find(|fact| fact.trim().starts_with("level"));
        let highest = levels.and_then(|levels| levels.rsplit(' ').next()?.parse().ok());
        ClusterLevel::new(highest.unwrap_or_else(|| panic!("no level in {version:?}")))
    }

    /// The variable with which its processes are started, if any.
    pub(crate) fn variable(&self) -> Option<(&'static str, &'static str)> {
        self.has_test_level.then_some((TEST_LEVEL_VARIABLE, "1"))
    }
}

//! The version of this build, and its differences from an installed one.

use quipu_protocol::{TEST_LEVEL, WITH_TEST_LEVEL};
use quipu_sdk::system::supported_levels;

/// Suffix of the version that a node reports to its cluster if its build is not optimized.
pub const QUICK_SUFFIX: &str = "+unoptimized";

const NUMBER: &str = env!("CARGO_PKG_VERSION");

/// The commit from which the program was built; empty if that is unknown. Uncommitted changes are not noticed.
const COMMIT: &str = env!("BUILD_COMMIT");

/// Returns a warning if this build is not optimized, so that nobody mistakes its speed for Quipu's real speed.
pub fn speed_warning() -> Option<&'static str> {
    let warning = "this build is not optimized, and about ten times slower than that of `make install`";
    (!is_optimized()).then_some(warning)
}

/// Returns the version with its commit, its levels, and everything that an installed build has and this one lacks.
pub fn version() -> String {
    let commit = if COMMIT.is_empty() { "unknown commit".to_owned() } else { format!("commit {COMMIT}") };
    let levels = supported_levels().to_string();
    let mut facts = vec![commit.as_str(), levels.as_str()];
    if !is_optimized() {
        facts.push("not optimized");
    }
    if quipu_rocksdb::OPEN.is_none() {
        facts.push("without RocksDB");
    }
    if !cfg!(feature = "cloud") {
        facts.push("without cloud stores");
    }
    format!("{NUMBER} ({})", facts.join(", "))
}

/// Returns the version that a node reports to its cluster, such as `0.1.0+unoptimized`.
pub fn version_of_node() -> String {
    if supported_levels() == WITH_TEST_LEVEL {
        return TEST_LEVEL.first_release().to_owned();
    }
    if is_optimized() { NUMBER.to_owned() } else { format!("{NUMBER}{QUICK_SUFFIX}") }
}

fn is_optimized() -> bool {
    env!("BUILD_OPT_LEVEL") != "0"
}

//! Differences between this build and an installed one.

/// Suffix of the version that a node reports to its cluster if its build is not optimized.
pub const QUICK_SUFFIX: &str = "+unoptimized";

const NUMBER: &str = env!("CARGO_PKG_VERSION");

/// Returns a warning if this build is not optimized, so that nobody mistakes its speed for Quipu's real speed.
pub fn speed_warning() -> Option<&'static str> {
    let warning = "this build is not optimized, and about ten times slower than that of `make install`";
    (!is_optimized()).then_some(warning)
}

/// Returns the version, with everything that an installed build has and this one lacks.
pub fn version() -> String {
    let mut lacks = Vec::new();
    if !is_optimized() {
        lacks.push("not optimized");
    }
    if quipu_rocksdb::OPEN.is_none() {
        lacks.push("without RocksDB");
    }
    if !cfg!(feature = "cloud") {
        lacks.push("without cloud stores");
    }
    if lacks.is_empty() { NUMBER.to_owned() } else { format!("{NUMBER} ({})", lacks.join(", ")) }
}

/// Returns the version that a node reports to its cluster, such as `0.1.0+unoptimized`.
pub fn version_of_node() -> String {
    if is_optimized() { NUMBER.to_owned() } else { format!("{NUMBER}{QUICK_SUFFIX}") }
}

fn is_optimized() -> bool {
    env!("BUILD_OPT_LEVEL") != "0"
}

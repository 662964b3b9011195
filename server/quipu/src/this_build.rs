//! Differences between this build and an installed one.

/// Returns a warning if this build is not optimized, so that nobody takes its speed for that of Quipu.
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
    let number = env!("CARGO_PKG_VERSION");
    if lacks.is_empty() { number.to_owned() } else { format!("{number} ({})", lacks.join(", ")) }
}

fn is_optimized() -> bool {
    env!("BUILD_OPT_LEVEL") != "0"
}

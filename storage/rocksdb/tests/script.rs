//! Checks that `scripts/rocksdb` compiles the same RocksDB as its crate.
#![cfg(feature = "native")]
#![forbid(unsafe_code)]

use std::path::Path;
use std::process::Command;

#[test]
fn rocksdb_is_compiled_from_the_sources_and_with_the_flags_of_its_crate() {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let test = std::env::current_exe().expect("the running test's path");
    let profile = test.ancestors().find(|directory| directory.join(".cargo-lock").exists());
    let profile = profile.expect("a test lies below the directory of its profile");
    let output =
        Command::new(repository.join("scripts/rocksdb")).arg("check").arg(profile).output().expect("the script runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

//! Paths of the binaries under test. Each must be newer than its sources.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::SystemTime;
use std::{env, fs};

use crate::not_tested;

/// Binary under test.
///
/// `cargo test` builds it into the directory of its profile.
/// `QUIPU_BINARY` names another one.
///
/// # Panics
/// If it is missing, or older than its sources: a test of an old binary proves nothing.
pub fn quipu() -> &'static Path {
    static FOUND: OnceLock<PathBuf> = OnceLock::new();
    FOUND.get_or_init(|| find("quipu", "QUIPU_BINARY"))
}

/// Returns true if the binary under test was built with RocksDB. Otherwise reports that the test is skipped.
///
/// # Panics
/// If it was not, and `QUIPU_REQUIRE_ROCKSDB` is set.
pub fn has_rocksdb() -> bool {
    let is_built = has("RocksDB");
    assert!(is_built || env::var_os("QUIPU_REQUIRE_ROCKSDB").is_none(), "{} lacks RocksDB", quipu().display());
    is_built
}

/// Returns false, and reports that the test is skipped, if the version of the binary says "without `part`".
pub(crate) fn has(part: &str) -> bool {
    let version = Command::new(quipu()).arg("--version").output().expect("quipu can be started");
    let is_missing = String::from_utf8_lossy(&version.stdout).contains(&format!("without {part}"));
    if is_missing {
        not_tested(&format!("quipu was built without {part} (make test builds it in)"));
    }
    !is_missing
}

/// The binary `quipu-postgres`, found like [`quipu`]. `QUIPU_POSTGRES_BINARY` names another one.
pub(crate) fn quipu_postgres() -> &'static Path {
    static FOUND: OnceLock<PathBuf> = OnceLock::new();
    FOUND.get_or_init(|| find("quipu-postgres", "QUIPU_POSTGRES_BINARY"))
}

fn find(name: &str, variable: &str) -> PathBuf {
    if let Some(path) = env::var_os(variable) {
        return path.into();
    }
    let path = artifacts().join(name);
    if let Err(reason) = is_up_to_date(&path) {
        panic!("{}: {reason}; run the tests by `make test`, or name another binary in {variable}", path.display());
    }
    path
}

/// Directory of this program's profile, to which cargo writes binaries, such as `target/debug`.
pub(crate) fn artifacts() -> PathBuf {
    let program = env::current_exe().expect("the running program's path");
    // Cargo puts tests and examples at some depth below that directory, and its lock into it.
    let profile = program.ancestors().find(|directory| directory.join(".cargo-lock").exists());
    profile.or(program.parent()).expect("a program lies in a directory").to_owned()
}

/// Directory for files of tests. It is on the disk of the build, because a file system in
/// memory supports neither O_DIRECT nor fsync.
pub(crate) fn scratch() -> PathBuf {
    let path = artifacts().parent().expect("a profile lies in the target directory").join("tmp");
    fs::create_dir_all(&path).expect("the target directory can be written");
    path
}

/// Compares the binary with its sources, which cargo lists in a file beside it.
fn is_up_to_date(binary: &Path) -> Result<(), String> {
    let built = modified(binary)?;
    // `cargo build` writes the list. `cargo test` does not, but it has just built the binary.
    // Sources of another checkout are ignored.
    let Ok(listed) = fs::read_to_string(binary.with_extension("d")) else { return Ok(()) };
    let Some((_, sources)) = listed.split_once(": ") else { return Ok(()) };
    // Spaces inside a path are escaped.
    let sources: Vec<PathBuf> =
        sources.replace("\\ ", "\0").split_whitespace().map(|path| PathBuf::from(path.replace('\0', " "))).collect();
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ lies in the repository");
    // The list may be older than the binary, and name files that were removed since.
    for source in sources.into_iter().filter(|source| source.starts_with(repository) && source.exists()) {
        if modified(&source)? > built {
            return Err(format!("it is older than {}", source.display()));
        }
    }
    Ok(())
}

fn modified(path: &Path) -> Result<SystemTime, String> {
    fs::metadata(path).and_then(|metadata| metadata.modified()).map_err(|error| format!("{}: {error}", path.display()))
}

/// Variables of this process that `quipu` would read. Tests do not pass them on.
pub(crate) fn variables_of_quipu() -> impl Iterator<Item = OsString> {
    env::vars_os().map(|(name, _)| name).filter(|name| name.to_string_lossy().starts_with("QUIPU_"))
}

//! Locations of files: the repository that was built, and the results of runs, which lie beside the
//! binary in the build's target directory.
//!
//! ```text
//!   <target>/release/quipu-simulation
//!   <target>/simulation/failures/SEED-PROMISE/   a bundle for each failure
//!                       sweeps.jsonl             a line for each sweep
//!                       work-PROCESS-POOL/       files of child processes
//!                       scratch/                 the source with the seeded bugs in it
//!                       scratch-target/          its target directory
//! ```

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use anyhow::Context as _;

/// The build's target directory.
pub(crate) fn target() -> anyhow::Result<PathBuf> {
    let binary = std::env::current_exe().context("cannot find the path of this binary")?;
    // Cargo puts tests at some depth below the directory of their profile, and its lock into it.
    let profile = binary.ancestors().find(|directory| directory.join(".cargo-lock").exists()).or(binary.parent());
    let target = profile.and_then(Path::parent).context("this binary is not in a target directory of cargo")?;
    Ok(target.to_owned())
}

/// Directory for the results of runs.
pub(crate) fn simulation() -> anyhow::Result<PathBuf> {
    Ok(target()?.join("simulation"))
}

/// Directory for bundles of failures.
pub(crate) fn failures() -> anyhow::Result<PathBuf> {
    Ok(simulation()?.join("failures"))
}

/// File with a line for each sweep.
pub(crate) fn sweeps() -> anyhow::Result<PathBuf> {
    Ok(simulation()?.join("sweeps.jsonl"))
}

/// Directories in which seeded bugs are built: the source's copy, and its target directory.
pub(crate) fn scratch() -> anyhow::Result<(PathBuf, PathBuf)> {
    let simulation = simulation()?;
    Ok((simulation.join("scratch"), simulation.join("scratch-target")))
}

/// The root of the checkout around the current directory, or else of the one that was built.
pub(crate) fn repository() -> &'static Path {
    static ROOT: LazyLock<PathBuf> = LazyLock::new(|| {
        let current = std::env::current_dir().unwrap_or_default();
        let built = Path::new(env!("CARGO_MANIFEST_DIR"));
        let around = current.ancestors().find(|directory| directory.join("simulation/regressions.txt").exists());
        around.or(built.ancestors().nth(2)).expect("the crate lies in the repository").to_owned()
    });
    &ROOT
}

/// Checked-out commit, with `+` after it if tracked files were changed. `None` outside of a
/// repository.
pub(crate) fn commit() -> Option<String> {
    let commit = git(&["rev-parse", "--short", "HEAD"])?;
    let changed = git(&["status", "--porcelain", "--untracked-files=no"]).is_some_and(|changes| !changes.is_empty());
    Some(if changed { format!("{commit}+") } else { commit })
}

fn git(arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    let output = command.arg("-C").arg(repository()).args(arguments).stderr(Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

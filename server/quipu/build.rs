//! Passes facts about the build to the program: its level of optimization, and its commit.

use std::path::Path;
use std::process::Command;

/// Number of digits with which a commit is named.
const COMMIT_DIGITS: usize = 12;

fn main() {
    let level = std::env::var("OPT_LEVEL").expect("cargo sets it for every build script");
    println!("cargo::rustc-env=BUILD_OPT_LEVEL={level}");
    println!("cargo::rerun-if-changed=build.rs");

    println!("cargo::rerun-if-env-changed=QUIPU_COMMIT");
    let commit = std::env::var("QUIPU_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = commit.or_else(commit_of_package).or_else(commit_of_checkout).unwrap_or_default();
    println!("cargo::rustc-env=BUILD_COMMIT={commit:.COMMIT_DIGITS$}");
}

/// Returns the commit that `cargo package` has recorded, if this is a packaged crate.
fn commit_of_package() -> Option<String> {
    let recorded = std::fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let (_, rest) = recorded.split_once("\"sha1\"")?;
    rest.split('"').nth(1).map(str::to_owned)
}

/// Returns the commit of the checkout, and makes cargo repeat the question after the next one.
fn commit_of_checkout() -> Option<String> {
    // Sources without a history may lie inside the checkout of another project.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    for file in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", file])?;
        // cargo would run this script for each build if a file were missing.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

/// Returns the output of a command of git; `None` if it fails.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

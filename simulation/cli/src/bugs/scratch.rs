//! Copy of the source with all bugs in it, always at the same place, so that only changes are compiled.
//!
//! Its target directory starts with a copy of the compiled dependencies of the main one.
//! Nothing of our own crates is taken, so that no patched build can be mistaken for a real one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail};

use super::bug::Bug;
use super::seeding::{Sources, seed};
use crate::place;

/// Dependencies in which bugs can be seeded: they make Raft's decisions.
const VENDORED: [&str; 2] = ["openraft", "quorum-set"];
/// Number of lines at the end of a command's output that an error contains.
const LAST_LINES: usize = 20;

/// The copy and its target directory.
pub(super) struct Scratch {
    source: PathBuf,
    target: PathBuf,
    /// Held while the copy is used.
    _lock: File,
}

/// The files of the copy, by their paths in it.
pub(super) struct Files {
    originals: BTreeMap<PathBuf, PathBuf>,
    changed: Sources,
}

impl Files {
    /// Fails if an edit has no place.
    pub(super) fn with(bugs: &[Bug]) -> anyhow::Result<Self> {
        let repository = place::repository();
        let mut originals: BTreeMap<_, _> =
            listed(repository)?.into_iter().map(|path| (path.clone(), repository.join(path))).collect();
        originals.retain(|_, file| file.is_file());
        if place::target()?.ancestors().any(|above| above.join("simulation/bugs").exists()) {
            // Cargo finds this file above the copy. With two of them it would double the flags, and compile everything again.
            originals.remove(Path::new(".cargo/config.toml"));
        }
        for package in VENDORED {
            let from = source_of(package)?;
            for file in files_below(&from)? {
                originals.insert(Path::new("vendor").join(package).join(file.strip_prefix(&from)?), file);
            }
        }
        let is_source = |path: &str| path.ends_with(".rs") && path.contains("/src/") && !path.contains("test");
        let sources = originals.iter().filter(|(path, _)| is_source(&path.to_string_lossy()));
        let sources = sources.map(|(path, file)| Ok((path.clone(), fs::read_to_string(file)?)));
        let mut changed = seed(&sources.collect::<anyhow::Result<_>>()?, bugs)?;
        changed.insert("Cargo.toml".into(), with_vendored(&fs::read_to_string(repository.join("Cargo.toml"))?));
        Ok(Self { originals, changed })
    }
}

impl Scratch {
    /// Writes the copy, once no other process uses it. Unchanged files keep their times, by which cargo decides
    /// what to compile.
    pub(super) fn of(files: &Files) -> anyhow::Result<Self> {
        let (source, target) = place::scratch()?;
        fs::create_dir_all(&source).with_context(|| format!("cannot make {}", source.display()))?;
        let lock = File::create(source.with_extension("lock"))?;
        lock.lock().with_context(|| format!("cannot lock {}", source.display()))?;
        for (path, original) in &files.originals {
            let content = files.changed.get(path).map_or_else(|| fs::read(original), |text| Ok(text.clone().into()))?;
            write_if_new(&source.join(path), &content)?;
            fs::set_permissions(source.join(path), fs::metadata(original)?.permissions())?;
        }
        for file in files_below(&source)? {
            if !files.originals.contains_key(file.strip_prefix(&source)?) {
                fs::remove_file(&file)?;
            }
        }
        Ok(Self { source, target, _lock: lock })
    }

    /// Builds a program from the copy, and returns its path.
    pub(super) fn build(&self, program: &str) -> anyhow::Result<PathBuf> {
        self.seed_target()?;
        let mut command = cargo();
        command.args(["build", "--release", "--offline", "--message-format", "short", "--bin", program]);
        command.env("QUIPU_HAS_BUGS", "1").env_remove("RUSTC_WORKSPACE_WRAPPER");
        // These would replace the flags of .cargo/config.toml.
        command.env_remove("RUSTFLAGS").env_remove("CARGO_ENCODED_RUSTFLAGS");
        let status = command.env("CARGO_TARGET_DIR", &self.target).current_dir(&self.source).status()?;
        anyhow::ensure!(
            status.success(),
            "the source with the bugs does not compile; it is in {}",
            self.source.display()
        );
        Ok(self.target.join("release").join(program))
    }

    /// Copies the dependencies of the main target directory, once.
    fn seed_target(&self) -> anyhow::Result<()> {
        let (from, to) = (place::target()?.join("release"), self.target.join("release"));
        if to.exists() || !from.join("build").exists() {
            return Ok(());
        }
        // Renamed when it is complete, so that half of it is never used.
        let partial = self.target.join("release.partial");
        if partial.exists() {
            fs::remove_dir_all(&partial)?;
        }
        fs::create_dir_all(partial.join("build"))?;
        // Cargo keeps a directory for each package.
        for package in fs::read_dir(from.join("build"))? {
            let package = package?;
            let is_ours = package.file_name().to_string_lossy().starts_with("quipu");
            if !is_ours {
                run(Command::new("cp").arg("-a").arg(package.path()).arg(partial.join("build")))?;
            }
        }
        fs::rename(partial, to)?;
        Ok(())
    }
}

/// The workspace's manifest, with the [`VENDORED`] dependencies taken from the copy.
fn with_vendored(manifest: &str) -> String {
    // No members of the workspace: the dependencies of their own tests are missing.
    let excluded = manifest.replacen("\nexclude = [", "\nexclude = [\"vendor\", ", 1);
    let patches = VENDORED.map(|package| format!("{package} = {{ path = \"vendor/{package}\" }}\n"));
    format!("{excluded}\n[patch.crates-io]\n{}", patches.concat())
}

/// Relative paths of the repository's files, except ignored ones.
fn listed(repository: &Path) -> anyhow::Result<BTreeSet<PathBuf>> {
    let output = Command::new("git")
        .arg("-C")
        .arg(repository)
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .output()?;
    if !output.status.success() {
        bail!("git cannot list the tracked files: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    let text = String::from_utf8(output.stdout).context("a file's name is no UTF-8")?;
    Ok(text.split('\0').filter(|name| !name.is_empty()).map(PathBuf::from).collect())
}

/// Directory in which cargo keeps the source of a dependency.
fn source_of(package: &str) -> anyhow::Result<PathBuf> {
    let mut command = cargo();
    // Only for this platform: a build downloads no packages for others.
    command.args(["metadata", "--format-version", "1", "--offline", "--locked", "--filter-platform", &platform()?]);
    let metadata = output(command.current_dir(place::repository()))?;
    let metadata: serde_json::Value = serde_json::from_slice(&metadata).context("cargo printed no metadata")?;
    let packages = metadata["packages"].as_array().context("cargo's metadata has no packages")?;
    let found = packages.iter().find(|candidate| candidate["name"] == package);
    let manifest = found.and_then(|candidate| candidate["manifest_path"].as_str());
    let manifest = manifest.with_context(|| format!("nothing here depends on {package}"))?;
    Ok(Path::new(manifest).parent().context("a manifest lies in a directory")?.to_owned())
}

/// The target triple of this machine, as rustc names it.
fn platform() -> anyhow::Result<String> {
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let printed = output(Command::new(rustc).args(["--print", "host-tuple"]))?;
    Ok(String::from_utf8(printed).context("rustc's answer is no UTF-8")?.trim().to_owned())
}

fn cargo() -> Command {
    Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

fn write_if_new(file: &Path, content: &[u8]) -> anyhow::Result<()> {
    if fs::read(file).is_ok_and(|old| old == content) {
        return Ok(());
    }
    fs::create_dir_all(file.parent().context("a file lies in a directory")?)?;
    fs::write(file, content).with_context(|| format!("cannot write {}", file.display()))
}

fn files_below(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut open = vec![directory.to_owned()];
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(&directory).with_context(|| format!("cannot read {}", directory.display()))? {
            let path = entry?.path();
            if path.is_dir() { open.push(path) } else { files.push(path) }
        }
    }
    Ok(files)
}

/// Runs a command whose output matters only when it fails.
fn run(command: &mut Command) -> anyhow::Result<()> {
    output(command).map(drop)
}

/// Standard output of a command. An error has the end of its standard error.
fn output(command: &mut Command) -> anyhow::Result<Vec<u8>> {
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("cannot start {command:?}"))?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let said = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = said.lines().collect();
    bail!("{}", lines[lines.len().saturating_sub(LAST_LINES)..].join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_of_the_copy_is_valid_and_excludes_the_vendored_packages() {
        let manifest = with_vendored(include_str!("../../../../Cargo.toml"));
        let manifest: toml::Table = toml::from_str(&manifest).expect("a valid manifest");
        let excluded = manifest["workspace"]["exclude"].as_array().expect("a list");
        assert!(excluded.contains(&"vendor".into()), "{excluded:?}");
    }
}

//! A seeded bug, as a file of simulation/bugs describes it.

use std::fs;
use std::path::Path;

use anyhow::Context as _;
use quipu_simulation::scenario::Family;
use serde::Deserialize;

/// A defect, and the scenarios that catch it.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Bug {
    /// The file's name, without its ending.
    #[serde(skip)]
    pub(super) name: String,
    pub(super) about: String,
    pub(super) scenario: Family,
    /// First seed to try. If a change of the code makes it miss the bug, the next ones of its family follow.
    #[serde(default)]
    pub(super) seed: u64,
    #[serde(rename = "edit")]
    pub(super) edits: Vec<Edit>,
}

/// Replaces text that occurs once in all sources. White space does not count.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Edit {
    pub(super) find: String,
    pub(super) put: String,
}

/// Bugs of a directory, by number.
pub(super) fn all(directory: &Path) -> anyhow::Result<Vec<Bug>> {
    let mut bugs = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))? {
        let file = entry?.path();
        if file.extension().is_some_and(|extension| extension == "toml") {
            let bug = toml::from_str(&fs::read_to_string(&file)?).with_context(|| file.display().to_string())?;
            bugs.push(Bug { name: file.file_stem().unwrap_or_default().to_string_lossy().into_owned(), ..bug });
        }
    }
    bugs.sort_by_key(|bug| (bug.name.find('-'), bug.name.clone()));
    Ok(bugs)
}

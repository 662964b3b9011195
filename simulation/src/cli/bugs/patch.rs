//! A defect as a patch, with a description above the first hunk:
//!
//! ```text
//! # about: an append is acknowledged before it is fsynced
//! # needs: trimming              skipped until this feature exists
//! # vendor: openraft             patches a copy of that crate at vendor/openraft
//! # from: 9092000000001          first seed to try, instead of 1
//! diff --git a/storage/src/journal/write/mod.rs b/storage/src/journal/write/mod.rs
//! ```

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

/// A defect as a patch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Patch {
    /// The file's name, without its ending.
    pub(crate) name: String,
    pub(crate) file: PathBuf,
    /// Description of the defect.
    pub(crate) about: String,
    /// Feature that has to exist before the defect can.
    pub(crate) needs: Option<String>,
    /// Dependency that it patches, if it is not one of our own crates.
    pub(crate) vendor: Option<String>,
    /// First seed to try. Default: 1.
    pub(crate) from: Option<u64>,
}

/// Sort key of a bug's name: its number, which may have any length.
pub(crate) fn order(name: &str) -> (Option<usize>, &str) {
    (name.find('-'), name)
}

/// Patches of a directory, by number.
pub(crate) fn all(directory: &Path) -> anyhow::Result<Vec<Patch>> {
    let mut patches = Vec::new();
    let gone = || format!("cannot read {}, where this program was built", directory.display());
    for entry in fs::read_dir(directory).with_context(gone)? {
        let file = entry?.path();
        if file.extension().is_some_and(|extension| extension == "patch") {
            let text = fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
            let name = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            patches.push(Patch { name, file, ..parse(&text) });
        }
    }
    patches.sort_by(|one, other| order(&one.name).cmp(&order(&other.name)));
    Ok(patches)
}

fn parse(text: &str) -> Patch {
    let mut patch = Patch::default();
    let header = text.lines().map_while(|line| line.strip_prefix('#').map(str::trim));
    for (key, value) in header.filter_map(|line| line.split_once(':')) {
        let value = value.trim().to_owned();
        match key {
            "about" => patch.about = value,
            "needs" => patch.needs = Some(value),
            "vendor" => patch.vendor = Some(value),
            "from" => patch.from = value.parse().ok(),
            _ => {}
        }
    }
    patch
}

#[cfg(test)]
mod tests {
    use super::{Patch, parse};

    #[test]
    fn header_of_a_patch_file_ends_at_the_diff() {
        let text = "# about: a vote is not fsynced\n# vendor: openraft\n--- a/x\n+++ b/x\n# needs: nothing\n";
        let expect = Patch {
            about: "a vote is not fsynced".to_owned(),
            vendor: Some("openraft".to_owned()),
            ..Patch::default()
        };
        assert_eq!(parse(text), expect);
    }
}

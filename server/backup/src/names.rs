//! The names of a store's objects. Each begins with the id of the run that has written it.
//!
//! ```text
//!   000012-20261230T101500123Z-5f3a9c01
//!   number  time of its start   random
//! ```
//!
//! The number is higher than the number of every run that was in the store when this run started. It decides the order
//! of backups; the time is only for people. A backup gets a new, higher id when it finishes, if a run that began later
//! has already completed a backup with older records.

use std::time::Duration;

use quipu_protocol::Timestamp;
use quipu_protocol::units::{Precision, utc_text};

/// Directory of the manifests, and of the markers and the progress of runs.
pub(crate) const MANIFESTS: &str = "backups";
/// Directory of the parts.
pub(crate) const DATA: &str = "data";
/// Directory with an empty object for each part that a verification could not read.
pub(crate) const DAMAGED: &str = "damaged";

/// Returns the id for a new run.
pub(crate) fn new_id(number: u64, now: Timestamp, random: u64) -> String {
    let since_1970 = Duration::from_millis(now.get().max(0).unsigned_abs());
    let time = utc_text(since_1970, Precision::Milliseconds).replace(['-', ':', '.'], "");
    format!("{number:06}-{time}-{:08x}", random >> 32)
}

/// Id of the run that has written the object `name`.
pub(crate) fn run_of(name: &str) -> &str {
    name.split(['.', '~']).next().unwrap_or(name)
}

/// Number of the run that has written the object `name`. `None` for any other file in the store's directory.
pub(crate) fn number_of(name: &str) -> Option<u64> {
    let (number, rest) = run_of(name).split_once('-')?;
    let (time, random) = rest.split_once("Z-")?;
    if time.len() != 18 || random.len() != 8 {
        return None;
    }
    number.parse().ok()
}

/// Highest number of the runs that have written the objects `names`.
pub(crate) fn highest_number<'a>(names: impl IntoIterator<Item = &'a String>) -> Option<u64> {
    names.into_iter().filter_map(|name| number_of(name)).max()
}

/// Returns true if a run has written the object `name`.
pub(crate) fn is_ours(name: &str) -> bool {
    number_of(name).is_some()
}

/// Returns true if the object `name` is the manifest of a complete backup.
pub(crate) fn is_complete(name: &str) -> bool {
    is_ours(name) && name == run_of(name)
}

/// Returns true if the object `name` is the marker of a run.
pub(crate) fn is_marker(name: &str) -> bool {
    is_ours(name) && name == marker_of(name)
}

/// Returns true if the object `name` is the saved progress of a run.
pub(crate) fn is_progress(name: &str) -> bool {
    is_ours(name) && name == progress_of(name)
}

/// Sorts names by their runs, the oldest first.
pub(crate) fn sort_oldest_first(names: &mut [String]) {
    names.sort_by_cached_key(|name| (number_of(name), name.clone()));
}

/// Returns the name of the marker of the run that has written the object `name`.
pub(crate) fn marker_of(name: &str) -> String {
    format!("{}.running", run_of(name))
}

/// Returns the name under which the run that has written the object `name` saves its progress.
pub(crate) fn progress_of(name: &str) -> String {
    format!("{}.progress", run_of(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_of_runs_follows_their_numbers_and_no_clock() {
        let from_the_future = new_id(999_999, Timestamp::new(2_000_000_000_000), 0);
        let later = new_id(1_000_000, Timestamp::new(1_000_000_000_000), 0);
        let mut names = [later.clone(), from_the_future.clone()];
        sort_oldest_first(&mut names);
        assert_eq!(names, [from_the_future, later]);
    }

    #[test]
    fn other_files_are_no_objects_of_a_run() {
        for name in ["identity", "12-notes.txt", "20261230T101500123Z-5f3a9c01"] {
            assert!(!is_ours(name), "{name}");
        }
    }
}

//! Puts all bugs into one copy of the sources (mutant schemata, by Untch, Offutt and Harrold).
//!
//! ```text
//!   fn save_vote(…) {                    fn save_vote(…) {
//!       body                     ──▶         if QUIPU_BUG is "02-…" { return { edited body }; }
//!   }                                        body
//!                                        }
//! ```
//!
//! Edits outside of functions, and those that use the word `SEEDED` as their own condition, are made in place.
//! Functions are recognized by the layout of rustfmt.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use quipu_simulation::bundle::BUG_VARIABLE;

use super::bug::Bug;

/// Text by path.
pub(super) type Sources = BTreeMap<PathBuf, String>;
/// New text for a range of bytes.
type Splice = (Range<usize>, String);

/// Returns the files that `bugs` change.
pub(super) fn seed(sources: &Sources, bugs: &[Bug]) -> anyhow::Result<Sources> {
    let dense: Sources = sources.iter().map(|(path, text)| (path.clone(), without_space(text))).collect();
    let mut splices: BTreeMap<&Path, Vec<Splice>> = BTreeMap::new();
    for bug in bugs {
        for (path, splice) in splices_of(bug, sources, &dense).with_context(|| format!("bug {}", bug.name))? {
            splices.entry(path).or_default().push(splice);
        }
    }
    let change =
        |(path, splices): (&Path, _)| Ok((path.to_owned(), spliced(&sources[path], 0..sources[path].len(), splices)?));
    splices.into_iter().map(change).collect()
}

fn splices_of<'a>(bug: &Bug, sources: &Sources, dense: &'a Sources) -> anyhow::Result<Vec<(&'a Path, Splice)>> {
    let is_on = format!(
        "{{ static ON: std::sync::OnceLock<bool> = std::sync::OnceLock::new(); \
         *ON.get_or_init(|| std::env::var({BUG_VARIABLE:?}).is_ok_and(|name| name == {:?})) }}",
        bug.name
    );
    let mut splices = Vec::new();
    let mut bodies = BTreeMap::<_, Vec<Splice>>::new();
    for edit in &bug.edits {
        let (path, found) = find(sources, dense, &edit.find)?;
        match body_around(&sources[path], &found).filter(|_| !edit.put.contains("SEEDED")) {
            Some(body) => bodies.entry((path, body.start, body.end)).or_default().push((found, edit.put.clone())),
            None => splices.push((path, (found, edit.put.replace("SEEDED", &is_on)))),
        }
    }
    let has_condition = !bodies.is_empty() || bug.edits.iter().any(|edit| edit.put.contains("SEEDED"));
    ensure!(has_condition, "it would be in every run: edit the body of a function, or use SEEDED");
    for ((path, start, end), edits) in bodies {
        let edited = spliced(&sources[path], start..end, edits)?;
        splices.push((
            path,
            (
                start..start,
                format!("#[allow(warnings, unused, unused_qualifications)] if ({is_on}) {{ return {{{edited}\n}}; }}"),
            ),
        ));
    }
    Ok(splices)
}

fn without_space(text: &str) -> String {
    text.split_ascii_whitespace().collect()
}

/// The only place of `text`. `dense` has the sources without white space.
fn find<'a>(sources: &Sources, dense: &'a Sources, text: &str) -> anyhow::Result<(&'a Path, Range<usize>)> {
    let wanted = without_space(text);
    ensure!(!wanted.is_empty(), "`find` is empty");
    let places = dense.iter().flat_map(|(path, dense)| dense.match_indices(&wanted).map(move |(at, _)| (path, at)));
    match places.collect::<Vec<_>>()[..] {
        [] => bail!("no source has `{text}`: adapt `find` to today's code"),
        [(path, at)] => {
            let kept = sources[path].bytes().enumerate().filter(|(_, byte)| !byte.is_ascii_whitespace());
            let found: Vec<usize> = kept.map(|(at, _)| at).skip(at).take(wanted.len()).collect();
            Ok((path, found[0]..found[found.len() - 1] + 1))
        }
        [(one, _), (other, _), ..] => {
            bail!("`{text}` is in {} and again in {}: make `find` longer", one.display(), other.display())
        }
    }
}

/// The text between the braces of the innermost function around `place`.
fn body_around(text: &str, place: &Range<usize>) -> Option<Range<usize>> {
    text[..place.start].rmatch_indices("fn ").find_map(|(at, _)| {
        let before = text[..at].rsplit('\n').next().filter(|before| !before.contains("//"))?;
        let indent = &before[..before.len() - before.trim_start().len()];
        let body = at + text[at..].find("{\n")? + 1..at + text[at..].find(&format!("\n{indent}}}"))?;
        (!text[at..body.start].contains(";\n") && body.start <= place.start && place.end <= body.end).then_some(body)
    })
}

/// This `part` of `text`, after the `splices` in it.
fn spliced(text: &str, part: Range<usize>, mut splices: Vec<Splice>) -> anyhow::Result<String> {
    splices.sort_by_key(|(range, _)| range.start);
    let mut result = String::new();
    let mut at = part.start;
    for (range, new) in splices {
        ensure!(at <= range.start, "two edits overlap at `{}`", &text[range]);
        result.extend([&text[at..range.start], &new]);
        at = range.end;
    }
    Ok(result + &text[at..part.end])
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "const A: u8 = 7;\nimpl B {\n    fn c() -> u8 {\n        1\n            + 2\n    }\n}\n";

    fn seeded(edits: &[(&str, &str)]) -> Result<String, String> {
        let bug = |(find, put): &(&str, &str)| {
            toml::from_str(&format!("about = ''\nscenario = 'full'\nedit = [{{ find = '{find}', put = '{put}' }}]"))
                .unwrap()
        };
        let changed = seed(&[("a.rs".into(), SOURCE.into())].into(), &edits.iter().map(bug).collect::<Vec<_>>());
        changed
            .map(|files| files.values().map(|text| without_space(text)).collect())
            .map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn each_bug_gets_its_own_copy_of_a_function_and_the_original_stays() {
        let text = seeded(&[("1 + 2", "3"), ("+", "*")]).unwrap();
        assert!(text.contains("{return{3};}") && text.ends_with("{return{1*2};}1+2}}"), "{text}");
    }

    #[test]
    fn edit_needs_one_place_and_a_condition() {
        for (find, reason) in [("9", "no source has"), ("u8", "and again"), ("7", "in every run"), (" ", "is empty")] {
            assert!(seeded(&[(find, "0")]).unwrap_err().contains(reason), "{find}");
        }
    }
}

//! Checks the language of comments and messages, and the names of tests and parameters. "Style" in
//! CONTRIBUTING.md has the rules.
//!
//! A comment is a run of lines that contain nothing else and begin with the same marker:
//! `//`, `///` or `//!`. Its opening is the first word of its first line. Comments behind
//! code on the same line are not counted, and neither are generated files.

use std::collections::BTreeMap;
use std::path::Path;

use super::{CRATES, files, sources};

/// Openings of relative clauses. Sentences rarely begin with them.
const CLAUSES: [&str; 9] = ["what", "who", "whom", "whose", "which", "whether", "whatever", "whoever", "wherever"];

/// Words that open ordinary sentences too ("When the disk is full, …"), but no description of
/// an item.
const CLAUSES_IN_DOCUMENTATION: [&str; 5] = ["where", "when", "how", "as", "by"];

/// Highest share of such openings in the comments of a crate.
const MAX_PERCENT: usize = 3;

/// Phrases that are never right in comments, help and errors: machines neither hear nor let go.
/// A space on each side keeps them from matching parts of words.
const PHRASES: [&str; 14] = [
    " as far as it likes ",
    " does no harm ",
    " hear of ",
    " heard of ",
    " hears of ",
    " let go of ",
    " lets go of ",
    " letting go of ",
    " see to it ",
    " sees to it ",
    " take itself for ",
    " takes itself for ",
    " what became of ",
    " what becomes of ",
];

/// The only file that may contain these phrases.
const HERE: &str = "tests/tests/words/mod.rs";

/// Places that a failure lists.
const MAX_SHOWN: usize = 20;

#[test]
fn comments_begin_with_a_noun_or_a_verb() {
    let mut crates: BTreeMap<&str, (usize, Vec<String>)> = BTreeMap::new();
    for (path, source) in sources().iter().filter(|(path, _)| !is_generated(path)) {
        let (comments, clauses) = crates.entry(crate_of(path)).or_default();
        let mut marker_before = None;
        for (number, line) in (1..).zip(source.lines()) {
            let comment = comment(line);
            let marker = comment.map(|(marker, _)| marker);
            if let Some((marker, text)) = comment.filter(|_| marker != marker_before) {
                *comments += 1;
                if opens_with_a_clause(marker, text) {
                    clauses.push(format!("{}:{number}: {text}", path.display()));
                }
            }
            marker_before = marker;
        }
    }
    let too_many = crates.iter().filter(|(_, (comments, clauses))| clauses.len() * 100 > comments * MAX_PERCENT);
    let found: Vec<String> = too_many
        .map(|(name, (comments, clauses))| {
            let shown = clauses[..clauses.len().min(MAX_SHOWN)].join("\n");
            format!("{name}: {} of {comments} comments, the first of which are:\n{shown}", clauses.len())
        })
        .collect();
    assert!(
        found.is_empty(),
        "more than {MAX_PERCENT} % of a crate's comments open with a relative clause. Begin with a noun or a verb, as \
         \"Style\" in CONTRIBUTING.md asks.\n{}",
        found.join("\n")
    );
}

#[test]
fn texts_do_not_describe_machines_as_persons() {
    let mut found = Vec::new();
    for (path, text) in files(&["rs", "proto"]) {
        if is_generated(&path) || path == Path::new(HERE) {
            continue;
        }
        let lines: Vec<String> = text.lines().map(words).collect();
        for (index, line) in lines.iter().enumerate() {
            // A phrase may begin on one line and end on the next.
            let next = lines.get(index + 1).map_or("", String::as_str);
            let both = format!("{line}{next} ");
            for phrase in PHRASES.iter().filter(|phrase| both.find(**phrase).is_some_and(|at| at < line.len())) {
                found.push(format!("{}:{}: \"{}\"", path.display(), index + 1, phrase.trim()));
            }
        }
    }
    let shown = found[..found.len().min(MAX_SHOWN)].join("\n");
    assert!(
        found.is_empty(),
        "{} texts have a phrase that speaks of machines as persons. Use the field's term, as \"Style\" in \
         CONTRIBUTING.md asks. The first are:\n{shown}",
        found.len()
    );
}

#[test]
fn names_of_tests_begin_with_a_subject() {
    let mut found = Vec::new();
    for (path, source) in sources() {
        let mut is_test = false;
        for line in source.lines().map(str::trim) {
            if line.starts_with("#[") {
                is_test |= line.ends_with("test]") || line.contains("::test(");
            } else if let Some(name) = function(line) {
                if is_test && name.split('_').next().is_some_and(|word| CLAUSES.contains(&word)) {
                    found.push(format!("{}: {name}", path.display()));
                }
                is_test = false;
            }
        }
    }
    assert!(
        found.is_empty(),
        "the name of a test is a sentence: its subject, a verb, and what is promised, such as \
         retried_append_is_stored_once. These begin with a relative clause:\n{}",
        found.join("\n")
    );
}

#[test]
fn closures_name_their_parameters() {
    let mut found = Vec::new();
    for (path, source) in sources().iter().filter(|(path, _)| *path != Path::new(HERE)) {
        for (number, line) in (1..).zip(source.lines()) {
            if has_unnamed_parameter(line) {
                found.push(format!("{}:{number}: {}", path.display(), line.trim()));
            }
        }
    }
    assert!(found.is_empty(), "name these parameters for what they are:\n{}", found.join("\n"));
}

#[test]
fn unnamed_parameters_are_recognized() {
    for unnamed in ["logs.map(|it| it.id)", "any(|&it| it > 1)", "|(name, it)| name", "|mut it: Log| it.id"] {
        assert!(has_unnamed_parameter(unnamed), "{unnamed}");
    }
    for named in ["logs.map(|item| item.id)", "a || say(\"it fails\") || b", "/// | a log | it sleeps |"] {
        assert!(!has_unnamed_parameter(named), "{named}");
    }
}

#[test]
fn openings_and_phrases_are_recognized() {
    let opens = |line| comment(line).is_some_and(|(marker, text)| opens_with_a_clause(marker, text));
    assert!(opens("    /// What is left."), "a documentation comment");
    assert!(opens("// whoever waits"), "an ordinary comment, in lower case");
    assert!(opens("//! How many there are."), "a module's description");
    for plain in
        ["// When the disk is full, it waits.", "/// Bytes by number.", "/// Whatsoever.", "let a = 1; // What"]
    {
        assert!(!opens(plain), "{plain}");
    }
    assert_eq!(words("    /// Lets go-of `x_y`."), " lets go of x_y");
    assert_eq!(function("async fn what_was_lost() {"), Some("what_was_lost"));
    assert_eq!(function("let what = 1;"), None);
}

/// Marker and text of a line that contains only a comment.
fn comment(line: &str) -> Option<(&str, &str)> {
    let line = line.trim();
    let marker = ["///", "//!", "//"].into_iter().find(|marker| line.starts_with(marker))?;
    Some((marker, line[marker.len()..].trim_start()))
}

/// Returns true if a closure in the line calls a parameter `it`.
fn has_unnamed_parameter(line: &str) -> bool {
    let mut between_bars = line.split('|').skip(1).step_by(2);
    between_bars.any(|parameters| {
        let mut names = parameters.split([',', ':', '(', ')', '&']).map(str::trim);
        names.any(|name| name == "it" || name == "mut it")
    })
}

/// Name of the function that a line defines.
fn function(line: &str) -> Option<&str> {
    line.strip_prefix("async ").unwrap_or(line).strip_prefix("fn ")?.split(['(', '<']).next()
}

fn opens_with_a_clause(marker: &str, text: &str) -> bool {
    let opening = text.split(|c: char| !c.is_alphabetic()).next().unwrap_or_default().to_lowercase();
    CLAUSES.contains(&opening.as_str()) || marker != "//" && CLAUSES_IN_DOCUMENTATION.contains(&opening.as_str())
}

/// Words of a line in lower case, with a space before each. A name such as `let_go` is one word.
fn words(line: &str) -> String {
    let line = line.to_lowercase();
    let words = line.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty());
    words.flat_map(|word| [" ", word]).collect()
}

/// Name of the crate that a file belongs to.
fn crate_of(path: &Path) -> &'static str {
    let containing = CRATES.iter().filter(|(directory, ..)| path.starts_with(directory));
    containing.max_by_key(|(directory, ..)| directory.len()).expect("a crate contains each source").1
}

fn is_generated(path: &Path) -> bool {
    path.iter().any(|part| part == "generated")
}

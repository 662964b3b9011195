//! Checks that each setting which a page, a message or a comment names is one that an operator can set.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::documentation::pages;
use super::{files, repository};

/// Generated from the table of settings, without the parameters that only tests change.
const EXAMPLE: &str = "docs/quipu.example.toml";

#[test]
fn named_settings_exist() {
    let settings = settings();
    let mut texts = pages();
    for (path, source) in files(&["rs", "proto"]).into_iter().filter(|(path, _)| is_for_users(path)) {
        texts.insert(path, comments_and_strings(&source));
    }
    let mut unknown = BTreeSet::new();
    for (path, text) in &texts {
        // The hidden steps of a page may use the parameters that only tests change.
        let lines = text.lines().filter(|line| !line.contains(" --internal "));
        let names = lines.flat_map(|line| names_in(line, &settings)).filter(|name| !settings.contains(*name));
        unknown.extend(names.map(|name| format!("{}: {name}", path.display())));
    }
    assert!(unknown.is_empty(), "{EXAMPLE} has no such setting: {unknown:#?}");
}

#[test]
fn names_of_settings_are_recognized() {
    let source = "let limit = log.max_bytes; // See log.in_comment.\nfail(\"raise log.in_string ({log.in_braces})\");";
    let text = comments_and_strings(source) + " log.retention.ms quipu.v1.log.a_b log.a_call()";
    assert_eq!(Vec::from_iter(names_in(&text, &settings())), ["log.in_comment", "log.in_string"]);
}

/// All keys of the example file, such as `raft.heartbeat_ms`. Those without a default are comments there.
fn settings() -> BTreeSet<String> {
    let example = fs::read_to_string(repository().join(EXAMPLE)).expect("the example file");
    let mut section = "";
    let mut settings = BTreeSet::new();
    for line in example.lines().map(|line| line.trim_start_matches("# ")) {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            section = name;
        } else if let Some((key, _)) = line.split_once(" = ") {
            settings.insert(format!("{section}.{key}"));
        }
    }
    settings
}

/// Returns false for tests, the table of settings and the programs that inject faults, which also use the internal parameters.
fn is_for_users(path: &Path) -> bool {
    let is_test = path.components().any(|part| matches!(part.as_os_str().to_str(), Some("tests" | "tests.rs")));
    let sets_internal_ones = ["simulation", "server/src/config", "server/test-kit", "server/quipu/src/gameday"];
    !is_test && !sets_internal_ones.iter().any(|directory| path.starts_with(directory))
}

/// The comments and the contents of the strings before the tests of a file.
fn comments_and_strings(source: &str) -> String {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let mut parts = Vec::new();
    for line in product.lines() {
        let (code, comment) = line.split_once("//").unwrap_or((line, ""));
        parts.extend(code.split('"').skip(1).step_by(2));
        parts.push(comment);
    }
    parts.join("\n")
}

/// Words of the form `section.some_key` whose section has `settings`.
fn names_in<'a>(text: &'a str, settings: &'a BTreeSet<String>) -> impl Iterator<Item = &'a str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && !"._{}(".contains(letter));
    words.map(|word| word.trim_start_matches('(').trim_end_matches('.')).filter(|word| {
        let Some((section, key)) = word.split_once('.') else { return false };
        let is_key = key.contains('_') && key.chars().all(|letter| letter.is_ascii_lowercase() || letter == '_');
        is_key && !section.is_empty() && settings.iter().any(|setting| setting.starts_with(&format!("{section}.")))
    })
}

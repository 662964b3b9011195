//! The secrets and private keys of a test, and the search for them in outputs and files.
//!
//! Findings name a secret by its label, so that a failing test does not print it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;
use quipu_protocol::access::basic_header;
use quipu_sdk::Secret;

use crate::Finished;

/// Least length of a marked text, in bytes.
const MIN_BYTES: usize = 16;
/// Lines of a key in PEM that contain its private part. Later ones have only the public key.
const PRIVATE_LINES: usize = 2;
/// Extensions of the files that are meant to contain a key or a secret.
const EXEMPT: [&str; 2] = ["key", "secret"];

/// Marked texts, and outputs that must not contain them.
#[derive(Default)]
pub struct Secrets(Mutex<State>);

#[derive(Default)]
struct State {
    /// Label of each marked text.
    marked: BTreeMap<String, String>,
    /// Origin and content of each output.
    outputs: Vec<(String, Vec<u8>)>,
}

impl Secrets {
    /// Marks `text`: at least 16 printable ASCII characters without spaces.
    pub fn mark(&self, label: &str, text: &str) {
        let text = text.strip_prefix(Secret::PREFIX).unwrap_or(text);
        assert!(text.len() >= MIN_BYTES && text.bytes().all(|byte| byte.is_ascii_graphic()), "cannot mark {label}");
        self.0.lock().marked.entry(text.to_owned()).or_insert_with(|| label.to_owned());
    }

    /// Marks a secret, and the `authorization` header with which `user` sends it.
    pub fn mark_login(&self, label: &str, user: &str, secret: &str) {
        self.mark(label, secret);
        let header = basic_header(&user.parse().expect("a user's name"), &secret.parse().expect("a secret"));
        self.mark(&format!("{label} in a header"), header.trim_start_matches("Basic "));
    }

    /// Marks the private keys that are below `directory` now.
    pub fn mark_keys(&self, directory: &Path) {
        for path in
            files(directory).into_iter().filter(|path| path.extension().is_some_and(|extension| extension == "key"))
        {
            let pem = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            let label = format!("the key in {}", path.strip_prefix(directory).expect("it is below").display());
            for line in pem.lines().filter(|line| !line.starts_with("-----")).take(PRIVATE_LINES) {
                self.mark(&label, line);
            }
        }
    }

    /// Keeps an output for the search.
    pub fn keep(&self, origin: &str, output: impl AsRef<[u8]>) {
        self.0.lock().outputs.push((origin.to_owned(), output.as_ref().to_owned()));
    }

    /// Keeps both outputs of a command.
    pub fn keep_outputs(&self, finished: &Finished) {
        self.keep(&format!("standard output of `{}`", finished.line()), finished.bytes());
        self.keep(&format!("standard error of `{}`", finished.line()), finished.stderr());
    }

    /// Searches the kept outputs, and the files below `directory` except `*.key` and `*.secret`.
    /// Returns `LABEL is in ORIGIN` for each finding.
    pub fn search(&self, directory: &Path) -> BTreeSet<String> {
        let state = self.0.lock();
        assert!(!state.marked.is_empty(), "nothing is marked");
        let mut found: BTreeSet<String> =
            state.outputs.iter().flat_map(|(origin, output)| state.search(origin, output)).collect();
        let is_exempt =
            |path: &Path| path.extension().is_some_and(|extension| EXEMPT.iter().any(|exempt| extension == *exempt));
        for path in files(directory).into_iter().filter(|path| !is_exempt(path)) {
            let origin = path.strip_prefix(directory).expect("it is below").display().to_string();
            found.extend(state.search(&origin, &unless_removed(&path, fs::read(&path)).unwrap_or_default()));
        }
        found
    }
}

impl State {
    fn search(&self, origin: &str, content: &[u8]) -> Vec<String> {
        let content = without_trailing_zeros(content);
        // Most bytes of a data directory are no text. One pass drops them.
        let words = content.split(|byte| !byte.is_ascii_graphic()).filter(|word| word.len() >= MIN_BYTES);
        let text = words.map(|word| str::from_utf8(word).expect("ASCII")).collect::<Vec<_>>().join(" ");
        let found = self.marked.iter().filter(|(marked, _)| text.contains(marked.as_str()));
        found.map(|(_, label)| format!("{label} is in {origin}")).collect()
    }
}

/// Drops the unused part of a segment or of a file of WAL, in blocks: an unoptimized search would spend seconds on it.
fn without_trailing_zeros(mut content: &[u8]) -> &[u8] {
    while let Some(rest) = content.strip_suffix(&[0; 4096]) {
        content = rest;
    }
    content
}

/// Returns the regular files below `directory`.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = unless_removed(directory, fs::read_dir(directory)).into_iter().flatten();
    let paths = entries.map(|entry| entry.expect("a directory's entry").path());
    paths.flat_map(|path| if path.is_file() { vec![path] } else { files(&path) }).collect()
}

/// A running node may remove a file at any time.
fn unless_removed<T>(path: &Path, result: io::Result<T>) -> Option<T> {
    match result {
        Ok(value) => Some(value),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => panic!("{}: {error}", path.display()),
    }
}

//! Checks the references of README.md, the book in docs/ and the other pages: links, named files, and
//! the tests and promises that prove a guarantee.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use super::{repository, sources};

/// The book's directory. Its pages cannot link to files outside.
const BOOK: &str = "docs";

/// The book's table of contents.
const CONTENTS: &str = "docs/SUMMARY.md";

/// Pages that name tests and promises of the simulator.
const PAGES_WITH_PROOFS: [&str; 3] =
    ["docs/inside/verification.md", "docs/inside/simulation.md", "simulation/bugs/README.md"];

/// The list of the simulator's promises.
const PROMISES: &str = "simulation/src/promises.rs";

#[test]
fn links_have_targets() {
    let pages = pages();
    let mut broken = Vec::new();
    for (page, text) in &pages {
        for link in links(text).into_iter().filter(|link| !link.contains("://")) {
            if let Err(reason) = check_link(&pages, page, &link) {
                broken.push(format!("{}: {link}: {reason}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn table_of_contents_lists_every_page_of_the_book() {
    let pages = pages();
    let contents = Path::new(CONTENTS);
    let listed: BTreeSet<PathBuf> = links(&pages[contents]).iter().map(|link| resolve(contents, link)).collect();
    let present: BTreeSet<PathBuf> =
        pages.into_keys().filter(|page| page.starts_with(BOOK) && page != contents).collect();
    assert_eq!(listed, present, "pages in {CONTENTS}, and pages in {BOOK}/");
}

#[test]
fn named_files_exist() {
    let mut missing = Vec::new();
    for (page, text) in &pages() {
        let files = code_spans(text)
            .into_iter()
            .filter(|name| is_file(name) && !text.contains(&format!("<!-- file: {name} -->")));
        let files = files.filter(|name| !repository().join(name).exists());
        missing.extend(files.map(|name| format!("{}: {name}", page.display())));
    }
    assert!(missing.is_empty(), "no file has this name:\n{}", missing.join("\n"));
}

#[test]
fn named_tests_and_promises_exist() {
    let (pages, sources) = (pages(), sources());
    let functions = functions(&sources);
    let promises = &sources[Path::new(PROMISES)];
    let (mut named, mut missing) = (0, Vec::new());
    for page in PAGES_WITH_PROOFS {
        for name in code_spans(&pages[Path::new(page)]) {
            let exists = if is_test(&name) {
                is_defined(&functions, &name)
            } else if is_promise(&name) {
                promises.contains(&format!("\"{name}\""))
            } else {
                continue;
            };
            named += 1;
            if !exists {
                missing.push(format!("{page}: {name}"));
            }
        }
    }
    assert!(named > 200, "only {named} names were recognized");
    assert!(missing.is_empty(), "no test or promise has this name:\n{}", missing.join("\n"));
}

#[test]
fn quick_tests_cover_every_guarantee() {
    let (pages, sources) = (pages(), sources());
    let functions = functions(&sources);
    // Each guarantee begins with a paragraph in bold.
    let guarantees: Vec<&str> = pages[Path::new("docs/inside/verification.md")].split("\n\n**").skip(1).collect();
    assert!(guarantees.len() > 50, "only {} guarantees were recognized", guarantees.len());
    let mut uncovered = Vec::new();
    for guarantee in guarantees {
        let tests: Vec<String> = code_spans(guarantee).into_iter().filter(|name| is_test(name)).collect();
        if !tests.is_empty() && tests.iter().all(|name| is_long(&functions, name)) {
            uncovered.push(tests.join(", "));
        }
    }
    assert!(uncovered.is_empty(), "`make test` runs no test of these guarantees:\n{}", uncovered.join("\n"));
}

/// Markdown files of the repository's root, the book and the seeded bugs, by path relative to the repository.
pub(super) fn pages() -> BTreeMap<PathBuf, String> {
    let mut pages = BTreeMap::new();
    let mut directories = ["", BOOK, "simulation/bugs"].map(PathBuf::from).to_vec();
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(repository().join(&directory)).expect("a readable directory") {
            let entry = entry.expect("a directory's entry");
            let path = directory.join(entry.file_name());
            if path.extension().is_some_and(|extension| extension == "md") {
                pages.insert(path, fs::read_to_string(entry.path()).expect("readable text"));
            } else if directory.starts_with(BOOK) && entry.path().is_dir() {
                directories.push(path);
            }
        }
    }
    pages
}

/// Text outside of code blocks.
fn prose(text: &str) -> String {
    text.split("```").step_by(2).collect()
}

/// Contents of the code spans in the prose.
fn code_spans(text: &str) -> Vec<String> {
    prose(text).split('`').skip(1).step_by(2).map(ToOwned::to_owned).collect()
}

/// Targets of all links: `[text](target)`, and `[name]: target` on a line of its own.
fn links(text: &str) -> Vec<String> {
    let text: String = prose(text).split('`').step_by(2).collect();
    let inline = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let definitions = text.lines().filter(|line| line.starts_with('[')).filter_map(|line| line.split_once("]: "));
    inline.chain(definitions.map(|(_, target)| target)).map(ToOwned::to_owned).collect()
}

fn check_link(pages: &BTreeMap<PathBuf, String>, page: &Path, link: &str) -> Result<(), &'static str> {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { resolve(page, file) };
    if !repository().join(&target).exists() {
        return Err("there is no such file");
    }
    if page.starts_with(BOOK) && !target.starts_with(BOOK) {
        return Err("the book does not contain this file");
    }
    if anchor.is_empty() || pages.get(&target).is_some_and(|text| anchors(text).contains(anchor)) {
        return Ok(());
    }
    Err("there is no such heading")
}

/// Path of a file that `page` links to, relative to the repository.
fn resolve(page: &Path, link: &str) -> PathBuf {
    let mut path = page.parent().map(Path::to_owned).unwrap_or_default();
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                path.pop();
            }
            name => path.push(name),
        }
    }
    path
}

/// Anchors of the headings, as GitHub and mdBook derive them.
fn anchors(text: &str) -> BTreeSet<String> {
    let anchor = |heading: &str| -> String {
        let heading = heading.trim_start_matches('#').trim().to_lowercase();
        let kept = heading.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
        kept.map(|c| if c == ' ' { '-' } else { c }).collect()
    };
    prose(text).lines().filter(|line| line.starts_with('#')).map(anchor).collect()
}

/// Paths in the repository. Commands contain spaces, and directories of a build end with a slash.
fn is_file(name: &str) -> bool {
    let directory = name.split_once('/').map(|(directory, _)| directory).filter(|directory| !directory.is_empty());
    let is_inside = directory.is_some_and(|directory| directory != "target" && repository().join(directory).is_dir());
    is_inside && !name.contains(' ') && !name.ends_with('/')
}

/// Tests have a module in front, or a name of at least five words.
fn is_test(name: &str) -> bool {
    let is_path = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b':'));
    is_path && (name.contains("::") || name.matches('_').count() >= 4)
}

/// Promises are hyphenated, as are options (`--max-age`) and programs (`quipu-simulation`).
fn is_promise(name: &str) -> bool {
    let is_hyphenated = name.contains('-') && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'-'));
    is_hyphenated && !name.starts_with('-') && !name.starts_with("quipu-")
}

/// Files that define a function, with their text, by the function's name.
type Functions<'a> = BTreeMap<&'a str, Vec<(&'a Path, &'a str)>>;

fn functions(sources: &BTreeMap<PathBuf, String>) -> Functions<'_> {
    let mut functions = Functions::new();
    for (path, source) in sources {
        for definition in source.split("fn ").skip(1) {
            let name = definition.split(['(', '<']).next().unwrap_or_default();
            functions.entry(name).or_default().push((path.as_path(), source.as_str()));
        }
    }
    functions
}

/// True if a file defines the function in all modules that `name` begins with.
fn is_defined(functions: &Functions<'_>, name: &str) -> bool {
    let (modules, function) = name.rsplit_once("::").unwrap_or(("", name));
    let modules: Vec<&str> = modules.split("::").filter(|module| !module.is_empty()).collect();
    functions.get(function).is_some_and(|files| {
        files.iter().any(|(path, source)| modules.iter().all(|module| is_in_module(path, source, module)))
    })
}

/// True if the test has the attribute `ignore`, which leaves it to `make test-long`.
fn is_long(functions: &Functions<'_>, name: &str) -> bool {
    let function = name.rsplit("::").next().unwrap_or(name);
    let definition = format!("fn {function}(");
    let mut sources = functions.get(function).into_iter().flatten();
    sources.any(|(_, source)| {
        let before = source.split_once(&definition).map_or("", |(before, _)| before);
        let attributes = before.rsplit("\n\n").next().unwrap_or_default();
        attributes.contains("#[ignore")
    })
}

fn is_in_module(path: &Path, source: &str, module: &str) -> bool {
    path.with_extension("").iter().any(|part| part == module) || source.contains(&format!("mod {module} {{"))
}

#[test]
fn overviews_stay_short() {
    let pages = pages();
    let check = |what: &str, text: &str, limit: usize| {
        let words = text.split_whitespace().count();
        assert!(words <= limit, "{what} has {words} words, and may have {limit}");
    };
    check("ARCHITECTURE.md", &pages[Path::new("ARCHITECTURE.md")], 3_500);
    for release in pages[Path::new("CHANGELOG.md")].split("\n## ") {
        check("a release in CHANGELOG.md", release, 300);
    }
}

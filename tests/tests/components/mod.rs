//! Checks that types are whole in their own directories, and that the server uses the crates below it through their
//! facades. Relies on the layout that rustfmt gives the code.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::sources;

/// Largest number of fields of a struct in `server/node/src`.
const MAX_FIELDS: usize = 12;

/// The crates whose modules the server does not name.
const FACADES: [&str; 3] = ["quipu_raft::", "quipu_state::", "quipu_node::"];

#[test]
fn methods_of_a_type_are_in_its_own_directory() {
    let sources = product_sources();
    let mut homes: BTreeMap<(&Path, &str), Vec<&Path>> = BTreeMap::new();
    // Generated types get their methods elsewhere.
    for (path, source) in sources.iter().filter(|(path, _)| !path.iter().any(|part| part == "generated")) {
        for name in source.lines().filter_map(|line| defined(line, "struct ").or_else(|| defined(line, "enum "))) {
            homes.entry((crate_of(path), name)).or_default().extend(path.parent());
        }
    }
    let mut checked = 0;
    for (path, source) in &sources {
        for name in source.lines().filter_map(implemented) {
            let Some(homes) = homes.get(&(crate_of(path), name)) else { continue };
            assert!(homes.iter().any(|home| path.starts_with(home)), "{}: {name} belongs to {homes:?}", path.display());
            checked += 1;
        }
    }
    assert!(checked > 500, "only {checked} impl blocks were recognized");
}

#[test]
fn structs_of_a_node_are_small_and_none_belongs_to_all_components() {
    let mut checked = 0;
    for (path, source) in product_sources().iter().filter(|(path, _)| path.starts_with("server/node/src")) {
        let mut lines = source.lines();
        while let Some(line) = lines.next() {
            let Some(name) = defined(line, "struct ").filter(|_| line.ends_with('{')) else { continue };
            assert!(!path.ends_with("node/src/lib.rs"), "every component could add methods to {name}");
            let body = lines.by_ref().take_while(|line| *line != "}");
            let fields = body.filter(|line| !line.trim_start().starts_with("//") && line.contains(": ")).count();
            assert!(fields <= MAX_FIELDS, "{}: {name} has {fields} fields", path.display());
            checked += 1;
        }
    }
    assert!(checked > 30, "only {checked} structs were recognized");
}

#[test]
fn server_names_no_module_of_the_crates_below_it() {
    for (path, source) in product_sources().iter().filter(|(path, _)| path.starts_with("server/src")) {
        for (at, prefix) in FACADES.iter().flat_map(|facade| source.match_indices(facade)) {
            let named = source[at + prefix.len()..].split([';', '(', ' ']).next().unwrap_or_default();
            let is_module = named.starts_with(|first: char| first.is_ascii_lowercase()) && named.contains("::");
            assert!(!is_module, "{}: {prefix}{named} is not part of the facade", path.display());
        }
    }
}

/// Sources of libraries and programs, without their files of tests.
fn product_sources() -> BTreeMap<PathBuf, String> {
    let has_part = |path: &Path, name: &str| path.with_extension("").iter().any(|part| part == name);
    let is_test = |path: &Path| path.strip_prefix(crate_of(path)).is_ok_and(|inside| has_part(inside, "tests"));
    sources().into_iter().filter(|(path, _)| has_part(path, "src") && !is_test(path)).collect()
}

/// The directory `src` above `path`.
fn crate_of(path: &Path) -> &Path {
    path.ancestors().find(|directory| directory.ends_with("src")).unwrap_or(path)
}

/// Name of the item that `line` defines with `keyword`, outside of functions.
fn defined<'a>(line: &'a str, keyword: &str) -> Option<&'a str> {
    let (before, name) = line.split_once(keyword)?;
    (before.is_empty() || before.starts_with("pub")).then(|| identifier(name))
}

/// Name of the type for which `line` begins an `impl` without a trait.
fn implemented(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("impl").filter(|_| !line.contains(" for "))?;
    rest.strip_prefix(' ').or_else(|| Some(rest.split_once("> ")?.1)).map(identifier)
}

fn identifier(text: &str) -> &str {
    text.split(|c: char| !c.is_ascii_alphanumeric()).next().unwrap_or_default()
}

//! Checks that the modules of a directory do not import each other in circles.
//!
//! A module and the modules inside it may import each other. Items that several modules need are in
//! the `mod.rs` above them, or in a module that imports none of them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use super::{CRATES, sources};

#[test]
fn modules_of_a_directory_do_not_import_each_other_in_circles() {
    let sources = sources();
    let crates = CRATES.iter().map(|(directory, ..)| Modules::read(&sources, directory));
    let mut imports: Vec<Import> = crates.flat_map(|modules| modules.imports()).collect();
    // One message of the generated package is written by hand, and contains a generated one.
    imports.retain(|import| !(import.importer.ends_with("v1") && import.imported.ends_with("read_response")));
    assert!(imports.len() > 1000, "only {} imports were recognized", imports.len());
    let mut found: Vec<String> = in_circles(imports).into_iter().map(|import| import.example).collect();
    found.sort();
    found.dedup();
    assert!(found.is_empty(), "modules import each other in a circle:\n{}", found.join("\n"));
}

#[test]
fn components_of_a_node_use_only_those_above_them_in_its_table() {
    let sources = sources();
    let node = Path::new("server/node/src");
    let rows = sources[&node.join("lib.rs")].lines().filter_map(|line| line.strip_prefix("//! | `")?.split('`').next());
    // Modules without a state come first.
    let order: Vec<PathBuf> =
        ["config", "errors", "membership_plan"].into_iter().chain(rows).map(|name| node.join(name)).collect();
    let rank = |module: &Path| {
        order.iter().position(|listed| listed == module).unwrap_or_else(|| panic!("{} has no row", module.display()))
    };
    let imports = Modules::read(&sources, "server/node").imports();
    let imports: Vec<&Import> = imports.iter().filter(|import| import.importer.parent() == Some(node)).collect();
    assert!(imports.len() > 100, "only {} imports were recognized", imports.len());
    for import in imports {
        assert!(rank(&import.imported) < rank(&import.importer), "{}, which is below it", import.example);
    }
}

#[test]
fn a_module_with_others_inside_is_a_mod_rs() {
    let sources = sources();
    let directories: BTreeSet<&Path> = sources.keys().flat_map(|path| path.ancestors().skip(1)).collect();
    for path in sources.keys() {
        let directory = path.with_extension("");
        let is_beside = directories.contains(directory.as_path());
        assert!(!is_beside, "{}: move it to {}/mod.rs", path.display(), directory.display());
    }
}

/// An import between two modules of a directory, or between modules inside of them.
struct Import {
    importer: PathBuf,
    imported: PathBuf,
    /// The import, as written in the code.
    example: String,
}

/// Imports that are part of a circle, or on a path between two circles.
fn in_circles(mut imports: Vec<Import>) -> Vec<Import> {
    loop {
        let importers: BTreeSet<PathBuf> = imports.iter().map(|import| import.importer.clone()).collect();
        let imported: BTreeSet<PathBuf> = imports.iter().map(|import| import.imported.clone()).collect();
        let before = imports.len();
        imports.retain(|import| importers.contains(&import.imported) && imported.contains(&import.importer));
        if imports.len() == before {
            return imports;
        }
    }
}

/// A path in the code, or the path of a module from the root of its crate.
type Names = Vec<String>;

/// The modules of a crate, without tests.
struct Modules<'a> {
    sources: &'a BTreeMap<PathBuf, String>,
    /// Directory of the crate's sources.
    directory: PathBuf,
    modules: BTreeMap<Names, Module>,
}

#[derive(Default)]
struct Module {
    /// Each path in its code.
    paths: Vec<Names>,
    /// Full path of each name that it imports.
    imported: BTreeMap<String, Names>,
}

impl<'a> Modules<'a> {
    fn read(sources: &'a BTreeMap<PathBuf, String>, directory: &str) -> Self {
        let mut modules = Self { sources, directory: Path::new(directory).join("src"), modules: BTreeMap::new() };
        modules.read_file(Names::new());
        modules
    }

    fn read_file(&mut self, module: Names) {
        let path = self.directory.join(module.iter().collect::<PathBuf>());
        let files = match module.is_empty() {
            true => [path.join("lib.rs"), path.join("main.rs")],
            false => [path.with_extension("rs"), path.join("mod.rs")],
        };
        let source = files.iter().find_map(|file| self.sources.get(file));
        let source = source.unwrap_or_else(|| panic!("there is none of the files {files:?}"));
        let tokens: TokenStream = source.parse().unwrap_or_else(|error| panic!("one of {files:?}: {error}"));
        let mut words = Vec::new();
        add_words(tokens, &mut words);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        self.read_code(module, &words);
    }

    fn read_code(&mut self, module: Names, mut words: &[&str]) {
        let mut content = Module::default();
        while let [_, next @ ..] = words {
            words = match words {
                ["#", "[", "cfg", "(", "test", ")", "]", item @ ..] => after_item(item),
                ["mod", name, ";", rest @ ..] => {
                    self.read_file(join(&module, name));
                    rest
                }
                ["mod", name, "{", code @ ..] => {
                    let rest = after_item(words);
                    self.read_code(join(&module, name), &code[..code.len() - rest.len()]);
                    rest
                }
                // Lifetimes in the type of a return value, not an import.
                ["use", "<", rest @ ..] => rest,
                ["use", tree @ ..] => {
                    let mut imported = Vec::new();
                    let rest = read_paths(&[], tree, &mut imported);
                    content.paths.extend(imported.iter().map(|(_, path)| path.clone()));
                    content.imported.extend(imported);
                    rest
                }
                [_, "::", ..] => {
                    let mut paths = Vec::new();
                    let rest = read_paths(&[], words, &mut paths);
                    content.paths.extend(paths.into_iter().map(|(_, path)| path));
                    rest
                }
                _ => next,
            };
        }
        self.modules.insert(module, content);
    }

    /// Module that defines the item `path`, as seen from `module`.
    fn find(&self, module: &[String], path: &[String]) -> Names {
        let mut found = module.to_vec();
        for (position, name) in path.iter().enumerate() {
            let inside = join(&found, name);
            match name.as_str() {
                "crate" => found.clear(),
                "self" => {}
                "super" => {
                    found.pop();
                }
                _ if self.modules.contains_key(&inside) => found = inside,
                _ => {
                    // A name that a module above imports is defined where that import leads.
                    let is_above = found.len() < module.len() && module.starts_with(&found);
                    let imported = self.modules[&found].imported.get(name).filter(|_| is_above);
                    return match imported {
                        Some(origin) => self.find(&found, &[&origin[..], &path[position + 1..]].concat()),
                        None => found,
                    };
                }
            }
        }
        found
    }

    fn imports(&self) -> Vec<Import> {
        let mut imports = Vec::new();
        for (module, content) in &self.modules {
            for path in &content.paths {
                let found = self.find(module, path);
                let shared = module.iter().zip(&found).take_while(|(one, other)| one == other).count();
                if shared < module.len() && shared < found.len() {
                    let file = |names: &Names| self.directory.join(names[..=shared].iter().collect::<PathBuf>());
                    let place = self.directory.join(module.iter().collect::<PathBuf>());
                    let example = format!("{} imports {}", place.display(), path.join("::"));
                    imports.push(Import { importer: file(module), imported: file(&found), example });
                }
            }
        }
        imports
    }
}

fn join(module: &[String], name: &str) -> Names {
    module.iter().cloned().chain([name.to_owned()]).collect()
}

/// Adds names, brackets and signs to `words`. `::` is one word; strings are empty words.
fn add_words(tokens: TokenStream, words: &mut Vec<String>) {
    for token in tokens {
        match token {
            TokenTree::Group(group) => {
                let (open, close) = match group.delimiter() {
                    Delimiter::Parenthesis => ("(", ")"),
                    Delimiter::Brace => ("{", "}"),
                    Delimiter::Bracket => ("[", "]"),
                    Delimiter::None => ("", ""),
                };
                words.push(open.to_owned());
                add_words(group.stream(), words);
                words.push(close.to_owned());
            }
            TokenTree::Ident(name) => words.push(name.to_string()),
            TokenTree::Punct(sign) => match words.last_mut() {
                Some(last) if last == ":" && sign.as_char() == ':' => last.push(':'),
                _ => words.push(sign.as_char().to_string()),
            },
            TokenTree::Literal(_) => words.push(String::new()),
        }
    }
}

/// Words after the first item in `words`.
fn after_item<'a, 'w>(words: &'a [&'w str]) -> &'a [&'w str] {
    let mut depth = 0;
    for (position, word) in words.iter().enumerate() {
        match *word {
            "(" | "{" | "[" => depth += 1,
            ")" | "}" | "]" => depth -= 1,
            _ => {}
        }
        if depth == 0 && matches!(*word, ";" | "}") {
            return &words[position + 1..];
        }
    }
    &[]
}

/// Reads one path, or a list of paths in braces as in `use`, and adds each with its imported name.
/// Returns the remaining words.
fn read_paths<'a, 'w>(before: &[String], words: &'a [&'w str], paths: &mut Vec<(String, Names)>) -> &'a [&'w str] {
    match words {
        [name, "::", rest @ ..] => read_paths(&join(before, name), rest, paths),
        ["{", rest @ ..] => {
            let mut words = rest;
            loop {
                words = match words {
                    [] => return words,
                    ["}", rest @ ..] => return rest,
                    [",", rest @ ..] => rest,
                    _ => read_paths(before, words, paths),
                };
            }
        }
        [name, rest @ ..] => {
            let path = if *name == "self" { before.to_vec() } else { join(before, name) };
            let (alias, rest) = match rest {
                ["as", alias, rest @ ..] => (Some((*alias).to_owned()), rest),
                _ => (path.last().cloned(), rest),
            };
            paths.push((alias.unwrap_or_default(), path));
            rest
        }
        [] => words,
    }
}

//! Checks the rules of ARCHITECTURE.md: the order of the crates, and the one crate that may use each
//! engine. `modules` checks the order inside crates, `components` the parts of a node, `documentation` the references of the pages, and
//! `words` the language.
//!
//! Reads manifests and sources as text. Builds nothing.
#![forbid(unsafe_code)]

mod components;
mod documentation;
mod modules;
mod settings;
mod words;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Directory and name of each crate, and those of our crates that it may import.
const CRATES: &[(&str, &str, &[&str])] = &[
    ("sdk/protocol", "quipu-protocol", &[]),
    ("sdk/protocol/codegen", "quipu-codegen", &[]),
    ("sdk/protocol/fakes", "quipu-fakes", &["quipu-protocol"]),
    ("storage/formats", "quipu-formats", &["quipu-protocol"]),
    ("storage", "quipu-storage", &["quipu-protocol", "quipu-formats"]),
    ("storage/objects", "quipu-objects", &["quipu-protocol"]),
    ("storage/cloud", "quipu-cloud", &["quipu-objects"]),
    ("storage/rocksdb", "quipu-rocksdb", &["quipu-storage"]),
    ("raft", "quipu-raft", &["quipu-protocol", "quipu-formats", "quipu-storage"]),
    ("server/state", "quipu-state", &["quipu-protocol", "quipu-formats", "quipu-storage", "quipu-raft"]),
    (
        "server/node",
        "quipu-node",
        &["quipu-objects", "quipu-protocol", "quipu-formats", "quipu-storage", "quipu-raft", "quipu-state"],
    ),
    ("sdk", "quipu-sdk", &["quipu-protocol"]),
    ("server/backup", "quipu-backup", &["quipu-protocol", "quipu-objects", "quipu-sdk"]),
    ("integrations/sqlite", "quipu-sqlite", &["quipu-sdk"]),
    ("integrations/postgres", "quipu-postgres", &["quipu-sdk", "quipu-connection"]),
    ("server/kafka", "quipu-kafka", &[]),
    ("server/cli/output", "quipu-output", &[]),
    ("server/cli/connection", "quipu-connection", &["quipu-sdk"]),
    ("server/admin", "quipu-admin", &["quipu-backup", "quipu-sdk", "quipu-output"]),
    // The client commands use the SDK, and the server library has no command line.
    (
        "server/cli",
        "quipu-cli",
        &[
            "quipu-objects",
            "quipu-backup",
            "quipu-protocol",
            "quipu-sdk",
            "quipu-output",
            "quipu-connection",
            "quipu-admin",
        ],
    ),
    (
        "server",
        "quipu-services",
        &[
            "quipu-objects",
            "quipu-kafka",
            "quipu-protocol",
            "quipu-formats",
            "quipu-storage",
            "quipu-raft",
            "quipu-state",
            "quipu-node",
            "quipu-sdk",
        ],
    ),
    ("server/console", "quipu-console", &["quipu-sdk", "quipu-admin", "quipu-output"]),
    (
        "server/quipu",
        "quipu",
        &[
            "quipu-objects",
            "quipu-cloud",
            "quipu-rocksdb",
            "quipu-protocol",
            "quipu-storage",
            "quipu-server",
            "quipu-sdk",
            "quipu-admin",
            "quipu-cli",
            "quipu-console",
            "quipu-output",
        ],
    ),
    (
        "simulation",
        "quipu-simulation",
        &[
            "quipu-objects",
            "quipu-backup",
            "quipu-kafka",
            "quipu-formats",
            "quipu-protocol",
            "quipu-storage",
            "quipu-raft",
            "quipu-state",
            "quipu-node",
            "quipu-sdk",
            "quipu-server",
            "quipu-postgres",
        ],
    ),
    ("simulation/cli", "quipu-simulation-cli", &["quipu-simulation", "quipu-output"]),
    (
        "simulation/fuzz",
        "quipu-fuzz",
        &[
            "quipu-fakes",
            "quipu-kafka",
            "quipu-protocol",
            "quipu-formats",
            "quipu-storage",
            "quipu-raft",
            "quipu-state",
            "quipu-sdk",
            "quipu-server",
        ],
    ),
    ("server/embedded", "quipu-embedded", &["quipu-rocksdb", "quipu-storage", "quipu-server", "quipu-sdk"]),
    ("server/test-kit", "quipu-test", &["quipu-fakes", "quipu-storage", "quipu-server", "quipu-sdk"]),
    ("integrations/locks", "quipu-locks", &["quipu-embedded"]),
    // Tests use the public interfaces of real processes.
    ("tests", "quipu-tests", &["quipu-protocol", "quipu-sdk", "quipu-postgres"]),
    (
        "tests/bench",
        "quipu-bench",
        &["quipu", "quipu-protocol", "quipu-sdk", "quipu-admin", "quipu-cli", "quipu-output", "quipu-tests"],
    ),
];

/// Engines and the directory that may name them.
const ENGINES: &[(&str, &str)] = &[
    ("rocksdb", "storage/rocksdb"),
    ("lsm_tree", "storage"),
    ("openraft", "raft"),
    ("openraft_rt", "raft"),
    ("openraft_rt_tokio", "raft"),
    ("turmoil", "simulation"),
    ("object_store", "storage/cloud"),
];

#[test]
fn crates_import_only_lower_ones() {
    for (directory, name, allowed) in CRATES {
        let mut manifest = manifest(directory);
        // The tests of a crate may import crates above it, such as the one with the real environment.
        manifest.remove("dev-dependencies");
        assert_eq!(manifest["package"]["name"].as_str(), Some(*name), "the name of the crate in {directory}/");
        let imported: BTreeSet<String> =
            dependencies(&manifest).into_iter().filter(|d| d.starts_with("quipu")).collect();
        let allowed: BTreeSet<String> = allowed.iter().map(|&a| a.to_owned()).collect();
        let surplus: Vec<&String> = imported.difference(&allowed).collect();
        assert!(surplus.is_empty(), "{name} imports {surplus:?}: ARCHITECTURE.md does not allow it");
    }
}

#[test]
fn every_crate_has_a_place_in_the_order() {
    let workspace = manifest(".");
    let members: BTreeSet<&str> =
        workspace["workspace"]["members"].as_array().expect("members").iter().filter_map(toml::Value::as_str).collect();
    let placed: BTreeSet<&str> = CRATES.iter().map(|(directory, ..)| *directory).collect();
    assert_eq!(members, placed, "members of the workspace, and crates in CRATES");
}

#[test]
fn each_storage_or_consensus_library_is_used_by_one_crate_only() {
    for (engine, home) in ENGINES {
        for (directory, name, _) in CRATES.iter().filter(|(directory, ..)| directory != home) {
            let package = engine.replace('_', "-");
            assert!(
                !dependencies(&manifest(directory)).contains(&package),
                "{name} depends on {package}, which belongs to {home}/"
            );
        }
    }
    for (path, source) in sources() {
        let home_of = |engine: &str| ENGINES.iter().find(|(e, _)| *e == engine).map(|(_, home)| *home);
        for (number, line) in source.lines().enumerate() {
            let code = line.split("//").next().unwrap_or_default();
            for (left, _) in code.match_indices("::").chain(code.match_indices(';')) {
                let named = identifier_ending_at(code, left);
                if let Some(home) = home_of(named) {
                    assert!(
                        path.starts_with(home),
                        "{}:{}: names {named}, which belongs to {home}/: {line}",
                        path.display(),
                        number + 1
                    );
                }
            }
        }
    }
}

#[test]
fn raft_answers_no_request_of_a_client_and_services_know_no_protocol() {
    for (path, source) in sources() {
        let is_below_services =
            ["raft/src", "server/state/src", "server/node/src"].iter().any(|directory| path.starts_with(directory));
        for (number, line) in source.lines().enumerate() {
            let code = line.split("//").next().unwrap_or_default();
            let place = format!("{}:{}", path.display(), number + 1);
            let names_tonic = path.starts_with("server/src/services") && code.contains("tonic::");
            assert!(!names_tonic, "{place}: names tonic, which belongs to server/src/grpc");
            let names_node = path.starts_with("server/src/grpc") && code.contains("RaftNode");
            assert!(!names_node, "{place}: a protocol reaches the node only through the services");
            for (at, _) in code.match_indices("v1::").filter(|_| is_below_services) {
                let named = code[at + "v1::".len()..].split(|c: char| !c.is_ascii_alphanumeric()).next();
                assert!(!named.unwrap_or_default().ends_with("Request"), "{place}: names a request of the public API");
            }
        }
    }
}

#[test]
fn top_level_has_only_the_folders_of_the_design() {
    const FOLDERS: [&str; 10] =
        ["docs", "integrations", "packaging", "raft", "scripts", "sdk", "server", "simulation", "storage", "tests"];
    for (directory, ..) in CRATES {
        assert!(
            FOLDERS.iter().any(|folder| Path::new(directory).starts_with(folder)),
            "{directory} is in none of them"
        );
    }
}

#[test]
fn every_crate_forbids_unsafe_code() {
    for (directory, name, _) in CRATES {
        let root = ["src/lib.rs", "src/main.rs"].map(|file| repository().join(directory).join(file));
        let root = root.into_iter().find(|file| file.exists()).expect("the crate's root");
        let source = fs::read_to_string(&root).expect("readable source");
        // The simulator replaces two functions of the C library, and SQLite needs a file system. Each has one file for that.
        let level = if matches!(*directory, "simulation" | "integrations/sqlite") { "deny" } else { "forbid" };
        assert!(
            source.contains(&format!("#![{level}(unsafe_code)]")),
            "{name} lacks #![{level}(unsafe_code)] in {}",
            root.display()
        );
    }
}

#[test]
fn no_file_has_a_meaningless_name() {
    const SAY_NOTHING: &[&str] = &["util", "utils", "common", "helper", "helpers", "misc", "manager"];
    for (path, _) in sources() {
        let vague = path.components().find(|c| {
            Path::new(c.as_os_str()).file_stem().and_then(|s| s.to_str()).is_some_and(|s| SAY_NOTHING.contains(&s))
        });
        assert!(vague.is_none(), "{}: name the concept that it holds", path.display());
    }
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ lies in the repository").to_owned()
}

fn manifest(directory: &str) -> toml::Table {
    let path = repository().join(directory).join("Cargo.toml");
    let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    text.parse().unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Names of all dependencies, those of tests and build scripts included.
fn dependencies(manifest: &toml::Table) -> BTreeSet<String> {
    ["dependencies", "dev-dependencies", "build-dependencies"]
        .into_iter()
        .filter_map(|kind| manifest.get(kind)?.as_table())
        .flat_map(|table| table.keys().cloned())
        .collect()
}

/// Rust sources of all crates, by path relative to the repository.
fn sources() -> BTreeMap<PathBuf, String> {
    files(&["rs"])
}

/// Files of all crates with one of these extensions, by path relative to the repository.
fn files(extensions: &[&str]) -> BTreeMap<PathBuf, String> {
    let repository = repository();
    let mut found = BTreeMap::new();
    let mut open: Vec<PathBuf> = CRATES.iter().map(|(directory, ..)| repository.join(directory)).collect();
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(&directory).expect("a readable directory") {
            let path = entry.expect("a directory's entry").path();
            if path.is_dir() && path.file_name().is_some_and(|name| name != "target") {
                open.push(path);
            } else if path.extension().is_some_and(|found| extensions.iter().any(|extension| found == *extension)) {
                let text = fs::read_to_string(&path).expect("readable source");
                found.insert(path.strip_prefix(&repository).expect("inside").to_owned(), text);
            }
        }
    }
    assert!(found.len() > CRATES.len(), "the sources were not found under {}", repository.display());
    found
}

/// Identifier that ends before byte `end`. Empty if it is not the first part of its path.
fn identifier_ending_at(code: &str, end: usize) -> &str {
    let before = &code[..end];
    let start = before.rfind(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).map_or(0, |i| i + 1);
    if before[..start].ends_with("::") { "" } else { &before[start..] }
}

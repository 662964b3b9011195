//! The stores in files. Each test runs with every engine that was built: `make test` builds RocksDB.

use std::cell::Cell;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quipu_storage::kv::conformance;
use quipu_storage::{Batch, Kv, KvError, LsmKv, OpenKv, Space};
use tempfile::{TempDir, tempdir};

/// Number of rows after which a store that reads all its data lets other work continue.
const ROWS_PER_PROGRESS_CALL: usize = 16_384;

/// Runs `test` with each engine. The output of a failure names the engine.
#[expect(clippy::print_stdout, reason = "only a failed test shows it")]
fn with_each_engine(test: impl Fn(OpenKv)) {
    println!("with the engine in Rust");
    test(LsmKv::open_shared);
    if let Some(rocksdb) = quipu_rocksdb::OPEN {
        println!("with RocksDB");
        test(rocksdb);
    }
}

#[test]
fn each_engine_keeps_the_contract_of_a_store() {
    with_each_engine(|open| conformance::run_all(|| fresh(open)));
}

#[test]
fn newer_value_wins_after_each_start() {
    with_each_engine(|open| {
        let (mut kv, parent) = fresh(open);
        for round in 0..12 {
            let value = Bytes::from(vec![round; 20_000 * usize::from(round)]);
            let mut batch = Batch::new();
            batch.put(Space::State, "key", value.clone());
            kv.write(batch).unwrap();
            kv.close().unwrap();
            kv = open(&store_in(&parent)).unwrap();
            assert!(kv.scan(Space::State, b"a", b"z", 9).unwrap() == [("key".into(), value)], "round {round}");
        }
    });
}

#[test]
fn crash_loses_unflushed_writes_in_all_spaces() {
    with_each_engine(|open| {
        let (kv, parent) = flushed(open);
        put(&*kv, "unflushed");
        let left = open(&copy(&store_in(&parent))).unwrap();
        assert_eq!(holds(&*left, "flushed"), [true; 3]);
        assert_eq!(holds(&*left, "unflushed"), [false; 3]);
    });
}

#[test]
fn store_that_refuses_writes_is_reopened_with_its_flushed_data() {
    with_each_engine(|open| {
        let (kv, parent) = flushed(open);
        put(&*kv, "unflushed");
        assert_eq!(holds(&*kv, "flushed"), [true; 3]);
        while_files_are_away(&parent, || {
            assert!(kv.flush().is_err() && kv.has_failed());
            assert_eq!(holds(&*kv, "flushed"), [true; 3], "it still serves reads");
        });
        kv.reopen(&|| ()).unwrap();
        assert!(kv.losses() == 1 || holds(&*kv, "unflushed") == [true; 3], "a loss was not counted");
        put(&*kv, "after");
        kv.flush().unwrap();
        assert_eq!(holds(&*kv, "flushed"), [true; 3]);
        assert_eq!(holds(&*kv, "after"), [true; 3]);
        assert!(!kv.has_failed());
    });
}

#[test]
fn other_work_continues_while_a_store_reads_all_its_data() {
    with_each_engine(|open| {
        let (kv, parent) = fresh(open);
        let mut rows = Batch::new();
        for row in 0..2 * ROWS_PER_PROGRESS_CALL {
            rows.put(Space::Index, row.to_be_bytes().to_vec(), "row");
        }
        kv.write(rows).unwrap();
        while_files_are_away(&parent, || assert!(kv.flush().is_err()));
        let pauses = Cell::new(0);
        kv.reopen(&|| pauses.set(pauses.get() + 1)).unwrap();
        assert_eq!(pauses.get(), 2);
        assert!(!kv.has_failed());
    });
}

#[test]
fn store_with_damaged_files_is_replaced_by_an_empty_one() {
    with_each_engine(|open| {
        let (kv, parent) = flushed(open);
        kv.close().unwrap();
        let path = store_in(&parent);
        for file in files(&path) {
            if file.extension().is_some_and(|extension| extension == "sst") || file.starts_with(path.join("tables")) {
                // The first block holds the rows.
                flip(&file, 4);
            }
        }
        let kv = open(&path).unwrap();
        assert!(kv.get(Space::State, b"flushed").is_err() && kv.has_failed());
        let mut late = Batch::new();
        late.expect_losses(kv.losses());
        kv.reopen(&|| ()).unwrap();
        assert_eq!(holds(&*kv, "flushed"), [false; 3]);
        assert!(matches!(kv.write(late), Err(KvError::Lost)));
        put(&*kv, "after");
        assert_eq!(holds(&*kv, "after"), [true; 3]);
        assert!(!kv.has_failed());
        assert!(path.with_extension("damaged").exists(), "it was removed");
    });
}

#[test]
fn flipped_bit_never_gives_a_wrong_row() {
    with_each_engine(|open| {
        let (kv, parent) = flushed(open);
        kv.close().unwrap();
        let store = store_in(&parent);
        let whole = vec![("flushed".into(), "flushed".into()); 3];
        for file in files(&store) {
            let name = file.strip_prefix(&store).unwrap();
            let length = fs::read(&file).unwrap().len();
            // RocksDB opens slowly, and has many files.
            let step = if store.join("tables").exists() { 1 } else { 1 + length / 8 };
            for at in (0..length).step_by(step) {
                let path = copy(&store);
                flip(&path.join(name), at);
                let damaged = open(&path).unwrap();
                let rows: Result<Vec<_>, _> =
                    Space::ALL.iter().map(|space| damaged.scan(*space, b"", b"z", 9)).collect();
                let rows = rows.unwrap_or_default().concat();
                assert!(rows.is_empty() || rows == whole, "byte {at} of {name:?}: {rows:?}");
            }
        }
    });
}

fn put(kv: &dyn Kv, key: &'static str) {
    let mut batch = Batch::new();
    Space::ALL.iter().for_each(|space| batch.put(*space, key, key));
    kv.write(batch).unwrap();
}

fn holds(kv: &dyn Kv, key: &str) -> [bool; 3] {
    Space::ALL.map(|space| kv.get(space, key.as_bytes()).unwrap().is_some())
}

fn store_in(parent: &TempDir) -> PathBuf {
    parent.path().join("metadata")
}

fn fresh(open: OpenKv) -> (Arc<dyn Kv>, TempDir) {
    let parent = tempdir().unwrap();
    (open(&store_in(&parent)).unwrap(), parent)
}

fn flushed(open: OpenKv) -> (Arc<dyn Kv>, TempDir) {
    let (kv, parent) = fresh(open);
    put(&*kv, "flushed");
    kv.flush().unwrap();
    (kv, parent)
}

/// Runs `act` while the store can create no file.
fn while_files_are_away(parent: &TempDir, act: impl FnOnce()) {
    let away = parent.path().join("away");
    fs::rename(store_in(parent), &away).unwrap();
    act();
    fs::rename(&away, store_in(parent)).unwrap();
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// The files that the next process finds if this one is killed now.
fn copy(store: &Path) -> PathBuf {
    let copy = store.with_file_name("copy");
    let _ = fs::remove_dir_all(&copy);
    for file in files(store) {
        let to = copy.join(file.strip_prefix(store).unwrap());
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::copy(file, to).unwrap();
    }
    copy
}

fn flip(file: &Path, at: usize) {
    let mut bytes = fs::read(file).unwrap();
    bytes[at] ^= 0x80;
    fs::write(file, bytes).unwrap();
}

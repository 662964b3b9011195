//! The same tests for each engine.

use std::cell::Cell;

use tempfile::{TempDir, tempdir};

use super::*;
use crate::kv::conformance;

macro_rules! for_each_engine {
    ($($test:ident),* $(,)?) => {
        mod with_lsm { $(#[test] fn $test() { super::$test::<super::lsm::Lsm>() })* }
        #[cfg(feature = "rocksdb")]
        mod with_rocks { $(#[test] fn $test() { super::$test::<super::rocks::Rocks>() })* }
    };
}

for_each_engine![
    store_passes_the_conformance_tests,
    newer_value_wins_after_each_start,
    crash_loses_unflushed_writes_in_all_spaces,
    store_that_refuses_writes_is_reopened_with_its_flushed_data,
    other_work_continues_while_a_store_reads_all_its_data,
    store_with_damaged_files_is_replaced_by_an_empty_one,
    flipped_bit_never_gives_a_wrong_row,
];

fn store_passes_the_conformance_tests<E: Engine>() {
    conformance::run_all(fresh::<E>);
}

fn newer_value_wins_after_each_start<E: Engine>() {
    let (mut kv, _parent) = fresh::<E>();
    for round in 0..12 {
        let (mut batch, value) = (Batch::new(), Bytes::from(vec![round; 20_000 * usize::from(round)]));
        batch.put(Space::State, "key", value.clone());
        kv.write(batch).unwrap();
        kv.close().unwrap();
        kv = FileKv::open(&kv.path).unwrap();
        assert!(kv.scan(Space::State, b"a", b"z", 9).unwrap() == [("key".into(), value)], "round {round}");
    }
}

fn crash_loses_unflushed_writes_in_all_spaces<E: Engine>() {
    let (kv, _parent) = flushed::<E>();
    put(&kv, "unflushed");
    let left = FileKv::<E>::open(&copy(&kv.path)).unwrap();
    assert_eq!((holds(&left, "flushed"), holds(&left, "unflushed")), ([true; 3], [false; 3]));
}

fn store_that_refuses_writes_is_reopened_with_its_flushed_data<E: Engine>() {
    let (kv, parent) = flushed::<E>();
    put(&kv, "unflushed");
    assert_eq!(holds(&kv, "flushed"), [true; 3]);
    let away = parent.path().join("away");
    fs::rename(&kv.path, &away).unwrap();
    assert!(kv.flush().is_err() && kv.has_failed());
    assert_eq!(holds(&kv, "flushed"), [true; 3], "it still serves reads");
    fs::rename(&away, &kv.path).unwrap();
    kv.reopen(&|| ()).unwrap();
    assert!(kv.losses() == 1 || holds(&kv, "unflushed") == [true; 3], "a loss was not counted");
    put(&kv, "after");
    kv.flush().unwrap();
    assert_eq!((holds(&kv, "flushed"), holds(&kv, "after"), kv.has_failed()), ([true; 3], [true; 3], false));
}

fn other_work_continues_while_a_store_reads_all_its_data<E: Engine>() {
    let (kv, _parent) = fresh::<E>();
    let mut rows = Batch::new();
    (0..2 * ROWS_AT_ONCE).for_each(|row| rows.put(Space::Index, row.to_be_bytes().to_vec(), "row"));
    kv.write(rows).unwrap();
    kv.failed.store(true, Ordering::Relaxed);
    let pauses = Cell::new(0);
    kv.reopen(&|| pauses.set(pauses.get() + 1)).unwrap();
    assert_eq!((pauses.get(), kv.has_failed()), (2, false));
}

fn store_with_damaged_files_is_replaced_by_an_empty_one<E: Engine>() {
    let (kv, _parent) = flushed::<E>();
    kv.close().unwrap();
    let path = kv.path;
    for file in files(&path) {
        if file.extension().is_some_and(|extension| extension == "sst") || file.starts_with(path.join("tables")) {
            // The first block holds the rows.
            flip(&file, 4);
        }
    }
    let kv = FileKv::<E>::open(&path).unwrap();
    assert!(kv.get(Space::State, b"flushed").is_err() && kv.has_failed());
    let mut late = Batch::new();
    late.expect_losses(kv.losses());
    kv.reopen(&|| ()).unwrap();
    assert_eq!(holds(&kv, "flushed"), [false; 3]);
    assert!(matches!(kv.write(late), Err(KvError::Lost)));
    put(&kv, "after");
    assert_eq!((holds(&kv, "after"), kv.has_failed()), ([true; 3], false));
    assert!(path.with_extension("damaged").exists(), "it was removed");
}

fn flipped_bit_never_gives_a_wrong_row<E: Engine>() {
    let (kv, _parent) = flushed::<E>();
    kv.close().unwrap();
    for file in files(&kv.path) {
        let (name, length) = (file.strip_prefix(&kv.path).unwrap(), fs::read(&file).unwrap().len());
        // RocksDB opens slowly, and has many files.
        for at in (0..length).step_by(if kv.path.join("tables").exists() { 1 } else { 1 + length / 8 }) {
            let path = copy(&kv.path);
            flip(&path.join(name), at);
            let damaged = FileKv::<E>::open(&path).unwrap();
            let rows: Result<Vec<_>, _> = Space::ALL.iter().map(|space| damaged.scan(*space, b"", b"z", 9)).collect();
            let (rows, whole) = (rows.unwrap_or_default().concat(), vec![("flushed".into(), "flushed".into()); 3]);
            assert!(rows.is_empty() || rows == whole, "byte {at} of {name:?}: {rows:?}");
        }
    }
}

#[cfg(feature = "rocksdb")]
#[test]
fn store_of_the_other_engine_is_removed() {
    let (kv, parent) = flushed::<lsm::Lsm>();
    kv.close().unwrap();
    for round in 0..3 {
        let other: &dyn Kv =
            if round == 1 { &LsmKv::open(&kv.path).unwrap() } else { &RocksKv::open(&kv.path).unwrap() };
        assert_eq!((holds(other, "flushed"), fs::read_dir(&parent).unwrap().count()), ([false; 3], 1));
        put(other, "flushed");
        other.close().unwrap();
    }
}

#[test]
fn files_are_kept_if_no_new_store_can_be_created() {
    let parent = tempdir().unwrap();
    let path = parent.path().join("metadata");
    fs::create_dir(&path).unwrap();
    fs::write(path.join("CURRENT"), "whole").unwrap();
    let on_a_full_disk = || {
        let _ = fs::create_dir(&path);
        Err::<(), _>(KvError::Lost)
    };
    assert!(open_or_put_aside(&path, on_a_full_disk).is_err());
    assert_eq!(fs::read(path.join("CURRENT")).unwrap(), b"whole");
}

fn put(kv: &dyn Kv, key: &'static str) {
    let mut batch = Batch::new();
    Space::ALL.iter().for_each(|space| batch.put(*space, key, key));
    kv.write(batch).unwrap();
}

fn holds(kv: &dyn Kv, key: &str) -> [bool; 3] {
    Space::ALL.map(|space| kv.get(space, key.as_bytes()).unwrap().is_some())
}

fn fresh<E: Engine>() -> (FileKv<E>, TempDir) {
    let parent = tempdir().unwrap();
    (FileKv::open(&parent.path().join("metadata")).unwrap(), parent)
}

fn flushed<E: Engine>() -> (FileKv<E>, TempDir) {
    let (kv, parent) = fresh();
    put(&kv, "flushed");
    kv.flush().unwrap();
    (kv, parent)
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

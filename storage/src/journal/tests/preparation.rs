//! Bytes that are written to prepare segments.

use super::rig::{Memory, entries, entry, key, tiny};
use crate::journal::Counters;

const SEGMENT_BYTES: u64 = 2 << 20;

/// Commits `count` entries of `bytes` one by one, and checks that they survive a power cut.
fn commit(memory: &Memory, count: u64, bytes: usize) -> Counters {
    let (journal, _) = memory.open(tiny(SEGMENT_BYTES));
    for index in 0..count {
        journal.append(key(1), vec![entry(1, index, bytes)]).wait().unwrap();
    }
    let (recovered, report) = memory.restore(1).open(tiny(SEGMENT_BYTES));
    assert_eq!(report.damage, []);
    assert!(recovered.read_all(key(1)).unwrap() == entries(1, 0..count, bytes));
    let counters = journal.0.counters();
    assert!(counters.created_segments >= 3, "several segments are used: {counters:?}");
    counters
}

#[test]
fn large_commits_write_each_byte_once() {
    let counters = commit(&Memory::new(1), 30, 256 << 10);
    assert_eq!(counters.prepared_bytes, 0);
    assert!(counters.written_bytes < counters.payload_bytes * 102 / 100, "{counters:?}");
}

#[test]
fn small_commits_go_to_blocks_that_were_zeroed_once() {
    let Counters { prepared_bytes, written_bytes, .. } = commit(&Memory::new(2), 1500, 3000);
    let expected = written_bytes * 90 / 100..=written_bytes + (128 << 10);
    assert!(expected.contains(&prepared_bytes), "{prepared_bytes} zeros for {written_bytes} bytes");
}

#[test]
fn segments_are_filled_with_zeros_if_the_file_system_cannot_allocate() {
    let memory = Memory::new(3);
    memory.disk.refuse_allocation();
    let counters = commit(&memory, 1500, 3000);
    assert_eq!(counters.prepared_bytes, counters.created_segments * SEGMENT_BYTES);
}

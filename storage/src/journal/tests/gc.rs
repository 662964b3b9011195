//! Segments are reclaimed and reused once their entries are purged.

use bytes::Bytes;
use quipu_protocol::{BootCount, Incarnation};

use super::model::Script;
use super::rig::{Memory, TestJournal, entries, entry, id, key, tiny, vote};
use crate::disk::{Disk, Lane};
use crate::journal::{Counters, JournalConfig, JournalError, PeerCommit, ReplicaKey};

const SEGMENT_BYTES: u64 = 32 * 1024;

/// Numbers of all segment files.
fn segments(memory: &Memory) -> Vec<u64> {
    let names = memory.disk.list("journal").unwrap();
    names.iter().filter_map(|name| name.strip_suffix(".segment")?.parse().ok()).collect()
}

/// Appends entries `from..to` and keeps the last `kept` of them.
fn churn(journal: &TestJournal, key: ReplicaKey, from: u64, to: u64, kept: u64) {
    for index in from..to {
        journal.append(key, vec![entry(1, index, 3000)]).wait().unwrap();
        if let Some(through) = index.checked_sub(kept) {
            journal.purge(key, id(1, through)).wait().unwrap();
        }
    }
}

#[test]
fn purged_journal_stays_small() {
    let memory = Memory::new(1);
    let (journal, _) = memory.open(tiny(SEGMENT_BYTES));
    churn(&journal, key(1), 0, 2000, 5);
    let used = segments(&memory);
    assert!(used.len() <= 5, "{} segments are there: {used:?}", used.len());
    let counters = journal.0.counters();
    assert!(counters.recycled_segments > 150, "only {} segments were reclaimed", counters.recycled_segments);
    assert!(counters.created_segments <= 5, "files are used again: {counters:?}");
    assert_eq!(journal.read_all(key(1)).unwrap(), entries(1, 1995..2000, 3000));
    for memory in [memory.restore(2), memory.restore(3).without_kv()] {
        let (journal, report) = memory.open(tiny(SEGMENT_BYTES));
        assert_eq!(report.damage, []);
        assert_eq!(journal.read_all(key(1)).unwrap(), entries(1, 1995..2000, 3000));
    }
}

#[test]
fn log_that_keeps_a_part_of_a_segment_is_never_copied() {
    let (journal, _) = Memory::new(1).open(tiny(8 * SEGMENT_BYTES));
    churn(&journal, key(1), 0, 1000, 8);
    let counters = journal.0.counters();
    assert!(counters.recycled_segments > 20 && counters.created_segments <= 5, "{counters:?}");
    assert_eq!(counters.relocated_bytes, 0);
}

#[test]
fn reports_of_peer_commits_cause_no_commits_and_outlive_their_segments() {
    let memory = Memory::new(7);
    let (journal, _) = memory.open(tiny(SEGMENT_BYTES));
    journal.append(key(1), vec![entry(1, 0, 10)]).wait().unwrap();
    let (before, replicas) = (journal.0.last_commit().get(), journal.0.replicas());
    let (disk, replaced) = (Incarnation::new(5), Incarnation::new(6));
    let reported = PeerCommit { boot_count: BootCount::new(3), boot_tag: 103, commit: 77 };
    journal.0.save_peer_commit(disk, PeerCommit { commit: 70, ..reported });
    journal.0.save_peer_commit(disk, reported);
    journal.0.save_peer_commit(replaced, reported);
    assert_eq!((journal.0.last_commit().get(), journal.0.replicas()), (before, replicas.clone()));
    journal.append(key(1), vec![entry(1, 1, 10)]).wait().unwrap();
    journal.0.remove_peer(replaced);
    churn(&journal, key(1), 2, 2000, 5);
    for memory in [memory.restore(8), memory.restore(9).without_kv()] {
        let (journal, report) = memory.open(tiny(SEGMENT_BYTES));
        assert_eq!(journal.0.peer_commits(), [(disk, reported)]);
        assert_eq!(journal.0.replicas(), replicas);
        assert!(report.last_commit > before && journal.0.last_commit().get() >= report.last_commit);
    }
}

#[test]
fn idle_journal_stages_one_frame_per_peer_with_its_newest_commit() {
    let memory = Memory::new(7);
    let (journal, _) = memory.open(tiny(SEGMENT_BYTES));
    journal.append(key(1), vec![entry(1, 0, 10)]).wait().unwrap();
    let disk = Incarnation::new(5);
    let reported = |commit| PeerCommit { boot_count: BootCount::new(3), boot_tag: 103, commit };
    journal.0.save_peer_commit(disk, reported(1));
    let staged = journal.0.staged_bytes();
    (2..=1000).for_each(|commit| journal.0.save_peer_commit(disk, reported(commit)));
    assert_eq!(journal.0.staged_bytes(), staged);
    // The next one is staged anew.
    for commit in [1000, 1001] {
        journal.0.save_peer_commit(disk, reported(commit));
        journal.append(key(1), vec![entry(1, commit - 999, 10)]).wait().unwrap();
        let (copy, _) = Memory { disk: memory.disk.copy(8).into(), ..Memory::new(8) }.open(tiny(SEGMENT_BYTES));
        assert_eq!(copy.0.peer_commits(), [(disk, reported(commit))]);
    }
}

#[test]
fn log_with_little_traffic_pins_no_segment() {
    let memory = Memory::new(4);
    let (journal, _) = memory.open(tiny(SEGMENT_BYTES));
    let (quiet, silent) = (key(1), key(2));
    journal.save_vote(quiet, vote(3, 8)).wait().unwrap();
    journal.append(quiet, entries(1, 0..4, 700)).wait().unwrap();
    journal.truncate(quiet, 3).wait().unwrap();
    journal.append(quiet, entries(2, 3..6, 700)).wait().unwrap();
    journal.save_snapshot(quiet, id(1, 1), Bytes::from_static(b"as of one")).wait().unwrap();
    journal.purge(quiet, id(1, 1)).wait().unwrap();
    journal.save_vote(silent, vote(9, 9)).wait().unwrap();
    churn(&journal, key(3), 0, 2000, 5);
    let used = segments(&memory);
    assert!(used.len() <= 6, "{} segments are there: {used:?}", used.len());
    assert!(used.iter().all(|id| *id > 100), "the first segments are gone: {used:?}");
    let holds = |journal: &TestJournal| {
        let state = journal.0.replica(quiet).unwrap();
        assert_eq!((state.vote, state.purged, state.last), (Some(vote(3, 8)), Some(id(1, 1)), Some(id(2, 5))));
        assert_eq!(journal.read_all(quiet).unwrap(), [entries(1, 2..3, 700), entries(2, 3..6, 700)].concat());
        assert_eq!(journal.read_snapshot(quiet).unwrap(), Some((id(1, 1), Bytes::from_static(b"as of one"))));
        assert_eq!(journal.0.replica(silent).unwrap().vote, Some(vote(9, 9)));
    };
    holds(&journal);
    for memory in [memory.restore(5), memory.restore(6).without_kv()] {
        let (journal, report) = memory.open(tiny(SEGMENT_BYTES));
        assert_eq!(report.damage, []);
        holds(&journal);
        // The journal accepts further writes.
        journal.append(quiet, entries(4, 6..7, 100)).wait().unwrap();
        churn(&journal, key(3), 2000, 2200, 5);
        assert_eq!(journal.read(quiet, 6, 7, 100).unwrap(), entries(4, 6..7, 100));
    }
}

/// Size of an entry, in bytes: eight sectors with its headers.
const ENTRY_BYTES: usize = 32_500;

/// Appends `rounds` entries to the logs that `log_of` selects; log `n` keeps its last
/// `kept[n]` entries. Checks that the directory never takes more than 1.3 times the kept
/// bytes and four segments.
fn stays_within(memory: &Memory, rounds: u64, kept: &[u64], log_of: impl Fn(u64) -> usize) -> Counters {
    let config = JournalConfig { rewrite_bytes: 128 * 1024, ..tiny(512 * 1024) };
    let (journal, _) = memory.open(config);
    let retained: u64 = kept.iter().map(|kept| (kept + 8) * ENTRY_BYTES as u64).sum();
    let bound = retained * 13 / 10 + 4 * config.segment_bytes;
    let mut written = vec![0_u64; kept.len()];
    for round in 0..rounds {
        let log = log_of(round);
        let (key, index) = (key(log as u64 + 1), written[log]);
        journal.append(key, vec![entry(1, index, ENTRY_BYTES)]).wait().unwrap();
        if let Some(through) = index.checked_sub(kept[log]).filter(|through| through.is_multiple_of(8)) {
            journal.purge(key, id(1, through)).wait().unwrap();
        }
        written[log] += 1;
        let there = segments(memory).len() as u64 * config.segment_bytes;
        assert!(there <= bound, "round {round}: {there} bytes for {retained} retained ones, bound {bound}");
    }
    journal.0.counters()
}

#[test]
fn journal_uses_little_more_space_than_its_retained_data() {
    let counters = stays_within(&Memory::new(7), 3000, &[100], |_| 0);
    assert!(counters.recycled_segments > 150, "{counters:?}");
    assert!(counters.relocated_bytes < counters.payload_bytes / 10, "one log dies in its order: {counters:?}");
}

#[test]
fn journal_uses_little_more_space_even_if_retained_data_is_scattered() {
    let log_of = |round: u64| if round.is_multiple_of(7) { 1 } else { 2 * (round as usize % 2) };
    let counters = stays_within(&Memory::new(8), 6000, &[100, 40, 1], log_of);
    assert!(counters.relocated_bytes < counters.payload_bytes * 3 / 2, "{counters:?}");
    assert!(counters.recycled_segments > 200, "{counters:?}");
}

/// Logs in proportion to `weights`, in an order without a pattern.
fn weighted(weights: [u64; 4]) -> impl Fn(u64) -> usize {
    move |round| {
        let mut at = (round.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 33) % weights.iter().sum::<u64>();
        let passed = |weight: &&u64| at.checked_sub(**weight).map(|left| at = left).is_some();
        weights.iter().take_while(passed).count()
    }
}

#[test]
#[ignore = "long: scale"]
fn journal_of_several_logs_uses_no_more_space_than_that_of_one() {
    // Number of entries that each log keeps, and its share of the appends. The last one
    // is nearly idle.
    let logs = [
        ([100, 40, 10, 2], [800, 400, 200, 1]),
        ([200, 20, 5, 1], [100, 100, 100, 1]),
        ([300, 100, 50, 10], [400, 800, 200, 1]),
        ([20, 10, 5, 2], [100, 50, 20, 1]),
        ([100, 4, 4, 4], [100, 300, 300, 1]),
        // Here it keeps the most.
        ([20, 10, 5, 100], [200, 100, 50, 10]),
        ([1, 1, 1, 1], [100, 300, 300, 1]),
    ];
    for (seed, (kept, weights)) in (20..).zip(logs) {
        let counters = stays_within(&Memory::new(seed), 4000, &kept, weighted(weights));
        assert!(counters.relocated_bytes < counters.payload_bytes * 2, "{kept:?}: {counters:?}");
        assert!(counters.recycled_segments > 200, "{kept:?}: {counters:?}");
        assert!(
            counters.created_segments < counters.recycled_segments / 2,
            "{kept:?}: files are used again: {counters:?}"
        );
    }
}

/// Appends large entries to eight logs by turns, while the disk completes one background task for each 16 of them. The
/// even logs keep 1,600 entries together, and the odd ones nearly none. Returns the largest number of segments, and
/// the number of reads of the disk.
fn append_faster_than_portions(memory: &Memory, journal: &TestJournal) -> (usize, u64) {
    let mut most_segments = 0;
    memory.disk.hold();
    for index in 0..2_000 {
        for log in 0..8 {
            journal.append(key(log + 1), vec![entry(1, index, 16 * 1024)]);
            let kept = if log % 2 == 0 { 400 } else { 1 };
            if let Some(through) = index.checked_sub(kept) {
                journal.purge(key(log + 1), id(1, through));
            }
        }
        while memory.disk.step(Lane::Commit) {}
        if index % 2 == 0 {
            memory.disk.step(Lane::Background);
        }
        most_segments = most_segments.max(segments(memory).len());
    }
    memory.disk.release();
    (most_segments, memory.disk.reads())
}

#[test]
fn relocation_beside_fast_appends_reads_large_entries_together() {
    let memory = Memory::new(11);
    let config = JournalConfig { rewrite_bytes: 32 * 1024, ..tiny(8 << 20) };
    let (journal, _) = memory.open(config);
    let (most_segments, reads) = append_faster_than_portions(&memory, &journal);

    // The logs retain about three segments, and have appended 32.
    assert!(most_segments <= 12, "{most_segments} segments were in use");
    let relocated_entries = journal.0.counters().relocated_bytes / (16 * 1024);
    assert!(
        relocated_entries > 1_000 && reads < relocated_entries / 8,
        "{reads} reads for {relocated_entries} entries"
    );
    assert_eq!(journal.read_all(key(1)).unwrap(), entries(1, 1_600..2_000, 16 * 1024));
}

#[test]
fn read_completes_although_its_segment_is_reclaimed() {
    let memory = Memory::new(9);
    let (journal, _) = memory.open(tiny(SEGMENT_BYTES));
    journal.append(key(1), entries(1, 0..4, 700)).wait().unwrap();
    churn(&journal, key(2), 0, 30, 2);
    let first = segments(&memory)[0];
    // Everything but reads continues.
    memory.disk.hold();
    let read = journal.begin_read(key(1), 0, 4);
    let mut staged = Vec::new();
    for index in 30..400 {
        staged.push(journal.append(key(2), vec![entry(1, index, 3000)]));
        staged.push(journal.purge(key(2), id(1, index - 2)));
        while memory.disk.step(Lane::Commit) || memory.disk.step(Lane::Background) {}
    }
    assert!(staged.iter().all(|promise| matches!(promise.now(), Some(Ok(())))));
    let waiting = segments(&memory);
    assert!(waiting.contains(&first) || waiting[0] < first + 3, "it is waited for: {waiting:?}");
    memory.disk.release();
    assert_eq!(read.wait().unwrap(), entries(1, 0..4, 700));
    churn(&journal, key(2), 400, 410, 2);
    let used = segments(&memory);
    assert!(used.len() <= 6, "{} segments are there: {used:?}", used.len());
}

#[test]
fn hundreds_of_reclaimed_segments_lose_nothing() {
    for seed in 61..=64 {
        let mut memory = Memory::new(seed);
        let mut script = Script::that_trims(seed);
        let mut recycled = 0;
        for round in 0..60 {
            let (journal, report) = memory.open(tiny(SEGMENT_BYTES));
            let context = format!("seed {seed}, round {round}");
            assert_eq!(report.damage, [], "{context}");
            script.check(&journal, &context);
            script.run(&journal, &memory, 200);
            script.check_staged(&journal);
            recycled += journal.0.counters().recycled_segments;
            memory = if round % 3 == 0 { memory.restore(seed + round) } else { memory.kill(seed + round) };
            if round % 5 == 0 {
                memory = memory.without_kv();
            }
        }
        assert!(recycled > 200, "seed {seed}: only {recycled} segments were reclaimed");
    }
}

#[test]
fn retired_replica_is_forgotten_after_its_segment_is_indexed_and_stays_retired() {
    let memory = Memory::new(10);
    let (journal, _) = memory.open(tiny(SEGMENT_BYTES));
    for group in 1..=1000 {
        journal.append(key(group), entries(1, 0..2, 100)).wait().unwrap();
        journal.retire(key(group)).wait().unwrap();
    }
    let held = journal.0.shared.lock().replicas.len();
    assert!(held < 30, "{held} replicas are held");
    for group in [1, 500, 1000] {
        let late = journal.append(key(group), entries(1, 2..3, 100)).wait();
        assert!(matches!(late, Err(JournalError::Retired { .. })), "{late:?}");
    }
    for memory in [memory.restore(1), memory.restore(1).without_kv()] {
        let (journal, report) = memory.open(tiny(SEGMENT_BYTES));
        assert_eq!((report.damage, journal.0.replicas()), (Vec::new(), Vec::new()));
    }
}

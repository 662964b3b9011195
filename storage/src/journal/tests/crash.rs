//! Cuts the power at every operation of recorded runs.
//!
//! Segments are tiny, so that a run includes full segments, updates of the manifest and
//! flushes of the index, and the power is also cut in the middle of each of them.

use std::num::NonZeroUsize;

use super::model::Script;
use super::rig::{Memory, TestJournal, low, tiny};
use crate::journal::{JournalConfig, OpenError};

/// Number of operations in a recorded run.
const STEPS: usize = 70;

/// Number of operations between a replay and the next crash.
const MORE: usize = 12;

const SEGMENT_BYTES: u64 = 32 * 1024;

/// Loss in a crash, besides unsynced data.
#[derive(Clone, Copy, PartialEq)]
enum Loss {
    /// Unflushed changes of the store.
    Unflushed,
    /// The whole store.
    Kv,
}

/// Kind of a run.
#[derive(Clone, Copy, PartialEq)]
enum Run {
    /// Little is purged.
    Keeps,
    /// So much is purged that segments are relocated and reused.
    Trims,
    /// The same, while space is low.
    IsLow,
    /// Little is purged, and segments are sorted.
    Sorts,
    /// Segments are sorted while others are relocated.
    SortsAndTrims,
}

impl Run {
    fn config(self) -> JournalConfig {
        match self {
            Self::IsLow => low(SEGMENT_BYTES),
            Self::Keeps | Self::Trims | Self::Sorts | Self::SortsAndTrims => tiny(SEGMENT_BYTES),
        }
    }

    fn script(self, seed: u64) -> Script {
        match self {
            Self::Keeps => Script::new(seed),
            Self::Trims => Script::that_trims(seed),
            Self::IsLow => Script::that_is_low(seed),
            Self::Sorts => Script::new(seed).with_sorting(),
            Self::SortsAndTrims => Script::that_trims(seed).with_sorting(),
        }
    }
}

/// Runs the script of `seed` from an empty disk.
fn recorded(seed: u64, run: Run, cut: Option<u64>) -> (Memory, Script) {
    let memory = Memory::new(seed);
    let mut script = run.script(seed);
    let steps = if run == Run::Keeps { STEPS } else { 3 * STEPS };
    if let Some(cut) = cut {
        memory.disk.cut_power_at(cut);
    }
    if let Ok((journal, _)) = TestJournal::open(memory.disk.clone(), memory.kv.clone(), run.config()) {
        script.run(&journal, &memory, steps);
    }
    (memory, script)
}

fn survives_a_cut_at_every_operation(seed: u64, run: Run, loss: Loss) {
    let (memory, script) = recorded(seed, run, None);
    let changes = memory.disk.changes();
    assert!(script.done() > STEPS / 2, "only {} operations of the run were done", script.done());
    match run {
        Run::Keeps => assert!(memory.disk.content("journal/00000007.segment").is_some(), "the run rolls"),
        Run::Trims | Run::IsLow => {
            assert!(memory.disk.content("journal/00000005.segment").is_none(), "the run removes segments");
        }
        Run::Sorts | Run::SortsAndTrims => assert!(script.sorted_bytes() > 0, "the run sorts segments"),
    }
    // On all cores: each of the cuts replays the run from its beginning.
    let threads = std::thread::available_parallelism().map_or(1, NonZeroUsize::get) as u64;
    std::thread::scope(|scope| {
        for first in 1..=threads {
            scope.spawn(move || {
                for cut in (first..=changes).step_by(threads as usize) {
                    survives(seed, run, loss, cut);
                }
            });
        }
    });
}

fn survives(seed: u64, run: Run, loss: Loss, cut: u64) {
    let (memory, mut script) = recorded(seed, run, Some(cut));
    let mut memory = memory.restore(seed + cut);
    // Twice more, with a few operations in between: dropped commits must not come back
    // later.
    for round in 0..3 {
        if loss == Loss::Kv {
            memory = memory.without_kv();
        }
        let context = format!("seed {seed}, cut {cut}, round {round}");
        let opened = TestJournal::open(memory.disk.clone(), memory.kv.clone(), run.config());
        let (journal, report) = opened.unwrap_or_else(|error| panic!("{context}: {error}: {error:?}"));
        assert_eq!(report.damage, [], "{context}: a crash is not corruption");
        script.check(&journal, &context);
        memory.disk.cut_power_at(1 + (seed + cut * 7 + round) % 40);
        script.run(&journal, &memory, MORE);
        memory = memory.restore(cut + round);
    }
}

#[test]
fn completed_operations_survive_a_power_cut_at_any_time() {
    for seed in 1..=4 {
        survives_a_cut_at_every_operation(seed, Run::Keeps, Loss::Unflushed);
    }
}

#[test]
fn completed_operations_survive_a_power_cut_that_loses_the_index() {
    for seed in 11..=12 {
        survives_a_cut_at_every_operation(seed, Run::Keeps, Loss::Kv);
    }
}

#[test]
#[ignore = "long: a search"]
fn completed_operations_survive_a_power_cut_during_gc() {
    for seed in 41..=43 {
        survives_a_cut_at_every_operation(seed, Run::Trims, Loss::Unflushed);
    }
}

#[test]
fn completed_operations_survive_a_power_cut_that_loses_the_index_during_gc() {
    for seed in 51..=52 {
        survives_a_cut_at_every_operation(seed, Run::Trims, Loss::Kv);
    }
}

#[test]
#[ignore = "long: a search"]
fn completed_operations_survive_an_emergency_gc_with_a_power_cut() {
    for seed in 61..=62 {
        survives_a_cut_at_every_operation(seed, Run::IsLow, Loss::Unflushed);
    }
}

#[test]
#[ignore = "long: a search"]
fn completed_operations_survive_an_emergency_gc_with_a_power_cut_and_a_lost_index() {
    survives_a_cut_at_every_operation(71, Run::IsLow, Loss::Kv);
}

#[test]
fn power_cut_during_a_start_changes_nothing() {
    let (memory, mut script) = recorded(21, Run::Keeps, None);
    let memory = memory.restore(1);
    let (journal, _) = memory.open(tiny(SEGMENT_BYTES));
    script.check(&journal, "before");
    for cut in 1.. {
        let again = memory.kill(cut).without_kv();
        let before = again.disk.changes();
        again.disk.cut_power_at(cut);
        let opened = TestJournal::open(again.disk.clone(), again.kv.clone(), tiny(SEGMENT_BYTES));
        let finished = again.disk.changes() - before < cut;
        assert!(matches!(opened, Ok(_) | Err(OpenError::Disk { .. })), "cut {cut}");
        let again = again.restore(cut);
        let (journal, _) = again.open(tiny(SEGMENT_BYTES));
        script.check(&journal, &format!("cut {cut} of a start"));
        if finished {
            break;
        }
    }
}

#[test]
fn repeatedly_killed_journal_keeps_completed_operations() {
    for seed in 31..=34 {
        let mut memory = Memory::new(seed);
        let mut script = Script::new(seed);
        for round in 0..20 {
            let (journal, _) = memory.open(tiny(SEGMENT_BYTES));
            script.check(&journal, &format!("seed {seed}, round {round}"));
            script.run(&journal, &memory, STEPS);
            script.check_staged(&journal);
            memory = memory.kill(seed + round);
        }
    }
}

#[test]
fn power_cut_while_segments_are_sorted_loses_nothing() {
    survives_a_cut_at_every_operation(11, Run::Sorts, Loss::Unflushed);
    survives_a_cut_at_every_operation(12, Run::SortsAndTrims, Loss::Unflushed);
}

#[test]
fn power_cut_while_segments_are_sorted_loses_nothing_without_the_index() {
    survives_a_cut_at_every_operation(13, Run::Sorts, Loss::Kv);
    survives_a_cut_at_every_operation(14, Run::SortsAndTrims, Loss::Kv);
}

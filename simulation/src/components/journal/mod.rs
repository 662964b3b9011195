//! The journal alone, with tiny segments. The seed decides when each lane of the disk takes a step.
//!
//! ```text
//!   acknowledged ── pending changes, in order ──▶ staged
//!   └── a recovery finds one of these states ───┘ └ reads find this one
//! ```

mod calls;
mod damage;
mod model;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::{ClusterId, Incarnation, LogId, NodeId, ReplicaId};
use quipu_storage::journal::{Journal, JournalConfig, OpenError, Owner, ReplicaKey};
use quipu_storage::{KvOperation, Lane, MemoryDisk, MemoryKv};

use self::calls::Answer;
use self::model::{Change, Model, Replica, at_once};
use super::{Checked, Script};
use crate::environment::random::SeededRandom;
use crate::segments::{self, MANIFEST};
use crate::violation::{Violation, require};

const OWNER: Owner = Owner { cluster: ClusterId::new(1), node: NodeId::new(1), incarnation: Incarnation::new(1) };

#[derive(Clone, Copy, Debug)]
enum Action {
    Step(Lane),
    Write,
    Read,
    CheckSpace,
    Sort,
    SortAll,
    Mark,
    Settle,
    FillDisk,
    FailStore,
    FailDisk,
    Restart,
    Close,
    Rot,
    DamageCopy,
}

/// Each run multiplies each weight by a factor of its own.
const WEIGHTS: &[(Action, usize)] = &[
    (Action::Step(Lane::Commit), 250),
    (Action::Step(Lane::Background), 100),
    (Action::Step(Lane::Read), 100),
    (Action::Write, 200),
    (Action::Read, 60),
    (Action::CheckSpace, 30),
    (Action::Sort, 100),
    (Action::SortAll, 3),
    (Action::Mark, 10),
    (Action::Settle, 3),
    (Action::FillDisk, 2),
    (Action::FailStore, 1),
    (Action::FailDisk, 1),
    (Action::Restart, 2),
    (Action::Close, 1),
    (Action::Rot, 1),
    (Action::DamageCopy, 1),
];

/// Faults that excuse errors now.
#[derive(Default)]
struct Faults {
    disk: bool,
    space: bool,
    store: bool,
}

struct Run<'a> {
    script: &'a mut Script,
    config: JournalConfig,
    disk: Arc<MemoryDisk>,
    kv: Arc<MemoryKv>,
    journal: Journal,
    faults: Faults,
    /// The replicas in use. Each is less busy than the one before.
    keys: [ReplicaKey; 4],
    /// Replicas with a rotten frame, which a recovery may find again.
    rotted: BTreeSet<ReplicaKey>,
    acknowledged: Model,
    /// With the number of the call that has staged each.
    pending: VecDeque<(u64, ReplicaKey, Change)>,
    staged: Model,
    calls: u64,
    term: u64,
    unanswered_reads: usize,
    /// Monotonic time for the next step of the sorting.
    now: Duration,
    /// One in so many appends may have large entries.
    large_one_in: usize,
    /// One in so many of the drawn purges is made, so that some runs have long logs.
    purges_one_in: usize,
    answers: Arc<Mutex<Vec<Answer>>>,
}

pub(super) fn run(script: &mut Script) -> Checked {
    let lots: Vec<Action> =
        WEIGHTS.iter().flat_map(|&(action, weight)| vec![action; weight * script.pick(&[1, 2, 2, 5]) / 2]).collect();
    let mut run = Run::new(script)?;
    let outcome = run.act_out(&lots);
    if outcome.is_err() {
        run.trace_files();
    }
    outcome
}

fn open(disk: &Arc<MemoryDisk>, kv: &Arc<MemoryKv>, config: JournalConfig, seed: u64) -> Result<Journal, OpenError> {
    let disk = Arc::clone(disk);
    let kv = Arc::clone(kv);
    let random = Arc::new(SeededRandom::new(seed, 0));
    Journal::open_with_any_config(disk, kv, random, config, OWNER, 0).map(|(journal, _)| journal)
}

fn not_recovered(error: impl std::fmt::Debug) -> Violation {
    Violation::new("recovery-finds-what-was-synced", format!("{error:?}"))
}

impl<'a> Run<'a> {
    fn new(script: &'a mut Script) -> Checked<Self> {
        let segment_bytes = script.pick(&[32, 64, 128]) * 1024;
        let config = JournalConfig {
            segment_bytes,
            spare_segments: script.pick(&[1, 1, 2]),
            recycled_segments: script.below(3),
            tail_cache_bytes: script.pick(&[0, 2_000, 30_000]),
            rewrite_bytes: script.pick(&[4_096, segment_bytes / 2]),
            // With seven sectors, the padded copies of a quarter can fill a segment, which is collected again.
            mostly_dead_percent: if segment_bytes < 64 * 1024 { 90 } else { 75 },
            low_space_bytes: script.pick(&[0, 4, 8]) * segment_bytes,
            ..JournalConfig::default()
        };
        script.trace(format!("{config:?}"));
        let disk = Arc::new(MemoryDisk::new(script.draw()));
        let kv = Arc::new(MemoryKv::new());
        let journal = open(&disk, &kv, config, script.draw()).map_err(not_recovered)?;
        let large_one_in = script.pick(&[80, 80, 12]);
        let purges_one_in = script.pick(&[1, 1, 6]);
        Ok(Self {
            script,
            config,
            disk,
            kv,
            journal,
            faults: Faults::default(),
            keys: [3, 1, 4, 2].map(|group| ReplicaKey { group: LogId::new(group), replica: ReplicaId::new(1) }),
            rotted: BTreeSet::new(),
            acknowledged: Model::new(),
            pending: VecDeque::new(),
            staged: Model::new(),
            calls: 0,
            term: 1,
            unanswered_reads: 0,
            now: Duration::ZERO,
            large_one_in,
            purges_one_in,
            answers: Arc::default(),
        })
    }

    fn act_out(&mut self, lots: &[Action]) -> Checked {
        self.watch_for_a_stop();
        while self.script.advance() {
            let action = self.script.pick(lots);
            self.disk.hold();
            self.act(action)?;
            self.check_answers()?;
        }
        self.check_garbage()?;
        self.restart()
    }

    fn trace_files(&self) {
        for segment in segments::written(&self.disk) {
            for (commit, frame) in segment.frames(&self.disk) {
                self.script.trace(format!(
                    "{} at {}: {}: {}",
                    segment.path,
                    commit + frame.start as u64,
                    frame.key,
                    frame.change
                ));
            }
        }
    }

    fn act(&mut self, action: Action) -> Checked {
        if !matches!(action, Action::Step(_) | Action::Write | Action::Read | Action::Sort) {
            self.script.trace(format!("{action:?}"));
        }
        match action {
            Action::Step(lane) => drop(self.disk.step(lane)),
            Action::Write => self.write()?,
            Action::Read => self.read()?,
            Action::CheckSpace => drop(self.journal.check_space()),
            Action::Sort => self.sort(),
            Action::SortAll => self.sort_into_a_fault()?,
            Action::Mark => self.journal.mark_idle(),
            Action::Settle => self.settle()?,
            Action::FillDisk => {
                self.faults.space = true;
                self.disk.limit_bytes(Some(self.disk.size() + self.script.draw() % (6 * self.config.segment_bytes)));
            }
            Action::FailStore => self.fail_store(),
            Action::FailDisk => {
                self.faults.disk = true;
                match self.script.draw() % 40 {
                    0..8 => self.disk.fail_next_sync(),
                    changes => self.disk.cut_power_at(changes - 7),
                }
            }
            Action::Restart => self.restart()?,
            Action::Close => {
                self.settle()?;
                at_once(|done| self.journal.close(done)).map_err(not_recovered)?;
                self.restart()?;
            }
            Action::Rot => self.rot()?,
            Action::DamageCopy => self.damage_copy()?,
        }
        Ok(())
    }

    /// Requests a step of the sorting, and mostly lets the background lane take one. One log seems to expire soon.
    fn sort(&mut self) {
        self.now += Duration::from_millis(self.script.pick(&[1, 100, 100, 1_000, 60_000]));
        let expiring = self.keys[3].group;
        self.journal.sort(self.now, Arc::new(move |log| log == expiring), Box::new(|_| {}));
        if !self.script.one_in(8) {
            self.disk.step(Lane::Background);
        }
    }

    /// Lets the sorting run without other calls, and arms a fault that strikes within one of its steps.
    fn sort_into_a_fault(&mut self) -> Checked {
        let steps = self.script.below(24);
        let faulty_step = self.script.below(48);
        for step in 0..steps {
            if step == faulty_step {
                self.arm_fault();
            }
            self.sort();
            while self.disk.step(Lane::Background) || self.disk.step(Lane::Commit) {}
        }
        self.check_answers()
    }

    /// Lets one of the next few changes of the disk or of the store fail.
    fn arm_fault(&mut self) {
        let kind = self.script.below(6);
        self.script.trace(format!("a fault of kind {kind} during the sorting"));
        match kind {
            0..3 => {
                self.faults.disk = true;
                self.disk.cut_power_at(1 + self.script.draw() % 16);
            }
            3 => {
                self.faults.disk = true;
                self.disk.fail_next_sync();
            }
            _ => {
                self.faults.store = true;
                let failing = self.script.pick(&[KvOperation::Write, KvOperation::Flush]);
                let mut has_failed = false;
                self.kv.set_faults(move |operation| operation == failing && !std::mem::replace(&mut has_failed, true));
            }
        }
    }

    fn fail_store(&mut self) {
        self.faults.store = true;
        let first = self.script.below(30);
        let failing = first..first + self.script.pick(&[1, 1, 20]);
        let mut operations = 0..;
        self.kv.set_faults(move |_| operations.next().is_some_and(|operation| failing.contains(&operation)));
        if self.script.one_in(5) {
            self.kv.spoil();
        }
    }

    /// Ends all faults, lets the disk complete everything, and compares all replicas with the model.
    fn settle(&mut self) -> Checked {
        if self.faults.disk {
            self.restart()?;
        }
        self.disk.disarm();
        self.kv.clear_faults();
        self.disk.release();
        // One check recovers the store, and the next one indexes what has waited for it.
        for _ in 0..2 {
            self.journal.check_space().map_err(not_recovered)?;
        }
        self.check_answers()?;
        self.faults = Faults::default();
        self.journal.mark_idle();
        require("journal-answers-in-order", self.pending.is_empty() && self.unanswered_reads == 0, || {
            format!("{} changes and {} reads wait for an idle disk", self.pending.len(), self.unanswered_reads)
        })?;
        self.adopt_content()
    }

    fn restart(&mut self) -> Checked {
        self.journal = loop {
            let [is_kill, loses_store, is_interrupted] = [2, 5, 4].map(|count| self.script.one_in(count));
            self.script.trace(format!(
                "start: after a kill {is_kill}, without the store {loses_store}, interrupted {is_interrupted}"
            ));
            let seed = self.script.draw();
            self.disk = Arc::new(if is_kill { self.disk.kill(seed) } else { self.disk.restore(seed) });
            self.kv = Arc::new(if loses_store { MemoryKv::new() } else { self.kv.lose_unflushed(seed) });
            if !is_interrupted {
                break open(&self.disk, &self.kv, self.config, seed).map_err(not_recovered)?;
            }
            self.disk.cut_power_at(1 + seed % 12);
            drop(open(&self.disk, &self.kv, self.config, seed));
        };
        self.faults = Faults::default();
        self.answers = Arc::default();
        self.unanswered_reads = 0;
        let is_durable = self.disk.copy(0).restore(self.calls).content(MANIFEST) == self.disk.content(MANIFEST);
        require("segments-are-listed-before-use", is_durable, || "a start relies on an unsynced manifest".to_owned())?;
        self.watch_for_a_stop();
        self.adopt_content()
    }

    /// Checks that the journal has all acknowledged changes, and the first few pending ones. Goes on from there.
    fn adopt_content(&mut self) -> Checked {
        self.repair()?;
        let read = |key| Ok((key, Replica::read(&self.journal, key).map_err(not_recovered)?));
        let found: Model = self.journal.replicas().into_iter().map(read).collect::<Checked<_>>()?;
        let mut expected = self.acknowledged.clone();
        let mut fewest = model::differences(&expected, &found);
        while !fewest.is_empty() {
            let (_, key, change) = self.pending.pop_front().ok_or_else(|| not_recovered(&fewest))?;
            change.apply(&mut expected, key);
            fewest = std::cmp::min_by_key(fewest, model::differences(&expected, &found), Vec::len);
        }
        self.pending.clear();
        // A retirement may have been lost.
        for key in &mut self.keys {
            *key = found.keys().copied().find(|candidate| candidate.group == key.group).unwrap_or(*key);
        }
        self.acknowledged = expected;
        self.staged = found;
        Ok(())
    }

    /// Purges everything. Seals drive the collection, so it writes on, twice as much as there is.
    fn check_garbage(&mut self) -> Checked {
        self.settle()?;
        let commits = 2 * self.journal.used_and_spare_bytes().0 / 4_096;
        for _ in 0..commits {
            for (key, last) in
                self.staged.iter().filter_map(|(key, replica)| Some((*key, replica.last()?))).collect::<Vec<_>>()
            {
                self.stage(key, vec![Change::Purge(last)])?;
                self.check_answers()?;
            }
        }
        let segments = self.disk.list_files().iter().filter(|path| path.ends_with(".segment")).count();
        let bound = 6 + self.config.spare_segments + self.config.recycled_segments;
        let has_written = self.staged.values().any(|replica| replica.purged.is_some());
        require("garbage-is-collected", segments <= bound || !has_written, || format!("{segments} segments are left"))
    }
}

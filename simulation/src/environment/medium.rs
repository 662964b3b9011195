//! Follows the journal's commits on one disk, and shows each to the [`Rules`] once it is on stable storage.
//!
//! ```text
//!   written ─┬─▶ its sync completes ───────────────────────────────▶ stable
//!            ├─▶ the process is killed ─▶ the next one syncs the file ─┘
//!            └─▶ the power fails ───────▶ all of it has landed ────────┘
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_storage::MemoryDisk;
use quipu_storage::journal::{ReplicaKey, ReplicaState};
use twox_hash::XxHash3_64;

use crate::checkers::rules::Rules;
use crate::commits::{Change, Commit};
use crate::recorder::Recorder;
use crate::segments;
use crate::violation::Violation;

/// What one node's disk holds for good.
pub(crate) struct Medium {
    node: u64,
    rules: Arc<Mutex<Rules>>,
    recorder: Recorder,
    state: Mutex<MediumState>,
}

#[derive(Default)]
struct MediumState {
    unsynced: Vec<Written>,
    /// Files with other writes since their last sync.
    dirty: BTreeSet<String>,
    /// Sequence of the last stable commit.
    sequence: u64,
    replicas: BTreeSet<ReplicaKey>,
    /// True if a fault may have removed synced commits without a trace.
    has_lied: bool,
}

struct Written {
    commit: Commit,
    path: String,
    offset: usize,
    hash: u64,
}

impl Written {
    fn is_on(&self, disk: &MemoryDisk) -> bool {
        let hash = |bytes: &[u8]| bytes.get(self.offset..self.offset + self.commit.length).map(XxHash3_64::oneshot);
        disk.with_content(&self.path, hash) == Some(Some(self.hash))
    }
}

impl Medium {
    pub(crate) fn new(node: u64, rules: &Arc<Mutex<Rules>>, recorder: &Recorder) -> Arc<Self> {
        Arc::new(Self { node, rules: Arc::clone(rules), recorder: recorder.clone(), state: Mutex::default() })
    }

    /// Begins with an empty disk.
    pub(crate) fn clear(&self) {
        *self.state.lock() = MediumState::default();
    }

    /// Records that the disk may lack synced commits, and not show it.
    pub(crate) fn distrust(&self) {
        self.state.lock().has_lied = true;
    }

    /// The replicas that a recovery of `disk` has to find, if their states are certain.
    pub(crate) fn replicas(&self, disk: &MemoryDisk) -> Option<BTreeSet<ReplicaKey>> {
        let state = self.state.lock();
        (!state.has_lied && !state.unsynced.iter().any(|written| written.is_on(disk))).then(|| state.replicas.clone())
    }

    /// The replicas with the votes and last entries that a copy of `disk` would have, synced or not.
    pub(crate) fn written(&self, disk: &MemoryDisk) -> BTreeMap<ReplicaKey, ReplicaState> {
        let state = self.state.lock();
        let mut replicas: BTreeMap<_, _> =
            state.replicas.iter().map(|key| (*key, self.rules.lock().stable(*key).0)).collect();
        for frame in
            state.unsynced.iter().filter(|written| written.is_on(disk)).flat_map(|written| &written.commit.frames)
        {
            let replica = replicas.entry(frame.key).or_default();
            match &frame.change {
                Change::Entries(entries) => replica.last = entries.last().map(|entry| entry.id),
                Change::Truncate(last) => replica.last = last.or(replica.purged),
                Change::Vote(vote) => replica.vote = Some(*vote),
                _ => {}
            }
        }
        replicas
    }

    pub(super) fn on_write(&self, now: Duration, disk: &MemoryDisk, path: String, offset: u64, bytes: &[u8]) {
        let (Some(commit), Ok(offset)) = (Commit::decode(bytes), offset.try_into()) else { return };
        let mut state = self.state.lock();
        state.unsynced.retain(|written| written.commit.sequence < commit.sequence);
        let violated = |promise, fact: &str| {
            let details = format!("node {} writes commit {} to {path}, {fact}", self.node, commit.sequence);
            self.recorder.violated(now, Violation::new(promise, details), Some(self.node));
        };
        if commit.sequence <= state.sequence && !state.has_lied {
            violated("recovery-keeps-synced-commits", &format!("and had synced commit {}", state.sequence));
        }
        if state.unsynced.iter().any(|written| written.path == path) && !state.has_lied {
            violated("commits-follow-synced-ones", "and has not synced the one before it");
        }
        if !segments::is_listed(disk, &path) {
            violated("segments-are-listed-before-use", "which the manifest lacks");
        }
        state.unsynced.push(Written { hash: XxHash3_64::oneshot(&bytes[..commit.length]), commit, path, offset });
    }

    pub(super) fn on_other_write(&self, path: String) {
        self.state.lock().dirty.insert(path);
    }

    pub(super) fn on_rename(&self, now: Duration, from: &str, to: &str) {
        if self.state.lock().dirty.remove(from) {
            let details = format!("node {} renames {from} to {to}, and has not synced it", self.node);
            self.recorder.violated(now, Violation::new("files-are-synced-before-a-rename", details), Some(self.node));
        }
    }

    /// The sync that follows a write has completed. It counts even if the disk has lost that write.
    pub(super) fn on_commit_synced(&self, now: Duration, path: &str) {
        self.state.lock().dirty.remove(path);
        self.settle(now, |written| written.path == path);
    }

    /// The file at `path` is stable as it is now. Without a path all are, as after a loss of power.
    pub(crate) fn on_stable(&self, now: Duration, disk: &MemoryDisk, path: Option<&str>) {
        self.state.lock().dirty.retain(|dirty_path| path.is_some_and(|path| path != dirty_path));
        self.settle(now, |written| path.is_none_or(|path| path == written.path) && written.is_on(disk));
    }

    fn settle(&self, now: Duration, is_stable: impl FnMut(&mut Written) -> bool) {
        let state = &mut *self.state.lock();
        for Written { commit, .. } in state.unsynced.extract_if(.., is_stable) {
            state.sequence = commit.sequence;
            for frame in commit.frames {
                // An old copy runs until it reaches a peer. A founder whose frames it lacks writes its first entry again.
                let is_first =
                    matches!(&frame.change, Change::Entries(all) if all.iter().all(|entry| entry.id.index.get() == 0));
                if is_first && state.has_lied && state.replicas.contains(&frame.key) {
                    continue;
                }

                match frame.change {
                    Change::Retire => state.replicas.remove(&frame.key),
                    _ => state.replicas.insert(frame.key),
                };
                if let Err(violation) = self.rules.lock().on_stored(frame.key, frame.change) {
                    self.recorder.violated(now, violation, Some(self.node));
                }
            }
        }
    }
}

//! The problems that this node has found in the object store, and the *suspects*: objects that a reader could not read.
//!
//! A read that fails only reports its object as a suspect. The [watch](crate::tiers) then searches the log's objects,
//! and finds out if the suspect is lost.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use quipu_protocol::{LogId, Offset, OffsetRange};
use tokio::sync::Notify;

use super::objects::{LostObject, ranges_of};

#[derive(Default)]
pub(crate) struct StoreFindings {
    state: Mutex<Found>,
    /// Notified when a suspect is added.
    suspicion: Notify,
}

#[derive(Default)]
struct Found {
    /// Reason why the store could not be used at the last attempt.
    store_problem: Option<String>,
    /// The lost objects of each log. Each list is sorted by offset, and not empty.
    lost: BTreeMap<LogId, Vec<LostObject>>,
    /// Names of objects that could not be read.
    suspects: BTreeMap<LogId, BTreeSet<String>>,
    /// The logs whose last search has ended at an obstacle.
    obstacles: BTreeMap<LogId, Obstacle>,
}

/// A reason why this node cannot read objects that are not lost: it lacks their key, or has an outdated copy of the store.
#[derive(Clone)]
pub(crate) struct Obstacle {
    pub(crate) reason: String,
    /// The suspects of the search that ended at this obstacle. The next search has to read them again.
    pub(crate) suspects: BTreeSet<String>,
}

impl StoreFindings {
    /// Returns the reason why the store cannot be used, or else the reason of any obstacle.
    pub(crate) fn store_problem(&self) -> Option<String> {
        let state = self.state.lock();
        let obstacle = || state.obstacles.values().next().map(|obstacle| obstacle.reason.clone());
        state.store_problem.clone().or_else(obstacle)
    }

    pub(crate) fn set_obstacle(&self, log: LogId, obstacle: Obstacle) {
        self.state.lock().obstacles.insert(log, obstacle);
    }

    /// The logs with a loss or an obstacle, and the objects that their next search has to read.
    pub(crate) fn troubled_logs(&self) -> BTreeMap<LogId, BTreeSet<String>> {
        let state = self.state.lock();
        let with_losses = state.lost.keys().map(|log| (*log, BTreeSet::new()));
        let with_obstacles = state.obstacles.iter().map(|(log, obstacle)| (*log, obstacle.suspects.clone()));
        with_losses.chain(with_obstacles).collect()
    }

    /// Records why the store cannot be used, or with `None` that it can. Returns true if no problem was recorded
    /// before.
    pub(crate) fn set_store_problem(&self, problem: Option<String>) -> bool {
        let before = std::mem::replace(&mut self.state.lock().store_problem, problem);
        before.is_none()
    }

    pub(crate) fn lost_objects(&self, log: LogId) -> Vec<LostObject> {
        self.state.lock().lost.get(&log).cloned().unwrap_or_default()
    }

    /// Records the result of a search that has met no obstacle.
    pub(crate) fn set_lost_objects(&self, log: LogId, lost: Vec<LostObject>) {
        let mut state = self.state.lock();
        state.obstacles.remove(&log);
        if lost.is_empty() {
            state.lost.remove(&log);
        } else {
            state.lost.insert(log, lost);
        }
    }

    pub(crate) fn lost_ranges(&self) -> BTreeMap<LogId, Vec<OffsetRange>> {
        self.state.lock().lost.iter().map(|(log, lost)| (*log, ranges_of(lost))).collect()
    }

    /// Returns the range of consecutive lost offsets that includes the object `name`; `None` if the object is not known
    /// to be lost.
    pub(in crate::archives) fn lost_around(&self, log: LogId, name: &str) -> Option<OffsetRange> {
        let state = self.state.lock();
        let lost = state.lost.get(&log)?;
        let offset = Offset::new(lost.iter().find(|lost| lost.object.name == name)?.object.kept_from);
        ranges_of(lost).into_iter().find(|range| range.contains(offset))
    }

    /// Asks for a search of `log`, in which the object `name` is read.
    pub(crate) fn suspect(&self, log: LogId, name: &str) {
        self.state.lock().suspects.entry(log).or_default().insert(name.to_owned());
        self.suspicion.notify_one();
    }

    pub(crate) fn take_suspects(&self) -> BTreeMap<LogId, BTreeSet<String>> {
        std::mem::take(&mut self.state.lock().suspects)
    }

    /// Completes once there is a new suspect.
    pub(crate) async fn suspicion(&self) {
        self.suspicion.notified().await;
    }
}

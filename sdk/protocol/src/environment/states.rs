//! The replicated states that run in one program, for its readiness and its metrics.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::{LogName, Offset};

/// The replicas and databases of all clients that share an [`Environment`](super::Environment).
///
/// An embedded node includes them in its readiness and in its metrics. Other programs ask
/// [`why_not_ready`](Self::why_not_ready) and [`list`](Self::list) themselves.
#[derive(Default, derive_more::Debug)]
#[debug("States {{ .. }}")]
pub struct States {
    running: Mutex<Vec<Weak<dyn HasStateStatus>>>,
    totals: Mutex<StateTotals>,
    is_exercised: bool,
}

/// A member of [`States`].
pub trait HasStateStatus: Send + Sync {
    /// Returns its status without a wait; `None` once it is closed.
    fn status(&self) -> Option<StateStatus>;
}

/// Status of one replica of a state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateStatus {
    /// Its log.
    pub log: LogName,
    /// Its name.
    pub name: String,
    /// Offset of the next record to apply.
    pub next: Offset,
    /// Number of records that are known to exist, and are not applied yet.
    pub lag: u64,
    /// Its most severe problem, with a sentence for a person.
    pub problem: Option<(StateProblem, String)>,
}

/// Kind of a replica's problem, the most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateProblem {
    /// It has stopped for good.
    Stopped,
    /// A method of its state machine, or a read, has not returned for long. Or its program cannot work with it.
    Stalled,
    /// It has not caught up with its log, or has not been current for long.
    Behind,
    /// Most other replicas have a different state.
    Outvoted,
    /// States of its log have differed, and nobody has resolved that. The log gets no checkpoint meanwhile.
    Diverged,
    /// Its last checkpoint was not stored, or its state cannot be compared.
    Unconfirmed,
}

/// Work of all replicas since the start of the program, including closed ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateTotals {
    /// Number of replicas that were started with automatic checkpoints.
    pub with_checkpoints: u64,
    /// Number of replicas that were started with comparisons.
    pub with_comparisons: u64,
    /// Number of stored checkpoints.
    pub checkpoints: u64,
    /// Number of restored checkpoints, including the trial of each new one.
    pub restores: u64,
    /// Number of times that a state was hashed, and compared with the hashes of the other replicas.
    pub comparisons: u64,
    /// The first fault that only the state machine's own code can have caused.
    pub first_fault: Option<String>,
}

impl States {
    /// Creates a set whose replicas write checkpoints and compare their states every few records, for a simulation.
    pub fn exercised() -> Self {
        Self { is_exercised: true, ..Self::default() }
    }

    /// Returns true for a set from [`exercised`](Self::exercised).
    pub const fn is_exercised(&self) -> bool {
        self.is_exercised
    }

    /// Adds `state`, until it is closed or dropped.
    pub fn add(&self, state: Weak<dyn HasStateStatus>) {
        let mut running = self.running.lock();
        running.retain(|other| other.strong_count() > 0);
        running.push(state);
    }

    /// Lists a placeholder for a replica that is being started, with the problem [`StateProblem::Behind`]. The
    /// placeholder disappears when the returned value is dropped.
    #[must_use]
    pub fn starting(&self, log: &LogName, name: &str) -> Arc<dyn HasStateStatus> {
        let problem = Some((StateProblem::Behind, "is starting".to_owned()));
        let status = StateStatus { log: log.clone(), name: name.to_owned(), next: Offset::ZERO, lag: 0, problem };
        let starting: Arc<dyn HasStateStatus> = Arc::new(status);
        self.add(Arc::downgrade(&starting));
        starting
    }

    /// Returns the status of each replica that is not closed, in the order of their starts.
    pub fn list(&self) -> Vec<StateStatus> {
        let running: Vec<Arc<dyn HasStateStatus>> = self.running.lock().iter().filter_map(Weak::upgrade).collect();
        let mut statuses: Vec<StateStatus> = running.iter().filter_map(|state| state.status()).collect();
        // Several layers may announce the same start.
        statuses.dedup();
        statuses
    }

    /// Returns a line for each replica that cannot serve; `None` if all of them can.
    pub fn why_not_ready(&self) -> Option<String> {
        let reasons: Vec<String> = self.list().iter().filter_map(StateStatus::why_not_ready).collect();
        (!reasons.is_empty()).then(|| reasons.join("\n"))
    }

    /// Returns the totals.
    pub fn totals(&self) -> StateTotals {
        self.totals.lock().clone()
    }

    /// Changes the totals. Replicas call it.
    pub fn count(&self, change: impl FnOnce(&mut StateTotals)) {
        change(&mut self.totals.lock());
    }
}

impl HasStateStatus for StateStatus {
    fn status(&self) -> Option<StateStatus> {
        Some(self.clone())
    }
}

impl StateStatus {
    /// Returns the reason for which the replica cannot serve; `None` if it can.
    pub fn why_not_ready(&self) -> Option<String> {
        let (problem, sentence) = self.problem.as_ref()?;
        let can_serve = matches!(problem, StateProblem::Diverged | StateProblem::Unconfirmed);
        (!can_serve).then(|| format!("the replica {} of {} {sentence}", self.name, self.log))
    }
}

impl StateProblem {
    /// Returns its word in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::Stalled => "stalled",
            Self::Behind => "behind",
            Self::Outvoted => "outvoted",
            Self::Diverged => "diverged",
            Self::Unconfirmed => "unconfirmed",
        }
    }
}

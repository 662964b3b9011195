//! Calls of clients, with their answers.
//!
//! ```text
//!   invoke ──▶ Pending ──▶ a definite answer          it happened, once
//!                     ├──▶ Failed                     it did not happen and never will
//!                     └──▶ Unknown, or Pending still  it happened once, or not at all
//! ```
//!
//! Recorded by the run in the order of the requests, and judged by the checkers, which know nothing
//! else of the cluster. Every record of a run has its own value, so that a record identifies the
//! call that appended it.

mod registers;
mod text;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::event::CallResult;
pub use registers::{CursorAnswer, CursorCall, HoldAnswer, HoldCall};
pub(crate) use text::List;

/// One call of one client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Number of the call in the run, in the order of the requests.
    pub id: u64,
    /// The client, which may have several calls in progress.
    pub client: u64,
    /// The log's name.
    pub log: String,
    /// The request.
    pub call: Call,
    /// Time of the request: simulated time since the run began.
    pub invoked: Duration,
    /// Time of the answer, if there was one.
    pub completed: Option<Duration>,
    /// The answer.
    pub outcome: Outcome,
}

/// Requests to a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Call {
    /// Creates the log.
    Create {
        /// Number of replicas.
        replicas: u32,
    },
    /// Deletes the log.
    Delete,
    /// Appends these records as one batch, all or nothing. Calls of the same producer have to land
    /// in the order in which they were made.
    Append {
        /// The producer, numbered within the run.
        producer: u64,
        /// The records' values, each unique within the run.
        values: Vec<u64>,
        /// Further conditions.
        #[serde(default)]
        conditions: AppendConditions,
    },
    /// Raises the log's writer epoch.
    Acquire,
    /// Resolves an append: it has landed, or never will from then on.
    Resolve {
        /// The values of its records.
        values: Vec<u64>,
    },
    /// Reads records from an offset on.
    Read {
        /// The first offset.
        from: u64,
        /// Maximum number of records.
        max: u64,
        /// True if any replica may answer with what it has committed. Otherwise the read includes
        /// everything acknowledged before.
        local: bool,
    },
    /// Reads the log's end offset, which is behind everything acknowledged before.
    End,
    /// Reads records before a barrier, from any replica that has them.
    ReadAfter {
        /// The first offset.
        from: u64,
        /// Maximum number of records.
        max: u64,
        /// End offset that a barrier returned.
        barrier: u64,
    },
    /// Reads the end offset and the age of one replica.
    LocalEnd {
        /// Node of the replica.
        node: u64,
    },
    /// Makes a call to a cursor that the log keeps.
    Cursor {
        /// Its name.
        cursor: String,
        /// The call.
        call: CursorCall,
    },
    /// Makes a call that concerns the hold of a cursor.
    Hold {
        /// Name of the cursor.
        cursor: String,
        /// The call.
        call: HoldCall,
    },
    /// Trims the log, unless a cursor holds the records.
    Trim {
        /// First offset to keep.
        to: u64,
    },
}

/// Conditions of an append, besides the order of its producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendConditions {
    /// Expected writer epoch.
    pub epoch: Option<u64>,
    /// Expected end offset.
    pub expected_end: Option<u64>,
}

/// Answer to a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// No answer yet.
    Pending,
    /// The log exists.
    Created,
    /// The log was deleted.
    Deleted,
    /// The records have the offsets `start..end`.
    Appended {
        /// The first record's offset.
        start: u64,
        /// Offset after the last record.
        end: u64,
    },
    /// The append was refused: the log has another writer epoch.
    Fenced {
        /// That epoch.
        current: u64,
    },
    /// The append was refused: the log has another end offset.
    Mismatch {
        /// That offset.
        end: u64,
    },
    /// The writer epoch was raised.
    Acquired {
        /// The new epoch.
        epoch: u64,
        /// End offset at that time.
        end: u64,
    },
    /// The append was resolved.
    Resolved {
        /// Its offsets; `None` when it has not landed and never will.
        landed: Option<(u64, u64)>,
    },
    /// Records were read, in order.
    Read {
        /// Offsets and values.
        records: Vec<(u64, u64)>,
    },
    /// End offset of the log, which the next record gets.
    End {
        /// That offset.
        end: u64,
    },
    /// End offset of a replica.
    LocalEnd {
        /// The end offset.
        end: u64,
        /// End offset of the log, as its leader last reported it.
        leader_end: u64,
        /// Age of the replica's state in milliseconds, if known. Everything acknowledged before
        /// that time is included.
        age_ms: Option<u64>,
    },
    /// Answer of a cursor.
    Cursor(CursorAnswer),
    /// Answer of a hold.
    Hold(HoldAnswer),
    /// The log was trimmed.
    Trimmed {
        /// The new start offset.
        start: u64,
    },
    /// The log was not trimmed, because cursors hold the records.
    Held {
        /// Some of them: cursors and offsets.
        holds: Vec<(String, u64)>,
    },
    /// The call had no effect, and never will.
    Failed {
        /// The reason.
        why: String,
    },
    /// The call took effect once, or never did and never will.
    Unknown {
        /// The reason.
        why: String,
    },
}

impl Outcome {
    /// Says whether the call took effect.
    pub(crate) fn result(&self) -> CallResult {
        match self {
            Self::Failed { .. } | Self::Fenced { .. } | Self::Mismatch { .. } | Self::Held { .. } => CallResult::Failed,
            Self::Unknown { .. } | Self::Pending => CallResult::Unknown,
            _ => CallResult::Done,
        }
    }
}

/// The calls of a run. Clones record into the same history.
#[derive(Clone, Debug, Default)]
pub struct History {
    operations: Arc<Mutex<Vec<Operation>>>,
    /// Ids of the calls without an answer.
    pending: Arc<Mutex<BTreeSet<u64>>>,
}

impl History {
    /// Records a request that is made now. Returns its id.
    pub fn invoke(&self, now: Duration, client: u64, log: &str, call: Call) -> u64 {
        let mut operations = self.operations.lock();
        let id = operations.len() as u64;
        self.pending.lock().insert(id);
        operations.push(Operation {
            id,
            client,
            log: log.to_owned(),
            call,
            invoked: now,
            completed: None,
            outcome: Outcome::Pending,
        });
        id
    }

    /// Records an answer that comes now.
    ///
    /// # Panics
    /// Panics if there is no such call, or it was answered before.
    pub fn complete(&self, now: Duration, id: u64, outcome: Outcome) {
        let mut operations = self.operations.lock();
        let operation = &mut operations[usize::try_from(id).expect("a history fits in memory")];
        assert_eq!(operation.outcome, Outcome::Pending, "operation {id} was answered before");
        operation.completed = Some(now);
        operation.outcome = outcome;
        self.pending.lock().remove(&id);
    }

    /// All calls so far.
    pub fn snapshot(&self) -> Vec<Operation> {
        self.operations.lock().clone()
    }

    /// Number of calls without an answer.
    pub fn pending(&self) -> usize {
        self.pending.lock().len()
    }

    /// Gives all calls in progress of a crashed client an unknown outcome, and returns them.
    pub fn abandon(&self, now: Duration, client: u64) -> Vec<u64> {
        let mut operations = self.operations.lock();
        let waiting = operations
            .iter_mut()
            .filter(|operation| operation.client == client && operation.outcome == Outcome::Pending);
        let abandoned = waiting.map(|operation| {
            operation.completed = Some(now);
            operation.outcome = Outcome::Unknown { why: "the client crashed".to_owned() };
            self.pending.lock().remove(&operation.id);
            operation.id
        });
        abandoned.collect()
    }

    /// Logs that are known to have been created.
    pub fn created(&self) -> Vec<String> {
        let operations = self.operations.lock();
        let created = operations.iter().filter(|operation| operation.outcome == Outcome::Created);
        let names: BTreeSet<String> = created.map(|operation| operation.log.clone()).collect();
        names.into_iter().collect()
    }
}

/// Value in a copy for a record that the log removed before any client saw it.
pub const UNSEEN: u64 = u64::MAX - 1;

/// Final contents of each replica of each log after healing: by log and node, offsets and values in
/// the order in which they were read.
pub type Copies = BTreeMap<String, BTreeMap<u64, Vec<(u64, u64)>>>;

//! Events of a run, for comparisons and for display.
//!
//! They make up the run's trace, one per line, and the timeline is drawn from them. They may depend
//! on nothing but the seed: no memory addresses, no real time, no messages of other libraries.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// An event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{:>12}  {:?}", self.at.as_micros(), self.what)]
pub struct Event {
    /// Simulated time since the run began.
    pub at: Duration,
    /// Kind and data of the event.
    pub what: EventKind,
}

/// Kinds of events. Nodes have their numbers, groups their log's number (0 is the catalog), faults
/// and operations their numbers in the run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// A component that runs alone takes a step.
    Step(String),
    /// A part of the run begins.
    Phase {
        /// The part.
        phase: Phase,
    },
    /// A node's process starts.
    Started {
        /// The node.
        node: u64,
        /// Number of starts of the node, this one included.
        boot: u64,
    },
    /// A node takes part in its cluster.
    Serves {
        /// The node.
        node: u64,
    },
    /// A node's process ends.
    Stopped {
        /// The node.
        node: u64,
        /// Cause of the end.
        how: Stop,
        /// Message of the process, if it ended by itself.
        why: Option<String>,
    },
    /// A replica's role or term changed.
    Role {
        /// The node it is on.
        node: u64,
        /// Its group.
        group: u64,
        /// Its id.
        replica: u64,
        /// New role.
        role: Role,
        /// New term.
        term: u64,
    },
    /// A fault begins.
    FaultBegins {
        /// Its number in the run.
        fault: u64,
        /// Its kind, such as `partition` or `power-loss`.
        kind: String,
        /// Nodes that it affects.
        nodes: Vec<u64>,
        /// Details, for a person.
        details: String,
    },
    /// A fault that lasts is over.
    FaultEnds {
        /// Its number in the run.
        fault: u64,
    },
    /// A client makes a call.
    Invoked {
        /// The operation's number in the run.
        operation: u64,
        /// The client.
        client: u64,
        /// The log's name.
        log: String,
        /// Request, for a person.
        call: String,
    },
    /// A client's call is answered.
    Completed {
        /// The operation's number in the run.
        operation: u64,
        /// Kind of the answer.
        answer: CallResult,
        /// Answer, for a person.
        details: String,
    },
    /// A rare state was reached for the first time in the run.
    Mark {
        /// Its name.
        mark: String,
    },
    /// A promise was not kept.
    Violated {
        /// Its name.
        promise: String,
        /// Evidence, for a person.
        details: String,
        /// Node on which it showed, if there is one.
        node: Option<u64>,
    },
}

/// A part of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// The cluster is founded, without faults.
    Founding,
    /// Faults strike while clients work.
    Chaos,
    /// All faults are over; stopped nodes are started.
    Healing,
    /// All logs have to work again within a limit.
    Liveness,
    /// The contents of every replica are read and compared.
    Judgement,
}

/// Causes for the end of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stop {
    /// Killed: all written data remains.
    Killed,
    /// Power loss: data that was not synced may be lost.
    PowerLost,
    /// Orderly shutdown on request.
    ShutDown,
    /// The process reported that it cannot continue.
    Failed,
}

/// A replica's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    /// Leads its group.
    Leader,
    /// Votes.
    Follower,
    /// Receives entries, but does not vote.
    Learner,
}

/// Results of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CallResult {
    /// The call succeeded.
    Done,
    /// The call had no effect, and never will.
    Failed,
    /// The outcome is unknown.
    Unknown,
}

impl CallResult {
    /// Its name in the timeline.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
        }
    }
}

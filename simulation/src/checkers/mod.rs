//! Checks of a run: of its nodes at every moment, of the clients' calls, and of the replicas' final
//! contents.
//!
//! ```text
//!   disks, points ▶ rules      Raft's rules, at the moment of each step
//!   nodes ────▶ always         invariants of every node, and between nodes
//!   history ─┬─▶ oracle        one promise after the other, each by its name
//!   copies  ─┴─▶ linearizable  one order of the calls that explains every answer
//! ```
//!
//! The latter two are pure: they do not know the cluster, read no clock and draw no random numbers,
//! so that a saved history can be judged again. They overlap on purpose: the oracle names the
//! broken promise, the search finds errors that no promise lists.

use crate::history::{Call, Copies, Operation, Outcome};
use crate::violation::Violation;

pub(crate) mod access;
pub(crate) mod always;
pub(crate) mod groups;
pub(crate) mod kafka;
pub mod linearizable;
pub mod oracle;
mod order;
pub(crate) mod queues;
mod reference;
pub(crate) mod replicas;
pub(crate) mod rules;
pub(crate) mod transactions;
#[cfg(feature = "postgres")]
pub(crate) mod wal;

#[cfg(test)]
mod tests;

/// Judges the clients' calls by the final contents of every replica.
pub fn judge(operations: &[Operation], copies: &Copies) -> Vec<Violation> {
    let mut violations = oracle::check(operations, copies);
    violations.extend(linearizable::check(operations, copies));
    violations
}

/// Checks that a run can have recorded this history. Otherwise the recording is defective, not the
/// cluster, and nothing is judged.
///
/// Panics if an answer does not fit its call, or came before it.
fn assert_well_formed(operations: &[Operation]) {
    for operation in operations {
        let Operation { id, call, invoked, completed, outcome, .. } = operation;
        let fits = match outcome {
            Outcome::Pending | Outcome::Failed { .. } | Outcome::Unknown { .. } => true,
            Outcome::Created => matches!(call, Call::Create { .. }),
            Outcome::Deleted => matches!(call, Call::Delete),
            Outcome::Appended { .. } => matches!(call, Call::Append { .. }),
            Outcome::Fenced { .. } => matches!(call, Call::Append { conditions, .. } if conditions.epoch.is_some()),
            Outcome::Mismatch { .. } => {
                matches!(call, Call::Append { conditions, .. } if conditions.expected_end.is_some())
            }
            Outcome::Acquired { .. } => *call == Call::Acquire,
            Outcome::Resolved { .. } => matches!(call, Call::Resolve { .. }),
            Outcome::Read { .. } => matches!(call, Call::Read { .. } | Call::ReadAfter { .. }),
            Outcome::End { .. } => matches!(call, Call::End),
            Outcome::LocalEnd { .. } => matches!(call, Call::LocalEnd { .. }),
            Outcome::Cursor(_) => matches!(call, Call::Cursor { .. }),
            Outcome::Hold(_) => matches!(call, Call::Hold { .. }),
            Outcome::Trimmed { .. } | Outcome::Held { .. } => matches!(call, Call::Trim { .. }),
        };
        assert!(fits, "operation {id}: {call:?} was answered with {outcome:?}");
        let answered = *outcome != Outcome::Pending;
        assert_eq!(completed.is_some(), answered, "operation {id}: {outcome:?} has completed at {completed:?}");
        assert!(completed.is_none_or(|at| at >= *invoked), "operation {id} was answered before it was made");
    }
}

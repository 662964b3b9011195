//! A *cut* fixes which transactions a backup has: those that were committed at one moment.
//!
//! ```text
//!   coordinator 0   ── A commits ──┤ ──────────── C commits ──
//!   coordinator 1   ─ B commits ───┤ ─ D commits ─────────────
//!                                 cut       └ a backup reads the logs later, and has A and B
//! ```
//!
//! The moment is the same at all coordinators. So a transaction in the cut can only have read the results of other
//! transactions in the cut. All records of these transactions are in their logs by that moment.

use quipu_protocol::TransactionalId;
use quipu_protocol::v1::{TransactionCut, TransactionKey};

use crate::shard::number_of;

/// State of a transaction at a cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AtCut {
    /// The transaction was committed at the time `decided_at`. Participants may still lack its marker.
    Committing { decided_at: i64 },
    /// All participants had the transaction's marker. Only that marker says whether it was committed.
    Ended,
    /// The transaction had not begun, was open, or was being aborted.
    Uncommitted,
}

/// Looks up the transaction `key` in `cut`.
pub(crate) fn state_at(cut: &TransactionCut, key: &TransactionKey) -> AtCut {
    let Ok(id) = key.transactional_id.parse::<TransactionalId>() else { return AtCut::Uncommitted };
    let number = number_of(id.stable_hash(), &cut.coordinators);
    let Some(coordinator) = cut.coordinators.get(number) else { return AtCut::Uncommitted };
    if key.number > coordinator.last_number || coordinator.uncommitted.binary_search(&key.number).is_ok() {
        return AtCut::Uncommitted;
    }
    match coordinator.committing.binary_search_by_key(&key.number, |committing| committing.number) {
        Ok(position) => AtCut::Committing { decided_at: coordinator.committing[position].decided_at },
        Err(_) => AtCut::Ended,
    }
}

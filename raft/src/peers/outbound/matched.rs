//! Last entry that a replica has acknowledged, against which later answers are checked.
//!
//! Appends are sent without waiting for earlier ones. If the network delivers an append before
//! the one that precedes it, the replica refuses it, because it lacks the previous entry. This
//! refusal may arrive after the success of the other append. It then looks as if the replica
//! had lost entries. openraft would believe that, and would never send the right entry again
//! once it is purged here.
//!
//! If the replica's node was restarted in between, the appends cannot have changed their order.
//! Its disk has then lost entries that it acknowledged.

use crate::types::{AppendAnswer, RaftLogId};

/// Last entry that a replica is known to have, and the start of its node in which it reported
/// that.
#[derive(Debug, Default)]
pub(in crate::peers) struct Matched {
    last: Option<RaftLogId>,
    boot: u64,
}

/// An answer to an append, and the start of the node that sent it; 0 if unknown.
#[derive(Debug)]
pub(in crate::peers) struct AppendReply {
    pub(in crate::peers) response: AppendAnswer,
    pub(in crate::peers) boot: u64,
}

/// A replica refused an append because it lacks an entry that it has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::peers) enum Contradiction {
    /// The appends arrived in another order. This one has to be sent again.
    #[error("an append arrived before the one that precedes it, and was refused")]
    Reordered,
    /// The replica's disk has lost entries.
    #[error("the replica lacks entries that it acknowledged before its node was restarted")]
    Reverted {
        /// Start of the node that lacks them.
        boot: u64,
    },
}

impl Matched {
    /// Checks the answer to an append that follows `previous` and ends with `last`. Returns the
    /// answer if it describes the present state of the replica.
    ///
    /// # Errors
    /// If it contradicts an earlier answer.
    pub(in crate::peers) fn check(
        &mut self,
        previous: Option<RaftLogId>,
        last: Option<RaftLogId>,
        answered: AppendReply,
    ) -> Result<AppendAnswer, Contradiction> {
        let AppendReply { response, boot } = answered;
        match &response {
            AppendAnswer::Success => self.acknowledged(last, boot),
            AppendAnswer::Conflict { .. } if self.last.is_some() && previous <= self.last => {
                let restarted = self.boot != 0 && boot != 0 && boot != self.boot;
                return Err(if restarted { Contradiction::Reverted { boot } } else { Contradiction::Reordered });
            }
            AppendAnswer::Conflict { .. } | AppendAnswer::HigherVote(_) => {}
        }
        Ok(response)
    }

    fn acknowledged(&mut self, last: Option<RaftLogId>, boot: u64) {
        if last >= self.last {
            self.last = last;
            self.boot = boot;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFLICT: AppendAnswer = AppendAnswer::Conflict { last: None };

    fn id(index: u64) -> Option<RaftLogId> {
        Some(RaftLogId::new_term_index(1, index))
    }

    fn in_boot(boot: u64, response: AppendAnswer) -> AppendReply {
        AppendReply { response, boot }
    }

    #[test]
    fn conflict_about_an_acknowledged_entry_is_recognized_as_reordered() {
        let mut matched = Matched::default();
        let mut check = |previous, last, response| matched.check(previous, last, in_boot(7, response));
        assert!(check(id(46), id(47), AppendAnswer::Success).is_ok());
        let overtook = Contradiction::Reordered;
        assert_eq!(check(id(47), id(48), CONFLICT).unwrap_err(), overtook);
        assert_eq!(check(id(40), id(41), CONFLICT).unwrap_err(), overtook);
        // A replica may refuse an append if it never had the entry before.
        assert!(check(id(48), id(49), CONFLICT).is_ok());
        assert!(check(id(48), id(49), AppendAnswer::Success).is_ok());
        assert_eq!(check(id(48), id(49), CONFLICT).unwrap_err(), overtook);
    }

    #[test]
    fn conflict_from_a_replica_without_acknowledgements_is_accepted() {
        let mut matched = Matched::default();
        let mut check = |previous, last, response| matched.check(previous, last, in_boot(7, response));
        assert!(check(id(3), id(4), CONFLICT).is_ok());
        assert!(check(None, None, AppendAnswer::Success).is_ok());
        assert!(check(id(0), id(4), CONFLICT).is_ok());
    }

    #[test]
    fn replica_that_lacks_acknowledged_entries_after_a_restart_has_lost_them() {
        let mut matched = Matched::default();
        assert!(matched.check(id(46), id(47), in_boot(7, AppendAnswer::Success)).is_ok());
        let conflict = matched.check(id(47), id(48), in_boot(8, CONFLICT));
        assert_eq!(conflict.unwrap_err(), Contradiction::Reverted { boot: 8 });
        // 0 is an unknown start.
        let conflict = matched.check(id(47), id(48), in_boot(0, CONFLICT));
        assert_eq!(conflict.unwrap_err(), Contradiction::Reordered);
    }
}

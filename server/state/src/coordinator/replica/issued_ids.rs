//! Member ids that a leader has issued to consumers, and with which none has joined yet.

use std::collections::VecDeque;

use crate::coordinator::MAX_MEMBERS_IN_ALL;

/// Issued ids, the oldest first. They are not replicated: a consumer whose id is unknown asks for another one.
#[derive(Default)]
pub(super) struct IssuedIds(VecDeque<String>);

impl IssuedIds {
    /// Adds an id. At the limit, the oldest one becomes invalid.
    pub(super) fn add(&mut self, member: String) {
        if self.0.len() >= MAX_MEMBERS_IN_ALL {
            self.0.pop_front();
        }
        self.0.push_back(member);
    }

    /// Returns true if `member` was issued and not redeemed before, and removes it.
    pub(super) fn redeem(&mut self, member: &str) -> bool {
        let Some(position) = self.0.iter().rposition(|id| id == member) else { return false };
        self.0.remove(position);
        true
    }
}

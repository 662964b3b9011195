//! Notices that requests wait on the wrong node.
//!
//! Raft does not inform a leader that is cut off that it has a successor. So the silence of a majority also counts as a
//! loss of leadership.

use quipu_raft::group::Group;
use quipu_raft::machine::Machine;

use super::Leadership;

/// The reason why a replica does not lead its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeadershipLoss {
    /// Another node leads, or may do so: no majority has answered for an election timeout.
    Replaced,
    /// The replica has stopped. It may have fallen asleep, and lead again after its wake-up.
    Stopped,
}

impl Leadership {
    /// Waits until this node's replica of `group` has lost the leadership. A short election is no loss, because this
    /// replica may win it.
    pub async fn wait_for_loss<M: Machine>(&self, group: &Group<M>) -> LeadershipLoss {
        let timeout = self.context.config().group.election_max;
        let mut roles = group.watch_roles();
        loop {
            let another_leads = roles.leader().is_some_and(|(_, node)| !self.context.is_me(node));
            if another_leads || group.is_cut_off_for(timeout) {
                return LeadershipLoss::Replaced;
            }
            match self.context.clock().timeout(timeout, roles.changed()).await {
                Ok(true) => {}
                Ok(false) => return LeadershipLoss::Stopped,
                Err(_) if group.majority_age().is_none_or(|age| age > timeout) => return LeadershipLoss::Replaced,
                Err(_) => {}
            }
        }
    }
}

//! Wakes a log, and has its leader elected without waiting for a timeout.
//!
//! Whichever replica wakes first, the last leader is asked to campaign. So votes are not split,
//! leaders stay spread over the nodes, and clients know the right node already. Its requests for
//! votes wake the other replicas. After a crash, it may lack an entry that it has sent to its followers. It then
//! declines, and the next replica is asked.

use std::sync::Arc;
use std::time::Duration;

use quipu_formats::peer::{Wake, request};
use quipu_protocol::{LogId, Term, point};
use quipu_raft::group::Role;
use quipu_raft::peers::GroupNetwork;
use quipu_state::catalog::Place;
use quipu_state::log::LogReplica;
use quipu_storage::journal::ReplicaKey;

use super::admission::{QueueTimeout, WakeLane};
use super::{Cause, Replicas, START_TIMEOUT};
use crate::table::{AssignedReplica, RunState};

impl Replicas {
    /// State of this node's replica of `group` once it runs or has failed, for a client's request.
    /// `None` if its start takes too long.
    pub(crate) async fn awake(
        self: &Arc<Self>,
        group: LogId,
        lane: Option<&WakeLane>,
    ) -> Result<Option<RunState>, QueueTimeout> {
        loop {
            let settled = self.table.wait_for(group, |here| {
                let here = here?;
                let is_settled = match &here.state {
                    RunState::Starting | RunState::Stopping => false,
                    RunState::Running(running) => running.activity().touch(),
                    RunState::Asleep(_) | RunState::Coordinator(_) | RunState::Failed { .. } => true,
                };
                is_settled.then_some(here)
            });
            match self.context.clock().timeout(START_TIMEOUT, settled).await {
                Ok(AssignedReplica { replica, state: RunState::Asleep(sleep) }) => {
                    Box::pin(self.wake_in_turn(ReplicaKey { group, replica }, sleep, lane)).await?;
                }
                Ok(here) => return Ok(Some(here.state)),
                Err(_) => return Ok(None),
            }
        }
    }

    /// Wakes `key` for a peer's message, and waits until it has started. Does not wake it if too many replicas are
    /// being started, or if the message is late: its `leader_term` is the term whose leader has put the log to sleep.
    pub(super) async fn wake_unless_late(self: &Arc<Self>, key: ReplicaKey, leader_term: Option<Term>) {
        let settled = self.table.wait_for(key.group, |here| match here.filter(|here| here.replica == key.replica) {
            Some(AssignedReplica { state: RunState::Asleep(sleep), .. }) => {
                // Only that very term is ignored. The leader of an older term may still run, and has to learn of the
                // newer one.
                let ended_term = self.table.lock().sleeper(key.group)?.ended_term;
                if leader_term.is_some() && leader_term == ended_term {
                    point!("late-message-ignored");
                    return Some(());
                }
                let Some(permit) = self.wake_admission.admit_message() else {
                    point!("wake-up-by-message-refused");
                    return Some(());
                };
                self.wake(key, sleep, Cause::Message { permit });
                None
            }
            Some(here) if here.state.is_changing() => None,
            _ => Some(()),
        });
        settled.await;
        // openraft refuses votes at the instant of its start. On a coarse or simulated clock, that instant lasts until
        // the message is handled, and the last leader would lose every election after a wake-up.
        if let Some(RunState::Running(replica)) = self.table.state(key)
            && replica.activity().started() == self.context.clock().monotonic()
        {
            self.context.clock().sleep(Duration::from_millis(1)).await;
        }
    }

    /// Asks one replica after the other to campaign, until an election begins or a leader appears. If `should_lead` is
    /// set, this replica is asked first. If all decline, this one campaigns even though it would leave the lead to others.
    pub(super) async fn call_election(&self, replica: &LogReplica, should_lead: bool) {
        let key = replica.key();
        let group = replica.group();
        let clock = self.context.clock();
        let progress = || (group.status().term, group.last_heartbeat());
        let before = progress();
        let patience = self.context.config().group.election_min / 2;
        let mut candidates = self.catalog.candidates(key);
        if should_lead {
            // This replica comes first, and the others keep their order.
            candidates.sort_by_key(|place| place.replica != key.replica);
        }
        let mut have_all_declined = true;
        for candidate in candidates {
            if progress() != before {
                return;
            }
            let has_accepted = clock.timeout(patience, self.ask_to_campaign(key, candidate)).await == Ok(true);
            if has_accepted {
                have_all_declined = false;
                clock.sleep(patience).await;
            }
        }
        if have_all_declined && progress() == before {
            self.campaign_if_able(replica).await;
        }
    }

    /// Wakes the other replicas of a log whose replica `key` cannot run.
    pub(crate) async fn wake_peers(&self, key: ReplicaKey) {
        for candidate in self.catalog.candidates(key) {
            if self.ask_to_campaign(key, candidate).await {
                return;
            }
        }
    }

    /// Asks `candidate`, which may be on this node, to campaign. Returns true if it accepts.
    async fn ask_to_campaign(&self, key: ReplicaKey, candidate: Place) -> bool {
        if self.context.is_me(candidate.node) {
            return self.campaign_once(key).await;
        }
        let network = GroupNetwork::new(Arc::clone(self.context.peers()), key.group, key.replica);
        network.ask(candidate.replica, candidate.node, request::Kind::Wake(Wake {})).await == Some(true)
    }

    /// Makes `key` campaign, unless it has done so or has followed a leader since it woke up.
    /// Returns false if it cannot lead, or if another node should.
    pub(super) async fn campaign_once(&self, key: ReplicaKey) -> bool {
        let Some(RunState::Running(replica)) = self.table.state(key) else { return false };
        !self.leadership.should_leave_lead_to_others(key) && self.campaign_if_able(&replica).await
    }

    /// Makes `replica` campaign once, even if another node should lead. Returns false if it cannot lead.
    async fn campaign_if_able(&self, replica: &LogReplica) -> bool {
        let key = replica.key();
        let group = replica.group();
        let is_stalled = self.context.journal().stalled().is_some();
        if self.leadership.is_leaving() || is_stalled || group.status().role == Role::Learner {
            return false;
        }
        if group.last_heartbeat().is_none() && replica.activity().claim_campaign() {
            group.campaign().await;
            return !self.is_vetoed(key).await;
        }
        true
    }

    /// Returns true if `key` cannot win its election, because another voter reports a newer log in time.
    async fn is_vetoed(&self, key: ReplicaKey) -> bool {
        let network = GroupNetwork::new(Arc::clone(self.context.peers()), key.group, key.replica);
        let has_newer = Box::pin(network.has_voter_with_newer_log(self.context.last_entry(key)));
        // The replica that has called the election waits twice as long for the answer.
        let limit = self.context.config().group.election_min / 4;
        self.context.clock().timeout(limit, has_newer).await == Ok(true)
    }
}

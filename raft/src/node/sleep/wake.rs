//! Wakes a log, and has its leader elected without waiting for a timeout.
//!
//! Whichever replica wakes first, the last leader is asked to campaign. So votes are not split,
//! leaders stay spread over the nodes, and clients know the right node already. Its requests for
//! votes wake the other replicas.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quipu_protocol::peer::{Wake, request};
use quipu_protocol::{LogId, Term, point};
use quipu_storage::journal::ReplicaKey;

use super::{Cause, QueueTimeout, START_TIMEOUT, WakeLane};
use crate::catalog::{CatalogLog, Place};
use crate::group::Role;
use crate::log::LogReplica;
use crate::node::{Inner, LocalLog, LogState};
use crate::peers::GroupNetwork;

impl Inner {
    /// State of this node's replica of `group` once it runs or has failed, for a client's request.
    /// `None` if its start takes too long.
    pub(in crate::node) async fn awake(
        self: &Arc<Self>,
        group: LogId,
        lane: Option<&WakeLane>,
    ) -> Result<Option<LogState>, QueueTimeout> {
        loop {
            let settled = self.logs.wait_for(group, |here| {
                here.filter(|here| match &here.state {
                    LogState::Starting | LogState::Stopping => false,
                    LogState::Running(running) => running.activity().touch(),
                    LogState::Asleep(_) | LogState::Coordinator(_) | LogState::Failed { .. } => true,
                })
            });
            match self.environment.clock.timeout(START_TIMEOUT, settled).await {
                Ok(LocalLog { replica, state: LogState::Asleep(sleep) }) => {
                    Box::pin(self.wake_in_turn(ReplicaKey { group, replica }, sleep, lane)).await?;
                }
                settled => return Ok(settled.ok().map(|here| here.state)),
            }
        }
    }

    /// Wakes `key` for a peer's message, unless its sender has put the log to sleep since, or too many
    /// replicas are being started.
    pub(super) async fn wake_unless_late(self: &Arc<Self>, key: ReplicaKey, leader_term: Option<Term>) {
        let settled = self.logs.wait_for(key.group, |here| match here.filter(|here| here.replica == key.replica) {
            Some(LocalLog { state: LogState::Asleep(sleep), .. }) => {
                // The leader of an older term may still run, and has to learn of the newer one.
                let ended_term = self.logs.lock().sleeper(key.group)?.ended_term;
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
    }

    /// The leader of the replica's term, if there was one.
    pub(in crate::node) fn last_leader(&self, key: ReplicaKey, log: &CatalogLog) -> Option<Place> {
        let leader = self.journal.replica(key)?.vote.filter(|vote| vote.committed)?.voted_for?;
        log.wanted.iter().copied().find(|place| place.replica == leader)
    }

    /// The replicas of the log in the order in which they should campaign.
    pub(super) fn candidates(&self, key: ReplicaKey) -> Vec<Place> {
        let Some(mut log) = self.catalog_log(key.group) else { return Vec::new() };
        let last_leader = self.last_leader(key, &log);
        let first = log.wanted.iter().position(|place| Some(*place) == last_leader);
        log.wanted.rotate_left(first.unwrap_or(0));
        log.wanted
    }

    /// Asks one replica after the other to campaign, until an election begins or a leader appears.
    pub(super) async fn call_election(&self, replica: &LogReplica, should_lead: bool) {
        let (key, group, clock) = (replica.key(), replica.group(), &self.environment.clock);
        let progress = || (group.status().term, group.last_heartbeat());
        let (before, patience) = (progress(), self.config.group.election_min / 2);
        let mut candidates = self.candidates(key);
        candidates.sort_by_key(|place| should_lead && place.replica != key.replica);
        for candidate in candidates {
            if progress() != before {
                return;
            }
            if clock.timeout(patience, self.ask_to_campaign(key, candidate)).await == Ok(true) {
                clock.sleep(patience).await;
            }
        }
    }

    /// Wakes the other replicas of a log whose replica `key` cannot run.
    pub(in crate::node) async fn wake_peers(&self, key: ReplicaKey) {
        for candidate in self.candidates(key) {
            if self.ask_to_campaign(key, candidate).await {
                return;
            }
        }
    }

    async fn ask_to_campaign(&self, key: ReplicaKey, candidate: Place) -> bool {
        if self.is_me(candidate.node) {
            return self.campaign_once(key).await;
        }
        let network = GroupNetwork::new(Arc::clone(&self.peers), key.group, key.replica);
        network.ask(candidate.replica, candidate.node, request::Kind::Wake(Wake {})).await == Some(true)
    }

    /// Makes `key` campaign, unless it has done so or has followed a leader since it woke up.
    /// Returns false if it cannot lead.
    pub(super) async fn campaign_once(&self, key: ReplicaKey) -> bool {
        let Some(LogState::Running(replica)) = self.logs.state(key) else { return false };
        let group = replica.group();
        let is_leaving = self.is_leaving.load(Ordering::Relaxed);
        let is_unfit = self.journal.stalled().is_some() || self.should_leave_lead_to_others(key);
        if is_leaving || is_unfit || group.status().role == Role::Learner {
            return false;
        }
        if group.last_heartbeat().is_none() && replica.activity().claim_campaign() {
            group.campaign().await;
        }
        true
    }
}

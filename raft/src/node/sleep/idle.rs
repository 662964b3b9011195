//! Puts an idle log to sleep.
//!
//! ```text
//!   leader     unused and quiet ─▶ question ─▶ no member objects ─▶ stop ─▶ decision
//!   follower                       unused, and quiet at the same entry?     stop
//! ```
//!
//! A member that does not answer does not keep the log awake: it catches up after a
//! [comparison](super::comparison). A follower that misses the decision campaigns after its timeout,
//! which wakes the log once more. An unused replica without a leader falls asleep by itself.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use openraft::async_runtime::watch::WatchReceiver;
use quipu_protocol::peer::{Sleep, request};
use quipu_protocol::{NodeId, ReplicaId, point};
use quipu_storage::journal::{EntryId, ReplicaKey};
use tokio::sync::OwnedSemaphorePermit;

use super::Cause;
use crate::group::{Role, StopReason};
use crate::log::LogReplica;
use crate::node::{Inner, LogState};
use crate::peers::{GroupNetwork, convert};

/// With more replicas awake on a node, logs sleep after [`CROWDED_SLEEP_AFTER`] at the latest.
const CROWDED: usize = 256;
/// The same limit for logs whose last sleep was short. With more replicas awake, heartbeats would
/// leave little CPU time for requests.
const CROWDED_FOR_LIGHT_SLEEPERS: usize = 2_048;
/// Heartbeats for this long cost about as much CPU time as a sleep and a wake-up.
const CROWDED_SLEEP_AFTER: Duration = Duration::from_secs(1);

/// Pause after the first attempt to put a log to sleep. It grows with each further one.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(4);

/// Decision of a leader to put its log to sleep.
struct Decision {
    last: EntryId,
    /// True if every member has that entry.
    is_unanimous: bool,
    /// Members that this replica has to notify, and true for those that have answered.
    members: Vec<((ReplicaId, NodeId), bool)>,
}

impl Inner {
    /// Looks after a replica that has woken up, until it begins to fall asleep.
    pub(in crate::node) async fn run_until_idle(self: &Arc<Self>, replica: &LogReplica, cause: Cause) {
        let (permit, should_lead) = match cause {
            Cause::Work { permit, should_lead } => (Some(permit), Some(should_lead)),
            Cause::Request => (None, Some(false)),
            Cause::Message | Cause::NeverSleeps => (None, None),
        };
        tokio::select! {
            biased;
            () = self.wait_until_idle(replica, permit) => {}
            never = self.find_leader(replica, should_lead) => match never {},
        }
    }

    /// Calls an election if `should_lead` is set. A learner has no election timeout, and calls
    /// further ones while it has no leader.
    async fn find_leader(&self, replica: &LogReplica, should_lead: Option<bool>) -> Infallible {
        if let Some(should_lead) = should_lead {
            self.call_election(replica, should_lead).await;
        }
        let group = replica.group();
        while group.status().role == Role::Learner {
            let before = group.last_heartbeat();
            self.environment.clock.sleep(self.config.group.election_max).await;
            if group.last_heartbeat() == before {
                self.call_election(replica, false).await;
            }
        }
        std::future::pending().await
    }

    async fn wait_until_idle(self: &Arc<Self>, replica: &LogReplica, mut permit: Option<OwnedSemaphorePermit>) {
        let (group, activity, clock) = (replica.group(), replica.activity(), &self.environment.clock);
        let interval = self.config.group.election_max;
        let mut changes = group.raft().server_metrics();
        let (mut last_led, mut retry_delay) = (None, FIRST_RETRY_DELAY);
        loop {
            let (now, role) = (clock.monotonic(), group.status().role);
            if role == Role::Leader && last_led.replace(now) < group.last_heartbeat() {
                // The clients of the former leader are about to arrive.
                activity.touch();
            }
            let had_leader = last_led.max(group.last_heartbeat());
            if role != Role::Learner && had_leader.is_some_and(|at| at >= activity.started() + interval) {
                // Something else keeps the log awake.
                drop(permit.take());
            }
            let is_leaderless = now >= had_leader.unwrap_or(activity.started()) + self.election_limit();
            let Some(limit) = self.sleep_after(replica) else { return };
            let mut pause = activity.until_idle(limit);
            if is_leaderless && !pause.is_zero() {
                // Clients keep it awake, for as long as it lacks a majority.
                drop(permit.take());
            }
            if !pause.is_zero() {
                retry_delay = FIRST_RETRY_DELAY;
            } else if role == Role::Leader {
                if let Some(decision) = self.ask_members(replica).await
                    && self.fall_asleep(replica, limit, Some(decision))
                {
                    return;
                }
                (pause, retry_delay) = (retry_delay, interval.min(retry_delay * 3 / 2));
            } else if is_leaderless && !group.is_compacting() && self.fall_asleep(replica, limit, None) {
                return point!("slept-without-leader");
            } else {
                pause = interval;
            }
            if let Ok(Err(_)) = clock.timeout(pause.min(interval), changes.changed()).await {
                return;
            }
        }
    }

    /// Time without requests after which `replica` sleeps at present.
    fn sleep_after(&self, replica: &LogReplica) -> Option<Duration> {
        let awake = self.logs.lock().active().len();
        Some(idle_limit(self.config.sleep_after?, awake, replica.activity().last_sleep()))
    }

    /// Returns a decision if neither this leader nor a member that answers has work left.
    async fn ask_members(&self, replica: &LogReplica) -> Option<Decision> {
        let (key, group) = (replica.key(), replica.group());
        let quiet = || {
            let (last, status) = (group.quiet_at()?, group.status());
            if self.has_membership_change(key.group, &status) {
                self.check_again(key.group);
                return None;
            }
            let leads = status.role == Role::Leader && status.term == last.term;
            (leads && !replica.has_proposals()).then_some((last, status.membership.replicas))
        };
        let (last, mut members) = quiet()?;
        members.remove(&key.replica);
        let network = GroupNetwork::new(Arc::clone(&self.peers), key.group, key.replica);
        let question = Sleep { last: Some(convert::send_entry_id(last)), ..Sleep::default() };
        let answers = members.iter().map(|(member, node)| network.ask(*member, *node, request::Kind::Sleep(question)));
        let answers = join_all(answers).await;
        if answers.contains(&Some(false)) || quiet()?.0 != last {
            return None;
        }
        let members = members.into_iter().zip(answers.iter().map(Option::is_some)).collect();
        Some(Decision { last, is_unanimous: !answers.contains(&None), members })
    }

    /// Answers the question or the decision of a leader.
    pub(super) fn answer_sleep(self: &Arc<Self>, key: ReplicaKey, request: Sleep) -> Option<bool> {
        let replica = match self.logs.state(key)? {
            LogState::Running(replica) if self.journal.stalled().is_none() => replica,
            // Its replacement needs a leader.
            LogState::Failed { damaged: true, .. } => return Some(false),
            _ => return None,
        };
        let last = replica.group().quiet_at().filter(|last| Some(convert::send_entry_id(*last)) == request.last);
        let (Some(last), Some(limit)) = (last, self.sleep_after(&replica)) else { return Some(false) };
        if !request.decided {
            return Some(replica.activity().until_idle(limit).is_zero());
        }
        // Even if it was used since the question: a wake-up is faster than an election timeout.
        let decision = Decision { last, is_unanimous: request.unanimous, members: Vec::new() };
        Some(self.fall_asleep(&replica, Duration::ZERO, Some(decision)))
    }

    /// Begins to stop a replica. Returns false if it was used within `limit`.
    fn fall_asleep(self: &Arc<Self>, replica: &LogReplica, limit: Duration, decision: Option<Decision>) -> bool {
        let key = replica.key();
        let mut logs = self.logs.lock();
        let runs = matches!(logs.state(key), Some(LogState::Running(current)) if current.is(replica));
        if !runs || !replica.activity().close_if_idle(limit) {
            return false;
        }
        self.peers.registry().remove(key.group, key.replica);
        logs.set(key, LogState::Stopping);
        drop(logs);
        self.spawn("replica-sleep", Arc::clone(self).stop_for_sleep(replica.clone(), decision));
        true
    }

    async fn stop_for_sleep(self: Arc<Self>, replica: LogReplica, decision: Option<Decision>) {
        let key = replica.key();
        self.peers.forget_replica(key);
        if !replica.group().unload().await {
            // It will wake up with an older state.
            self.note_recovery(key);
        }
        point!("replica-unloaded");
        let network = GroupNetwork::new(Arc::clone(&self.peers), key.group, key.replica);
        let notify = |have_answered: bool| {
            join_all(decision.iter().flat_map(|Decision { last, is_unanimous, members }| {
                let sleep =
                    Sleep { last: Some(convert::send_entry_id(*last)), decided: true, unanimous: *is_unanimous };
                let members = members.iter().filter(move |(_, has_answered)| *has_answered == have_answered);
                let network = &network;
                members.map(move |((member, node), _)| network.ask(*member, *node, request::Kind::Sleep(sleep)))
            }))
        };
        let finish = async {
            // Until they have stopped, their leases would refuse the next election.
            notify(true).await;
            self.finish_sleep(&replica, decision.as_ref()).await;
        };
        join(notify(false), finish).await;
    }

    async fn finish_sleep(&self, replica: &LogReplica, decision: Option<&Decision>) {
        let key = replica.key();
        let mut reason = replica.group().stopped().await;
        // Entries may have arrived at the last moment. A start takes them for durable.
        let held = self.journal.replica(key).unwrap_or_default();
        if held.last != held.durable && !self.is_on_stable_storage(key).await {
            reason = StopReason::Storage("its last entries were not written".to_owned());
        }
        if reason != StopReason::Shutdown {
            let damaged = self.journal.damage(key).is_some();
            return self.logs.lock().set(key, LogState::Failed { reason: reason.to_string(), damaged });
        }
        let decision = decision.filter(|decision| held.last == Some(decision.last));
        // Without a leader, work may be left that cannot be done now.
        let pause = if decision.is_some() { Duration::ZERO } else { self.election_limit() };
        let (votes, now) = (replica.membership().is_settled_voter(key.replica), self.environment.clock.monotonic());
        let mut logs = self.logs.lock();
        if votes {
            logs.joining.remove(&key.group);
        }
        if let Some(sleeper) = logs.set_asleep(key, now + pause) {
            (sleeper.since, sleeper.ended_term) = (Some(now), decision.map(|decision| decision.last.term));
        }
        drop(logs);
        if decision.is_none_or(|decision| !decision.is_unanimous) {
            point!("slept-without-a-member");
            self.compare_later(key.group);
        }
    }
}

/// Time without requests after which a log sleeps, while so many replicas are `awake` on its node.
/// `last_sleep` is the length of the sleep from which it woke up.
///
/// A log that was needed again soon gets the full time. Otherwise logs that are used in turn would
/// each sleep before their next request, and the wake-ups would make the turns longer still.
fn idle_limit(configured: Duration, awake: usize, last_sleep: Option<Duration>) -> Duration {
    let crowded = if last_sleep.is_some_and(|it| it < configured) { CROWDED_FOR_LIGHT_SLEEPERS } else { CROWDED };
    if awake > crowded { configured.min(CROWDED_SLEEP_AFTER) } else { configured }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crowded_node_keeps_only_logs_awake_that_were_needed_again_soon() {
        let seconds = Duration::from_secs;
        let limit = |awake, last_sleep: Option<u64>| idle_limit(seconds(30), awake, last_sleep.map(seconds)).as_secs();
        assert_eq!([limit(256, None), limit(257, None), limit(257, Some(30))], [30, 1, 1]);
        assert_eq!([limit(2_048, Some(29)), limit(2_049, Some(29))], [30, 1]);
    }
}

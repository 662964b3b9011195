//! Puts an idle log to sleep.
//!
//! ```text
//!   leader     unused and quiet ─▶ question ─▶ no member objects ─▶ stop ─▶ decision
//!   follower                       unused, and quiet at the same entry?     stop
//! ```
//!
//! A member that does not answer does not keep the log awake: it catches up after a
//! [comparison](crate::comparisons). A follower that misses the decision campaigns after its timeout,
//! which wakes the log once more. An unused replica without a leader or a majority falls asleep by itself. A follower
//! first has to get its election, however long that takes: it sees no clients, so that its log may well be busy.
//!
//! # Invariant
//! Without requests, replicas do not keep waking each other. An unused replica that has had no leader campaigns only in
//! the first half of the time for which it stays awake. So the replicas that its campaign wakes finish their own
//! campaigns before it sleeps, or wake it only once more.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use quipu_formats::peer::{Sleep, request};
use quipu_protocol::{NodeId, ReplicaId, point};
use quipu_raft::group::{Role, StopReason};
use quipu_raft::peers::{GroupNetwork, convert};
use quipu_state::log::LogReplica;
use quipu_state::rounds::Purpose;
use quipu_storage::journal::{EntryId, ReplicaKey};
use tokio::sync::OwnedSemaphorePermit;

use super::restarts::is_on_stable_storage;
use super::{Cause, Replicas};
use crate::config::NodeConfig;
use crate::membership_plan::has_membership_change;
use crate::table::RunState;

/// A node with more awake replicas than this is crowded: most of its logs sleep after [`CROWDED_SLEEP_AFTER`] at the
/// latest.
const CROWDED: usize = 1_024;
/// Idle time on a crowded node. It is short, to free the memory of logs that are used only once.
const CROWDED_SLEEP_AFTER: Duration = Duration::from_secs(1);

/// Pause after the first attempt to put a log to sleep. It grows with each further one.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(4);

/// Decision of a leader to put its log to sleep.
struct Decision {
    /// The leader's last entry.
    last: EntryId,
    /// True if every member has that entry.
    is_unanimous: bool,
    /// Members that this replica has to notify.
    members: Vec<Member>,
}

/// Another member of the log, which the leader has asked if it may sleep.
struct Member {
    replica: ReplicaId,
    node: NodeId,
    /// True if it has answered the leader's question.
    has_answered: bool,
}

impl Replicas {
    /// Looks after a replica that has woken up, until it begins to fall asleep.
    pub(super) async fn run_until_idle(self: &Arc<Self>, replica: &LogReplica, cause: Cause) {
        let mut interruption_permit = None;
        let is_background = matches!(cause, Cause::Interruption { .. } | Cause::Work { .. });
        let (work_permit, election_permit, should_lead) = match cause {
            Cause::Interruption { permits } => {
                interruption_permit = Some(permits.work);
                (None, Some(permits.election), Some(false))
            }
            Cause::Work { permits, should_lead } => (Some(permits.work), Some(permits.election), Some(should_lead)),
            Cause::Request { permit } => (None, permit, Some(false)),
            Cause::Message { permit } => {
                drop(permit);
                (None, None, None)
            }
            Cause::NeverSleeps => (None, None, None),
        };
        let hold_until_elected = async {
            let Some(permit) = election_permit else { return };
            if self.has_election_in_time(replica, is_background).await {
                permit.end_in_time();
            } else {
                permit.end_slow();
            }
            drop(interruption_permit);
        };
        tokio::select! {
            biased;
            () = self.wait_until_idle(replica, work_permit) => {}
            (never, ()) = join(self.find_leader(replica, should_lead), hold_until_elected) => match never {},
        }
    }

    /// Waits for the first election of `replica`, but at most for the longest election timeout: a log without a majority
    /// must not keep the others asleep. Returns true if it was fast enough. For a client, that means within the shortest
    /// election timeout.
    async fn has_election_in_time(&self, replica: &LogReplica, is_background: bool) -> bool {
        let clock = self.context.clock();
        let timing = &self.context.config().group;
        if is_background {
            return clock.timeout(timing.election_max, self.live_leader_known(replica)).await.is_ok();
        }
        let _ = clock.timeout(timing.election_max, replica.group().leader_known()).await;
        clock.monotonic().saturating_sub(replica.activity().started()) < timing.election_min
    }

    /// Waits until `replica`, which has just started, has a leader that runs. The leader that its saved vote names does
    /// not count: after a crash of all nodes, every follower knows such a one.
    async fn live_leader_known(&self, replica: &LogReplica) {
        let group = replica.group();
        let saved_term = group.status().term;
        let mut roles = group.watch_roles();
        // A heartbeat of the former leader changes no role, so it is looked for at intervals.
        let interval = self.context.config().group.heartbeat;
        while group.last_heartbeat().is_none() && roles.leader().is_none_or(|(term, _)| term == saved_term) {
            let has_stopped = self.context.clock().timeout(interval, roles.changed()).await == Ok(false);
            if has_stopped {
                return;
            }
        }
        group.leader_known().await;
    }

    /// Returns true if clients keep `replica` awake, or if it never sleeps.
    pub(super) fn is_used(&self, replica: &LogReplica) -> bool {
        self.sleep_after(replica).is_none_or(|limit| !replica.activity().until_idle(limit).is_zero())
    }

    /// Returns true if `replica` campaigns even without clients. The invariant of this module limits that.
    pub(super) fn campaigns_unused(&self, replica: &LogReplica) -> bool {
        let awake_for = self.context.clock().monotonic().saturating_sub(replica.activity().started());
        replica.group().last_heartbeat().is_some() || awake_for < self.context.election_limit() / 2
    }

    /// Calls an election at once if `should_lead` is `Some`, and passes its value on. A learner has no election
    /// timeout, so it also calls further elections while it receives no heartbeats. Never completes.
    async fn find_leader(&self, replica: &LogReplica, should_lead: Option<bool>) -> Infallible {
        if let Some(should_lead) = should_lead {
            self.call_election(replica, should_lead).await;
        }
        let group = replica.group();
        while group.status().role == Role::Learner {
            let before = group.last_heartbeat();
            self.context.clock().sleep(self.context.config().group.election_max).await;
            if group.last_heartbeat() == before {
                self.call_election(replica, false).await;
            }
        }
        std::future::pending().await
    }

    /// Returns once the replica falls asleep or stops. Each round of its loop has three steps:
    ///
    /// 1. The `permit` of a check is released if something other than that check's work keeps the log awake.
    /// 2. An unused leader tries to put the log to sleep. An unused replica without a leader falls asleep alone.
    /// 3. The task waits until the replica may be unused, the next attempt is due, or a role changes.
    async fn wait_until_idle(self: &Arc<Self>, replica: &LogReplica, mut permit: Option<OwnedSemaphorePermit>) {
        let group = replica.group();
        let activity = replica.activity();
        let clock = self.context.clock();
        let interval = self.context.config().group.election_max;
        let mut roles = group.watch_roles();
        let mut last_led = None;
        let mut retry_delay = FIRST_RETRY_DELAY;
        loop {
            let now = clock.monotonic();
            let leads = group.leads();
            if leads {
                let has_taken_over = last_led < group.last_heartbeat();
                if has_taken_over {
                    // The clients of the former leader are about to arrive.
                    activity.touch();
                }
                last_led = Some(now);
            }
            let had_leader = last_led.max(group.last_heartbeat());
            // If the log has a leader this long after its start, more than the check's work keeps it awake.
            let is_kept_awake = had_leader.is_some_and(|at| at >= activity.started() + interval);
            if permit.is_some() && group.status().role != Role::Learner && is_kept_awake {
                drop(permit.take());
            }
            let is_leaderless = now >= had_leader.unwrap_or(activity.started()) + self.context.election_limit();
            let Some(limit) = self.sleep_after(replica) else { return };
            let mut pause = activity.until_idle(limit);
            if is_leaderless && !pause.is_zero() {
                // Clients keep it awake, for as long as it lacks a majority.
                drop(permit.take());
            }
            if !pause.is_zero() {
                retry_delay = FIRST_RETRY_DELAY;
            } else if leads {
                if self.sleep_as_leader(replica, limit).await {
                    return;
                }
                pause = retry_delay;
                retry_delay = interval.min(retry_delay * 3 / 2);
            } else if is_leaderless && !group.awaits_its_election() && self.sleep_alone(replica, limit) {
                return;
            } else {
                // A follower waits for the question of its leader.
                pause = Duration::MAX;
            }
            // The loop looks again within `interval` if it holds a permit, or if the node is crowded and may shorten
            // the idle time.
            let max_pause = match had_leader.filter(|_| permit.is_none() && self.has_ample_room()) {
                Some(at) => (at + self.context.election_limit()).saturating_sub(now).max(interval),
                None => interval,
            };
            let changed = clock.timeout(pause.min(max_pause), roles.changed()).await;
            if leads {
                last_led = last_led.max(clock.monotonic().checked_sub(interval));
            }
            match changed {
                Ok(false) => return,
                // A role or the membership has changed, which may have removed the last obstacle to sleep.
                Ok(true) => retry_delay = FIRST_RETRY_DELAY,
                Err(_) => {}
            }
        }
    }

    /// Tries to put the log to sleep. Returns true if the replica has begun to stop.
    async fn sleep_as_leader(self: &Arc<Self>, replica: &LogReplica, limit: Duration) -> bool {
        if let Some(decision) = self.ask_members(replica).await
            && self.fall_asleep(replica, limit, Some(decision))
        {
            return true;
        }
        // Without a majority, its last entries are never committed.
        let is_cut_off = replica.group().majority_age().is_some_and(|age| age >= self.context.election_limit());
        is_cut_off && self.sleep_alone(replica, limit)
    }

    /// Tries to stop a replica without the decision of a leader. Returns true if it has begun to stop.
    fn sleep_alone(self: &Arc<Self>, replica: &LogReplica, limit: Duration) -> bool {
        if replica.group().is_compacting() || !self.fall_asleep(replica, limit, None) {
            return false;
        }
        point!("slept-without-leader");
        true
    }

    /// Returns true if few enough replicas are awake that no log has to sleep early.
    fn has_ample_room(&self) -> bool {
        self.table.lock().active().len() <= CROWDED.min(self.context.config().sleep.max_awake_logs / 2)
    }

    /// Returns the time without requests after which `replica` sleeps at present; `None` if logs never sleep.
    fn sleep_after(&self, replica: &LogReplica) -> Option<Duration> {
        let awake = self.table.lock().active().len();
        let is_written_often =
            replica.activity().is_written_often(self.context.config().sleep.after?, replica.range().end());
        idle_limit(self.context.config(), awake, is_written_often)
    }

    /// Returns a decision if neither this leader nor a member that answers has work left.
    async fn ask_members(&self, replica: &LogReplica) -> Option<Decision> {
        let key = replica.key();
        let group = replica.group();
        let state_if_quiet = || {
            let last = group.quiet_at()?;
            let status = group.status();
            if self.catalog.view(|catalog| has_membership_change(catalog, key.group, &status)) == Some(true) {
                self.reconcile_queue.push(key.group);
                return None;
            }
            let leads = status.role == Role::Leader && status.term == last.term;
            (leads && !replica.has_proposals()).then_some((last, status.membership.replicas))
        };
        // The wait for a round takes time, so the group is checked before and after it.
        state_if_quiet()?;
        let _round = self.rounds.begin(Purpose::Question).await;
        let (last, mut members) = state_if_quiet()?;
        members.remove(&key.replica);
        let network = GroupNetwork::new(Arc::clone(self.context.peers()), key.group, key.replica);
        let question = Sleep { last: Some(convert::send_entry_id(last)), ..Sleep::default() };
        let answers = members.iter().map(|(member, node)| network.ask(*member, *node, request::Kind::Sleep(question)));
        let answers = join_all(answers).await;
        if answers.contains(&Some(false)) {
            return None;
        }
        let (last_now, _) = state_if_quiet()?;
        if last_now != last {
            return None;
        }
        let member = |((replica, node), answer): ((ReplicaId, NodeId), &Option<bool>)| Member {
            replica,
            node,
            has_answered: answer.is_some(),
        };
        let members = members.into_iter().zip(&answers).map(member).collect();
        Some(Decision { last, is_unanimous: !answers.contains(&None), members })
    }

    /// Answers the question or the decision of a leader: true if this replica agrees. `None` counts as no answer.
    pub(super) fn answer_sleep(self: &Arc<Self>, key: ReplicaKey, request: Sleep) -> Option<bool> {
        let replica = match self.table.state(key)? {
            RunState::Running(replica) if self.context.journal().stalled().is_none() => replica,
            // A damaged replica objects, because its replacement needs a leader.
            RunState::Failed { damaged: true, .. } => return Some(false),
            _ => return None,
        };
        if request.last.is_some_and(|last| replica.group().waits_for_space(last.index)) {
            // This replica has no space for the leader's entries. It counts as a member that is down, and catches up
            // after a comparison.
            self.chunks.follow(&replica);
            if !request.decided {
                return None;
            }
            return Some(self.fall_asleep(&replica, Duration::ZERO, None));
        }
        let last = replica.group().quiet_at().filter(|last| Some(convert::send_entry_id(*last)) == request.last);
        let (Some(last), Some(limit)) = (last, self.sleep_after(&replica)) else { return Some(false) };
        if !request.decided {
            return Some(replica.activity().until_idle(limit).is_zero());
        }
        // The replica stops even if it was used since the question: a wake-up is faster than an election timeout.
        let decision = Decision { last, is_unanimous: request.unanimous, members: Vec::new() };
        Some(self.fall_asleep(&replica, Duration::ZERO, Some(decision)))
    }

    /// Begins to stop a replica. Returns false if it was used within `limit`.
    fn fall_asleep(self: &Arc<Self>, replica: &LogReplica, limit: Duration, decision: Option<Decision>) -> bool {
        let key = replica.key();
        let mut logs = self.table.lock();
        let runs = matches!(logs.state(key), Some(RunState::Running(current)) if current.is(replica));
        if !runs || !replica.activity().close_if_idle(limit) {
            return false;
        }
        self.context.peers().registry().remove(key.group, key.replica);
        logs.set(key, RunState::Stopping);
        drop(logs);
        self.context.spawn("replica-sleep", Arc::clone(self).stop_for_sleep(replica.clone(), decision));
        true
    }

    /// Stops a replica, and sends the `decision` of a leader to the other members.
    async fn stop_for_sleep(self: Arc<Self>, replica: LogReplica, decision: Option<Decision>) {
        let key = replica.key();
        self.context.peers().forget_replica(key);
        if !replica.group().unload().await {
            // It will wake up with an older state.
            self.table.note_restart(key);
        }
        point!("replica-unloaded");
        let network = GroupNetwork::new(Arc::clone(self.context.peers()), key.group, key.replica);
        let Some(Decision { last, is_unanimous, members }) = &decision else {
            return self.finish_sleep(&replica, None).await;
        };
        let sleep = Sleep { last: Some(convert::send_entry_id(*last)), decided: true, unanimous: *is_unanimous };
        let notify = |member: &Member| network.ask(member.replica, member.node, request::Kind::Sleep(sleep));
        let (answering, silent): (Vec<&Member>, Vec<&Member>) = members.iter().partition(|member| member.has_answered);
        let silent_notified = join_all(silent.into_iter().map(notify));
        let finish = async {
            // The members are notified first: until they have stopped, their leader leases would refuse the next
            // election.
            join_all(answering.into_iter().map(notify)).await;
            self.finish_sleep(&replica, decision.as_ref()).await;
        };
        join(silent_notified, finish).await;
    }

    /// Records the sleep of a replica once it has stopped, or its failure.
    async fn finish_sleep(&self, replica: &LogReplica, decision: Option<&Decision>) {
        let key = replica.key();
        let mut reason = replica.group().stopped().await;
        // Entries may have arrived at the last moment. They have to be fsynced, because a wake-up assumes that all
        // entries are durable.
        let stored_log = self.context.journal().replica(key).unwrap_or_default();
        if stored_log.last != stored_log.durable && !is_on_stable_storage(self.context.journal(), key).await {
            reason = StopReason::Storage("its last entries were not written".to_owned());
        }
        if reason != StopReason::Shutdown {
            let damaged = self.context.journal().damage(key).is_some();
            return self.table.lock().set(key, RunState::Failed { reason: reason.to_string(), damaged });
        }
        let decision = decision.filter(|decision| stored_log.last == Some(decision.last));
        // Without a leader, work may be left that cannot be done now.
        let pause = if decision.is_some() { Duration::ZERO } else { self.context.election_limit() };
        let votes = replica.membership().is_settled_voter(key.replica);
        let now = self.context.clock().monotonic();
        let mut logs = self.table.lock();
        if votes {
            logs.joining.remove(&key.group);
        }
        if let Some(sleeper) = logs.set_asleep(key, now + pause) {
            sleeper.since = Some(now);
            sleeper.ended_term = decision.map(|decision| decision.last.term);
        }
        drop(logs);
        if decision.is_none_or(|decision| !decision.is_unanimous) {
            point!("slept-without-a-member");
            self.comparisons.compare_later(key.group);
        }
    }
}

/// Returns the time without requests after which a log sleeps; `None` if logs never sleep. `awake` is the number of
/// awake replicas on the node.
///
/// On a crowded node, a log that `is_written_often` still gets the full time. Otherwise logs that are written in turn
/// would each sleep before their next append, and the wake-ups would make the turns longer still. And a short pause of
/// a steady writer would cost an election.
fn idle_limit(config: &NodeConfig, awake: usize, is_written_often: bool) -> Option<Duration> {
    let cap = if awake >= config.sleep.max_awake_logs {
        config.group.heartbeat
    } else if awake > CROWDED && !is_written_often {
        CROWDED_SLEEP_AFTER
    } else {
        Duration::MAX
    };
    Some(config.sleep.after?.min(cap))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crowded_node_keeps_only_logs_awake_that_are_written_often() {
        let config = NodeConfig::new(NodeId::new(1), "node:1");
        let limit = |awake, is_written| idle_limit(&config, awake, is_written).expect("logs sleep").as_millis();
        assert_eq!([limit(1_024, false), limit(1_025, false)], [30_000, 1_000]);
        assert_eq!([limit(4_095, true), limit(4_096, true)], [30_000, 150]);
    }
}

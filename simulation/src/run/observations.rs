//! Observations of the nodes of a run: invariants, leaders, and missing data.

use std::collections::{BTreeMap, BTreeSet};

use quipu_raft::Role;
use quipu_storage::journal::ReplicaKey;

use super::{CALM_LIMIT, Run, readiness};
use crate::checkers::always::{Dropped, Observation, Replica, Tasks, tasks_end};
use crate::cluster::Node;
use crate::event::{self, EventKind};
use crate::run::faults::CopyStatus;
use crate::violation::Violation;

/// Number of calls of a candidate that are in no history, and that a node may not count as requests.
const CALLS_OF_A_CANDIDATE: u64 = 4;
/// Number of such calls of a receiver of WAL: its appends in flight, its reads, and those of its checks.
const CALLS_OF_A_RECEIVER: u64 = 20;
/// Number of such calls of a client of queues: a worker has two in flight.
const CALLS_OF_A_QUEUE_JOB: u64 = 2;
/// Number of calls that are in no history, and wait for a node with TLS to confirm its rules.
const CALLS_BEFORE_PERMISSION: u64 = 48;

impl Run<'_> {
    /// Observes all nodes.
    pub(super) fn observe_nodes(&mut self) {
        let of_candidates = self.scenario.candidates().count() as u64 * CALLS_OF_A_CANDIDATE;
        let of_receivers = self.scenario.receivers() * CALLS_OF_A_RECEIVER;
        let unconfirmed = if self.scenario.secured { CALLS_BEFORE_PERMISSION } else { 0 };
        // The history lacks the calls of a burst: one for each of its logs, all at once.
        let of_burst = self.scenario.burst.map_or(0, |burst| u64::from(burst.logs));
        let of_queues = self.scenario.queue_jobs() as u64 * CALLS_OF_A_QUEUE_JOB;
        let calls = self.history.pending() as u64 + of_queues + of_candidates + of_receivers + unconfirmed + of_burst;
        // A user's program may make any number.
        let calls = if self.scenario.has_program() { u32::MAX.into() } else { calls };
        let now = self.now();
        self.always.forget(self.recreated.lock().gone());
        for node in self.cluster.nodes.values() {
            let Some(server) = node.server() else { continue };
            let raft = server.node();
            let observed = Observation {
                node: node.number,
                boot: node.boots(),
                in_doubt: self.copy_status.node() == Some(node.number),
                replicas: raft.replicas(),
                failed: raft.failed_replicas(),
                footprint: server.footprint(),
                tasks: Tasks { calls, ..self.tasks_of(node) },
                started_at: &|key| raft.started_at(key),
                is_rotted: &|key| {
                    // The journal forgets the damage before the replica runs again.
                    let damage = raft.journal().damage(key);
                    self.rotted.iter().any(|rot| rot.key == key && damage.is_none_or(|damage| rot.explains(damage)))
                },
                restarts: &|key| raft.restarts(key),
                entries: &|key, index| raft.journal().entry_id(key, index),
                dropped: &|key| {
                    let state = raft.journal().replica(key);
                    state.map(|state| Dropped { purged: state.purged, snapshot: state.snapshot }).unwrap_or_default()
                },
                followed: &|key| {
                    let vote = raft.journal().replica(key).and_then(|state| state.vote);
                    vote.filter(|vote| vote.committed).map(|vote| vote.term)
                },
            };
            let stopped = observed.failed.iter().find(|failed| {
                let is_by_a_fault = failed.damaged || self.may_stop.contains(&node.number);
                !is_by_a_fault && !self.is_too_old_in_shutdown(node, &failed.reason)
            });
            if let Some(stopped) = stopped {
                let details = format!("node {}: {stopped:?}", node.number);
                let violation = Violation::new("nothing-stops-without-a-cause", details);
                self.recorder.violated(now, violation, Some(node.number));
            }
            let (mut violations, changes) = self.always.observe(&observed);
            for &(group, replica, ref status) in &observed.replicas {
                violations.extend(
                    self.cluster
                        .rules
                        .lock()
                        .check_durable(ReplicaKey { group, replica }, status.durable, "relies on")
                        .err(),
                );
            }
            for violation in violations {
                let violation =
                    if violation.promise == "tasks-are-bounded" { with_task_names(violation, node) } else { violation };
                self.recorder.violated(now, violation, Some(node.number));
            }
            for change in changes {
                self.recorder.event(
                    now,
                    EventKind::Role {
                        node: node.number,
                        group: change.group.get(),
                        replica: change.replica.get(),
                        role: role(change.role),
                        term: change.term.get(),
                    },
                );
            }
        }
        for node in self.cluster.nodes.values() {
            let Some(server) = node.server().filter(|server| server.why_not_ready().is_none()) else { continue };
            let is_in_doubt = self.copy_status.node() == Some(node.number);
            if let Some(obstacle) = readiness::obstacle(server.node(), &self.always, is_in_doubt) {
                let violation = Violation::new("ready-nodes-vote", format!("node {}: {obstacle}", node.number));
                self.recorder.violated(now, violation, Some(node.number));
            }
        }
        self.check_chunks_of_new_voters();
        if self.scenario.has_operator() {
            self.check_placement();
        }
        if let CopyStatus::Resyncing { node, boot, targets } = &self.copy_status
            && self.is_resynced(*node, *boot, targets)
        {
            self.recorder.mark(now, "a-replaced-disk-was-resynced");
            self.copy_status = CopyStatus::Good;
        }
    }

    fn tasks_of(&self, node: &Node) -> Tasks {
        let retention_logs = self.scenario.logs.iter().filter(|log| log.has_retention()).count();
        let of_queues = self.scenario.queue_plan().is_some_and(|plan| plan.has_retention);
        node.tasks(self.cluster.nodes.len() as u64 - 1, retention_logs as u64 + u64::from(of_queues))
    }

    /// Nodes that lead a group.
    pub(crate) fn leaders(&self) -> Vec<u64> {
        let mut leaders = BTreeSet::new();
        for (_, replicas) in self.always.groups() {
            let leads = |replica: &&Replica| replica.status.role == Role::Leader;
            leaders.extend(replicas.values().filter(leads).map(|replica| replica.node));
        }
        leaders.into_iter().filter(|node| self.cluster.nodes[node].is_up()).collect()
    }

    /// Returns true if every replica of every group runs or sleeps, votes and has everything.
    pub(crate) fn is_whole(&mut self) -> bool {
        self.missing().is_none()
    }

    pub(super) fn what_is_missing(&mut self) -> String {
        self.missing().unwrap_or_else(|| "nothing any more".to_owned())
    }

    /// First reason why not every replica has everything, if there is one.
    fn missing(&self) -> Option<String> {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for node in self.cluster.nodes.values() {
            let Some(server) = node.server().filter(|_| node.serves()) else {
                return Some(format!("node {} does not serve: {:?}", node.number, node.process()));
            };
            if let Some(failed) = server.node().failed_replicas().first() {
                return Some(format!("node {}: {failed:?}", node.number));
            }
            for (group, replica, status) in server.node().replicas() {
                groups.entry(group).or_default().push((replica, status));
            }
        }
        if let Some(missing) = self.missing_in_sleep() {
            return Some(missing);
        }
        for (group, replicas) in &groups {
            if self.always.is_gone(*group) {
                return Some(format!("group {group} runs, and its log was deleted"));
            }
            let leader = replicas.iter().filter(|(_, status)| status.role == Role::Leader);
            let Some((_, leader)) = leader.max_by_key(|(_, status)| status.term) else {
                return Some(format!("group {group} has no leader"));
            };
            if leader.membership.is_joint() || !leader.membership_committed {
                return Some(format!("group {group} changes its membership"));
            }
            for replica in leader.membership.replicas.keys() {
                let Some((_, status)) = replicas.iter().find(|(id, _)| id == replica) else {
                    return Some(format!("group {group}: replica {replica} does not run"));
                };
                let behind = status.durable < leader.last || status.applied < leader.last;
                if behind || leader.committed < leader.last {
                    let durable = status.durable;
                    let applied = status.applied;
                    let last = leader.last;
                    return Some(format!(
                        "group {group}: replica {replica} has fsynced {durable:?}, applied {applied:?} of {last:?}"
                    ));
                }
            }
            // A replica that was replaced is not a member any more, and will be removed.
            if let Some((gone, _)) = replicas.iter().find(|(id, _)| !leader.membership.replicas.contains_key(id)) {
                return Some(format!("group {group}: replica {gone} is no member (yet)"));
            }
            let everybody_votes =
                group.get() == 0 || leader.membership.replicas.keys().all(|id| leader.membership.is_voter(*id));
            if !everybody_votes {
                return Some(format!("group {group} has learners"));
            }
        }
        None
    }

    pub(super) fn leftover_tasks(&self) -> Option<Violation> {
        self.cluster.nodes.values().find_map(|node| {
            let violation = tasks_end(node.number, self.tasks_of(node), &node.server()?.node().replicas())?;
            Some(with_task_names(violation, node))
        })
    }

    /// Checks that each node's budgets for requests become free at some moment, once its clients have finished.
    pub(super) fn check_budgets(&mut self) {
        const BUDGETS: [&str; 5] =
            ["rounds-in-flight", "withheld-bytes", "entries-in-flight", "append-queue-bytes", "waiting-commands"];
        for node in self.cluster.nodes.clone().values() {
            let taken = || {
                node.server()?.footprint().into_iter().find(|usage| usage.value > 0 && BUDGETS.contains(&usage.name))
            };
            if !self.until(CALM_LIMIT, |_| taken().is_none()) {
                self.violated("budgets-are-returned", format!("node {}: {:?}", node.number, taken()));
            }
        }
    }

    /// Checks that replicas which have applied the same entries have equal states.
    pub(super) fn check_equal_states(&mut self) {
        let mut states = BTreeMap::new();
        for node in self.cluster.nodes.values() {
            let Some(server) = node.server() else { continue };
            for (group, applied, snapshot) in server.node().states() {
                states.entry((group, applied)).or_insert_with(Vec::new).push((node.number, snapshot));
            }
        }
        for ((group, applied), snapshots) in states {
            let (first, snapshot) = &snapshots[0];
            for (node, other) in &snapshots[1..] {
                if other != snapshot {
                    let details = format!("group {group} as of {applied}: nodes {first} and {node} differ");
                    self.violated("equal-states", details);
                }
            }
        }
    }
}

fn role(role: Role) -> event::Role {
    match role {
        Role::Leader => event::Role::Leader,
        Role::Follower => event::Role::Follower,
        Role::Learner => event::Role::Learner,
    }
}

fn with_task_names(mut violation: Violation, node: &Node) -> Violation {
    violation.details += &format!(": {}, and those of libraries", node.host.running_tasks);
    violation
}

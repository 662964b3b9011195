//! Finds out when a [returning](super) replica has caught up.
//!
//! A replica has caught up if its leader has recently confirmed that it has all committed entries, or if the other
//! replicas have no newer entries. The second way wakes no log. Fetching the entries is the work of
//! [`replicas`](crate::replicas).
//!
//! Having the entries does not mean that cursors, fences and checkpoints are up to date. So the replica also has to
//! apply the entries that it knows of at that moment, and to fetch the chunks of its checkpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use quipu_formats::peer::LastEntry;
use quipu_protocol::{LogId, NodeId};
use quipu_raft::group::GroupStatus;
use quipu_raft::peers::convert;
use quipu_storage::journal::ReplicaKey;

use super::Readiness;
use super::falling_behind::last_proposed;
use crate::table::RunState;

/// Number of logs in one request.
const PAGE: usize = 4_096;

/// Longest wait for an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// For each running replica, its *target*: the index of the entry that it has to apply in order to have caught up.
type Targets = BTreeMap<LogId, u64>;

impl Readiness {
    /// Checks the returning replicas until the node ends: on average one page for each heartbeat.
    pub(crate) async fn watch_returning(&self) {
        let mut targets = Targets::new();
        loop {
            let is_full = self.context.journal().low_space().is_some();
            let returning: Vec<LogId> = {
                let mut logs = self.table.lock();
                if is_full {
                    // On a full disk, awake replicas may refuse records at any moment, and have to catch up once there
                    // is space.
                    let awake: Vec<LogId> = logs.active().keys().copied().collect();
                    for group in awake {
                        logs.mark_returning(group);
                    }
                }
                logs.returning.difference(&logs.joining).copied().collect()
            };
            targets.retain(|group, _| returning.binary_search(group).is_ok());
            for page in returning.chunks(PAGE) {
                self.check_returning(page, &mut targets).await;
            }
            let pages = u32::try_from(returning.len() / PAGE + 1).unwrap_or(u32::MAX);
            self.context.clock().sleep(self.context.config().group.heartbeat * pages).await;
        }
    }

    /// Checks one page of returning replicas.
    ///
    /// 1. The target of a move stops returning as long as it has no vote, since no other replica depends on it.
    /// 2. A replica whose leader has recently confirmed that it is up to date needs no comparison. Nor does the only
    ///    voter of a log, as after a recovery.
    /// 3. For the rest, each other node is asked once which of its replicas have newer entries.
    /// 4. A replica that lacks no entries stops returning, once it has applied them.
    async fn check_returning(&self, groups: &[LogId], targets: &mut Targets) {
        let mut questions: BTreeMap<NodeId, Vec<LastEntry>> = BTreeMap::new();
        let mut to_compare: Vec<(ReplicaKey, Vec<NodeId>)> = Vec::new();
        for group in groups.iter().copied() {
            tokio::task::coop::consume_budget().await;
            let Some(log) = self.catalog.log(group) else {
                self.table.lock().forget_absence(group);
                continue;
            };
            let Some(replica) = log.replica_on(self.context.config().node) else { continue };
            let key = ReplicaKey { group, replica };
            if !runs_or_sleeps(self.table.state(key).as_ref()) {
                continue;
            }
            if log.is_arriving_at(self.context.config().node) && self.is_healthy_learner(key) {
                self.table.lock().returning.remove(&group);
                continue;
            }
            let is_only_voter = self.table.lock().sleeper(group).is_some_and(|sleeper| sleeper.saved.is_only_voter);
            if is_only_voter || self.had_majority_within(group, self.context.config().group.election_max) {
                self.end_absence_if_applied(key, targets, 0);
                continue;
            }
            let last = LastEntry { group: group.get(), last: self.context.last_entry(key).map(convert::send_entry_id) };
            let others: Vec<NodeId> =
                log.wanted.iter().map(|place| place.node).filter(|node| !self.context.is_me(*node)).collect();
            for node in &others {
                questions.entry(*node).or_default().push(last);
            }
            to_compare.push((key, others));
        }
        let newer = self.groups_with_newer_entries(questions).await;
        for (key, others) in to_compare {
            let answer = |node: &NodeId| newer.get(node).map(|groups| groups.contains(&key.group.get()));
            let is_newer: Vec<Option<bool>> = others.iter().map(answer).collect();
            if has_caught_up(&is_newer) {
                let last_index = self.context.last_entry(key).map_or(0, |last| last.index.get());
                self.end_absence_if_applied(key, targets, last_index);
            }
        }
    }

    /// Returns true if the replica has no vote, has space for its copy, and its node has a current catalog.
    fn is_healthy_learner(&self, key: ReplicaKey) -> bool {
        let knows_catalog = self.had_majority_within(LogId::CATALOG, self.context.config().group.election_max);
        if !knows_catalog || self.context.journal().low_space().is_some() {
            return false;
        }
        match self.table.state(key) {
            Some(RunState::Running(replica)) => !replica.group().status().membership.is_voter(key.replica),
            _ => self.table.lock().sleeper(key.group).is_some_and(|sleeper| sleeper.saved.is_learner),
        }
    }

    /// Sends each node the last entries of local replicas. Returns, for each node that answers, the groups in which it
    /// has newer ones.
    async fn groups_with_newer_entries(
        &self,
        questions: BTreeMap<NodeId, Vec<LastEntry>>,
    ) -> BTreeMap<NodeId, BTreeSet<u64>> {
        let answers = questions.into_iter().map(|(node, entries)| async move {
            let reply = self.context.peers().compare(node, entries, ANSWER_TIMEOUT).await.ok()?;
            Some((node, BTreeSet::from_iter(reply.newer)))
        });
        join_all(answers).await.into_iter().flatten().collect()
    }

    /// Returns true if the replica has applied its target. The target is the highest index that the replica knows to be
    /// committed or has proposed as a leader, and at least `min_target`. It is stored in `targets`, and can only fall.
    fn has_applied(&self, key: ReplicaKey, targets: &mut Targets, min_target: u64) -> bool {
        let mut reaches_target = |commit: u64, status: GroupStatus| {
            let known = commit.max(min_target).max(last_proposed(&status));
            let target = targets.entry(key.group).or_insert(known);
            // The target may fall, because an uncommitted entry may have been replaced. It never rises.
            *target = known.min(*target);
            status.applied.map_or(0, |id| id.index.get()) >= *target
        };
        let state = self.table.state(key);
        match state {
            Some(RunState::Running(replica)) => {
                let has_applied = reaches_target(replica.group().known_commit(), replica.group().status());
                self.chunks.follow(&replica);
                has_applied
            }
            Some(RunState::Coordinator(replica)) => {
                reaches_target(replica.group().known_commit(), replica.group().status())
            }
            _ => self.table.lock().sleeper(key.group).is_some_and(|sleeper| sleeper.saved.is_applied),
        }
    }

    /// Ends the absence of a replica that lacks no entries, once it has applied them and has its chunks. An awake
    /// replica stays absent while the disk is full.
    fn end_absence_if_applied(&self, key: ReplicaKey, targets: &mut Targets, min_target: u64) {
        if !self.has_applied(key, targets, min_target) {
            return;
        }
        if !self.chunks.has_checked_all(key.group) {
            self.chunks.reconsider_copy(key.group);
            return;
        }
        let has_space = self.context.journal().low_space().is_none();
        let mut logs = self.table.lock();
        let state = logs.state(key);
        // It may have failed again meanwhile.
        if runs_or_sleeps(state.as_ref()) && (has_space || matches!(state, Some(RunState::Asleep(_)))) {
            logs.returning.remove(&key.group);
        }
    }
}

fn runs_or_sleeps(state: Option<&RunState>) -> bool {
    matches!(state, Some(RunState::Running(_) | RunState::Coordinator(_) | RunState::Asleep(_)))
}

/// True if a replica has all committed entries. `is_newer` has an element for each other replica:
/// true if that has newer entries, `None` if it does not answer.
fn has_caught_up(is_newer: &[Option<bool>]) -> bool {
    // Committed entries are on a majority, so the silent replicas must not be one.
    let silent = is_newer.iter().filter(|answer| answer.is_none()).count();
    !is_newer.contains(&Some(true)) && 2 * silent <= is_newer.len() + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_has_caught_up_unless_others_have_newer_entries_or_a_majority_is_silent() {
        let equal = Some(false);
        let newer = Some(true);
        let silent = None;
        for others in [&[][..], &[silent], &[equal, silent], &[equal, equal, silent, silent]] {
            assert!(has_caught_up(others), "{others:?}");
        }
        for others in [&[newer][..], &[equal, newer], &[silent, silent], &[equal, silent, silent, silent]] {
            assert!(!has_caught_up(others), "{others:?}");
        }
    }
}

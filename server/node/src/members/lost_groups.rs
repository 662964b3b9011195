//! Finds *lost* groups: those that can never have a leader again. Only groups whose local replica is
//! [absent](crate::readiness) are examined.
//!
//! A candidate needs a majority of the voters in its own newest membership, and only a leader
//! changes that membership. Replicas that the catalog has replaced, and those beyond repair, never
//! vote. A group is lost if this leaves no possible candidate.
//!
//! The catalog alone cannot decide this: it does not know if a replacement became a voter before the next disk was
//! lost. So the nodes of all replicas are asked, and a group counts as lost only if all of them answer. The result is
//! only reported. Nothing is removed because of it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use futures_util::future::join_all;
use quipu_formats::peer::{Electorate, ReplicaReport, VoterSet};
use quipu_protocol::{LogId, NodeId};
use quipu_state::catalog::{CatalogLog, CatalogNode, Place};

use super::Members;

/// Number of groups in one request. The receiver loads the state of each sleeping one.
const PAGE: usize = 64;

/// Pause after a page without a new finding.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which a page of the lost groups is checked again. A repair may succeed after all.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Longest wait for an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the [`PAGE`] lowest of `groups`. Sets the cursor `after` to the last of them if the page is full, and
/// otherwise back to the beginning: [`LogId::CATALOG`] sorts before all logs.
fn next_page<'a>(groups: impl Iterator<Item = &'a LogId>, after: &mut LogId) -> Vec<LogId> {
    let page: Vec<LogId> = groups.copied().collect::<BTreeSet<_>>().into_iter().take(PAGE).collect();
    *after = page.get(PAGE - 1).copied().unwrap_or(LogId::CATALOG);
    page
}

impl Members {
    /// Checks the groups of absent replicas in turn, until the node ends.
    pub(crate) async fn find_lost_groups(&self) {
        let clock = self.context.clock();
        let mut after_absent = LogId::CATALOG;
        let mut after_lost = LogId::CATALOG;
        let mut rechecked = clock.monotonic();
        loop {
            let page = {
                let logs = self.table.lock();
                let after_cursor = (Excluded(after_absent), Unbounded);
                let absent =
                    logs.joining.range(after_cursor).take(PAGE).chain(logs.returning.range(after_cursor).take(PAGE));
                next_page(absent, &mut after_absent)
            };
            let has_found_new_loss = self.check_lost(&page).await;
            if !has_found_new_loss {
                clock.sleep(CHECK_INTERVAL).await;
            }
            if clock.monotonic() >= rechecked + RECHECK_INTERVAL {
                rechecked = clock.monotonic();
                let page = {
                    let logs = self.table.lock();
                    let lost = logs.lost.range((Excluded(after_lost), Unbounded)).map(|(group, _)| group);
                    next_page(lost.take(PAGE), &mut after_lost)
                };
                self.check_lost(&page).await;
            }
        }
    }

    /// Marks each of `groups` as lost or not lost, if all its nodes answer. Returns true if a group is newly marked as
    /// lost.
    async fn check_lost(&self, groups: &[LogId]) -> bool {
        let mut logs = Vec::new();
        let mut questions = BTreeMap::<NodeId, Vec<u64>>::new();
        for group in groups.iter().copied() {
            match self.catalog.log(group) {
                None => self.table.lock().forget_absence(group),
                Some(log) => {
                    for place in &log.wanted {
                        questions.entry(place.node).or_default().push(group.get());
                    }
                    logs.push((group, log));
                }
            }
        }
        let diskless: BTreeSet<NodeId> = questions.keys().copied().filter(|node| self.lacks_disk(*node)).collect();
        questions.retain(|node, _| !diskless.contains(node));
        let reports = self.replica_reports(&questions).await;
        let mut has_found_new_loss = false;
        for (group, log) in logs {
            let standing = |place: &Place| match reports.get(&place.replica.get()) {
                None if diskless.contains(&place.node) => Some(Standing::Intact(Electorate::default())),
                None => None,
                Some(report) if report.beyond_repair => Some(Standing::BeyondRepair),
                Some(report) => report.electorate.clone().map(Standing::Intact),
            };
            // A group with a silent replica cannot be judged.
            let Some(standings) = log.wanted.iter().map(standing).collect::<Option<Vec<_>>>() else { continue };
            if !is_lost(&log, &standings) {
                self.table.lock().unmark_lost(group);
                continue;
            }
            let is_new = self.table.lock().mark_lost(group);
            if is_new {
                tracing::error!(log = %log.name, "a log can never have a leader again: a majority of its replicas is lost");
                has_found_new_loss = true;
            }
        }
        has_found_new_loss
    }

    fn lacks_disk(&self, node: NodeId) -> bool {
        self.catalog.view(|catalog| catalog.nodes().get(&node).is_some_and(CatalogNode::lacks_disk)) == Some(true)
    }

    /// Asks each node about its replicas of the groups in `questions`. Returns the reports by replica id.
    async fn replica_reports(&self, questions: &BTreeMap<NodeId, Vec<u64>>) -> BTreeMap<u64, ReplicaReport> {
        let requests = questions.iter().map(|(node, groups)| self.reports.report_of(*node, groups, ANSWER_TIMEOUT));
        let node_reports = join_all(requests).await;
        let mut by_replica = BTreeMap::new();
        for report in node_reports.into_iter().flatten().flat_map(|node_report| node_report.replicas) {
            if let Some(described) = &report.replica {
                by_replica.insert(described.replica, report);
            }
        }
        by_replica
    }
}

/// State of a replica, as far as it matters for elections.
#[derive(Clone, Debug)]
enum Standing {
    Intact(Electorate),
    BeyondRepair,
}

/// True if no replica of `log` can ever win an election. `standings` are those of its wanted replicas.
fn is_lost(log: &CatalogLog, standings: &[Standing]) -> bool {
    let replicas = || log.wanted.iter().map(|place| place.replica.get()).zip(standings);
    // Replica ids only grow. A voter with a higher id than all wanted replicas is newer than this copy of the catalog,
    // and is assumed to be intact.
    let newest = log.wanted.iter().map(|place| place.replica.get()).max();
    let may_vote = |voter: &&u64| {
        Some(**voter) > newest
            || replicas().any(|(id, standing)| id == **voter && matches!(standing, Standing::Intact(_)))
    };
    let founders = [VoterSet { replicas: log.founders.iter().map(|place| place.replica.get()).collect() }];
    let has_majority = |set: &VoterSet| 2 * set.replicas.iter().filter(may_vote).count() > set.replicas.len();
    let can_win = |(id, standing): (u64, &Standing)| {
        let Standing::Intact(Electorate { sets }) = standing else { return false };
        // A founder writes the first membership when it first runs.
        let sets = if sets.is_empty() { &founders[..] } else { &sets[..] };
        let is_voter = sets.iter().any(|set| set.replicas.contains(&id));
        is_voter && sets.iter().all(has_majority)
    };
    !replicas().any(can_win)
}

#[cfg(test)]
mod tests {
    use quipu_protocol::{LogConfig, ReplicaId};
    use quipu_state::catalog::GroupKind;

    use super::*;

    fn knows(sets: &[&[u64]]) -> Standing {
        Standing::Intact(Electorate { sets: sets.iter().map(|set| VoterSet { replicas: set.to_vec() }).collect() })
    }

    /// Judges a log that was created with the replicas 1, 2, … and should have these now.
    fn lost<const N: usize>(replicas: [(u64, Standing); N]) -> bool {
        let place = |replica: u64| Place { replica: ReplicaId::new(replica), node: NodeId::new(replica % 10) };
        let log = CatalogLog {
            kind: GroupKind::Records,
            name: "orders".parse().expect("a name"),
            config: LogConfig::default(),
            founders: (1..).take(N).map(place).collect(),
            wanted: replicas.iter().map(|(replica, _)| place(*replica)).collect(),
            moving: None,
            was_tiered: false,
            has_default_replicas: false,
            first_leader_epoch: quipu_state::LeaderEpoch::FIRST,
        };
        is_lost(&log, &replicas.map(|(_, standing)| standing))
    }

    #[test]
    fn log_is_lost_once_a_majority_of_its_voters_was_replaced() {
        let empty = || knows(&[]);
        let first = || knows(&[&[1, 2, 3]]);
        assert!(lost([(11, empty())]));
        assert!(lost([(1, knows(&[&[1, 2]])), (12, empty())]));
        assert!(!lost([(1, first()), (2, first()), (13, empty())]));
        assert!(!lost([(1, empty()), (2, empty()), (13, empty())]), "it was never used");
        assert!(lost([(1, first()), (22, empty()), (13, first())]), "13 was still a learner");
        assert!(!lost([(1, knows(&[&[1, 2, 13]])), (22, empty()), (13, knows(&[&[1, 2, 13]]))]));
    }

    #[test]
    fn log_is_not_lost_if_one_replica_has_the_end_of_a_change() {
        let joint = || knows(&[&[1, 2, 3], &[1, 2, 13]]);
        assert!(lost([(1, joint()), (22, knows(&[])), (13, joint())]));
        assert!(!lost([(1, joint()), (22, knows(&[])), (13, knows(&[&[1, 2, 13]]))]));
    }

    #[test]
    fn replicas_beyond_repair_count_as_lost_and_unknown_ones_do_not() {
        let first = || knows(&[&[1, 2, 3]]);
        assert!(lost([(1, Standing::BeyondRepair)]));
        assert!(!lost([(1, first()), (2, first()), (3, Standing::BeyondRepair)]));
        assert!(lost([(1, first()), (12, knows(&[])), (3, Standing::BeyondRepair)]));
        assert!(!lost([(1, knows(&[&[1, 22, 23]])), (12, knows(&[])), (13, knows(&[]))]));
    }
}

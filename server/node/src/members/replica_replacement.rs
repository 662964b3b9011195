//! Checks if a damaged replica may be replaced now.
//!
//! A new, empty replica replaces one whose entries cannot be restored. The old entries are then
//! removed, although they may be the only copy of entries that another damaged replica lacks. A
//! leader without a majority cannot bring the new replica up to date. Two replicas that are
//! replaced at the same time can leave the group without a majority.
//!
//! ```text
//!   replace replica R ─▶ has a majority without R followed
//!                        the leader since the request? ────── no ──▶ refuse
//!                               │ yes
//!                               ▼
//!                        does the replica that was replaced
//!                        last vote, and lack no entries? ──── no ──▶ refuse
//!                               │ yes
//!                               ▼
//!                            replace
//! ```
//!
//! The catalog's leader checks this before it proposes the command, for one replica at a time.
//! The node of the damaged replica repeats its request until the replica is replaced.

use std::time::Duration;

use futures_util::future::join_all;
use quipu_formats::peer::{GroupVoters, Refusal, Voter, refusal as refused};
use quipu_formats::stored;
use quipu_protocol::{LogId, ReplicaId};
use quipu_raft::peers::refusal;
use quipu_state::catalog::CatalogLog;

use super::Members;
use crate::membership_plan::CAUGHT_UP_ENTRIES;

/// Longest wait for a node's report.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);

impl Members {
    /// Checks a request to replace a damaged replica.
    pub(super) async fn check_replica_replacement(&self, damaged: &stored::ReplaceReplica) -> Result<(), Refusal> {
        let group = LogId::new(damaged.log);
        let replica = ReplicaId::new(damaged.replica);
        let log = self.catalog.view(|catalog| catalog.logs().get(&group).cloned()).flatten();
        // If the replica is not wanted any more, the command changes nothing.
        let log = log.filter(|log| log.wanted.iter().any(|place| place.replica == replica));
        let Some(log) = log else { return Ok(()) };
        let clock = self.context.clock();
        let began = clock.monotonic();
        // Every heartbeat tells a leader which replicas follow it.
        clock.sleep(self.context.config().group.heartbeat * 2).await;
        let waited = clock.monotonic().saturating_sub(began);
        let groups = [group.get()];
        let requests = log.wanted.iter().map(|place| self.reports.report_of(place.node, &groups, REPORT_TIMEOUT));
        let reports = join_all(requests).await;
        let led_groups = reports.into_iter().flatten().flat_map(|report| report.voters);
        // A replaced leader may not know yet that it was replaced.
        let leader = led_groups.filter(|voters| voters.group == group.get()).max_by_key(|voters| voters.term);
        if let Some(why) = obstacle(&log, replica, leader.as_ref(), waited) {
            let message = format!("replica {replica} cannot be replaced yet: {why}");
            return Err(refusal(refused::Reason::NotNow, message));
        }
        Ok(())
    }
}

/// Reason for which `damaged` must not be replaced now. `leader` is the report of the group's
/// leader. A voter counts as a follower only if it followed within `waited`.
fn obstacle(log: &CatalogLog, damaged: ReplicaId, leader: Option<&GroupVoters>, waited: Duration) -> Option<String> {
    let Some(leader) = leader else { return Some("the log has no leader that answers".to_owned()) };
    if !leader.settled {
        return Some("the log's membership is being changed".to_owned());
    }
    let follows = |voter: &&Voter| {
        let followed = voter.followed_ms.map(Duration::from_millis);
        voter.replica != damaged.get() && followed.is_some_and(|ago| ago <= waited)
    };
    let following: Vec<&Voter> = leader.voters.iter().filter(follows).collect();
    let majority = leader.voters.len() / 2 + 1;
    if following.len() < majority {
        return Some(format!(
            "without it, {} of the log's {} replicas answer to its leader, and {majority} have to",
            following.len(),
            leader.voters.len()
        ));
    }
    // Replica ids only grow, so the highest id among the replicas that are no founders marks the latest replacement.
    let replaced = log.wanted.iter().filter(|place| place.replica != damaged && !log.founders.contains(place));
    let last = replaced.max_by_key(|place| place.replica)?;
    let voter = leader.voters.iter().find(|voter| voter.replica == last.replica.get());
    // A voter that does not answer needs no check, because a majority follows without it.
    // Otherwise two damaged replicas would wait for each other.
    let is_back = voter.is_some_and(|voter| !follows(&voter) || voter.lag <= CAUGHT_UP_ENTRIES);
    if is_back {
        return None;
    }
    let replica = last.replica;
    let node = last.node;
    Some(format!("replica {replica} on node {node}, which was replaced last, does not vote yet or lacks entries"))
}

#[cfg(test)]
mod tests {
    use quipu_protocol::{NodeId, v1};
    use quipu_state::catalog::{GroupKind, Place};

    use super::*;

    const ASKED: Duration = Duration::from_millis(300);

    fn place(replica: u64) -> Place {
        Place { replica: ReplicaId::new(replica), node: NodeId::new(replica % 10) }
    }

    /// A log that was created with the replicas 1, 2, … and now has the replicas `wanted`.
    fn log(wanted: &[u64]) -> CatalogLog {
        CatalogLog {
            kind: GroupKind::Records,
            name: "orders".parse().expect("a name"),
            config: v1::LogConfig::default(),
            founders: (1..).take(wanted.len()).map(place).collect(),
            wanted: wanted.iter().copied().map(place).collect(),
            moving: None,
            was_tiered: false,
            has_default_replicas: false,
            first_leader_epoch: quipu_state::LeaderEpoch::FIRST,
        }
    }

    /// Voters, and the milliseconds since each one last followed.
    fn led(voters: &[(u64, Option<u64>)]) -> GroupVoters {
        let voter = |(replica, followed_ms): &(u64, Option<u64>)| Voter {
            replica: *replica,
            followed_ms: *followed_ms,
            lag: 0,
        };
        GroupVoters { group: 1, term: 3, settled: true, voters: voters.iter().map(voter).collect() }
    }

    fn why(log: &CatalogLog, damaged: u64, leader: &GroupVoters) -> String {
        obstacle(log, ReplicaId::new(damaged), Some(leader), ASKED).unwrap_or_default()
    }

    #[test]
    fn damaged_replica_is_replaced_while_a_majority_without_it_follows() {
        let log = log(&[1, 2, 3]);
        assert_eq!(why(&log, 3, &led(&[(1, Some(0)), (2, Some(150)), (3, None)])), "");
        // It followed, but before its entries were found damaged.
        let alone = led(&[(1, Some(0)), (2, Some(301)), (3, Some(20))]);
        assert!(why(&log, 3, &alone).contains("1 of the log's 3 replicas"), "{}", why(&log, 3, &alone));
        assert!(obstacle(&log, ReplicaId::new(3), None, ASKED).is_some_and(|why| why.contains("no leader")));
        let changing = GroupVoters { settled: false, ..led(&[(1, Some(0)), (2, Some(0)), (3, None)]) };
        assert!(why(&log, 3, &changing).contains("being changed"));
    }

    #[test]
    fn next_replica_is_replaced_after_the_last_one_votes_and_has_caught_up() {
        let log = log(&[1, 2, 3, 14, 5]);
        let learning = led(&[(1, Some(0)), (2, Some(9)), (3, Some(9)), (4, None), (5, None)]);
        assert!(why(&log, 5, &learning).contains("replica 14 on node 4"), "{}", why(&log, 5, &learning));
        // It is damaged itself, so it will never vote.
        assert_eq!(why(&log, 14, &learning), "");
        let mut voting = led(&[(1, Some(0)), (2, Some(9)), (3, Some(9)), (14, Some(9)), (5, None)]);
        assert_eq!(why(&log, 5, &voting), "");
        voting.voters[3].lag = CAUGHT_UP_ENTRIES + 1;
        assert!(why(&log, 5, &voting).contains("lacks entries"));
    }

    #[test]
    fn damaged_replicas_do_not_block_each_others_replacement() {
        let log = log(&[1, 2, 3, 14, 15]);
        let led = led(&[(1, Some(0)), (2, Some(9)), (3, Some(9)), (14, None), (15, None)]);
        assert_eq!(why(&log, 14, &led), "");
        assert_eq!(why(&log, 15, &led), "");
    }
}

//! Notices this node's own outages, and gives its leaderships away while it keeps failing.
//!
//! [`Reliability`](quipu_raft::Reliability) turns the outages into a verdict. An unreliable node stays a voter, and:
//!
//! | way to a leadership | what happens |
//! |---|---|
//! | it leads already | It hands over to a reliable voter that follows it. Without one, it keeps leading. |
//! | the balancing, a move, an operator, a leader's shutdown | No reliable leader transfers to it while there is another choice. |
//! | a wake-up, a new log | The other replicas are asked to campaign first, and it declines unless all of them do. |
//! | an election | It campaigns later than the others. If it wins all the same, it hands over. |

use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use quipu_protocol::{LogId, ReplicaId, point};
use quipu_raft::Outage;
use quipu_raft::group::{GroupOptions, GroupStatus, Role};
use quipu_raft::peers::LocalReplica;

use super::{Leadership, MAX_ELECTIONS};

/// A node is isolated after this many of the longest election timeouts without a message. The election after the failure of
/// its only leader ends earlier.
const ISOLATED_AFTER_TIMEOUTS: u32 = 2;

/// A node is isolated only after this many timeouts while any node is unreliable. An unreliable node campaigns late, so
/// that an election may take longer.
const ISOLATED_AFTER_TIMEOUTS_BESIDE_UNRELIABLE: u32 = 5;

/// Time without a message after which the silence of a peer says nothing about this node's network.
const ACTIVE_FOR: Duration = Duration::from_secs(10);

/// The state of a node at one check.
#[derive(Clone, Copy, Default)]
struct Observation {
    /// Time since the previous check.
    elapsed: Duration,
    /// Number of messages that peers have sent so far.
    messages: u64,
    /// Number of peers that are connected, and have sent a message within [`ACTIVE_FOR`].
    active_peers: usize,
    is_any_unreliable: bool,
    is_disk_stalled: bool,
}

/// Finds outages in the observations of a node. Pure.
#[derive(Default)]
struct OutageDetector {
    messages: u64,
    /// True if several peers were active at the time of the last message. A node with a single one cannot
    /// distinguish its own failure from that of its peer.
    had_several_peers: bool,
    /// Time for which the node has run since the last message of a peer.
    silence: Duration,
    /// The outage in progress. Symptoms that overlap belong to one outage, which is named for the first of them.
    current: Option<Outage>,
}

impl OutageDetector {
    /// Returns the outage that has ended with this observation, if there is one.
    fn observe(&mut self, observation: Observation, options: &GroupOptions) -> Option<Outage> {
        let Observation { elapsed, messages, active_peers, is_any_unreliable, is_disk_stalled } = observation;
        // Followers begin an election after this time.
        let was_frozen = elapsed >= options.election_max + options.election_min;
        let has_new_messages = messages > self.messages;
        if has_new_messages {
            self.had_several_peers = active_peers > 1;
        }
        let is_silent = self.had_several_peers && !has_new_messages;
        self.messages = messages;
        if !is_silent {
            self.silence = Duration::ZERO;
        } else if !was_frozen {
            self.silence += elapsed;
        }

        let timeouts =
            if is_any_unreliable { ISOLATED_AFTER_TIMEOUTS_BESIDE_UNRELIABLE } else { ISOLATED_AFTER_TIMEOUTS };
        let symptom = if was_frozen {
            Some(Outage::Freeze)
        } else if is_disk_stalled {
            Some(Outage::DiskStall)
        } else if self.silence >= options.election_max * timeouts {
            Some(Outage::Isolation)
        } else {
            None
        };
        self.current = self.current.or(symptom);
        // An outage lasts until the node has messages again: its peers may need a while to connect.
        if symptom.is_some() || is_silent { None } else { self.current.take() }
    }
}

impl Leadership {
    /// Records the outages of this node and updates its verdict, until the node ends.
    pub(crate) async fn watch_outages(self: Arc<Self>) {
        let clock = self.context.clock();
        let options = &self.context.config().group;
        let reliability = self.context.peers().reliability();
        let mut detector = OutageDetector::default();
        let mut checked_at = clock.monotonic();
        loop {
            self.set_unreliable(reliability.judge());
            clock.sleep(options.heartbeat).await;
            let now = clock.monotonic();
            let peers = self.context.peers();
            let observation = Observation {
                elapsed: now.saturating_sub(checked_at),
                messages: reliability.messages(),
                active_peers: peers.others().into_iter().filter(|node| peers.is_active(*node, ACTIVE_FOR)).count(),
                is_any_unreliable: reliability.is_any_unreliable(),
                is_disk_stalled: self.context.journal().stalled().is_some(),
            };
            checked_at = now;
            if let Some(outage) = detector.observe(observation, options) {
                tracing::warn!(kind = outage.name(), "this node has had an outage");
                reliability.on_outage(outage);
            }
        }
    }

    fn set_unreliable(&self, is_unreliable: bool) {
        if *self.is_unreliable.borrow() == is_unreliable {
            return;
        }
        self.is_unreliable.send_replace(is_unreliable);
        if is_unreliable {
            tracing::warn!("this node keeps failing; other nodes lead where they can");
        } else {
            tracing::info!("this node has stopped failing, and may lead again");
        }
    }

    /// Hands over this node's leaderships whenever it is unreliable, until the node ends.
    pub(crate) async fn leave_while_unreliable(self: Arc<Self>) {
        let mut is_unreliable = self.is_unreliable.subscribe();
        loop {
            // `self` owns the sender.
            drop(is_unreliable.wait_for(|is_unreliable| *is_unreliable).await);
            let hand_over = |(group, local): (LogId, LocalReplica)| {
                let leadership = Arc::clone(&self);
                async move { leadership.hand_over_to_reliable_node(group, &local).await }
            };
            stream::iter(self.replicas_by_urgency()).for_each_concurrent(MAX_ELECTIONS, hand_over).boxed().await;
            self.context.clock().sleep(self.context.config().group.election_min).await;
        }
    }

    /// Transfers the leadership of `group`, if `local` has it and a voter on a reliable node can take over at once.
    async fn hand_over_to_reliable_node(&self, group: LogId, local: &LocalReplica) {
        let status = local.endpoint.status();
        if status.role != Role::Leader {
            return;
        }
        // A replica that is being moved away would hand the leadership back. The catalog has no entry for itself.
        let log = self.catalog.log(group);
        let stays = |replica| log.as_ref().is_none_or(|log| log.staying().any(|place| place.replica == replica));
        let mut successors = self.following(local);
        successors.retain(|replica| stays(*replica) && self.is_reliable_successor(&status, *replica));
        let Some(to) = successors.into_iter().max_by_key(|replica| status.matched.get(replica).copied()) else {
            return;
        };
        // A transfer cannot be taken back, and the log accepts no appends until the successor has all entries.
        if !self.is_ready_with_space(&status, to) {
            return;
        }
        if self.transfer(group, local, to).await {
            point!("unreliable-leader-handed-over");
        }
    }

    /// Returns true if `replica` is a voter on another node, which is reliable and has not reported a full disk.
    pub(super) fn is_reliable_successor(&self, status: &GroupStatus, replica: ReplicaId) -> bool {
        let Some(&node) = status.membership.replicas.get(&replica) else { return false };
        let peers = self.context.peers();
        let is_fit = !peers.reliability().is_unreliable(node) && peers.space().low_space(node).is_none();
        is_fit && !self.context.is_me(node) && status.membership.is_settled_voter(replica)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEAT_MS: u64 = 150;

    /// The outages of a node with two peers. Each check is given by the milliseconds since the previous one, the number
    /// of messages so far, and the state of the disk.
    fn outages(checks: impl IntoIterator<Item = (u64, u64, bool)>) -> Vec<Outage> {
        let mut detector = OutageDetector::default();
        let mut found = Vec::new();
        for (elapsed_ms, messages, is_disk_stalled) in checks {
            let elapsed = Duration::from_millis(elapsed_ms);
            let observation =
                Observation { elapsed, messages, active_peers: 2, is_any_unreliable: false, is_disk_stalled };
            found.extend(detector.observe(observation, &GroupOptions::DEFAULT));
        }
        found
    }

    fn silent_for(beats: usize, messages: u64) -> Vec<(u64, u64, bool)> {
        let mut checks = vec![(BEAT_MS, messages, false); beats + 1];
        checks.push((BEAT_MS, messages + 1, false));
        checks
    }

    #[test]
    fn delays_that_cost_no_election_are_no_outages() {
        assert_eq!(outages([(1_400, 1, false), (BEAT_MS, 2, false)]), []);
        assert_eq!(outages(silent_for(12, 1)), [], "another node's failure has caused an election");
        assert_eq!(outages(silent_for(100, 0)), [], "the other nodes have started later");
    }

    #[test]
    fn each_failure_is_one_outage_whatever_its_length_and_its_symptoms() {
        assert_eq!(outages(silent_for(100, 1)), [Outage::Isolation]);
        assert_eq!(outages([(BEAT_MS, 1, true), (BEAT_MS, 2, true), (BEAT_MS, 3, false)]), [Outage::DiskStall]);
        let freeze = [(BEAT_MS, 1, false), (7_000, 1, false), (BEAT_MS, 1, true)];
        assert_eq!(outages(freeze.into_iter().chain(silent_for(20, 1))), [Outage::Freeze]);
    }
}

//! The one timer of a node's replicas. It ticks once per heartbeat interval, and each tick is a *beat*. With each beat,
//! the node sends its heartbeats, and followers without a leader get the permission to campaign. One heartbeat of the
//! node *covers* many logs at once. A log that it cannot cover sends its own.
//!
//! The work of a beat is bounded, so that a node with many logs becomes slower instead of losing
//! its leaders:
//!
//! - While all is well, a node that leads many logs visits them only with every second or third beat.
//! - If many logs are not covered, each of them sends its own heartbeats only with every second or third beat.
//! - A bounded number of logs campaigns at a time: see [`elections`](super::elections).
//!
//! None of this applies to the catalog and the coordinators. Followers count beats, not time. A node
//! that is slow or paused beats less often, and does not mistake its own delay for silence.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::{LogId, point};
use quipu_raft::group::{Group, GroupOptions, Standing};
use quipu_raft::machine::Machine;
use quipu_raft::peers::heartbeats::HeartbeatSender;
use quipu_state::log::LogReplica;

use super::Replicas;
use super::elections::{Contender, Elections, LeaderNodes};
use crate::leadership::MAX_ELECTIONS;
use crate::table::RunState;

/// Number of logs that send their own heartbeats with one beat, as long as the election timeout allows it.
const LOGS_PER_BEAT: usize = 96;

/// Maximum number of beats in a row that skip the logs.
const MAX_SKIPPED_BEATS: u64 = 2;

/// The last beat that has visited the logs.
#[derive(Default)]
struct Visit {
    /// Monotonic time of that beat.
    at: Duration,
    /// Number of following beats that may skip the logs without risking an election.
    spare: u64,
    /// Number of beats that have skipped the logs since.
    skipped: u64,
}

impl Visit {
    /// Returns true if the beat at `now` may skip the logs. `cost` is the size of the node's last heartbeats. The
    /// higher it is, the more beats are skipped.
    fn allows_skip(&self, now: Duration, cost: usize, options: &GroupOptions) -> bool {
        let skippable_beats = self.spare.min((cost.saturating_sub(1) / options.heartbeat_followers.max(1)) as u64);
        // Beats may be late. So the elapsed time is limited too, or the skipped beats could outlast a leader's lease.
        let half_beats = now.saturating_sub(self.at).as_nanos() * 2 / options.heartbeat.as_nanos();
        self.skipped < skippable_beats && half_beats <= u128::from(2 * skippable_beats)
    }
}

impl Replicas {
    /// Beats until the node ends.
    pub(crate) async fn run_beats(self: Arc<Self>) {
        let clock = self.context.clock();
        let options = &self.context.config().group;
        let mut elections = Elections::new(options);
        let mut heartbeats = HeartbeatSender::new(Arc::clone(self.context.peers()));
        let mut visit = Visit::default();
        for beat in 0..=u64::MAX {
            let _ = clock.timeout(options.heartbeat, heartbeats.receive_answers()).await;
            self.rounds.on_beat();
            if heartbeats.avoidable_cost().is_some_and(|cost| visit.allows_skip(clock.monotonic(), cost, options)) {
                point!("beat-leaves-logs-out");
                visit.skipped += 1;
                self.beat_without_logs();
            } else {
                visit = self.beat(beat, visit.skipped, &mut elections, &mut heartbeats);
            }
        }
    }

    /// Beats only for the catalog and the coordinators.
    fn beat_without_logs(&self) {
        let coordinators: Vec<_> =
            self.table.lock().active().values().filter_map(|here| here.state.coordinator().cloned()).collect();
        let leaders = self.leader_nodes();
        if let Some(catalog) = self.catalog.replica() {
            beat_alone(&catalog, &leaders);
        }
        for coordinator in coordinators {
            beat_alone(coordinator.group(), &leaders);
        }
    }

    /// Visits all replicas. The logs were left out of the last `skipped` beats.
    ///
    /// 1. Each replica counts the beat. A leader joins the node's heartbeats if they can cover it.
    /// 2. The node sends its heartbeats, and the other leaders send their own.
    /// 3. Replicas whose leader is overdue get the permission to campaign. This needs the standings of all replicas.
    fn beat(&self, beat: u64, skipped: u64, elections: &mut Elections, heartbeats: &mut HeartbeatSender) -> Visit {
        let states: Vec<RunState> = self.table.lock().active().values().map(|here| here.state.clone()).collect();
        let now = self.context.clock().monotonic();
        let options = &self.context.config().group;
        let mut leaders = self.leader_nodes();
        let mut catalog = None;
        if let Some(group) = self.catalog.replica() {
            let standing = beat_internal(&group, &mut leaders, heartbeats, now);
            catalog = Some((standing, group));
        }
        let mut coordinators = Vec::new();
        for coordinator in states.iter().filter_map(RunState::coordinator) {
            let standing = beat_internal(coordinator.group(), &mut leaders, heartbeats, now);
            coordinators.push((standing, coordinator));
        }

        let mut most_missed = 0;
        let mut uncovered = Vec::new();
        let mut overdue = Vec::new();
        for replica in states.iter().filter_map(RunState::log) {
            let group = replica.group();
            if skipped > 0 {
                group.count_skipped_beats(skipped, options.heartbeat, now);
            }
            let standing = group.count_beat();
            leaders.record(standing);
            match standing {
                Standing::Leading => {
                    let is_covered = heartbeats.add(group, now);
                    if !is_covered {
                        uncovered.push(group);
                    }
                }
                Standing::Overdue { .. } => overdue.push((standing, replica)),
                Standing::Following { missed, .. } => most_missed = most_missed.max(missed),
            }
            if group.has_grown() {
                self.context.peers().copy_pace().record_append(now);
            }
        }

        heartbeats.send(now);
        let is_calm = uncovered.is_empty() && overdue.is_empty();
        let spare = options.beats_to_spare(most_missed).min(options.max_heartbeat_stride() - 1).min(MAX_SKIPPED_BEATS);
        // Each uncovered log sends its heartbeats with every `stride`-th beat. The ids spread the logs over the beats.
        let stride = (uncovered.len().div_ceil(LOGS_PER_BEAT) as u64).clamp(1, options.max_heartbeat_stride());
        for group in uncovered {
            if group.key().group.get() % stride == beat % stride {
                group.send_heartbeats();
            }
        }

        if let Some((standing, catalog)) = catalog {
            catalog.allow_campaign(leaders.needs_election(standing));
        }
        for (standing, coordinator) in coordinators {
            coordinator.group().allow_campaign(leaders.needs_election(standing));
        }
        let contenders = overdue.iter().filter(|(standing, _)| leaders.needs_election(*standing));
        let contenders: Vec<Contender> = contenders.filter_map(|(_, replica)| self.contender(replica)).collect();
        if contenders.len() > MAX_ELECTIONS {
            point!("election-postponed");
        }
        elections.admit(beat, contenders);
        for (_, replica) in overdue {
            replica.group().allow_campaign(elections.is_admitted(log_of(replica)));
        }
        Visit { at: now, spare: if is_calm { spare } else { 0 }, skipped: 0 }
    }

    fn leader_nodes(&self) -> LeaderNodes {
        LeaderNodes::new(&self.context.config().group, self.context.peers().reliability().is_self_unreliable())
    }

    /// Returns `None` if the replica has no reason to campaign.
    fn contender(&self, replica: &LogReplica) -> Option<Contender> {
        let is_used = self.is_used(replica);
        (is_used || self.campaigns_unused(replica)).then_some(Contender { log: log_of(replica), is_used })
    }
}

/// Counts a beat of the catalog or of a coordinator.
fn beat_internal<M: Machine>(
    group: &Group<M>,
    leaders: &mut LeaderNodes,
    heartbeats: &mut HeartbeatSender,
    now: Duration,
) -> Standing {
    let standing = group.count_beat();
    leaders.record(standing);
    group.readers().add_node();
    if standing == Standing::Leading && !heartbeats.add(group, now) {
        group.send_heartbeats();
    }
    standing
}

/// Like [`beat_internal`], at a beat without the node's heartbeats.
fn beat_alone<M: Machine>(group: &Group<M>, leaders: &LeaderNodes) {
    let standing = group.count_beat();
    if standing == Standing::Leading {
        group.send_heartbeats();
    }
    group.allow_campaign(leaders.needs_election(standing));
}

fn log_of(replica: &LogReplica) -> LogId {
    replica.group().key().group
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_left_out_only_if_they_are_many_and_the_beats_are_in_time() {
        let allows_skip = |spare, skipped, ms, cost| {
            Visit { at: Duration::ZERO, spare, skipped }.allows_skip(
                Duration::from_millis(ms),
                cost,
                &GroupOptions::DEFAULT,
            )
        };
        assert_eq!([192, 193].map(|cost| allows_skip(2, 0, 150, cost)), [false, true]);
        assert_eq!([384, 385].map(|cost| allows_skip(2, 1, 300, cost)), [false, true]);
        assert!(!allows_skip(2, 2, 450, 9_000));
        assert!(!allows_skip(2, 0, 380, 9_000), "the beat is late");
        assert!(!allows_skip(0, 0, 150, 9_000), "a log needs attention");
    }
}

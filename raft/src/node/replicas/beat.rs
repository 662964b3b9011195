//! The one timer of a node's replicas. With each beat, the node sends its heartbeats, and followers without
//! a leader get the permission to campaign.
//!
//! The work of a beat is bounded, so that a node with many logs becomes slower instead of losing
//! its leaders:
//!
//! - If the heartbeats of the node do not cover many logs, each sends its own with every second or third beat.
//! - A bounded number of logs campaigns at a time: see [`elections`](super::elections).
//!
//! Neither applies to the catalog and the coordinators. Followers count beats, not time. A node
//! that is slow or paused beats less often, and does not mistake its own delay for silence.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::{LogId, point};

use super::Replicas;
use super::elections::{Contender, Elections, LeaderNodes};
use crate::group::{Group, Standing};
use crate::log::LogReplica;
use crate::machine::Machine;
use crate::node::leadership::MAX_ELECTIONS;
use crate::node::table::LogState;
use crate::peers::heartbeats::HeartbeatSender;

/// Number of logs that send their own heartbeats with one beat, as long as the election timeout allows it.
const LOGS_PER_BEAT: usize = 96;

impl Replicas {
    /// Beats until the node ends.
    pub(crate) async fn run_beats(self: Arc<Self>) {
        let mut elections = Elections::new(&self.context.config().group);
        let mut heartbeats = HeartbeatSender::new(Arc::clone(self.context.peers()));
        for beat in 0.. {
            let _ =
                self.context.clock().timeout(self.context.config().group.heartbeat, heartbeats.receive_answers()).await;
            self.rounds.on_beat();
            let states: Vec<LogState> = self.table.lock().active().values().map(|here| here.state.clone()).collect();
            self.beat(beat, &states, &mut elections, &mut heartbeats);
        }
    }

    fn beat(&self, beat: u64, states: &[LogState], elections: &mut Elections, heartbeats: &mut HeartbeatSender) {
        let now = self.context.clock().monotonic();
        let mut leaders = LeaderNodes::new(&self.context.config().group);
        let catalog =
            self.catalog.replica().map(|catalog| (beat_internal(&catalog, &mut leaders, heartbeats, now), catalog));
        let coordinators = states.iter().filter_map(LogState::coordinator);
        let coordinators: Vec<_> =
            coordinators.map(|it| (beat_internal(it.group(), &mut leaders, heartbeats, now), it)).collect();

        let mut uncovered = Vec::new();
        let mut overdue = Vec::new();
        for replica in states.iter().filter_map(LogState::log) {
            let group = replica.group();
            let standing = replica.group().count_beat();
            leaders.record(standing);
            match standing {
                Standing::Leading if !heartbeats.add(group, now) => uncovered.push(group),
                Standing::Overdue { .. } => overdue.push((standing, replica)),
                Standing::Leading | Standing::Following { .. } => {}
            }
            if group.has_grown() {
                self.context.peers().copy_pace().record_append(now);
            }
        }
        heartbeats.send(now);
        let stride = (uncovered.len().div_ceil(LOGS_PER_BEAT) as u64)
            .clamp(1, self.context.config().group.max_heartbeat_stride());
        uncovered
            .into_iter()
            .filter(|group| group.key().group.get() % stride == beat % stride)
            .for_each(Group::send_heartbeats);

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
    // The node itself reads it.
    group.readers().on_read();
    if standing == Standing::Leading && !heartbeats.add(group, now) {
        group.send_heartbeats();
    }
    standing
}

fn log_of(replica: &LogReplica) -> LogId {
    replica.group().key().group
}

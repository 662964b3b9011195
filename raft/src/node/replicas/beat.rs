//! The one timer of a node's replicas. With each beat, leaders send heartbeats, and followers without
//! a leader get the permission to campaign.
//!
//! The work of a beat is bounded, so that a node with many logs becomes slower instead of losing
//! its leaders:
//!
//! - With many replicas awake, each log sends its heartbeats with every second or third beat.
//! - A bounded number of logs campaigns at a time: see [`elections`](super::elections).
//!
//! Neither applies to the catalog and the coordinators. Followers count beats, not time. A node
//! that is slow or paused beats less often, and does not mistake its own delay for silence.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_protocol::{LogId, Offset, point};

use super::Replicas;
use super::elections::{Contender, Elections, LeaderNodes};
use crate::group::{Group, Standing};
use crate::log::LogReplica;
use crate::machine::Machine;
use crate::node::leadership::MAX_ELECTIONS;
use crate::node::table::LogState;

/// Number of awake logs whose heartbeats one beat sends, as long as the election timeout allows it.
const LOGS_PER_BEAT: usize = 256;

impl Replicas {
    /// Beats until the node ends.
    pub(crate) async fn run_beats(self: Arc<Self>) {
        let mut elections = Elections::new(&self.context.config().group);
        let mut ends = BTreeMap::new();
        for beat in 0.. {
            self.context.clock().sleep(self.context.config().group.heartbeat).await;
            self.rounds.on_beat();
            let states: Vec<LogState> = self.table.lock().active().values().map(|here| here.state.clone()).collect();
            self.beat(beat, &states, &mut elections);
            ends = self.notice_appends(&states, &ends);
        }
    }

    /// Slows copies down if a log has grown beyond its end `before`. Returns the present ends.
    fn notice_appends(&self, states: &[LogState], before: &BTreeMap<LogId, Offset>) -> BTreeMap<LogId, Offset> {
        // A learner's own end grows with its copy.
        let end_of = |replica: &LogReplica| match replica.group().votes() {
            true => Some((log_of(replica), replica.range().end())),
            false => Some((log_of(replica), Offset::new(replica.group().reported_end()?))),
        };
        let ends: BTreeMap<_, _> = states.iter().filter_map(LogState::log).filter_map(end_of).collect();
        if ends.iter().any(|(log, end)| before.get(log).is_some_and(|before| before < end)) {
            self.context.peers().copy_pace().record_append(self.context.clock().monotonic());
        }
        ends
    }

    fn beat(&self, beat: u64, states: &[LogState], elections: &mut Elections) {
        let mut leaders = LeaderNodes::new(&self.context.config().group);
        let catalog = self.catalog.replica().map(|catalog| (beat_internal(&catalog, &mut leaders), catalog));
        let coordinators = states.iter().filter_map(LogState::coordinator);
        let coordinators: Vec<_> = coordinators.map(|it| (beat_internal(it.group(), &mut leaders), it)).collect();

        let stride =
            (states.len().div_ceil(LOGS_PER_BEAT) as u64).clamp(1, self.context.config().group.max_heartbeat_stride());
        let mut overdue = Vec::new();
        for replica in states.iter().filter_map(LogState::log) {
            let group = replica.group();
            let standing = replica.group().count_beat();
            leaders.record(standing);
            match standing {
                Standing::Leading if group.key().group.get() % stride == beat % stride => group.send_heartbeats(),
                Standing::Overdue { .. } => overdue.push((standing, replica)),
                Standing::Leading | Standing::Following { .. } => {}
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
    }

    /// Returns `None` if the replica has no reason to campaign.
    fn contender(&self, replica: &LogReplica) -> Option<Contender> {
        let is_used = self.is_used(replica);
        (is_used || self.campaigns_unused(replica)).then_some(Contender { log: log_of(replica), is_used })
    }
}

/// Counts a beat of the catalog or of a coordinator, whose leaders send heartbeats with each one.
fn beat_internal<M: Machine>(group: &Group<M>, leaders: &mut LeaderNodes) -> Standing {
    let standing = group.count_beat();
    leaders.record(standing);
    if standing == Standing::Leading {
        group.send_heartbeats();
    }
    standing
}

fn log_of(replica: &LogReplica) -> LogId {
    replica.group().key().group
}

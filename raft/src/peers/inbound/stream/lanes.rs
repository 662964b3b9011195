//! The lanes of an inbound stream.
//!
//! A pipeline is one run of appends from a leader to a follower, with several in flight. Its sender numbers it, and
//! begins a new one after a failure. A lane is the receiving end of a pipeline: it passes the appends to the local
//! replica, and returns the answers in order.
//!
//! `InboundStream::lanes` holds the lanes by id. `InboundStream::current_lanes` holds the id of the newest lane for
//! each [`LaneKey`], and every such id is in `lanes`. A lane is in one of three states:
//!
//! | state | `append_tx` | current | purpose |
//! |---|---|---|---|
//! | open | `Some` | yes | It passes appends to the replica. |
//! | draining | `None` | no | A newer pipeline has replaced it. It answers its remaining appends. |
//! | ended | `None` | yes | It refuses later appends of its pipeline. |

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::{FutureExt, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use quipu_formats::peer::refusal::Reason;
use quipu_formats::peer::{self, Refusal, reply};
use quipu_protocol::ReplicaId;
use quipu_storage::journal::{EntryId, ReplicaKey};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::{Answered, InboundStream};
use crate::peers::framing::convert;
use crate::peers::inbound::requests::{Address, LaneKey, announce, stopped};
use crate::peers::{Peers, refusal};
use crate::types::{self, TypeConfig};

/// The receiving end of one pipeline.
pub(super) struct AppendLane {
    key: LaneKey,
    pipeline: u64,
    /// Passes appends to the replica; `None` once the lane is closed.
    append_tx: Option<mpsc::UnboundedSender<AppendEntriesRequest<TypeConfig>>>,
    /// Appends without an answer, oldest first.
    unanswered: VecDeque<PendingAppend>,
}

/// An append that waits for the replica's answer.
struct PendingAppend {
    request: u64,
    /// The last entry that a successful answer acknowledges.
    last_entry: Option<EntryId>,
}

/// An answer from a lane, or the end of that lane.
pub(super) struct LaneEvent {
    lane_id: u64,
    /// Answer to the oldest unanswered append; `None` if the lane has ended.
    answer: Option<reply::Kind>,
}

impl InboundStream {
    /// Passes the append with the request id `id` to the replica. Appends of one pipeline keep the order of their
    /// arrival, and do not wait for each other's answers.
    pub(super) fn enter_lane(&mut self, id: u64, to: Address, pipeline: u64, append: AppendEntriesRequest<TypeConfig>) {
        let lane_id = match self.current_lanes.get(&to.key()) {
            Some(&current) if self.lanes.get(&current).is_some_and(|lane| lane.pipeline == pipeline) => current,
            _ => self.open_lane(to, pipeline),
        };
        // The lane is always there: it was just found or opened.
        let Some(lane) = self.lanes.get_mut(&lane_id) else { return };
        match &lane.append_tx {
            Some(append_tx) => {
                lane.unanswered.push_back(PendingAppend { request: id, last_entry: last_acknowledged(&append) });
                // If the receiver is gone, the end of the lane answers this request.
                let _ = append_tx.send(append);
            }
            None => self.answer(Answered { request: id, kind: reply::Kind::Refusal(pipeline_ended()) }),
        }
    }

    /// Opens a lane for a pipeline. It replaces the lane of the pipeline before.
    fn open_lane(&mut self, to: Address, pipeline: u64) -> u64 {
        self.last_lane += 1;
        let lane_id = self.last_lane;
        // The channel needs no bound of its own, because `MAX_HANDLED` limits the requests in progress, and each
        // append in the channel is one of them.
        let (append_tx, append_rx) = mpsc::unbounded_channel();
        let opened = AppendLane { key: to.key(), pipeline, append_tx: Some(append_tx), unanswered: VecDeque::new() };
        self.lanes.insert(lane_id, opened);
        self.lane_events.push(answer_stream(Arc::clone(&self.peers), lane_id, to, append_rx).boxed());
        if let Some(replaced_id) = self.current_lanes.insert(to.key(), lane_id) {
            // An open lane drains: it still answers the appends that it has received. An ended lane has none left.
            match self.lanes.get_mut(&replaced_id) {
                Some(lane) if lane.append_tx.is_some() => lane.append_tx = None,
                _ => {
                    self.lanes.remove(&replaced_id);
                }
            }
        }
        lane_id
    }

    /// Sends the answer in `event` to the leader, or ends the lane.
    pub(super) fn handle_lane_event(&mut self, event: LaneEvent) {
        // `forget_replica` can end a lane before its answers arrive. Its appends were refused then, so a late answer
        // finds no lane or no pending append, and is dropped.
        let Some(lane) = self.lanes.get_mut(&event.lane_id) else { return };
        match event.answer {
            Some(kind) => {
                if let Some(PendingAppend { request, last_entry }) = lane.unanswered.pop_front() {
                    let (group, _sender, replica) = lane.key;
                    // This reports the acknowledgement to the simulator.
                    announce(ReplicaKey { group, replica }, last_entry, &kind);
                    self.answer(Answered { request, kind });
                }
            }
            None => self.lane_ended(event.lane_id),
        }
    }

    /// Closes a lane and refuses its remaining appends. The current lane of a replica is kept, so that it refuses
    /// later appends of its pipeline. Nothing is kept for a replica that does not run here.
    fn lane_ended(&mut self, lane_id: u64) {
        let Some(lane) = self.lanes.get_mut(&lane_id) else { return };
        lane.append_tx = None;
        let key = lane.key;
        let unanswered = std::mem::take(&mut lane.unanswered);
        let (group, _sender, to) = key;
        let is_current = self.current_lanes.get(&key) == Some(&lane_id);
        let is_here = self.peers.registry().get(group).is_some_and(|local| local.replica == to);
        if !is_current {
            self.lanes.remove(&lane_id);
        } else if !is_here {
            self.lanes.remove(&lane_id);
            self.current_lanes.remove(&key);
        }
        for PendingAppend { request, .. } in unanswered {
            self.answer(Answered { request, kind: reply::Kind::Refusal(pipeline_ended()) });
        }
    }

    /// Ends the lanes of a local replica that was removed, or that sleeps because its Raft group is idle.
    pub(super) fn forget_replica(&mut self, key: ReplicaKey) {
        // Keys sort by group, sender and recipient, so this range has all current lanes of the group.
        let bound = |replica| (key.group, ReplicaId::new(replica), ReplicaId::new(replica));
        let lanes_of_group = self.current_lanes.range(bound(0)..=bound(u64::MAX));
        let ended: Vec<u64> =
            lanes_of_group.filter(|((.., to), _)| *to == key.replica).map(|(_, lane)| *lane).collect();
        for lane in ended {
            self.lane_ended(lane);
        }
    }
}

/// Stream of answers to the appends of one lane, in order. Ends after a failure, or when no
/// more appends can come.
fn answer_stream(
    peers: Arc<Peers>,
    lane_id: u64,
    to: Address,
    append_rx: mpsc::UnboundedReceiver<AppendEntriesRequest<TypeConfig>>,
) -> impl Stream<Item = LaneEvent> + Send {
    let appends = UnboundedReceiverStream::new(append_rx);
    let answers = async move {
        match to.find(&peers).await {
            Ok(endpoint) => {
                // The pointer is weak, so that this closure does not keep a removed replica alive.
                let local = Arc::downgrade(&endpoint);
                let to_reply = move |answer| match answer {
                    Ok(answer) => reply::Kind::Appended(peer::Appended {
                        // If no reader waits here, the leader may report commits with its next entry or heartbeat.
                        is_unread: local.upgrade().is_some_and(|endpoint| endpoint.readers().are_absent()),
                        ..convert::send_appended(answer)
                    }),
                    Err(why) => reply::Kind::Refusal(stopped(why)),
                };
                endpoint.append_all(appends.boxed()).map(to_reply).boxed()
            }
            // The other appends are refused when the lane ends.
            Err(refusal) => futures_util::stream::iter([reply::Kind::Refusal(refusal)]).boxed(),
        }
    };
    let ended = futures_util::stream::iter([LaneEvent { lane_id, answer: None }]);
    let answered = move |answer| LaneEvent { lane_id, answer: Some(answer) };
    answers.into_stream().flatten().map(answered).chain(ended)
}

/// Returns the last entry that the follower has if `append` succeeds: its last entry, or else the entry before it.
fn last_acknowledged(append: &AppendEntriesRequest<TypeConfig>) -> Option<EntryId> {
    match append.entries.last() {
        Some(entry) => Some(types::entry_id(&entry.log_id)),
        None => append.prev_log_id.as_ref().map(types::entry_id),
    }
}

/// Returns the refusal for an append whose lane has ended: an earlier append failed, a newer pipeline has begun, or the
/// replica was removed or sleeps.
fn pipeline_ended() -> Refusal {
    refusal(Reason::Stopped, "an earlier append of the pipeline failed, or a newer pipeline has begun")
}

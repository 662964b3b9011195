//! The lanes of an inbound stream.
//!
//! A pipeline is one run of appends from a leader to a follower, with several in flight. Its sender numbers it, and
//! begins a new one after a failure. A lane is the receiving end of a pipeline: it passes the appends to the local
//! replica, and returns the answers in order.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::{FutureExt, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use quipu_formats::peer::{self, Refusal, refusal as refused, reply};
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
    entrance: Option<mpsc::UnboundedSender<AppendEntriesRequest<TypeConfig>>>,
    /// Requests without an answer, in order, each with the last entry that its success acknowledges.
    unanswered: VecDeque<(u64, Option<EntryId>)>,
}

/// Answer to the next append of a lane; `None` at its end.
pub(super) struct LaneEvent {
    lane: u64,
    answer: Option<reply::Kind>,
}

impl InboundStream {
    /// Passes the append with the request id `id` to the replica. Appends of one pipeline keep the order of their
    /// arrival, and do not wait for each other's answers.
    pub(super) fn enter_lane(&mut self, id: u64, to: Address, pipeline: u64, append: AppendEntriesRequest<TypeConfig>) {
        let number = match self.current_lanes.get(&to.key()) {
            Some(&current) if self.lanes.get(&current).is_some_and(|lane| lane.pipeline == pipeline) => current,
            _ => self.open_lane(to, pipeline),
        };
        let Some(lane) = self.lanes.get_mut(&number) else { return };
        match &lane.entrance {
            Some(entrance) => {
                let last = append.entries.last().map(|entry| &entry.log_id).or(append.prev_log_id.as_ref());
                lane.unanswered.push_back((id, last.map(types::entry_id)));
                // If the receiver is gone, the end of the lane answers this request.
                let _ = entrance.send(append);
            }
            None => self.answer(Answered { request: id, kind: reply::Kind::Refusal(session_ended()) }),
        }
    }

    /// Opens a lane for a pipeline. It replaces the lane of the pipeline before.
    fn open_lane(&mut self, to: Address, pipeline: u64) -> u64 {
        self.last_lane += 1;
        let number = self.last_lane;
        // The channel needs no bound of its own, because its content counts as requests in progress.
        let (entrance, entered) = mpsc::unbounded_channel();
        let opened = AppendLane { key: to.key(), pipeline, entrance: Some(entrance), unanswered: VecDeque::new() };
        self.lanes.insert(number, opened);
        self.lane_events.push(lane(Arc::clone(&self.peers), number, to, entered).boxed());
        if let Some(before) = self.current_lanes.insert(to.key(), number) {
            // An open lane still answers the appends that have entered it.
            match self.lanes.get_mut(&before) {
                Some(lane) if lane.entrance.is_some() => lane.entrance = None,
                _ => {
                    self.lanes.remove(&before);
                }
            }
        }
        number
    }

    pub(super) fn lane_event(&mut self, event: LaneEvent) {
        let Some(lane) = self.lanes.get_mut(&event.lane) else { return };
        match event.answer {
            Some(kind) => {
                if let Some((request, last)) = lane.unanswered.pop_front() {
                    let (group, _, replica) = lane.key;
                    announce(ReplicaKey { group, replica }, last, &kind);
                    self.answer(Answered { request, kind });
                }
            }
            None => self.lane_ended(event.lane),
        }
    }

    /// Closes a lane and refuses its remaining appends. The current lane of a replica is kept, so that it refuses
    /// later appends of its pipeline. Nothing is kept for a replica that does not run here.
    fn lane_ended(&mut self, number: u64) {
        let Some(lane) = self.lanes.get_mut(&number) else { return };
        lane.entrance = None;
        let key = lane.key;
        let unanswered = std::mem::take(&mut lane.unanswered);
        let (group, _, to) = key;
        let is_current = self.current_lanes.get(&key) == Some(&number);
        let is_here = self.peers.registry().get(group).is_some_and(|local| local.replica == to);
        if !is_current || !is_here {
            self.lanes.remove(&number);
        }
        if is_current && !is_here {
            self.current_lanes.remove(&key);
        }
        for (request, _) in unanswered {
            self.answer(Answered { request, kind: reply::Kind::Refusal(session_ended()) });
        }
    }

    /// Ends the lanes of a local replica that was removed or has fallen asleep.
    pub(super) fn forget_replica(&mut self, key: ReplicaKey) {
        let bound = |replica| (key.group, ReplicaId::new(replica), ReplicaId::new(replica));
        let of_group = self.current_lanes.range(bound(0)..=bound(u64::MAX));
        let ended: Vec<u64> = of_group.filter(|((.., to), _)| *to == key.replica).map(|(_, lane)| *lane).collect();
        for lane in ended {
            self.lane_ended(lane);
        }
    }
}

/// Stream of answers to the appends of one lane, in order. Ends after a failure, or when no
/// more appends can come.
fn lane(
    peers: Arc<Peers>,
    number: u64,
    to: Address,
    entered: mpsc::UnboundedReceiver<AppendEntriesRequest<TypeConfig>>,
) -> impl Stream<Item = LaneEvent> + Send {
    let entered = UnboundedReceiverStream::new(entered);
    let answers = async move {
        match to.find(&peers).await {
            Ok(endpoint) => {
                let local = Arc::downgrade(&endpoint);
                let kind = move |answer| match answer {
                    Ok(answer) => reply::Kind::Appended(peer::Appended {
                        is_unread: local.upgrade().is_some_and(|endpoint| endpoint.readers().are_absent()),
                        ..convert::send_appended(answer)
                    }),
                    Err(why) => reply::Kind::Refusal(stopped(why)),
                };
                endpoint.append_all(entered.boxed()).map(kind).boxed()
            }
            // The other appends are refused when the lane ends.
            Err(refusal) => futures_util::stream::iter([reply::Kind::Refusal(refusal)]).boxed(),
        }
    };
    let ended = futures_util::stream::iter([LaneEvent { lane: number, answer: None }]);
    let answered = move |answer| LaneEvent { lane: number, answer: Some(answer) };
    answers.into_stream().flatten().map(answered).chain(ended)
}

fn session_ended() -> Refusal {
    refusal(refused::Reason::Stopped, "an earlier append of the pipeline failed, or a newer pipeline has begun")
}

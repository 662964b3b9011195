//! The appends to one replica: several are in flight, and openraft gets their answers in order.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::{FutureExt, Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, AppendResult};

use super::{ReplicaLink, RpcError, unreachable};
use crate::group::{Acknowledgement, SpareFollower};
use crate::peers::bounds::{MAX_APPEND_BYTES_IN_FLIGHT, MAX_APPENDS_IN_FLIGHT};
use crate::peers::outbound::commit_notices::{Combined, CommitNotices};
use crate::peers::outbound::matched::{AppendReply, Contradiction};
use crate::runtime::InFlight;
use crate::types::{AppendAnswer, RaftLogId, TypeConfig, payload_bytes};

/// Appends to one replica: several in flight, answered in order.
pub(super) struct Appends<'s, S> {
    link: &'s ReplicaLink,
    pipeline: u64,
    /// `None` once the input has ended.
    input: Option<S>,
    notices: CommitNotices,
    spare: Arc<SpareFollower>,
    under_way: InFlight<dyn Future<Output = Sent> + Send>,
    /// Total size of the appends in flight.
    bytes: usize,
    /// An answered append whose answer is held back until openraft has received those for the notices that it
    /// replaced.
    answered: Option<Sent>,
}

/// An append and its answer.
struct Sent {
    previous: Option<RaftLogId>,
    last: Option<RaftLogId>,
    bytes: usize,
    /// Number of commit notices that were not sent, and that this answer stands for too.
    replaces: usize,
    answer: Result<AppendReply, RpcError>,
}

impl<'s, S> Appends<'s, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    pub(super) fn new(link: &'s ReplicaLink, input: S) -> Self {
        let pipeline = link.peers.next_pipeline.fetch_add(1, Ordering::Relaxed);
        let notices = CommitNotices::default();
        let under_way = InFlight::new();
        let leader = link.peers.registry().get(link.group);
        let spare = leader.map(|local| local.endpoint.spare_follower()).unwrap_or_default();
        Self { link, pipeline, input: Some(input), spare, notices, under_way, bytes: 0, answered: None }
    }

    /// Returns the next answer. A failure is the last one.
    pub(super) async fn next(
        state: Option<Box<Self>>,
    ) -> Option<(Result<AppendResult<TypeConfig>, RpcError>, Option<Box<Self>>)> {
        let mut state = state?;
        if let Some(sent) = state.answered.take() {
            return Some(state.answer(sent));
        }
        let clock = &state.link.peers.environment().clock;
        loop {
            state.notices.is_unread = state.link.is_unread.load(Ordering::Relaxed);
            let has_input = state.input.is_some();
            let next_request = async {
                state.spare.wait(state.link.to, &**clock).await;
                next_of(&mut state.input).await
            };
            let deadline = state.notices.deadline();
            let is_due = async { clock.sleep(deadline.unwrap_or_default().saturating_sub(clock.monotonic())).await };
            let has_room = state.under_way.is_empty()
                || (state.under_way.len() < MAX_APPENDS_IN_FLIGHT && state.bytes < MAX_APPEND_BYTES_IN_FLIGHT);
            tokio::select! {
                biased;
                Some(sent) = state.under_way.oldest() => {
                    state.bytes -= sent.bytes;
                    return Some(state.answer(sent));
                }
                request = next_request, if has_room && has_input => match request {
                    Some(request) => {
                        let appends = state.notices.on_append(request, clock.monotonic());
                        for append in appends.into_iter().flatten() {
                            state.send(append);
                        }
                    }
                    None => {
                        state.input = None;
                        state.send_notice();
                    }
                },
                () = is_due, if deadline.is_some() => state.send_notice(),
                else => return None,
            }
        }
    }

    fn send_notice(&mut self) {
        if let Some(notice) = self.notices.flush() {
            self.send(notice);
        }
    }

    fn send(&mut self, Combined { append: request, replaces }: Combined) {
        let bytes = request.entries.iter().map(payload_bytes).sum();
        let previous = request.prev_log_id;
        let last = request.last_log_id();
        self.bytes += bytes;
        let answer = self.link.append(&request, self.pipeline);
        self.under_way.push(answer.map(move |answer| Sent { previous, last, bytes, replaces, answer }).boxed());
    }

    /// Returns the next answer for openraft, and the state unless the stream ends with it. Each notice that `sent` has
    /// replaced gets an answer of its own first.
    fn answer(mut self: Box<Self>, sent: Sent) -> (Result<AppendResult<TypeConfig>, RpcError>, Option<Box<Self>>) {
        // A failure ends the stream, so that it needs only one answer.
        if sent.replaces > 0 && sent.answer.as_ref().is_ok_and(|answered| answered.response.is_success()) {
            quipu_protocol::point!("commit-notice-replaced");
            let previous = sent.previous;
            self.answered = Some(Sent { replaces: sent.replaces - 1, ..sent });
            return (Ok(Ok(previous)), Some(self));
        }
        let response = match sent.answer.and_then(|reply| self.check(sent.previous, sent.last, reply)) {
            Ok(response) => response,
            Err(error) => return (Err(error), None),
        };

        // Appends after a failure were refused as well.
        let goes_on = response.is_success();
        if goes_on && let Some(last) = sent.last {
            let peers = &self.link.peers;
            let node = self.link.node;
            let receives_copies = peers.copy_pace().is_copying_to(node, &*peers.environment().clock);
            let acknowledgement = Acknowledgement {
                follower: self.link.to,
                index: last.index,
                is_unread: self.link.is_unread.load(Ordering::Relaxed),
                may_stall: receives_copies || peers.reliability().is_unreliable(node),
            };
            self.spare.on_acknowledged(acknowledgement, peers.withheld());
        }
        let answer = response.into_result(sent.previous, sent.last).map_err(|error| unreachable(&error));
        (answer, goes_on.then_some(self))
    }

    /// Checks a reply against the earlier ones. Refuses the peer's disk if that has lost acknowledged entries.
    fn check(
        &self,
        previous: Option<RaftLogId>,
        last: Option<RaftLogId>,
        reply: AppendReply,
    ) -> Result<AppendAnswer, RpcError> {
        let checked = self.link.matched.lock().check(previous, last, reply);
        if let Err(Contradiction::Reverted { boot }) = checked {
            self.link.peers.disk_reverted(self.link.node, boot);
        }
        checked.map_err(|error| unreachable(&error))
    }
}

impl<S> Drop for Appends<'_, S> {
    fn drop(&mut self) {
        self.spare.on_stream_end(self.link.to);
    }
}

async fn next_of<S: Stream + Unpin>(input: &mut Option<S>) -> Option<S::Item> {
    match input {
        Some(input) => input.next().await,
        None => None,
    }
}

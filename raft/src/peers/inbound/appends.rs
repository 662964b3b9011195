//! Passes a leader's appends to the local replica. They overlap while the disk has space. On a nearly full disk,
//! they are checked and written one at a time.

use std::sync::Arc;

use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt, TryStreamExt as _};
use openraft::raft::AppendEntriesRequest;
use quipu_storage::journal::Journal;

use super::error::EndpointError;
use crate::group::Group;
use crate::machine::{Machine, Raft};
use crate::peers::bounds::MAX_APPEND_BYTES_IN_FLIGHT;
use crate::runtime::{InFlight, scope};
use crate::types::{AppendAnswer, TypeConfig, payload_bytes};

type Requests = BoxStream<'static, AppendEntriesRequest<TypeConfig>>;
type Answer = Result<AppendAnswer, EndpointError>;
type Answers = BoxStream<'static, Answer>;

/// Handles `requests` in order. Ends when the space becomes low, or is no longer low. The sender
/// then begins another stream.
pub(super) fn handle<M: Machine>(group: &Group<M>, requests: Requests) -> Answers {
    let answers = match group.space_gate().journal().low_space() {
        Some(_) => one_at_a_time(group, requests),
        None => pipelined(group, requests),
    };
    let missed_beats = group.missed_beats();
    answers.inspect_ok(move |answer| missed_beats.on_answer(answer)).boxed()
}

/// Lets appends overlap, up to the journal's window of unwritten bytes. More would be unsafe, because the journal
/// notices a shortage of space only when it writes them.
fn pipelined<M: Machine>(group: &Group<M>, requests: Requests) -> Answers {
    let raft = group.raft().clone();
    let journal = group.space_gate().journal().clone();
    let window = usize::try_from(journal.window_bytes()).unwrap_or(usize::MAX).min(MAX_APPEND_BYTES_IN_FLIGHT);
    let pipeline = Pipeline {
        raft,
        journal,
        requests,
        has_ended: false,
        waiting: None,
        unanswered: InFlight::new(),
        bytes: 0,
        window,
    };
    let answers = futures_util::stream::unfold(Some(Box::new(pipeline)), |pipeline| async {
        let mut pipeline = pipeline?;
        let answer = pipeline.next_answer().await?;
        let goes_on = answer.as_ref().is_ok_and(AppendAnswer::is_success);
        Some((answer, goes_on.then_some(pipeline)))
    });
    answers.boxed()
}

/// The overlapping appends of one stream. Unlike openraft's `stream_append`, it needs no task.
struct Pipeline {
    raft: Raft,
    journal: Journal,
    requests: Requests,
    has_ended: bool,
    /// The next request and its size, until the window has room for it.
    waiting: Option<(AppendEntriesRequest<TypeConfig>, usize)>,
    unanswered: InFlight<dyn Future<Output = (Answer, usize)> + Send>,
    /// Size of `unanswered`. Invariant: `bytes <= window`.
    bytes: usize,
    window: usize,
}

impl Pipeline {
    async fn next_answer(&mut self) -> Option<Answer> {
        loop {
            if let Some((request, bytes)) = self.waiting.take_if(|(_, bytes)| self.bytes + *bytes <= self.window) {
                self.begin(request, bytes);
            }
            tokio::select! {
                biased;
                request = self.requests.next(), if !self.has_ended && self.waiting.is_none() => match request {
                    Some(request) => {
                        let bytes = request.entries.iter().map(payload_bytes).sum::<usize>().min(self.window);
                        self.waiting = Some((request, bytes));
                    }
                    None => self.has_ended = true,
                },
                Some((answer, bytes)) = self.unanswered.oldest() => {
                    self.bytes -= bytes;
                    return Some(answer);
                }
                else => return None,
            }
        }
    }

    fn begin(&mut self, request: AppendEntriesRequest<TypeConfig>, bytes: usize) {
        if self.journal.low_space().is_some() {
            self.has_ended = true;
            return;
        }
        let raft = self.raft.clone();
        let mut call = async move { (append(&raft, request).await, bytes) }.boxed();
        // The first poll passes the request to openraft.
        if let Some(answered) = (&mut call).now_or_never() {
            call = std::future::ready(answered).boxed();
        }
        self.bytes += bytes;
        self.unanswered.push(call);
    }
}

pub(super) async fn append(raft: &Raft, request: AppendEntriesRequest<TypeConfig>) -> Answer {
    raft.append_entries(request).await.map(AppendAnswer::from).map_err(EndpointError::raft)
}

/// Appends do not overlap, so that each one finds the space that the others have left.
fn one_at_a_time<M: Machine>(group: &Group<M>, requests: Requests) -> Answers {
    let raft = group.raft().clone();
    let gate = Arc::clone(group.space_gate());
    let environment = group.environment().clone();
    let answers = futures_util::stream::unfold(Some(requests), move |requests| {
        let raft = raft.clone();
        let gate = Arc::clone(&gate);
        scope(&environment, async move {
            let mut requests = requests?;
            let request = requests.next().await?;
            let answer = match gate.check::<M>(&request) {
                Ok(()) => append(&raft, request).await,
                Err(no_space) => Err(no_space.into()),
            };
            let goes_on = answer.as_ref().is_ok_and(AppendAnswer::is_success) && gate.journal().low_space().is_some();
            Some((answer, goes_on.then_some(requests)))
        })
    });
    answers.boxed()
}

//! Passes a leader's appends to the local replica, no faster than its disk's space is checked.

use std::sync::Arc;

use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt as _};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::{Semaphore, mpsc};

use crate::group::Group;
use crate::machine::Machine;
use crate::peers::bounds::{MAX_APPEND_BYTES_IN_FLIGHT, payload_bytes};
use crate::runtime::scope;
use crate::types::{AppendAnswer, TypeConfig};

type Requests = BoxStream<'static, AppendEntriesRequest<TypeConfig>>;
type Answers = BoxStream<'static, Result<AppendAnswer, String>>;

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

/// Appends overlap up to the journal's window: only writing them shows that the space is low.
fn pipelined<M: Machine>(group: &Group<M>, requests: Requests) -> Answers {
    let (raft, journal) = (group.raft().clone(), group.space_gate().journal().clone());
    let most = usize::try_from(journal.window_bytes()).unwrap_or(usize::MAX).min(MAX_APPEND_BYTES_IN_FLIGHT);
    let window = Arc::new(Semaphore::new(most));
    let (admit, mut unanswered) = mpsc::unbounded_channel();
    let requests = requests.then(move |request| {
        let bytes = request.entries.iter().map(payload_bytes).sum::<usize>().min(most);
        let permits = Arc::clone(&window).acquire_many_owned(u32::try_from(bytes).expect("a few megabytes"));
        let admit = admit.clone();
        async move {
            // Nobody waits for the answers if the receiver is gone.
            let _ = admit.send(permits.await);
            request
        }
    });
    let requests = requests.take_while(move |_| std::future::ready(journal.low_space().is_none())).boxed();
    let answers = group.scope(async move { raft.stream_append(requests).boxed() });
    let answer = move |answer: Result<_, openraft::errors::Fatal<TypeConfig>>| {
        drop(unanswered.try_recv());
        answer.map(AppendAnswer::from).map_err(|fatal| fatal.to_string())
    };
    futures_util::stream::once(answers).flatten().map(answer).boxed()
}

/// Appends do not overlap, so that each one finds the space that the others have left.
fn one_at_a_time<M: Machine>(group: &Group<M>, requests: Requests) -> Answers {
    let (raft, gate) = (group.raft().clone(), Arc::clone(group.space_gate()));
    let environment = group.environment().clone();
    let answers = futures_util::stream::unfold(Some(requests), move |requests| {
        let (raft, gate) = (raft.clone(), Arc::clone(&gate));
        scope(&environment, async move {
            let mut requests = requests?;
            let request = requests.next().await?;
            let answer = match gate.check::<M>(&request) {
                Ok(()) => raft.append_entries(request).await.map(AppendAnswer::from).map_err(|error| error.to_string()),
                Err(why) => Err(why),
            };
            let goes_on = answer.as_ref().is_ok_and(AppendAnswer::is_success) && gate.journal().low_space().is_some();
            Some((answer, goes_on.then_some(requests)))
        })
    });
    answers.boxed()
}

//! Cursors and holds that all clients use at once. No answer can be judged by itself; the search
//! for one order of all calls judges them.
//!
//! Each request is sent once, to one node. A repeated request may take effect twice, with others in
//! between, and is no single call any more. After a while all clients change to a new name, so that
//! calls of unknown outcome do not accumulate.

use std::time::Duration;

use quipu_protocol::transport::{ChannelOptions, channel};
use quipu_protocol::v1;
use quipu_protocol::v1::cursor_commit::{Expected, NoPosition};
use quipu_protocol::v1::cursor_hold::State;
use quipu_protocol::v1::cursor_refused::Reason;
use quipu_protocol::v1::cursors_client::CursorsClient;
use quipu_protocol::v1::error::Kind;
use quipu_sdk::{Consistency, LogName};
use tonic::transport::Channel;
use tonic::{ConnectError, Response, Status};

use super::{Context, repeat};
use crate::environment::clock::now;
use crate::history::{Call, CursorAnswer, CursorCall, HoldAnswer, HoldCall, Outcome};

/// Timeout of a request. A commit waits up to a second for others.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Time after which another name is used.
const NAME_LIFETIME: Duration = Duration::from_millis(2_000);
/// Duration of a hold that outlasts a run, however wrong clocks are.
const LONG_MS: u64 = 10 * 365 * 86_400_000;
/// Duration of a hold that may expire during the run.
const SHORT_MS: u64 = 300;
/// Log id for positions. No log has it: positions are only numbers that distinguish commits.
const ELSEWHERE: u64 = 1 << 40;

/// Name of a kind of cursor that all clients use now.
fn name(kind: &str) -> String {
    format!("{kind}-{}", now().as_millis() / NAME_LIFETIME.as_millis())
}

/// An answer, or the knowledge about a call without one.
type Answered<T> = Result<T, Failure>;

enum Failure {
    /// Refused for a reason that the search can use.
    Refused(Kind),
    /// Certainly had no effect.
    NotDone(String),
    /// May have had an effect.
    Unknown(String),
}

impl Failure {
    fn outcome(self) -> Outcome {
        match self {
            Self::Refused(kind) => Outcome::Failed { why: format!("{kind:?}") },
            Self::NotDone(why) => Outcome::Failed { why },
            Self::Unknown(why) => Outcome::Unknown { why },
        }
    }
}

/// A client of a node. It goes to another node after a failure.
struct NodeClient<'a> {
    context: &'a Context,
    log: LogName,
    address: String,
}

impl<'a> NodeClient<'a> {
    fn new(context: &'a Context, log: LogName) -> Self {
        Self { context, log, address: repeat::any_address(context) }
    }

    /// A client that reads from any node, although only the leader may answer.
    fn elsewhere(&self) -> Self {
        Self::new(self.context, self.log.clone())
    }

    async fn once<T, F>(&mut self, request: impl FnOnce(Channel) -> F) -> Answered<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let environment = &self.context.environment;
        let channel = channel(environment, &self.address, ChannelOptions::default())
            .map_err(|error| Failure::NotDone(error.to_string()))?;
        let failure = match environment.clock.timeout(ATTEMPT_TIMEOUT, request(channel)).await {
            Ok(Ok(response)) => return Ok(response.into_inner()),
            Ok(Err(status)) => failure(&status),
            Err(late) => Failure::Unknown(late.to_string()),
        };
        if !matches!(failure, Failure::Refused(_)) {
            self.address = repeat::any_address(self.context);
        }
        Err(failure)
    }
}

fn failure(status: &Status) -> Failure {
    let why = status.message().to_owned();
    match v1::Error::from_status(status).map(|error| error.kind) {
        Some(Some(kind @ Kind::CursorRefused(_))) => Failure::Refused(kind),
        Some(Some(Kind::OutcomeUnknown(_))) => Failure::Unknown(why),
        Some(_) => Failure::NotDone(why),
        None if never_left(status) => Failure::NotDone(why),
        None => Failure::Unknown(why),
    }
}

/// Returns true if there was no connection, so that nothing was sent.
fn never_left(status: &Status) -> bool {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        if error.is::<ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

/// Moves a cursor that all clients move.
pub(super) async fn cursor(context: &Context, log: LogName, pause_ms: u64) {
    let mut asking = NodeClient::new(context, log);
    // Last known position and generation.
    let mut position = None;
    let mut generation = 0;
    while context.is_working() {
        context.pause(pause_ms * 2).await;
        let call = match context.below(10) {
            drawn @ 0..=4 => CursorCall::Commit {
                position: context.shared.counters.values(1)[0],
                // Sometimes uses the generation before the last claim.
                generation: generation - u64::from(generation > 0 && context.below(4) == 0),
                expected: (drawn > 2).then_some(position),
            },
            5 => CursorCall::Claim { generation: generation + context.below(2) },
            6 => CursorCall::Delete,
            _ => CursorCall::Get,
        };
        let cursor = name("contested");
        let named = Call::Cursor { cursor: cursor.clone(), call };
        let operation = context.invoke(asking.log.as_str(), named);
        let mut elsewhere = asking.elsewhere();
        let is_look = call == CursorCall::Get && context.below(2) == 0;
        let asked = if is_look { &mut elsewhere } else { &mut asking };
        let outcome = match ask_cursor(asked, &cursor, call).await {
            Ok(answer) => {
                (position, generation) = last_known(call, answer, position, generation);
                Outcome::Cursor(answer)
            }
            Err(failure) => failure.outcome(),
        };
        context.complete(operation, outcome);
    }
}

/// Position and generation of a cursor after an answer, as far as known.
fn last_known(call: CursorCall, answer: CursorAnswer, position: Option<u64>, generation: u64) -> (Option<u64>, u64) {
    match (call, answer) {
        (CursorCall::Commit { position, generation, .. }, CursorAnswer::Committed) => (Some(position), generation),
        (_, CursorAnswer::Is { position, generation }) => (position, generation),
        (_, CursorAnswer::Fenced { generation }) => (position, generation),
        (_, CursorAnswer::Mismatch { position }) => (position, generation),
        (_, CursorAnswer::Missing | CursorAnswer::Deleted { .. }) => (None, 0),
        (_, CursorAnswer::Committed) => (position, generation),
    }
}

async fn ask_cursor(asking: &mut NodeClient<'_>, cursor: &str, call: CursorCall) -> Answered<CursorAnswer> {
    let log = asking.log.to_string();
    let cursor = cursor.to_owned();
    let answer_of = |cursor: Option<v1::Cursor>| match cursor {
        Some(v1::Cursor { position, generation, .. }) => CursorAnswer::Is { position, generation },
        None => CursorAnswer::Missing,
    };
    let answer = match call {
        CursorCall::Commit { position, generation, expected } => {
            let expected = expected.map(|expected| match expected {
                Some(expected) => Expected::PositionIs(expected),
                None => Expected::NoPosition(NoPosition {}),
            });
            let commit = v1::CursorCommit {
                cursor,
                position,
                of: ELSEWHERE,
                generation,
                expected,
                ..v1::CursorCommit::default()
            };
            let request = v1::CommitCursorRequest { log, commit: Some(commit), ..v1::CommitCursorRequest::default() };
            let committed = asking.once(|to| async { CursorsClient::new(to).commit_cursor(request).await }).await;
            committed.map(|_| CursorAnswer::Committed)
        }
        CursorCall::Claim { generation } => {
            let request = v1::ClaimCursorRequest { log, cursor, generation, ..v1::ClaimCursorRequest::default() };
            let claimed = asking.once(|to| async { CursorsClient::new(to).claim_cursor(request).await }).await;
            claimed.map(|answer| answer_of(answer.cursor))
        }
        CursorCall::Get => {
            let request = v1::GetCursorRequest { log, cursor, ..v1::GetCursorRequest::default() };
            let found = asking.once(|to| async { CursorsClient::new(to).get_cursor(request).await }).await;
            found.map(|answer| answer_of(answer.cursor))
        }
        CursorCall::Delete => {
            let request = v1::DeleteCursorRequest { log, cursor, ..v1::DeleteCursorRequest::default() };
            let deleted = asking.once(|to| async { CursorsClient::new(to).delete_cursor(request).await }).await;
            deleted.map(|answer| CursorAnswer::Deleted { existed: answer.deleted })
        }
        CursorCall::Expire => unreachable!("nobody asks for that"),
    };
    answer.or_else(|failure| match failure {
        Failure::Refused(Kind::CursorRefused(v1::CursorRefused { reason: Some(Reason::Fenced(fenced)), .. })) => {
            Ok(CursorAnswer::Fenced { generation: fenced.generation })
        }
        Failure::Refused(Kind::CursorRefused(v1::CursorRefused {
            reason: Some(Reason::Mismatch(mismatch)), ..
        })) => Ok(CursorAnswer::Mismatch { position: mismatch.position }),
        failure => Err(failure),
    })
}

/// Begins, moves and releases the hold of a cursor that all clients use.
pub(super) async fn hold(context: &Context, log: LogName, pause_ms: u64) {
    let mut asking = NodeClient::new(context, log);
    // Last known number of the cursor's hold.
    let mut cursor = name("held");
    let mut known = None;
    while context.is_working() {
        context.pause(pause_ms * 2).await;
        if cursor != name("held") {
            // No client needs the old hold any more.
            release(context, &mut asking, &cursor).await;
            cursor = name("held");
            known = None;
        }
        let call = match (context.below(7), known) {
            (drawn @ 0..=2, _) => {
                let Ok(range) = context.client.offsets(&asking.log, Consistency::Linearizable).await else { continue };
                let offset = range.start().advance(context.below(range.count() + 1)).get();
                let ends = context.below(5) == 0;
                if drawn < 2 { HoldCall::Begin { offset, ends } } else { HoldCall::Move { offset } }
            }
            (3 | 4, Some(number)) => HoldCall::Release { number },
            _ => HoldCall::Get,
        };
        let mut elsewhere = asking.elsewhere();
        let is_look = call == HoldCall::Get && context.below(2) == 0;
        let asked = if is_look { &mut elsewhere } else { &mut asking };
        if let Some(HoldAnswer::Active { number, .. }) = ask(context, asked, &cursor, call).await {
            known = Some(number);
        }
    }
    release(context, &mut asking, &cursor).await;
}

/// Releases a hold, whatever its number.
async fn release(context: &Context, asking: &mut NodeClient<'_>, cursor: &str) {
    if let Some(HoldAnswer::Active { number, .. }) = ask(context, asking, cursor, HoldCall::Get).await {
        ask(context, asking, cursor, HoldCall::Release { number }).await;
    }
}

async fn ask(context: &Context, asking: &mut NodeClient<'_>, cursor: &str, call: HoldCall) -> Option<HoldAnswer> {
    let operation = context.invoke(asking.log.as_str(), Call::Hold { cursor: cursor.to_owned(), call });
    let answered = ask_hold(asking, cursor, call).await;
    let answer = answered.as_ref().ok().copied();
    context.complete(operation, answered.map_or_else(Failure::outcome, Outcome::Hold));
    answer
}

async fn ask_hold(asking: &mut NodeClient<'_>, cursor: &str, call: HoldCall) -> Answered<HoldAnswer> {
    let log = asking.log.to_string();
    let cursor = cursor.to_owned();
    let (position, hold_ms) = match call {
        HoldCall::Begin { offset, ends } => (offset, if ends { SHORT_MS } else { LONG_MS }),
        HoldCall::Move { offset } => (offset, 0),
        HoldCall::Release { number } => {
            let request = v1::ReleaseHoldRequest { log, cursor, number, log_id: 0 };
            let answer = asking.once(|to| async { CursorsClient::new(to).release_hold(request).await }).await?;
            return Ok(HoldAnswer::Released { existed: answer.released });
        }
        HoldCall::Get => {
            let request = v1::GetCursorRequest { log, cursor, ..v1::GetCursorRequest::default() };
            let answer = asking.once(|to| async { CursorsClient::new(to).get_cursor(request).await }).await?;
            let active = answer.cursor.and_then(|cursor| {
                let hold = cursor.hold.filter(|hold| hold.state() == State::Active)?;
                Some(HoldAnswer::Active { number: hold.number, offset: cursor.position() })
            });
            return Ok(active.unwrap_or(HoldAnswer::Inactive));
        }
        HoldCall::Trim { .. } => unreachable!("another client's job"),
    };
    let commit = Some(v1::CursorCommit { cursor, position, hold_ms, ..v1::CursorCommit::default() });
    let request = v1::CommitCursorRequest { log, commit, ..v1::CommitCursorRequest::default() };
    asking.once(|to| async { CursorsClient::new(to).commit_cursor(request).await }).await?;
    Ok(HoldAnswer::Committed)
}

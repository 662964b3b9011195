//! Appends that arrive late, twice, or for the first time when they must not land any more: the
//! effect of a network that delays a request, and of a client that gave up waiting for it.
//!
//! ```text
//!   held back   resolve: never             ─▶ the append, for the first time
//!   raced       resolve beside the append  ─▶ the append again
//!   repeated    append, and another one    ─▶ resolve, the append again
//!   overtaken   append of the next epoch   ─▶ the append of this one
//!   outlived    append, beside or before another writer's acquisition ─▶ the append again
//! ```
//!
//! The last case needs writers with an epoch; the others occur elsewhere. All copies of an append
//! are the same bytes, each sent through another node and over a connection of its own. Their
//! answers have to agree: one append lands at one place, or never.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use quipu_protocol::batch::{BatchBuilder, Compression, Producer};
use quipu_protocol::transport::{ChannelOptions, channel};
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::v1::{append_response, resolve_response};
use quipu_protocol::{ProducerEpoch, ProducerId, Sequence, v1};
use quipu_sdk::LogName;
use tonic::transport::Channel;

use super::repeat::{ATTEMPT_TIMEOUT, allocate, any_address};
use super::{Context, fight, record};
use crate::environment::clock::now;
use crate::history::{AppendConditions, Call, Outcome};
use crate::violation::Violation;

/// Time for which a client insists on an answer.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time after which a request without an answer is repeated, in milliseconds.
const MAX_RETRY_DELAY_MS: u64 = 60;
/// Time within which competing requests are sent, in milliseconds.
const RACE_MS: u64 = 20;

pub(super) async fn run(context: Context, log: usize, pause_ms: u64) {
    let exclusive = context.shared.logs[log].exclusive;
    let mut client = Client { context: &context, log: context.log(log), identity: None };
    while context.is_working() {
        context.pause(pause_ms).await;
        let Some(identity) = client.identity().await else { continue };
        match context.below(4) {
            _ if exclusive => client.outlived(identity).await,
            0 => client.held_back(identity).await,
            1 => client.raced(identity).await,
            2 => client.repeated(identity).await,
            _ => client.overtaken(identity).await,
        }
    }
}

/// Identity of an append: its producer and sequence.
#[derive(Clone, Copy)]
struct Identity {
    id: ProducerId,
    epoch: i16,
    /// Sequence of the next append.
    sequence: i32,
    /// The producer's number in the run.
    number: u64,
}

/// An append, of which copies are sent.
struct Append {
    operation: u64,
    values: Vec<u64>,
    identity: Identity,
    conditions: AppendConditions,
    batch: Bytes,
    answers: Answers,
}

/// Answers to the copies of an append.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Answers {
    landed: Option<(u64, u64)>,
    /// The append was refused, and so never lands.
    refused: Option<Refusal>,
    /// It was resolved never to land.
    never: bool,
}

/// Answer to one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CopyAnswer {
    Landed(u64, u64),
    /// The append has not landed and never will.
    Refused(Refusal),
    /// The producer's epoch is over: the append lands no more, and may have landed.
    Over,
    /// No information.
    Nothing,
}

/// Reason why an append never lands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refusal {
    /// Another writer has this epoch.
    Fenced { current: u64 },
    /// The log ends here, behind the expected offset.
    Elsewhere { end: u64 },
}

impl Answers {
    /// Adds an answer. Returns an explanation if it contradicts the others.
    fn add_answer(&mut self, copy_answer: CopyAnswer) -> Option<String> {
        match copy_answer {
            CopyAnswer::Landed(start, end) => self.landed = self.landed.or(Some((start, end))),
            CopyAnswer::Refused(refusal) => self.refused = self.refused.or(Some(refusal)),
            CopyAnswer::Over | CopyAnswer::Nothing => return None,
        }
        let place = self.landed?;
        match (copy_answer, self.refused) {
            (CopyAnswer::Landed(start, end), _) if (start, end) != place => {
                Some(format!("it landed at {place:?}, and at {:?}", (start, end)))
            }
            (_, Some(refusal)) => Some(format!("it landed at {place:?}, and was refused: {refusal:?}")),
            _ => None,
        }
    }

    /// Returns true if no copy can give more information.
    fn is_settled(&self) -> bool {
        self.landed.is_some() || self.refused.is_some() || self.never
    }
}

struct Client<'a> {
    context: &'a Context,
    log: LogName,
    /// `None` if the outcome of its last append is unknown.
    identity: Option<Identity>,
}

impl Client<'_> {
    async fn identity(&mut self) -> Option<Identity> {
        if let Some(identity) = self.identity.take() {
            return Some(identity);
        }
        let id = allocate(self.context).await?;
        Some(Identity { id, epoch: 0, sequence: 0, number: self.context.shared.counters.producer() })
    }

    /// The append arrives after it was resolved never to land.
    async fn held_back(&mut self, identity: Identity) {
        let mut append = self.append(identity, AppendConditions::default());
        self.resolve(&mut append).await;
        self.send_copies(&mut append).await;
        self.end(append);
    }

    /// The append and its resolution arrive at the same time.
    async fn raced(&mut self, identity: Identity) {
        let mut append = self.append(identity, AppendConditions::default());
        let mut resolved = self.append_like(&append);
        let resolving = async {
            self.context.pause(RACE_MS).await;
            self.resolve(&mut resolved).await;
        };
        join(self.send_copies(&mut append), resolving).await;
        append.answers.never = resolved.answers.never;
        if let Some((start, end)) = resolved.answers.landed {
            self.add_answer(&mut append, CopyAnswer::Landed(start, end));
        }
        self.send_copies(&mut append).await;
        self.end(append);
    }

    /// The append landed, another one landed after it, and it arrives again.
    async fn repeated(&mut self, identity: Identity) {
        let mut append = self.append(identity, AppendConditions::default());
        self.send_until_answered(&mut append).await;
        if append.answers.landed.is_some() {
            let mut other = self.append(following(&append), AppendConditions::default());
            self.send_until_answered(&mut other).await;
            if self.context.below(2) == 0 {
                self.resolve(&mut append).await;
            }
            self.send_copies(&mut append).await;
            self.complete(&append);
            return self.end(other);
        }
        self.end(append);
    }

    /// The append arrives after one of its producer's next epoch has landed.
    async fn overtaken(&mut self, identity: Identity) {
        let mut append = self.append(identity, AppendConditions::default());
        let next = Identity { epoch: identity.epoch + 1, sequence: 0, ..identity };
        let mut other = self.append(next, AppendConditions::default());
        self.send_until_answered(&mut other).await;
        self.send_copies(&mut append).await;
        self.complete(&append);
        self.end(other);
    }

    /// The append arrives after its writer was fenced, whether it had landed or not.
    async fn outlived(&mut self, identity: Identity) {
        let Some((epoch, end)) = self.acquire().await else {
            self.identity = Some(identity);
            return;
        };
        let expected_end = (self.context.below(2) == 0).then_some(end);
        let mut append = self.append(identity, AppendConditions { epoch: Some(epoch), expected_end });
        match self.context.below(4) {
            // No copy was sent before.
            0 => {}
            1 => {
                join(self.send_copies(&mut append), self.acquire()).await;
            }
            _ => self.send_until_answered(&mut append).await,
        }
        self.acquire().await;
        self.send_copies(&mut append).await;
        self.end(append);
    }

    /// Acquires the writer epoch, like another writer. Returns it with the end offset.
    async fn acquire(&self) -> Option<(u64, u64)> {
        fight::acquire(self.context, &self.log).await
    }

    /// Creates an append, without sending it.
    fn append(&self, identity: Identity, conditions: AppendConditions) -> Append {
        let values = self.context.shared.counters.values(1 + self.context.below(3));
        let call = Call::Append { producer: identity.number, values: values.clone(), conditions };
        let operation = self.context.invoke(self.log.as_str(), call);
        let batch = batch(&values, identity);
        Append { operation, values, identity, conditions, batch, answers: Answers::default() }
    }

    /// Copies an append without its answers.
    fn append_like(&self, append: &Append) -> Append {
        let Append { operation, identity, conditions, .. } = *append;
        let values = append.values.clone();
        let batch = append.batch.clone();
        Append { operation, values, identity, conditions, batch, answers: Answers::default() }
    }

    /// Sends copies until one gets a final answer.
    async fn send_until_answered(&self, append: &mut Append) {
        let began = now();
        while now().saturating_sub(began) < CLIENT_TIMEOUT && !append.answers.is_settled() {
            self.send_copies(append).await;
            self.context.pause(MAX_RETRY_DELAY_MS).await;
        }
    }

    /// Sends up to three copies, through as many nodes.
    async fn send_copies(&self, append: &mut Append) {
        let sent = (0..1 + self.context.below(3)).map(|_| async {
            self.context.pause(RACE_MS).await;
            self.send(append).await.unwrap_or(CopyAnswer::Nothing)
        });
        let copy_answers: Vec<CopyAnswer> = join_all(sent).await;
        for copy_answer in copy_answers {
            self.add_answer(append, copy_answer);
        }
    }

    fn add_answer(&self, append: &mut Append, copy_answer: CopyAnswer) {
        if copy_answer == CopyAnswer::Over {
            self.context.shared.recorder.mark(now(), "a-late-append-was-refused");
        }
        let Some(details) = append.answers.add_answer(copy_answer) else { return };
        let details = format!("log {}, append {:?}: {details}", self.log, append.values);
        let violation = Violation::new("a-retry-gets-the-first-answer", details);
        self.context.shared.recorder.violated(now(), violation, None);
    }

    async fn send(&self, append: &Append) -> Option<CopyAnswer> {
        let request = v1::AppendRequest {
            request: 1,
            log: self.log.to_string(),
            batch: append.batch.clone(),
            writer_epoch: append.conditions.epoch,
            expected_end: append.conditions.expected_end,
            ..v1::AppendRequest::default()
        };
        let mut client = RecordsClient::new(self.channel()?);
        let call = async { client.append_one(request).await };
        let refused = match self.context.environment.clock.timeout(ATTEMPT_TIMEOUT, call).await.ok()? {
            Ok(answer) => match answer.into_inner().outcome? {
                append_response::Outcome::Appended(appended) => {
                    return Some(CopyAnswer::Landed(appended.start, appended.end));
                }
                append_response::Outcome::Error(error) => error,
            },
            Err(status) => v1::Error::from_status(&status)?,
        };
        Some(match refused.kind? {
            Kind::Fenced(fenced) => CopyAnswer::Refused(Refusal::Fenced { current: fenced.current_epoch }),
            // The append expected the end offset of its time, which never decreases there.
            Kind::OffsetMismatch(mismatch) => CopyAnswer::Refused(Refusal::Elsewhere { end: mismatch.end }),
            Kind::ProducerFenced(_) => CopyAnswer::Over,
            _ => CopyAnswer::Nothing,
        })
    }

    /// Resolves the append.
    async fn resolve(&self, append: &mut Append) {
        let call = Call::Resolve { values: append.values.clone() };
        let operation = self.context.invoke(self.log.as_str(), call);
        let began = now();
        let mut resolved = None;
        while now().saturating_sub(began) < CLIENT_TIMEOUT && resolved.is_none() {
            resolved = self.resolve_once(append.identity).await;
            if resolved.is_none() {
                self.context.pause(MAX_RETRY_DELAY_MS).await;
            }
        }
        let outcome = match resolved {
            Some(resolve_response::Outcome::Appended(landed)) => {
                Outcome::Resolved { landed: Some((landed.start, landed.end)) }
            }
            Some(resolve_response::Outcome::NotAppended(_)) => Outcome::Resolved { landed: None },
            Some(resolve_response::Outcome::Forgotten(_)) => Outcome::Failed { why: "it is forgotten".to_owned() },
            None => Outcome::Failed { why: "it was not resolved".to_owned() },
        };
        self.context.complete(operation, outcome.clone());
        match outcome {
            Outcome::Resolved { landed: Some((start, end)) } => self.add_answer(append, CopyAnswer::Landed(start, end)),
            Outcome::Resolved { landed: None } => append.answers.never = true,
            _ => {}
        }
    }

    async fn resolve_once(&self, append: Identity) -> Option<resolve_response::Outcome> {
        let request = v1::ResolveRequest {
            log: self.log.to_string(),
            producer_id: append.id.get(),
            producer_epoch: append.epoch.into(),
            sequence: append.sequence,
            log_id: 0,
        };
        let mut client = RecordsClient::new(self.channel()?);
        let call = async { client.resolve(request).await };
        self.context.environment.clock.timeout(ATTEMPT_TIMEOUT, call).await.ok()?.ok()?.into_inner().outcome
    }

    fn channel(&self) -> Option<Channel> {
        channel(&self.context.environment, &any_address(self.context), ChannelOptions::default()).ok()
    }

    /// Completes the append in the history. No more copies are sent.
    fn complete(&self, append: &Append) {
        let outcome = match append.answers {
            Answers { landed: Some((start, end)), .. } => Outcome::Appended { start, end },
            Answers { refused: Some(refusal), .. } => Outcome::Failed { why: format!("{refusal:?}") },
            Answers { never: true, .. } => Outcome::Unknown { why: "it was resolved never to land".to_owned() },
            _ => Outcome::Unknown { why: "no copy was answered".to_owned() },
        };
        self.context.complete(append.operation, outcome);
    }

    /// Completes the producer's last append. Its identity is used again if the next sequence is
    /// known.
    fn end(&mut self, append: Append) {
        self.complete(&append);
        self.identity = match append.answers {
            Answers { never: true, .. } => {
                Some(Identity { epoch: append.identity.epoch + 1, sequence: 0, ..append.identity })
            }
            Answers { landed: Some(_), .. } => Some(following(&append)),
            Answers { refused: Some(_), .. } => Some(append.identity),
            _ => None,
        };
    }
}

/// Identity of the append after this one.
fn following(append: &Append) -> Identity {
    let count = i32::try_from(append.values.len()).expect("a few");
    Identity { sequence: append.identity.sequence + count, ..append.identity }
}

fn batch(values: &[u64], identity: Identity) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for value in values {
        builder.push(&record(*value, 0)).expect("small records");
    }
    let Identity { id, epoch, sequence, .. } = identity;
    let producer = Producer { id, epoch: ProducerEpoch::new(epoch), sequence: Sequence::new(sequence) };
    builder.finish(Some(producer)).expect("a batch")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_of_one_append_are_stored_once_or_never() {
        let mut answers = Answers::default();
        assert_eq!(answers.add_answer(CopyAnswer::Nothing), None);
        assert!(!answers.is_settled());
        assert_eq!(answers.add_answer(CopyAnswer::Landed(3, 5)), None);
        assert_eq!(answers.add_answer(CopyAnswer::Landed(3, 5)), None);
        assert!(answers.is_settled());
        answers.add_answer(CopyAnswer::Landed(5, 7)).expect("it landed twice");
        answers.add_answer(CopyAnswer::Refused(Refusal::Fenced { current: 2 })).expect("it landed and was fenced");
    }

    #[test]
    fn refused_append_must_not_be_stored_later() {
        let mut answers = Answers::default();
        assert_eq!(answers.add_answer(CopyAnswer::Refused(Refusal::Elsewhere { end: 9 })), None);
        assert_eq!(answers.add_answer(CopyAnswer::Over), None);
        answers.add_answer(CopyAnswer::Landed(3, 5)).expect("it was refused and landed");
    }
}

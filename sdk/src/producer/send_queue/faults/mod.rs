//! Runs a send queue against a network that loses, delays and repeats messages, and against a log
//! that deduplicates as specified. Every reported outcome must match the log.
//!
//! Each seed is a separate run. A failure names its seed.
#![allow(clippy::cast_possible_truncation, reason = "counts of a test")]

use quipu_protocol::batch::{BatchBuilder, BatchHeader, Compression, records};
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{ProducerId, Timestamp, WriterEpoch, v1};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::AppendId;
use crate::cluster::Refusal;

mod dedupe;
use dedupe::{Dedupe, Resolved};

const SEEDS: u64 = 3_000;
const BATCHES: u64 = 60;
const STEPS: usize = 1_200;

struct Run {
    random: StdRng,
    queue: SendQueue,
    now: Duration,
    ids: i64,
    dedupe: Dedupe,
    log: Vec<u64>,
    /// True if some batches expect an end, and another writer may take over.
    has_conditions: bool,
    /// True once another writer has taken over.
    is_fenced: bool,
    /// The log's `max_batch_bytes` if records are sent one by one, in batches of the queue.
    max_batch_bytes: Option<usize>,
    /// Requests on the stream, oldest first, and the answers to them.
    stream: VecDeque<(u64, Letter)>,
    answers: VecDeque<(u64, Result<OffsetRange, v1::Error>)>,
    /// Copies on broken streams. Each may arrive at any time, or never.
    stragglers: Vec<Letter>,
    taken: Vec<Taken>,
    next_value: u64,
}

/// A batch in flight, with its condition.
struct Letter {
    batch: Bytes,
    expected_end: Option<Offset>,
}

struct Taken {
    values: std::ops::Range<u64>,
    expected_end: Option<Offset>,
    outcome: Outcome,
}

enum Outcome {
    Batch(oneshot::Receiver<Result<OffsetRange, AppendError>>),
    Record(oneshot::Receiver<Result<Offset, AppendError>>),
}

impl Outcome {
    fn result(self) -> Result<OffsetRange, AppendError> {
        match self {
            Self::Batch(mut outcome) => outcome.try_recv().expect("everything is answered"),
            Self::Record(mut outcome) => {
                let offset = outcome.try_recv().expect("everything is answered")?;
                Ok(OffsetRange::new(offset, offset.next()))
            }
        }
    }
}

/// Kinds of batches in a run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kinds {
    Plain,
    /// Some expect an end, and another writer may take over.
    Conditional,
    /// Records are sent one by one, and the log's limit is lower than that of the queue.
    Gathered,
}

/// Size of a batch of about four records, in bytes.
const SMALL_BATCH: usize = 130;

/// A batch that begins with such a value is malformed.
fn is_bad(value: u64) -> bool {
    value % 13 == 5
}

impl Run {
    fn new(seed: u64, kinds: Kinds, gapless: bool) -> Self {
        let in_flight = [1, 2, 5, 64][seed as usize % 4];
        let config = ProducerConfig { in_flight, gapless, ..ProducerConfig::default() };
        let has_conditions = kinds == Kinds::Conditional;
        Self {
            random: StdRng::seed_from_u64(seed),
            queue: SendQueue::new("orders".parse().expect("a name"), config),
            now: Duration::ZERO,
            ids: 0,
            dedupe: Dedupe::default(),
            log: Vec::new(),
            has_conditions,
            is_fenced: false,
            max_batch_bytes: (kinds == Kinds::Gathered).then_some(SMALL_BATCH),
            stream: VecDeque::new(),
            answers: VecDeque::new(),
            stragglers: Vec::new(),
            taken: Vec::new(),
            next_value: 0,
        }
    }

    fn chance(&mut self, one_in: u32) -> bool {
        self.random.random_range(0..one_in) == 0
    }

    fn take(&mut self) {
        if self.max_batch_bytes.is_some() {
            return self.take_records();
        }
        let values = self.next_value..self.next_value + self.random.random_range(1..4);
        self.next_value = values.end;
        let mut builder = BatchBuilder::new(Compression::None);
        for value in values.clone() {
            let value = Bytes::copy_from_slice(&value.to_be_bytes());
            builder.push(&Record::new(Timestamp::new(0), value)).expect("fits");
        }
        let (count, batch) = (builder.count(), builder.finish(None).expect("not empty"));
        let (waiter, outcome) = oneshot::channel();
        let expected_end = (self.has_conditions && self.chance(2)).then(|| self.guess(values.start));
        let append = EncodedAppend { bytes: batch, count, expected_end, cursors: Bytes::new() };
        self.queue.push_batch(append, 1, waiter, self.now);
        self.taken.push(Taken { values, expected_end, outcome: Outcome::Batch(outcome) });
    }

    fn take_records(&mut self) {
        for _ in 0..self.random.random_range(1..12) {
            let value = self.next_value;
            self.next_value += 1;
            let record = Record::new(Timestamp::new(0), Bytes::copy_from_slice(&value.to_be_bytes()));
            let (waiter, outcome) = oneshot::channel();
            self.queue.push_record(&record, 1, waiter, self.now).expect("fits");
            self.taken.push(Taken { values: value..value + 1, expected_end: None, outcome: Outcome::Record(outcome) });
        }
    }

    /// Guesses the log's end at the time when it processes the batch that begins with `value`.
    /// Correct if everything before it is appended.
    fn guess(&mut self, value: u64) -> Offset {
        let lost = self.log.last().map_or(0, |last| last + 1 - self.log.len() as u64);
        Offset::new((value - lost).saturating_add(u64::from(self.chance(8))))
    }

    /// Applies a batch to the log, if it may come next.
    fn apply(&mut self, Letter { batch, expected_end }: &Letter) -> Result<OffsetRange, v1::Error> {
        let values: Vec<u64> = records(batch, 1 << 20)
            .expect("sound")
            .map(|record| {
                let value = record.expect("sound").1.value.expect("a value");
                u64::from_be_bytes(value[..].try_into().expect("eight bytes"))
            })
            .collect();
        if let Some(limit) = self.max_batch_bytes.filter(|limit| batch.len() > *limit) {
            return Err(v1::Error::too_large("max_batch_bytes", limit as u64, batch.len() as u64));
        }
        if is_bad(values[0]) {
            return Err(v1::Error::from(quipu_protocol::batch::BatchError::Empty));
        }
        let header = BatchHeader::parse(batch).expect("sound");
        let end = Offset::new(self.log.len() as u64);
        if self.dedupe.recall(&header)?.is_none() {
            if self.is_fenced {
                return Err(v1::Error::fenced(WriterEpoch::new(2), "db-2"));
            }
            if expected_end.is_some_and(|expected| expected != end) {
                return Err(v1::Error::offset_mismatch(end));
            }
        }
        let (base, duplicate) = self.dedupe.apply(&header, self.log.len() as u64)?;
        if !duplicate {
            self.log.extend(values);
        }
        let base = Offset::new(base);
        Ok(OffsetRange::new(base, base.advance(u64::from(header.count))))
    }

    /// Lets the server process the next request of the stream.
    fn serve(&mut self, faults: bool) {
        let Some((request, letter)) = self.stream.pop_front() else { return };
        let answer = match if faults { self.random.random_range(0..20) } else { 0 } {
            0..16 => self.apply(&letter),
            16 => Err(v1::Error::unavailable("an election")),
            17 => {
                let _ = self.apply(&letter);
                Err(v1::Error::outcome_unknown("lost the lead"))
            }
            18 => {
                self.stragglers.push(letter);
                Err(v1::Error::outcome_unknown("lost the lead"))
            }
            // Applies it, and never answers.
            _ => {
                let _ = self.apply(&letter);
                return;
            }
        };
        self.answers.push_back((request, answer));
    }

    fn answer(&mut self, faults: bool) {
        let late = if faults && self.chance(4) { self.random.random_range(0..4) } else { 0 };
        let at = late.min(self.answers.len().saturating_sub(1));
        let Some((request, answer)) = self.answers.remove(at) else { return };
        match answer {
            Ok(range) => self.queue.on_appended(request, range, self.now).expect("a true answer"),
            Err(error) => match error.kind {
                Some(Kind::Unavailable(_)) => self.queue.on_declined(request, false, self.now),
                Some(Kind::OutcomeUnknown(_)) => self.queue.on_declined(request, true, self.now),
                _ => {
                    let refusal = Refusal { address: String::new(), error };
                    self.queue.on_refused(request, &refusal, self.now).expect("nobody else has the id");
                }
            },
        }
        if self.queue.wants_new_stream() {
            self.lose_stream();
        }
    }

    fn lose_stream(&mut self) {
        self.answers.clear();
        self.stragglers.extend(self.stream.drain(..).map(|(_, letter)| letter));
        self.queue.stream_ended(self.now);
        self.queue.stream_begins(self.now);
        // Allows several batches at once, as after a first acknowledgement, so that a fault hits
        // more than one.
        self.queue.is_pipelined |= !self.queue.config.gapless;
    }

    fn send(&mut self) {
        if self.queue.needs_identity() {
            self.ids += 1;
            self.queue.set_producer_id(ProducerId::new(self.ids));
        }
        self.queue.set_crowded(self.next_value.is_multiple_of(5));
        if let Next::Request { request, batch, expected_end, .. } = self.queue.next(self.now) {
            self.stream.push_back((request, Letter { batch, expected_end }));
        }
    }

    fn straggle(&mut self) {
        if !self.stragglers.is_empty() {
            let at = self.random.random_range(0..self.stragglers.len());
            let letter = self.stragglers.swap_remove(at);
            let _ = self.apply(&letter);
        }
    }

    fn step(&mut self) {
        match self.random.random_range(0..100) {
            0..12 if (self.taken.len() as u64) < BATCHES && !self.queue.is_stopped() => self.take(),
            0..45 => self.send(),
            45..70 => self.serve(true),
            70..92 => self.answer(true),
            92..95 => self.lose_stream(),
            95..98 => self.straggle(),
            98 => self.pass(),
            // The log is altered.
            _ if self.max_batch_bytes.is_some() && self.chance(2) => {
                self.max_batch_bytes = Some(SMALL_BATCH * self.random.random_range(1..4));
            }
            _ if self.has_conditions && self.chance(20) => self.is_fenced = true,
            _ if self.chance(8) => self.dedupe.forget(ProducerId::new(self.ids + 1)),
            _ => {}
        }
    }

    fn pass(&mut self) {
        self.now += Duration::from_secs(self.random.random_range(1..70));
        self.queue.expire(self.now);
    }

    fn settle(&mut self) {
        self.lose_stream();
        while !self.queue.is_empty() {
            self.send();
            self.serve(false);
            self.answer(false);
        }
    }

    /// Delivers all delayed copies.
    fn arrive(&mut self) {
        while !self.stragglers.is_empty() {
            self.straggle();
        }
    }

    /// Resolves an append whose outcome is unknown.
    fn resolve(&mut self, append: AppendId) -> Resolved {
        self.dedupe.resolve(append.producer, append.epoch, append.sequence)
    }

    /// Compares the reported outcomes with the final log. Returns the numbers of batches that were
    /// appended, that have certainly failed, and whose outcome was unknown; and of the latter, the
    /// numbers that were resolved as appended and as never appended.
    fn check(mut self) -> [usize; 5] {
        let mut totals = [0; 5];
        let taken = std::mem::take(&mut self.taken);
        let outcomes: Vec<_> = taken
            .into_iter()
            .map(|Taken { values, expected_end, outcome }| {
                let outcome = outcome.result();
                let resolved = match &outcome {
                    Err(AppendError::OutcomeUnknown { append, .. }) if self.has_conditions => {
                        Some(self.resolve(append.expect("it is idempotent")))
                    }
                    _ => None,
                };
                (values, expected_end, outcome, resolved)
            })
            .collect();
        // Copies that arrive later must not change a resolution.
        self.arrive();
        assert!(self.log.is_sorted_by(|a, b| a < b), "out of order or twice: {:?}", self.log);
        if self.queue.config.gapless {
            assert_eq!(self.log, (0..self.log.len() as u64).collect::<Vec<_>>(), "a gap");
            let is_certain = |outcome: &Result<_, AppendError>| {
                outcome.as_ref().is_err_and(|error| !matches!(error, AppendError::OutcomeUnknown { .. }))
            };
            let after_failure = outcomes.iter().skip_while(|(_, _, outcome, _)| !is_certain(outcome));
            let landed = after_failure.filter(|(_, _, outcome, _)| outcome.is_ok()).count();
            assert_eq!(landed, 0, "appended after a failure: {outcomes:?}");
        }
        for (values, expected_end, outcome, resolved) in outcomes {
            let there = values.clone().filter(|value| self.log.binary_search(value).is_ok()).count();
            let is_at =
                |start: u64, end: u64| self.log[start as usize..end as usize].iter().copied().eq(values.clone());
            match outcome {
                Ok(range) => {
                    assert!(is_at(range.start().get(), range.end().get()), "{values:?} is not at {range}");
                    assert!(expected_end.is_none_or(|end| end == range.start()), "{values:?} landed at {range}");
                    totals[0] += 1;
                }
                Err(AppendError::OutcomeUnknown { .. }) => {
                    assert!(there == 0 || there == values.clone().count(), "{values:?} landed in part");
                    totals[2] += 1;
                }
                Err(error) => {
                    assert_eq!(there, 0, "{values:?} landed, and the producer reported: {error}");
                    assert!(error.has_no_side_effects());
                    totals[1] += 1;
                }
            }
            match resolved {
                Some(Resolved::Appended { start, end }) => {
                    assert!(is_at(start, end), "{values:?} was resolved to {start}..{end}");
                    totals[3] += 1;
                }
                Some(Resolved::NotAppended) => {
                    assert_eq!(there, 0, "{values:?} was never to land");
                    totals[4] += 1;
                }
                Some(Resolved::Forgotten) | None => {}
            }
        }
        totals
    }
}

fn run_all(kinds: Kinds, gapless: bool) -> [usize; 5] {
    let mut totals = [0; 5];
    for seed in 0..SEEDS {
        let run = std::panic::catch_unwind(|| {
            let mut run = Run::new(seed, kinds, gapless);
            for _ in 0..STEPS {
                run.step();
            }
            run.settle();
            run.check()
        });
        let run = run.unwrap_or_else(|_| panic!("seed {seed} failed"));
        for (sum, one) in totals.iter_mut().zip(run) {
            *sum += one;
        }
    }
    totals
}

#[test]
fn reported_outcomes_are_true_whatever_the_network_does() {
    // The runs reach every kind of end, and mostly the good one.
    let totals @ [landed, failed, unknown, ..] = run_all(Kinds::Plain, false);
    assert!(failed > 1_000 && unknown > 1_000 && landed > 2 * (failed + unknown), "{totals:?}");
}

#[test]
fn reported_outcomes_are_true_for_conditional_batches_and_fenced_writers() {
    let totals @ [landed, failed, unknown, resolved_as_landed, resolved_as_never] = run_all(Kinds::Conditional, false);
    assert!(landed.min(failed).min(unknown) > 10_000, "{totals:?}");
    // Most have been forgotten when the run is over.
    assert!(resolved_as_landed > 300 && resolved_as_never > 1_000, "{totals:?}");
}

#[test]
fn reported_outcomes_are_true_for_split_batches() {
    let totals @ [landed, failed, unknown, ..] = run_all(Kinds::Gathered, false);
    assert!(failed > 1_000 && unknown > 1_000 && landed > 2 * (failed + unknown), "{totals:?}");
}

#[test]
fn gapless_producer_stores_a_prefix_of_its_input_whatever_the_network_does() {
    for kinds in [Kinds::Plain, Kinds::Gathered, Kinds::Conditional] {
        let totals @ [landed, failed, unknown, ..] = run_all(kinds, true);
        assert!(landed.min(failed).min(unknown) > 100, "{totals:?}");
    }
}

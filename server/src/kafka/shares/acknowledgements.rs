//! Converts a member's acknowledgements to those of a queue, and their outcomes to Kafka's error codes.

use quipu_kafka::ErrorCode;
use quipu_kafka::share_fetch::AcknowledgementBatch;
use quipu_protocol::queues::MAX_UNFINISHED;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::{self, Acknowledgement, AcknowledgementOutcome, Verdict};

use crate::kafka::failure::Failure;

/// Kafka's types of acknowledgements.
const GAP: i8 = 0;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

/// Decides if a request may renew locks.
#[derive(Clone, Copy)]
pub(super) enum Renewals {
    Allowed,
    /// The request has not set `is_renew_ack`.
    Unannounced,
    /// The group has turned `share.renew.acknowledge.enable` off.
    Disabled,
}

/// Checks the `batches` for one partition. Returns an acknowledgement for each run of offsets with the same type.
pub(super) fn convert(batches: &[AcknowledgementBatch], renewals: Renewals) -> Result<Vec<Acknowledgement>, Failure> {
    let mut converted = Vec::new();
    let mut previous_last = -1;
    for AcknowledgementBatch { first_offset, last_offset, acknowledge_types } in batches {
        if *first_offset <= previous_last || last_offset < first_offset {
            return Err(invalid("the offsets of acknowledgements have to ascend"));
        }
        previous_last = *last_offset;
        let mut offset = first_offset.unsigned_abs();
        let count = last_offset.abs_diff(*first_offset) + 1;
        if let [only_type] = acknowledge_types[..] {
            converted.push(acknowledgement(offset, count, only_type, renewals)?);
            continue;
        }
        if acknowledge_types.len() as u64 != count {
            return Err(invalid("a batch of acknowledgements needs one type, or one for each offset"));
        }
        for run in acknowledge_types.chunk_by(|one, other| one == other) {
            converted.push(acknowledgement(offset, run.len() as u64, run[0], renewals)?);
            offset += run.len() as u64;
        }
    }
    // No queue has more locks. The check bounds the size of the log's entry.
    if converted.len() > *MAX_UNFINISHED.end() as usize {
        return Err(not_locked());
    }
    Ok(converted)
}

fn acknowledgement(offset: u64, count: u64, kind: i8, renewals: Renewals) -> Result<Acknowledgement, Failure> {
    let verdict = match (kind, renewals) {
        // A client reports a gap for an acquired offset without a record. Quipu acquires no such offsets.
        (GAP | ACCEPT, _) => Verdict::Accept,
        (RELEASE, _) => Verdict::Release,
        (REJECT, _) => Verdict::Reject,
        (RENEW, Renewals::Allowed) => Verdict::Renew,
        (RENEW, Renewals::Unannounced) => return Err(invalid("a request that renews locks has to set IsRenewAck")),
        (RENEW, Renewals::Disabled) => {
            let reason = "the group does not allow renewals: see share.renew.acknowledge.enable";
            return Err(Failure::new(ErrorCode::INVALID_RECORD_STATE, reason));
        }
        _ => return Err(invalid(&format!("{kind} is no type of acknowledgements: expected {GAP} to {RENEW}"))),
    };
    let following = u32::try_from(count - 1).map_err(|_| not_locked())?;
    Ok(Acknowledgement { offset, following, verdict: verdict.into(), ..Acknowledgement::default() })
}

/// Returns true if `acknowledgements` may be confirmed when their records turn out to be finished already.
///
/// That happens when a client repeats a request whose outcome was unknown, and a refusal would then be wrong. A record
/// whose lock has expired never counts as finished. A renewal promises a lock, which a finished record does not have.
pub(super) fn may_be_finished(acknowledgements: &[Acknowledgement]) -> bool {
    acknowledgements.iter().all(|answer| answer.verdict() != Verdict::Renew)
}

/// Converts the `outcomes` of the acknowledgements for one partition.
pub(super) fn result_of(outcomes: &[AcknowledgementOutcome], may_be_finished: bool) -> Result<(), Failure> {
    let all_are = |expected| outcomes.iter().all(|outcome| *outcome == expected);
    if all_are(AcknowledgementOutcome::Applied) || (may_be_finished && all_are(AcknowledgementOutcome::Finished)) {
        return Ok(());
    }
    Err(not_locked())
}

/// Converts the error of a step with acknowledgements. An unknown outcome becomes REQUEST_TIMED_OUT.
pub(super) fn failure_of(error: v1::Error) -> Failure {
    match error.kind {
        // The queue was deleted, and its locks with it.
        Some(Kind::QueueRefused(_)) => not_locked(),
        _ => Failure::from(error).or_retry_with(ErrorCode::NOT_LEADER_OR_FOLLOWER),
    }
}

fn invalid(reason: &str) -> Failure {
    Failure::new(ErrorCode::INVALID_REQUEST, reason)
}

fn not_locked() -> Failure {
    let reason = "a record is not locked for this member: it may have taken longer than share.record.lock.duration.ms";
    Failure::new(ErrorCode::INVALID_RECORD_STATE, reason)
}

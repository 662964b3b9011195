//! Reads: a few records anywhere, everything from the start, and end offsets.

use quipu_sdk::{Consistency, Offset, ReadError, ReadFrom, ReadRecord, Reader, ReaderConfig};

use super::{Context, value_of};
use crate::environment::clock::now;
use crate::history::{Call, Outcome};
use crate::violation::Violation;

/// Maximum number of records that a tail records as one read.
const PORTION: u64 = 20;
/// Interval at which a tail checks if it has to stop, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 100;

/// Reads a few records at a time, from anywhere.
pub(super) async fn some(context: Context, log: usize, max_records: u64, local: bool, pause_ms: u64) {
    let log = context.log(log);
    let mut known_end = 0;
    while context.is_working() {
        context.pause(pause_ms).await;
        let from = context.below(known_end + 1);
        let max = 1 + context.below(max_records);
        let config = ReaderConfig::default()
            .from(ReadFrom::Offset(Offset::new(from)))
            .max_records(max)
            .consistency(if local { Consistency::Local } else { Consistency::Linearizable });
        let mut reader = context.client.reader(&log, config).expect("a good configuration");
        let start = if local { 0 } else { context.trimmed(log.as_str(), |trimmed| trimmed.start) };
        let operation = context.invoke(log.as_str(), Call::Read { from, max, local });
        let mut records = Vec::new();
        let failed = loop {
            match reader.next().await {
                Ok(Some(record)) => records.push(place(&context, &record)),
                Ok(None) => break None,
                Err(error) => break Some(error),
            }
        };
        context.check_start(log.as_str(), from, start, failed.as_ref().map_or(Ok(()), Err));
        match failed {
            None => {
                known_end = known_end.max(records.last().map_or(0, |(offset, _)| offset + 1));
                context.complete(operation, Outcome::Read { records });
            }
            Some(error) => context.complete(operation, failed_read(&context, &error)),
        }
    }
}

/// Follows a log from its start.
pub(super) async fn tail(context: Context, log: usize, local: bool) {
    let log = context.log(log);
    let config = ReaderConfig::default().follow(true).consistency(if local {
        Consistency::Local
    } else {
        Consistency::Linearizable
    });
    let mut reader = context.client.reader(&log, config).expect("a good configuration");
    let mut next = 0;
    while context.is_working() {
        let call = Call::Read { from: next, max: PORTION, local: true };
        let operation = context.invoke(log.as_str(), call);
        match portion(&context, &mut reader).await {
            Ok(records) if records.first().is_some_and(|(first, _)| *first > next) && next == 0 => {
                // The log was trimmed before the first record came. The next portion begins after
                // the records that were read.
                next = records.last().map_or(next, |(offset, _)| offset + 1);
                context.complete(operation, Outcome::Failed { why: "the log was trimmed".to_owned() });
            }
            Ok(records) => {
                next = records.last().map_or(next, |(offset, _)| offset + 1);
                context.complete(operation, Outcome::Read { records });
            }
            Err(error) => {
                context.complete(operation, failed_read(&context, &error));
                return;
            }
        }
    }
}

/// Reads until there are enough records, or it is time to check for a stop.
async fn portion(context: &Context, reader: &mut Reader) -> Result<Vec<(u64, u64)>, ReadError> {
    let mut records = Vec::new();
    let clock = &context.environment.clock;
    while (records.len() as u64) < PORTION {
        let wait = std::time::Duration::from_millis(CHECK_INTERVAL_MS);
        match clock.timeout(wait, reader.next()).await {
            Ok(Ok(Some(record))) => records.push(place(context, &record)),
            Ok(Ok(None)) | Err(_) => break,
            // The records before it count; a lasting error comes again.
            Ok(Err(_)) if !records.is_empty() => break,
            Ok(Err(error)) => return Err(error),
        }
    }
    Ok(records)
}

/// Reads the end offset of a log.
pub(super) async fn end(context: Context, log: usize, pause_ms: u64) {
    let log = context.log(log);
    while context.is_working() {
        context.pause(pause_ms).await;
        let operation = context.invoke(log.as_str(), Call::End);
        let outcome = match context.client.offsets(&log, Consistency::Linearizable).await {
            Ok(range) => Outcome::End { end: range.end().get() },
            Err(error) => Outcome::Failed { why: error.to_string() },
        };
        context.complete(operation, outcome);
    }
}

/// Offset and value of a record. A record that no client appended breaks a promise.
pub(crate) fn place(context: &Context, record: &ReadRecord) -> (u64, u64) {
    let offset = record.offset.get();
    let value = value_of(record.value.as_ref()).unwrap_or_else(|| {
        let length = record.value.as_ref().map(bytes::Bytes::len);
        let details = format!("offset {offset} holds {length:?} bytes that no client appended");
        context.shared.recorder.violated(now(), Violation::new("records-are-what-was-appended", details), None);
        u64::MAX
    });
    (offset, value)
}

/// Outcome of a failed read. An error that a reader must never see breaks a promise.
pub(super) fn failed_read(context: &Context, error: &ReadError) -> Outcome {
    if matches!(error, ReadError::Corrupt { .. } | ReadError::NotContiguous { .. }) {
        let violation = Violation::new("readers-see-no-gap-and-no-damage", error);
        context.shared.recorder.violated(now(), violation, None);
    }
    Outcome::Failed { why: error.to_string() }
}

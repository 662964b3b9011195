//! Reads all records and remembers them, to judge what a log has removed.

use quipu_sdk::{Offset, ReadError, ReadFrom, ReaderConfig};

use super::Context;
use super::read::place;
use crate::environment::clock::now;

/// Number of records that are read at a time.
const PORTION: u64 = 500;

/// Reads again and again.
pub(super) async fn run(context: Context, log: usize, pause_ms: u64) {
    let log = context.log(log);
    while context.is_working() {
        remember(&context, log.as_str()).await;
        context.pause(pause_ms).await;
    }
}

/// Reads records that are not remembered yet, as far as they still exist.
pub(super) async fn remember(context: &Context, log: &str) {
    let from = context.trimmed(log, |trimmed| trimmed.next);
    let config = ReaderConfig::default().from(ReadFrom::Offset(Offset::new(from))).max_records(PORTION);
    let name = log.parse().expect("a good name");
    let mut reader = context.client.reader(&name, config).expect("a good configuration");
    loop {
        match reader.next().await {
            // Records before an error count.
            Ok(Some(record)) => {
                let (offset, value) = place(context, &record);
                context.trimmed(log, |trimmed| {
                    trimmed.values.entry(offset).or_insert(value);
                    trimmed.next = trimmed.next.max(offset + 1);
                });
            }
            Err(ReadError::BelowStart { start, .. }) if context.has_retention(log) => {
                context.shared.recorder.mark(now(), "trimmed-before-it-was-read");
                return context.trimmed(log, |trimmed| trimmed.next = trimmed.next.max(start.get()));
            }
            Ok(None) | Err(_) => return,
        }
    }
}

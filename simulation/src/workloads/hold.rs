//! Holds: a reader finds the records that its cursor holds, whatever is trimmed.

use std::time::Duration;

use futures_util::future::join;
use quipu_sdk::{Consistency, Cursor, HoldState, LogName, Offset, ReadError, ReadFrom, ReaderConfig};

use super::{Context, contested};
use crate::environment::clock::now;
use crate::violation::Violation;

/// Duration longer than any error of a clock, so that holds do not expire.
const LONG_DURATION: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Maximum number of moves of one hold.
const MOVES: u64 = 4;

/// Uses holds of its own, and one that all clients share.
pub(super) async fn run(context: Context, log: usize, pause_ms: u64) {
    let contested = contested::hold(&context, context.log(0), pause_ms);
    join(own(&context, context.log(log), pause_ms), contested).await;
}

/// Begins, moves and releases one hold after the other.
async fn own(context: &Context, log: LogName, pause_ms: u64) {
    let prefix = format!("holder-{}-", context.number);
    while context.is_working() {
        context.pause(pause_ms).await;
        let Ok(range) = context.client.offsets(&log, Consistency::Linearizable).await else { continue };
        // A failed commit may still take effect, so that each hold gets another cursor.
        let name = format!("{prefix}{}", context.shared.counters.values(1)[0]);
        let cursor = context.client.cursor(&log, &name.parse().expect("a valid name"));
        let holder = Holder { context, log: &log, name: &name, pause_ms };
        let first = range.start().advance(context.below(range.count() + 1));
        if context.below(2) == 0 {
            holder.commit_itself(&cursor, first, range.end()).await;
        } else {
            holder.commit_in_background(&cursor, first, range.end()).await;
        }
        remove_cursors(context, &log, &prefix).await;
    }
}

/// Releases and deletes the cursors of this client, also those from before its crashes.
async fn remove_cursors(context: &Context, log: &LogName, prefix: &str) {
    for found in context.client.cursors(log, prefix).await.unwrap_or_default() {
        let cursor = context.client.cursor(log, &found.name);
        // After a failure, the next call tries again.
        if cursor.release().await.is_ok() && context.below(2) == 0 {
            let _ = cursor.delete().await;
        }
    }
}

/// The user of one hold. Only holds that are certainly active are checked.
struct Holder<'a> {
    context: &'a Context,
    log: &'a LogName,
    name: &'a str,
    pause_ms: u64,
}

impl Holder<'_> {
    async fn commit_itself(&self, cursor: &Cursor, mut offset: Offset, end: Offset) {
        let Ok(()) = cursor.hold(offset, LONG_DURATION).await else { return };
        self.context.shared.recorder.mark(now(), "hold-begun");
        for _ in 0..=self.context.below(MOVES) {
            offset = self.read_from(offset, end).await;
            let Ok(()) = cursor.commit(offset).await else { return };
            self.context.shared.recorder.mark(now(), "hold-moved");
        }
        let Ok(found) = cursor.get().await else { return };
        let state = found.and_then(|found| found.hold).map(|hold| hold.state);
        if state != Some(HoldState::Active) {
            self.violated(offset, &format!("its hold is {state:?}"));
        }
    }

    async fn commit_in_background(&self, cursor: &Cursor, mut offset: Offset, end: Offset) {
        let Ok(hold) = cursor.hold_and_renew(offset, LONG_DURATION).await else { return };
        self.context.shared.recorder.mark(now(), "hold-begun");
        for _ in 0..=self.context.below(MOVES) {
            offset = self.read_from(offset, end).await;
            hold.advance(offset);
        }
        if hold.state() != HoldState::Active {
            self.violated(offset, &format!("its hold is {:?}", hold.state()));
        }
        // It is released afterwards in any case.
        let _ = hold.close().await;
    }

    /// Reads at the held `offset` after a pause. Returns the next offset to hold, up to `end`.
    async fn read_from(&self, offset: Offset, end: Offset) -> Offset {
        self.context.pause(self.pause_ms).await;
        let config = ReaderConfig::default().from(ReadFrom::Offset(offset)).max_records(1);
        let mut reader = self.context.client.reader(self.log, config).expect("a good configuration");
        if let Err(ReadError::BelowStart { start, .. }) = reader.next().await {
            self.violated(offset, &format!("the log starts at {start}"));
        }
        offset.advance(self.context.below(end.since(offset) + 1))
    }

    fn violated(&self, offset: Offset, what: &str) {
        let details = format!("{}: {} holds the records from {offset} on, but {what}", self.log, self.name);
        self.context.shared.recorder.violated(now(), Violation::new("held-records-are-kept", details), None);
    }
}

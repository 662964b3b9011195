//! `quipu group join`: prints records as a member of a reader group.
//!
//! ```text
//!   next ─▶ write ─▶ pipe ─▶ read by the next program ─▶ commit, in the background
//!                     └───── closed: its content counts as not printed
//! ```
//!
//! Invariant: only records that were written are committed.
//!
//! A record is committed after the reader of standard output has read it and still existed at the
//! next check. A reader such as `head` reads more than it uses, and then ends: the last records
//! that it read are printed again at the next start.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::{Failure, with_causes};
use quipu_output::counted;
use quipu_sdk::{
    Client, Committed, Environment, GroupConfig, GroupError, GroupReader, GroupRecords, LogId, LogName, LogPattern,
    Offset, ReadError,
};
use tokio::io::AsyncWriteExt as _;
use tokio_util::sync::CancellationToken;

use super::super::read::Trimmed;
use super::super::record::Format;
use super::super::signals::Signals;
use super::super::{report, stdout};

/// Time between commits of printed records.
const COMMIT_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum time for the current write after a signal. It blocks if the reader of standard output
/// has stopped reading.
const WRITE_LIMIT: Duration = Duration::from_secs(2);

/// Time to wait for the second of two events that one Ctrl-C causes in a pipeline: the signal to this command, and the
/// end of the program that reads its standard output.
const READER_LIMIT: Duration = Duration::from_millis(200);

/// Maximum time for the last commits after a signal: enough for an election.
const COMMIT_LIMIT: Duration = Duration::from_secs(4);

/// Maximum time for the last commits and for leaving the group after a signal. Container runtimes
/// kill a process 10 seconds after SIGTERM. `--help` states this limit.
const LEAVE_LIMIT: Duration = Duration::from_secs(6);

/// Maximum number of bytes per write.
const WRITE_BYTES: usize = 8 << 10;

/// Join a reader group, and print the records of the logs that are assigned to this member.
///
/// Creates the group if it does not exist. Printed records are committed, so that no member prints
/// them again; after a failure, some may be printed again.
///
/// Runs until it is stopped. Then it commits and leaves the group, and other members continue with
/// its logs at once. This takes up to 6 seconds; logs whose last records were not committed are
/// reported. A second Ctrl-C ends the command without these steps.
///
/// If a log cannot be read, this is reported on standard error, and retried. The other logs are not
/// affected.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu group join billing 'orders/*'
  quipu group join billing 'orders/*' --client host-2 --format json
  quipu group join billing 'orders/*' --on-trimmed start --max-records 100")]
pub(crate) struct JoinArguments {
    /// The group's name: 1 to 200 bytes of A-Z a-z 0-9 . _ / -.
    group: String,
    /// Names of the logs that the group reads: * stands for any characters, ? for one. All members
    /// need the same pattern.
    pattern: String,
    /// Name of this member in quipu group describe: 1 to 256 bytes.
    #[arg(long, value_name = "NAME", default_value = "quipu group join")]
    client: String,
    /// Time without a heartbeat after which this member is removed and its logs are reassigned, in
    /// milliseconds or with a unit, from 200ms to 5m.
    #[arg(long, value_name = "MS", default_value_t = 6_000, value_parser = quipu_sdk::units::milliseconds_in(200..=300_000))]
    session_ms: u64,
    /// Join even if no log matches yet. Default: fail.
    #[arg(long)]
    wait_for_logs: bool,
    /// Print and commit exactly COUNT records, at least 1, and then leave. Default: unlimited.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    max_records: Option<u64>,
    /// If records of a log were trimmed before the group read them: fail, which affects this log
    /// only, or continue at its start or end and report the number of skipped records.
    #[arg(long, value_name = "ACTION", default_value = "fail")]
    on_trimmed: Trimmed,
    /// Output format of a record. raw prints the log's name before the value, and json adds it as
    /// `log`.
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t)]
    format: Format,
}

pub(super) async fn run(arguments: JoinArguments, client: &Client, environment: &Environment) -> Result<(), Failure> {
    let mut signals = Signals::listen().map_err(|error| Failure::system("listen for signals", &error))?;
    let stop = CancellationToken::new();
    let mut membership = pin!(run_member(arguments, client, environment, &stop));
    tokio::select! {
        biased;
        done = &mut membership => return done,
        _ = signals.next() => stop.cancel(),
    }
    tokio::select! {
        biased;
        done = &mut membership => done,
        signal = signals.next() => {
            let message = format!("a second {signal} came before the last commit: some records may be printed again");
            Err(Failure::OutcomeUnknown(message))
        }
    }
}

/// Joins, prints, commits and leaves.
async fn run_member(
    arguments: JoinArguments,
    client: &Client,
    environment: &Environment,
    stop: &CancellationToken,
) -> Result<(), Failure> {
    let group = arguments.group.parse()?;
    let pattern: LogPattern = arguments.pattern.parse()?;
    let config = GroupConfig::default()
        .client(arguments.client)
        .session(Duration::from_millis(arguments.session_ms))
        .wait_for_logs(arguments.wait_for_logs)
        .on_trimmed(arguments.on_trimmed.into());
    let reader = tokio::select! {
        biased;
        joined = client.reader_group(&group, &pattern).config(config).join() => joined?,
        () = stop.cancelled() => return Ok(()),
    };
    let mut member = Member { reader, format: arguments.format, written: 0, consumed: 0, uncommitted: VecDeque::new() };
    let write_limit = async {
        stop.cancelled().await;
        environment.clock.sleep(WRITE_LIMIT).await;
    };
    let printed = tokio::select! {
        biased;
        printed = member.print(arguments.max_records, environment, stop) => printed,
        () = write_limit => Ok(()),
    };
    // If the output closes without a signal, its reader has ended by itself, as `head` does. It may not have used the
    // last records that it read, so they are not committed.
    let is_cut_off = matches!(printed, Err(Failure::OutputClosed))
        && environment.clock.timeout(READER_LIMIT, stop.cancelled()).await.is_err();
    if is_cut_off {
        member.report_uncommitted();
    } else {
        member.commit_written(environment, stop).await;
    }
    let leave_result = leave(member.reader, environment, stop).await;
    match printed {
        // A closed output is not an error, so it must not hide a failure to leave the group.
        Err(Failure::OutputClosed) if leave_result.is_err() => leave_result,
        Err(failure) => Err(failure),
        Ok(()) => leave_result,
    }
}

/// Waits for the last commits and leaves the group. After a signal, both steps have a time limit.
async fn leave(mut reader: GroupReader, environment: &Environment, stop: &CancellationToken) -> Result<(), Failure> {
    let time_after_stop = move |time: Duration| async move {
        stop.cancelled().await;
        environment.clock.sleep(time).await;
    };
    let mut uncommitted = Vec::new();
    let mut error = None;
    let leaving = async {
        let flushed = tokio::select! {
            biased;
            flushed = reader.flush() => Some(flushed),
            () = time_after_stop(COMMIT_LIMIT) => None,
        };
        uncommitted = reader.uncommitted();
        match flushed {
            Some(Ok(Committed { lost, .. })) => report_lost(&lost),
            Some(Err(failed)) => error = Some(failed),
            None => {}
        }
        // Leaves even if the commits failed, so that other members continue at once.
        reader.leave_now().await
    };
    let leave_result = tokio::select! {
        biased;
        leave_result = leaving => Some(leave_result),
        () = time_after_stop(LEAVE_LIMIT) => None,
    };
    if !uncommitted.is_empty() {
        let logs: Vec<String> = uncommitted.iter().map(ToString::to_string).collect();
        let consequence =
            format!("the last records of {} were not committed and may be printed again", logs.join(", "));
        return Err(match error {
            Some(error) => Failure::from(error).context(consequence),
            None => Failure::OutcomeUnknown(format!("{consequence}: the cluster did not respond in time")),
        });
    }
    match (error, leave_result) {
        (Some(error), _) | (None, Some(Err(error))) => Err(error.into()),
        (None, Some(Ok(()))) => Ok(()),
        (None, None) => {
            let why = "the cluster did not respond in time: this member's logs are reassigned after --session-ms";
            Err(Failure::Unavailable(why.to_owned()))
        }
    }
}

/// A member of the group, and its printed records.
///
/// Invariant: `consumed <= written`.
struct Member {
    reader: GroupReader,
    format: Format,
    /// Number of bytes written to standard output.
    written: u64,
    /// Number of bytes that the reader of standard output had read at the last check.
    consumed: u64,
    /// Written records, in order, until a commit of them is started.
    uncommitted: VecDeque<Written>,
}

/// A record that was written to standard output.
struct Written {
    /// Number of bytes written up to the end of the record.
    end: u64,
    log: LogId,
    /// Position to commit after the record.
    next: Offset,
}

impl Member {
    /// Prints and commits records until there were `max_records`, or until `stop`.
    async fn print(
        &mut self,
        max_records: Option<u64>,
        environment: &Environment,
        stop: &CancellationToken,
    ) -> Result<(), Failure> {
        let mut closed = pin!(stdout::closed());
        let mut commit_at = environment.clock.sleep(COMMIT_INTERVAL);
        let mut records_left = max_records.unwrap_or(u64::MAX);
        while records_left > 0 {
            let next = tokio::select! {
                biased;
                () = stop.cancelled() => return Ok(()),
                () = &mut closed => return Err(Failure::OutputClosed),
                () = &mut commit_at => {
                    self.commit_consumed();
                    commit_at = environment.clock.sleep(COMMIT_INTERVAL);
                    continue;
                }
                next = self.reader.next() => next,
            };
            match next {
                Ok(mut records) => {
                    records.records.truncate(usize::try_from(records_left).unwrap_or(usize::MAX));
                    records_left -= records.records.len() as u64;
                    self.write(&records).await?;
                }
                Err(error) if error.log().is_some() => report_unreadable(&error),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Writes `records` to standard output, and queues their positions for a later commit.
    async fn write(&mut self, records: &GroupRecords) -> Result<(), Failure> {
        let log = records.log_id;
        if records.skipped > 0 {
            let skipped = counted(records.skipped, "trimmed record was", "trimmed records were");
            report(&format!("{}: {skipped} skipped", records.log));
            let next = records.records.first().map_or(records.next, |first| first.offset);
            self.uncommitted.push_back(Written { end: self.written, log, next });
        }
        let mut bytes = Vec::new();
        for record in &records.records {
            self.format.write_of(&mut bytes, &records.log, record)?;
            let end = self.written + bytes.len() as u64;
            self.uncommitted.push_back(Written { end, log, next: record.offset.next() });
        }
        // Another thread writes, because a reader that has stopped reading blocks it.
        let mut output = tokio::io::stdout();
        for part in bytes.chunks(WRITE_BYTES) {
            output.write_all(part).await?;
            output.flush().await?;
            self.written += part.len() as u64;
        }
        Ok(())
    }

    /// Commits the records that the reader of standard output had read at the previous check. The reader still exists
    /// one interval later, so these records count as used. Then notes how far it has read now.
    fn commit_consumed(&mut self) {
        let consumed = self.written.saturating_sub(stdout::unread_bytes());
        let consumed_before = std::mem::replace(&mut self.consumed, consumed);
        self.commit(consumed_before);
    }

    /// Commits the written records at the end of the command. That includes the records still in the pipe, which its
    /// reader can read after this process has ended. They are left out only if the same signal has ended the reader.
    async fn commit_written(&mut self, environment: &Environment, stop: &CancellationToken) {
        let may_close = stop.is_cancelled() && stdout::unread_bytes() > 0;
        let is_closed = may_close && environment.clock.timeout(READER_LIMIT, stdout::closed()).await.is_ok();
        let unread = if is_closed { stdout::unread_bytes() } else { 0 };
        self.commit(self.written.saturating_sub(unread));
    }

    /// Starts a commit of the records in the first `bytes` of the output.
    fn commit(&mut self, bytes: u64) {
        let count = self.uncommitted.partition_point(|record| record.end <= bytes);
        // The map keeps the position after the last record of each log.
        let positions: BTreeMap<LogId, Offset> =
            self.uncommitted.drain(..count).map(|record| (record.log, record.next)).collect();
        for (log, next) in positions {
            let committed = self.reader.commit_in_background(log, next);
            report_lost(&committed.lost);
        }
    }

    /// Warns that the written records without a commit will be printed again.
    fn report_uncommitted(&self) {
        if !self.uncommitted.is_empty() {
            let records = counted(self.uncommitted.len() as u64, "record", "records");
            report(&format!(
                "standard output was closed before {records} were committed; they are printed again at the next start \
                 (--max-records commits exactly what it prints)"
            ));
        }
    }
}

/// Warns of `logs` whose commits were refused, because another member has them now.
fn report_lost(logs: &[LogName]) {
    for log in logs {
        report(&format!("{log} was reassigned to another member, which prints its last records again"));
    }
}

/// Reports a log that cannot be read. The member continues with the others.
fn report_unreadable(error: &GroupError) {
    let what_to_do = match error {
        GroupError::Read { error: ReadError::BelowStart { .. }, .. } => {
            "its next records were trimmed: --on-trimmed start skips them"
        }
        _ => "this is retried",
    };
    report(&format!("{}; {what_to_do}. Other logs are not affected", with_causes(error)));
}

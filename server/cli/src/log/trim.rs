//! `quipu log trim`: deletes the oldest records of a log.

use std::io::{IsTerminal as _, Write as _};

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_admin::utc;
use quipu_output::{self as output, counted};
use quipu_sdk::{ByteCount, Checkpoint, Client, Hold, Offset, OffsetRange, TrimError, Trimmed, WriterEpoch};

use super::delete::ask;
use crate::log_argument::{self, LogArgument};

/// Delete the records of a log before an offset, like kafka-delete-records.sh.
///
/// The offset becomes the log's start. A start never moves backward or beyond the log's end; a
/// repeated trim succeeds. A trim of records that cursors hold is rejected, and the error names
/// these cursors. Disk space is freed later, in whole journal segments.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu log trim orders --to 1000000
  quipu log trim orders --to 1000000 --force      ends holds on these records, and asks before it deletes checkpoints")]
pub(crate) struct TrimArguments {
    #[arg(help = log_argument::HELP)]
    name: String,
    /// First offset that stays readable.
    #[arg(long, value_name = "OFFSET")]
    to: u64,
    /// Trim even records that cursors hold or checkpoints need. These holds end, and these
    /// checkpoints are deleted. The base backups of PostgreSQL are checkpoints.
    #[arg(long)]
    force: bool,
    /// Do not ask before checkpoints are deleted. Required for that if standard input is not a terminal.
    #[arg(long, requires = "force")]
    yes: bool,
    /// Fail unless this is the log's writer epoch, so that a primary that was replaced changes nothing.
    #[arg(long, value_name = "E", value_parser = clap::value_parser!(u64).range(1..), conflicts_with = "force")]
    epoch: Option<u64>,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(arguments: TrimArguments, client: &Client) -> Result<(), Failure> {
    let log = arguments.name.parse::<LogArgument>()?;
    let to = Offset::new(arguments.to);
    let (range, ended_holds) = if arguments.force {
        let trimmed = if arguments.yes {
            client.trim_past_holds(&log, to).await?
        } else {
            trim_after_asking(&log, to, client).await?
        };
        (trimmed.range, trimmed.ended_holds)
    } else if let Some(epoch) = arguments.epoch {
        (trim_as_writer(&log, to, WriterEpoch::new(epoch), client).await?, Vec::new())
    } else {
        (client.trim(&log, to).await?, Vec::new())
    };
    for Hold { cursor, offset, .. } in &ended_holds {
        crate::report(&format!("the hold of {cursor} has ended: records from offset {offset} on were trimmed"));
    }
    if range.start() < to.min(range.end()) {
        crate::report(
            "the trim has stopped at an open transaction: see `quipu transaction list`, and trim again later",
        );
    }
    if arguments.json {
        let start = range.start().get();
        let end = range.end().get();
        let cursors: Vec<&str> = ended_holds.iter().map(|hold| hold.cursor.as_str()).collect();
        let ended_holds = if cursors.is_empty() { None } else { Some(cursors) };
        let json =
            serde_json::json!({ "name": log.name.as_str(), "start": start, "end": end, "ended_holds": ended_holds });
        output::print_json(&output::without_nulls(json, &["ended_holds"]))?;
        return Ok(());
    }
    let records = counted(range.count(), "record", "records");
    writeln!(std::io::stdout(), "{} has {range} ({records})", arguments.name)?;
    Ok(())
}

/// Trims under the writer `epoch`. Such a trim cannot be forced, so its refusal does not suggest that.
async fn trim_as_writer(
    log: &LogArgument,
    to: Offset,
    epoch: WriterEpoch,
    client: &Client,
) -> Result<OffsetRange, Failure> {
    match client.trim_as_writer(log, to, epoch).await {
        Err(error @ TrimError::RecordsHeld { .. }) => {
            Err(Failure::Refused(format!("{error}. Trim to a lower offset, or end these holds")))
        }
        outcome => Ok(outcome?),
    }
}

/// Forces a trim, after the user has confirmed the checkpoints that it deletes. Fails if it would also delete a
/// checkpoint that was stored after that confirmation.
async fn trim_after_asking(log: &LogArgument, to: Offset, client: &Client) -> Result<Trimmed, Failure> {
    let end = client.describe_log(log).await?.range.end();
    let mut lost = client.checkpoints(log).list().await?;
    lost.retain(|checkpoint| checkpoint.offset < to.min(end));
    if !lost.is_empty() {
        confirm(log, to, &lost)?;
    }
    let ids: Vec<_> = lost.iter().map(|checkpoint| checkpoint.id).collect();
    match client.trim_past_holds_and(log, to, &ids).await {
        Err(TrimError::RecordsHeld { .. }) => {
            Err(Failure::Refused(format!("{log} has got another checkpoint meanwhile: repeat the command")))
        }
        trimmed => Ok(trimmed?),
    }
}

/// Names the checkpoints that would be `lost`, and fails unless the user agrees.
fn confirm(log: &LogArgument, to: Offset, lost: &[Checkpoint]) -> Result<(), Failure> {
    let count = counted(lost.len() as u64, "checkpoint", "checkpoints");
    let list: Vec<String> = lost.iter().map(describe).collect();
    let loss = format!(
        "the trim would delete {count} of {log}. If it is the log of a PostgreSQL server, these are base backups:\n  {}",
        list.join("\n  ")
    );
    if !std::io::stdin().is_terminal() {
        return Err(Failure::Refused(format!("{loss}\nThis cannot be undone: confirm it with --yes")));
    }
    crate::report(&loss);
    ask(log.name.as_str(), &format!("{count} before offset {to}"), "trim")
}

fn describe(checkpoint: &Checkpoint) -> String {
    let Checkpoint { id, offset, bytes, created_at, .. } = checkpoint;
    let time = utc(*created_at).unwrap_or_default();
    format!("checkpoint {id} at offset {offset}: {} of {time}", ByteCount(*bytes))
}

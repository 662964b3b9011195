//! `quipu writer`: writer epochs, which fence former writers.

use std::io::Write as _;

use clap::{Args, Subcommand};
use quipu_admin::failure::Failure;
use quipu_output as output;
use quipu_sdk::{Client, WriterEpoch, WriterError, WriterState};
use serde_json::json;

use super::stdout;
use crate::log_argument::{self, LogArgument};

/// Fence old writers: acquire a log's writer epoch, or show or watch its holder.
///
/// The writer epoch is a number that rises with each acquisition. The log rejects appends, trims and
/// changes to checkpoints under an older epoch, so that a former primary cannot write any more.
/// Kafka fences transactional producers in a similar way.
#[derive(Debug, Subcommand)]
pub(crate) enum WriterCommand {
    Acquire(AcquireArguments),
    Show(ShowArguments),
    Watch(WatchArguments),
}

/// Acquire a new writer epoch of a log, and fence all former holders.
///
/// Prints the new epoch and the log's end at that moment. Calls under older epochs are rejected
/// from then on. Pass the new epoch as --epoch to quipu append, log trim and checkpoint.
///
/// A later log of the same name counts its epochs from 1 again. So a script should name the log as
/// NAME@ID, with the `log_id` that --json prints.
///
/// This also deposes a primary that the SDK has elected in a campaign. Its appends are rejected at
/// once, but it may answer reads for up to one session timeout. A candidate can then take the epoch
/// back.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu writer acquire accounts --holder db-2
  quipu writer acquire accounts --holder db-2 --if-epoch 3
  quipu writer acquire accounts --holder db-2 --json      {\"epoch\":4,\"end\":1207,\"log_id\":7}")]
pub(crate) struct AcquireArguments {
    #[arg(help = log_argument::HELP)]
    name: String,
    /// Name of the new holder: 1 to 256 bytes. Fenced writers see it in their errors.
    #[arg(long, value_name = "NAME")]
    holder: String,
    /// Acquire only if the log's writer epoch is still this one; 0 stands for none. Otherwise nothing
    /// is changed, and the exit code is 1. Default: acquire in any case.
    #[arg(long, value_name = "EPOCH")]
    if_epoch: Option<u64>,
    /// Id of this acquisition: 32 hexadecimal digits. If the call is repeated with the same id, for
    /// example after a crash, it returns the first result and fences nobody. A log remembers the
    /// last 64 ids. Default: random.
    #[arg(long, value_name = "HEX")]
    request_id: Option<String>,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

/// Show the holder of a log's writer epoch.
#[derive(Debug, Args)]
pub(crate) struct ShowArguments {
    #[arg(help = log_argument::HELP)]
    name: String,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

/// Print the holder of a log's writer epoch, and each change.
///
/// Prints the epoch, its holder, and if the holder is the elected leader among the log's writers.
/// A leader has won a campaign, has not resigned, and has a live session. This is unrelated to
/// the node that leads the log's replicas. Changes that follow each other quickly may be printed as
/// one. Runs until it is stopped, and continues after elections and failures of nodes.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu writer watch accounts
  quipu writer watch accounts --json      {\"epoch\":4,\"holder\":\"db-2\",\"is_leader\":true}")]
pub(crate) struct WatchArguments {
    #[arg(help = log_argument::HELP)]
    name: String,
    /// Print one line of JSON for each change.
    #[arg(long)]
    json: bool,
}

impl WriterCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<(), Failure> {
        match self {
            Self::Acquire(arguments) => acquire(arguments, client).await,
            Self::Show(arguments) => show(&arguments, client).await,
            Self::Watch(arguments) => stdout::unless_closed(watch(&arguments, client)).await,
        }
    }
}

async fn acquire(arguments: AcquireArguments, client: &Client) -> Result<(), Failure> {
    let log: LogArgument = arguments.name.parse()?;
    let mut request = client.acquire_writer(&log, &arguments.holder);
    if let Some(hex) = &arguments.request_id {
        let request_id = bytes_of(hex)
            .ok_or_else(|| Failure::Usage(format!("invalid --request-id {hex:?}: expected 32 hexadecimal digits")))?;
        request = request.request_id(&request_id);
    }
    if let Some(epoch) = arguments.if_epoch {
        request = request.if_epoch(WriterEpoch::new(epoch));
    }
    let acquired = request.await.map_err(|error| match (error, arguments.if_epoch) {
        (WriterError::EpochMismatch { current, holder }, Some(expected)) => {
            let held = if holder.is_empty() { String::new() } else { format!(" (held by {holder:?})") };
            Failure::Refused(format!(
                "the writer epoch of {log} is {current}{held}, and not {expected}: nothing was acquired"
            ))
        }
        (error, _) => Failure::from(error),
    })?;
    let epoch = acquired.epoch.get();
    let end = acquired.end.get();
    if arguments.json {
        output::print_json(&json!({ "epoch": epoch, "end": end, "log_id": acquired.log.get() }))?;
        return Ok(());
    }
    writeln!(std::io::stdout(), "{} holds writer epoch {epoch} of {log}, from offset {end} on", arguments.holder)?;
    Ok(())
}

async fn show(arguments: &ShowArguments, client: &Client) -> Result<(), Failure> {
    let log: LogArgument = arguments.name.parse()?;
    let writer = client.describe_writer(&log).await?;
    if arguments.json {
        output::print_json(&json!({
            "epoch": writer.epoch.get(),
            "holder": writer.holder,
            "acquired_at_ms": writer.acquired_at.get(),
            "start": writer.range.start().get(),
            "end": writer.range.end().get(),
        }))?;
        return Ok(());
    }
    let mut output = std::io::stdout();
    match writer.epoch.get() {
        0 => writeln!(output, "{log} has no writer epoch yet, and has offsets {}", writer.range)?,
        epoch => writeln!(
            output,
            "{} holds writer epoch {epoch} of {log}, which has offsets {}",
            writer.holder, writer.range
        )?,
    }
    Ok(())
}

async fn watch(arguments: &WatchArguments, client: &Client) -> Result<(), Failure> {
    let log: LogArgument = arguments.name.parse()?;
    let mut changes = client.watch_writer(&log);
    let mut output = std::io::stdout();
    loop {
        let WriterState { epoch, holder, is_leader } = changes.next().await?;
        let epoch = epoch.get();
        if arguments.json {
            output::print_json(&json!({ "epoch": epoch, "holder": holder, "is_leader": is_leader }))?;
        } else if epoch == 0 {
            writeln!(output, "{log} has no writer epoch yet")?;
        } else if is_leader {
            writeln!(output, "{holder} holds writer epoch {epoch} of {log}, and is its leader")?;
        } else {
            writeln!(output, "{holder} holds writer epoch {epoch} of {log}, which has no leader")?;
        }
    }
}

/// Parses 32 hexadecimal digits.
fn bytes_of(hex: &str) -> Option<[u8; 16]> {
    let is_hex = hex.len() == 32 && hex.bytes().all(|digit| digit.is_ascii_hexdigit());
    if !is_hex {
        return None;
    }
    let number = u128::from_str_radix(hex, 16).ok()?;
    Some(number.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_id_is_thirty_two_hexadecimal_digits() {
        assert_eq!(bytes_of("000000000000000000000000000000ff").map(|bytes| bytes[15]), Some(255));
        for text in ["", "ff", "+00000000000000000000000000000ff", "g00000000000000000000000000000ff"] {
            assert_eq!(bytes_of(text), None, "{text:?}");
        }
    }
}

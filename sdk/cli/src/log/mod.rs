//! `quipu log`: creates, changes, shows, trims and deletes logs.

pub(crate) mod delete;
mod describe;
mod end;
pub(crate) mod json;
mod placement;
pub(crate) mod settings;

use std::io::{BufWriter, Write as _};

use clap::{Args, Subcommand};
use quipu_output::{self as output, counted};
use quipu_sdk::{Client, Environment, Hold, Offset};

use self::delete::DeleteArguments;
use self::describe::DescribeArguments;
use self::end::EndArguments;
use self::placement::{LeadArguments, MoveArguments};
use self::settings::{AlterArguments, CreateArguments};
use super::failure::Failure;
use crate::log_argument::{self, LogArgument};

/// Create, change, list, describe, move, trim and delete logs.
#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    Create(CreateArguments),
    Alter(AlterArguments),
    List(ListArguments),
    Describe(DescribeArguments),
    End(EndArguments),
    Move(MoveArguments),
    Lead(LeadArguments),
    Trim(TrimArguments),
    Delete(DeleteArguments),
}

/// List the logs, one name per line.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu log list
  quipu log list 'orders/*'              quoted, so that the shell does not expand it")]
pub(crate) struct ListArguments {
    /// List only logs whose whole name matches: * stands for any characters, including /, and ? for
    /// one. Default: all logs.
    pattern: Option<String>,
    /// Print one line of JSON for each log: name, id, and the settings that differ from their
    /// defaults.
    #[arg(long)]
    json: bool,
}

/// Delete the records of a log before an offset.
///
/// The offset becomes the log's start. A start never moves backward or beyond the log's end; a
/// repeated trim succeeds. A trim of records that cursors hold is rejected, and the error names
/// these cursors. Disk space is freed later, in whole journal segments.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu log trim orders --to 1000000
  quipu log trim orders --to 1000000 --force      ends holds on these records")]
pub(crate) struct TrimArguments {
    #[arg(help = log_argument::HELP)]
    name: String,
    /// First offset that stays readable.
    #[arg(long, value_name = "OFFSET")]
    to: u64,
    /// Trim even records that cursors hold. These holds end, and their cursors are reported.
    #[arg(long)]
    force: bool,
    /// Print one line of JSON.
    #[arg(long)]
    json: bool,
}

impl LogCommand {
    pub(crate) async fn run(self, client: &Client, environment: &Environment) -> Result<(), Failure> {
        match self {
            Self::Create(arguments) => settings::create(arguments, client).await,
            Self::Alter(arguments) => settings::alter(arguments, client).await,
            Self::List(arguments) => list(&arguments, client).await,
            Self::Describe(arguments) => describe::run(arguments, client).await,
            Self::End(arguments) => end::run(arguments, client).await,
            Self::Move(arguments) => placement::move_log(arguments, client, environment).await,
            Self::Lead(arguments) => placement::lead(arguments, client).await,
            Self::Trim(arguments) => trim(arguments, client).await,
            Self::Delete(arguments) => delete::run(arguments, client).await,
        }
    }
}

async fn trim(arguments: TrimArguments, client: &Client) -> Result<(), Failure> {
    let (log, to) = (arguments.name.parse::<LogArgument>()?, Offset::new(arguments.to));
    let (range, ended_holds) = if arguments.force {
        let trimmed = client.trim_past_holds(&log, to).await?;
        (trimmed.range, trimmed.ended_holds)
    } else {
        (client.trim(&log, to).await?, Vec::new())
    };
    for Hold { cursor, offset, .. } in &ended_holds {
        super::report(&format!("the hold of {cursor} has ended: records from offset {offset} on were trimmed"));
    }
    if range.start() < to.min(range.end()) {
        super::report(
            "the trim has stopped at an open transaction: see `quipu transaction list`, and trim again later",
        );
    }
    if arguments.json {
        let (start, end) = (range.start().get(), range.end().get());
        let ended_holds = ended_holds.iter().map(|hold| hold.cursor.as_str()).collect();
        let ended_holds: Option<Vec<&str>> = Some(ended_holds).filter(|holds: &Vec<_>| !holds.is_empty());
        let json =
            serde_json::json!({ "name": log.name.as_str(), "start": start, "end": end, "ended_holds": ended_holds });
        output::print_json(&output::without_nulls(json, &["ended_holds"]))?;
        return Ok(());
    }
    let records = counted(range.count(), "record", "records");
    writeln!(std::io::stdout(), "{} has {range} ({records})", arguments.name)?;
    Ok(())
}

async fn list(arguments: &ListArguments, client: &Client) -> Result<(), Failure> {
    let mut output = BufWriter::new(std::io::stdout().lock());
    let pattern = arguments.pattern.as_deref().map(str::parse).transpose()?;
    let mut logs = client.logs(pattern);
    while let Some(log) = logs.next().await? {
        if arguments.json {
            serde_json::to_writer(&mut output, &json::log(&log, None)).map_err(std::io::Error::from)?;
            writeln!(output)?;
        } else {
            writeln!(output, "{}", log.name)?;
        }
    }
    output.flush()?;
    Ok(())
}

//! `quipu log`: creates, changes, shows, trims and deletes logs.

pub(crate) mod delete;
mod describe;
mod end;
pub(crate) mod json;
mod placement;
pub(crate) mod settings;
mod trim;

use std::io::{BufWriter, Write as _};

use clap::{Args, Subcommand};
use quipu_admin::failure::Failure;
use quipu_sdk::{Client, Environment};

use self::delete::DeleteArguments;
use self::describe::DescribeArguments;
pub(crate) use self::describe::to_json as description_to_json;
use self::end::EndArguments;
use self::placement::{LeadArguments, MoveArguments};
use self::settings::{AlterArguments, CreateArguments};
use self::trim::TrimArguments;

/// Create, change, list, describe, move, trim and delete logs.
///
/// A log is an ordered, replicated sequence of records, like one partition in Kafka. For several
/// partitions under one name, see quipu topic.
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
            Self::Trim(arguments) => trim::run(arguments, client).await,
            Self::Delete(arguments) => delete::run(arguments, client).await,
        }
    }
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

//! `quipu tail`: follows a log.

use std::io::{BufWriter, Write as _};

use clap::Args;
use futures_util::FutureExt as _;
use quipu_output::counted;
use quipu_sdk::{Client, ReaderConfig};

use super::failure::Failure;
use super::read::{Position, Trimmed};
use super::record::Format;
use super::{report, stdout};
use crate::log_argument::{self, LogArgument};

/// Print records as they are appended.
///
/// Runs until it is stopped, and continues after elections and failures of nodes. Prints each
/// record once, without gaps. If the cluster cannot be reached, this is reported on standard error,
/// and retried.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu tail orders
  quipu tail orders --from start --format json")]
pub(crate) struct TailArguments {
    #[arg(help = log_argument::HELP)]
    name: String,
    /// Start at this offset, at the log's start, or at its end.
    #[arg(long, value_name = "OFFSET|start|end", default_value = "end")]
    from: Position,
    /// If records were trimmed before they were printed: fail, or continue at the log's start or
    /// end and report the number of skipped records.
    #[arg(long, value_name = "ACTION", default_value = "fail")]
    on_trimmed: Trimmed,
    /// Output format of a record.
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t)]
    format: Format,
}

pub(crate) async fn run(arguments: TailArguments, client: &Client) -> Result<(), Failure> {
    stdout::unless_closed(print(arguments, client)).await
}

async fn print(arguments: TailArguments, client: &Client) -> Result<(), Failure> {
    let on_trimmed = arguments.on_trimmed.into();
    let config = ReaderConfig { from: arguments.from.0, follow: true, on_trimmed, ..ReaderConfig::default() };
    let mut reader = client.reader(&arguments.name.parse::<LogArgument>()?, config)?;
    let mut skipped = 0;
    let mut output = BufWriter::with_capacity(1 << 16, std::io::stdout().lock());
    loop {
        // Flushes the output before it waits for the next record.
        let next = match reader.next().now_or_never() {
            Some(next) => next,
            None => {
                output.flush()?;
                reader.next().await
            }
        };
        let newly_skipped = reader.skipped() - skipped;
        if newly_skipped > 0 {
            report(&format!("{} skipped", counted(newly_skipped, "trimmed record was", "trimmed records were")));
            skipped = reader.skipped();
        }
        match next {
            Ok(Some(record)) => arguments.format.write(&mut output, &record)?,
            Ok(None) => {
                return Err(Failure::Refused(
                    "the reader stopped at the log's end instead of waiting: this is a bug of quipu".to_owned(),
                ));
            }
            Err(error) => {
                output.flush()?;
                return Err(error.into());
            }
        }
    }
}

//! `quipu tail`: follows a log or a topic.

use std::io::{BufWriter, Write as _};

use clap::Args;
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use quipu_admin::failure::Failure;
use quipu_output::counted;
use quipu_sdk::{Client, LogName, ReadError, ReadFrom, ReadRecord, Reader, ReaderConfig};

use super::read::{Position, Trimmed};
use super::record::Format;
use super::{report, stdout};
use crate::log_argument::LogArgument;
use crate::partitions;

/// Print records as they are appended, like a console consumer.
///
/// Runs until it is stopped, and continues after elections and failures of nodes. Prints each
/// record once, without gaps. If the cluster cannot be reached, this is reported on standard error,
/// and retried.
///
/// Follows all partitions that a topic has at the start. Only records of the same partition are in
/// order. With --format json, the field `log` names the partition.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu tail orders
  quipu tail orders --from start --format json")]
pub(crate) struct TailArguments {
    #[arg(help = partitions::HELP)]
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

/// Follows the log with the given name. If its first read fails, follows the partitions of the topic with that name.
async fn print(arguments: TailArguments, client: &Client) -> Result<(), Failure> {
    let on_trimmed = arguments.on_trimmed.into();
    let config = ReaderConfig::default().from(arguments.from.0).follow(true).on_trimmed(on_trimmed);
    let reader = client.reader(&arguments.name.parse::<LogArgument>()?, config.clone())?;
    let mut records = Box::pin(records_of(reader, None));
    let error = match records.next().await {
        Some((_, Err(error))) => error,
        first => return print_all(stream::iter(first).chain(records), arguments.format).await,
    };
    let topic = partitions::instead_of_log(&arguments.name, error, client).await?;
    partitions::refuse_flags(&arguments.name, &[("--from OFFSET", matches!(config.from, ReadFrom::Offset(_)))])?;
    let mut merged = stream::SelectAll::new();
    for partition in &topic.partitions {
        let reader = client.reader(partition.log_ref(), config.clone())?;
        merged.push(Box::pin(records_of(reader, Some(&partition.log))));
    }
    print_all(merged, arguments.format).await
}

/// Outcome of a read, with its partition if a topic is followed.
type Next<'a> = (Option<&'a LogName>, Result<ReadRecord, ReadError>);

/// Returns the records of `reader`, and reports skipped ones.
fn records_of(reader: Reader, partition: Option<&LogName>) -> impl Stream<Item = Next<'_>> {
    stream::unfold(Box::new(reader), move |mut reader| async move {
        let before = reader.skipped();
        let next = reader.next().await;
        let skipped = reader.skipped() - before;
        if skipped > 0 {
            report(&format!("{} skipped", counted(skipped, "trimmed record was", "trimmed records were")));
        }
        Some(((partition, next.transpose()?), reader))
    })
    .fuse()
}

async fn print_all<'a>(mut records: impl Stream<Item = Next<'a>> + Unpin, format: Format) -> Result<(), Failure> {
    // If a read fails, the writer is flushed when it is dropped, so the earlier records are still printed.
    let mut output = BufWriter::with_capacity(1 << 16, std::io::stdout().lock());
    loop {
        // Flushes the output before it waits for the next record.
        let next = match records.next().now_or_never() {
            Some(next) => next,
            None => {
                output.flush()?;
                records.next().await
            }
        };
        match next {
            Some((Some(partition), Err(error))) => return Err(Failure::from(error).context(partition)),
            Some((partition, record)) => format.write_in(&mut output, partition, &record?)?,
            None => {
                return Err(Failure::Refused(
                    "the reader stopped at the log's end instead of waiting: this is a bug of quipu".to_owned(),
                ));
            }
        }
    }
}

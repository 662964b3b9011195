//! `quipu read`: prints records up to the log's present end.

use std::io::{BufWriter, Write as _};
use std::num::NonZeroU64;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quipu_admin::Since;
use quipu_admin::failure::Failure;
use quipu_output::counted;
use quipu_sdk::{
    Barrier, Client, Consistency, Environment, LogId, LogName, NodeId, Offset, OnTrimmed, ReadFrom, ReadRecord, Reader,
    ReaderConfig,
};

use super::record::Format;
use super::report;
use crate::log_argument::LogArgument;
use crate::partitions;

/// Print records of a log or a topic.
///
/// Reads up to the log's present end, which includes every record acknowledged so far. An offset
/// below the log's start or above its end is an error.
///
/// The partitions of a topic are printed one after the other, and limits apply to their sum. With
/// --format json, the field `log` names the partition.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu read orders
  quipu read orders --from 1000 --max-records 10 --format json
  quipu read orders@7 --from 1000        fails if orders was deleted and created again
  quipu read orders --since -5m
  quipu read orders --since 2026-11-25T12:00:00+01:00 --max-bytes 1000000
  quipu read orders --format json | quipu append copy --format json
  quipu read orders --replica 2          node 2's own copy
  quipu read orders --replica 2 --at-least $(quipu log end orders)
  quipu read orders --local --max-age 1s")]
pub(crate) struct ReadArguments {
    #[arg(help = partitions::HELP)]
    name: String,
    /// Start at this offset, at the log's start, or at its end.
    #[arg(long, value_name = "OFFSET|start|end", default_value = "start", conflicts_with = "since")]
    from: Position,
    /// Start at the first record with this timestamp or a later one. TIME is a time such as
    /// 2026-11-25T12:00:00+01:00 (UTC without an offset), a date such as 2026-11-25, or milliseconds
    /// since 1970.
    /// -DURATION is a time before now, such as -5m or -1h30m. Producers set the timestamps: later
    /// records may be older.
    #[arg(long, value_name = "TIME|-DURATION", allow_hyphen_values = true)]
    since: Option<Since>,
    /// Maximum number of records to read, at least 1. Default: unlimited.
    #[arg(long, value_name = "N", alias = "max")]
    max_records: Option<NonZeroU64>,
    /// Stop before the printed keys, values and headers exceed this number of bytes. One record is
    /// always printed. Default: unlimited.
    #[arg(long, value_name = "BYTES", value_parser = parse_max_bytes)]
    max_bytes: Option<NonZeroU64>,
    /// If records were trimmed before they were read: fail, or continue at the log's start or end
    /// and report the number of skipped records.
    #[arg(long, value_name = "ACTION", default_value = "fail")]
    on_trimmed: Trimmed,
    /// Output format of a record.
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t)]
    format: Format,
    /// Read the replica on this node, which may lack the newest records. Default: read all
    /// acknowledged records.
    #[arg(long, value_name = "NODE", conflicts_with = "local")]
    replica: Option<u64>,
    /// Read any replica, even if no majority is reachable. The replica may lack the newest records.
    #[arg(long)]
    local: bool,
    /// Wait until the replica has applied all records before this offset, at most for the time of
    /// --wait. Default: do not wait.
    #[arg(long, value_name = "OFFSET")]
    at_least: Option<u64>,
    /// Maximum time to wait for --at-least, from 0s to 60s.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = quipu_sdk::units::parse_duration)]
    wait: Duration,
    /// With --replica or --local: maximum age of the data, such as 1s. Every record that was
    /// acknowledged longer ago is included. Default: unlimited.
    #[arg(long, value_name = "DURATION", value_parser = quipu_sdk::units::parse_duration)]
    max_age: Option<Duration>,
}

fn parse_max_bytes(text: &str) -> Result<NonZeroU64, quipu_sdk::BoxError> {
    let bytes = quipu_sdk::units::parse_size(text)?;
    Ok(NonZeroU64::new(bytes).ok_or("expected at least 1 byte")?)
}

/// Start position in a log, as given on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position(pub(crate) ReadFrom);

impl FromStr for Position {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "start" => Ok(Self(ReadFrom::Start)),
            "end" => Ok(Self(ReadFrom::End)),
            number => match number.parse() {
                Ok(offset) => Ok(Self(ReadFrom::Offset(Offset::new(offset)))),
                Err(_) => Err("expected an offset from 0, start or end".to_owned()),
            },
        }
    }
}

/// Reaction to records that were trimmed before they were read. The aliases are the values of
/// Kafka's `auto.offset.reset`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Trimmed {
    #[value(alias = "error")]
    Fail,
    #[value(alias = "earliest")]
    Start,
    #[value(alias = "latest")]
    End,
}

impl From<Trimmed> for OnTrimmed {
    fn from(trimmed: Trimmed) -> Self {
        match trimmed {
            Trimmed::Fail => Self::Fail,
            Trimmed::Start => Self::Start,
            Trimmed::End => Self::End,
        }
    }
}

pub(crate) async fn run(arguments: ReadArguments, client: &Client, environment: &Environment) -> Result<(), Failure> {
    let node = arguments.replica.map(NodeId::new);
    // Log id 0 stands for the present log of that name.
    let after = arguments.at_least.map(|end| Barrier { log: LogId::new(0), end: Offset::new(end) });
    let start = match arguments.since {
        Some(since) => ReadFrom::Time(since.timestamp(environment.clock.wall())),
        None => arguments.from.0,
    };
    let consistency = if node.is_some() || arguments.local { Consistency::Local } else { Consistency::Linearizable };
    let config = ReaderConfig::default()
        .from(start)
        .max_records(arguments.max_records.map(NonZeroU64::get))
        .on_trimmed(arguments.on_trimmed.into())
        .consistency(consistency)
        .node(node)
        .after(after)
        .after_wait(arguments.wait)
        .max_age(arguments.max_age);
    let mut reader = client.reader(&arguments.name.parse::<LogArgument>()?, config.clone())?;
    let mut printed = Printed::default();
    match reader.next().await {
        Ok(first) => {
            printed.print(&arguments, first, reader, None).await?;
            let has_read_to_end =
                config.consistency == Consistency::Linearizable && config.max_records.is_none() && !printed.is_full;
            if has_read_to_end
                && let Ok(unstable) = client.unstable_offsets(&arguments.name.parse::<LogArgument>()?).await
                && unstable.count() > 0
            {
                report(&format!("offsets {unstable} wait for an open transaction: see `quipu transaction list`"));
            }
        }
        // The first read has failed, perhaps because the name belongs to a topic.
        Err(error) => {
            let topic = partitions::instead_of_log(&arguments.name, error, client).await?;
            let flags = [
                ("--from OFFSET", matches!(config.from, ReadFrom::Offset(_))),
                ("--replica", node.is_some()),
                ("--at-least", after.is_some()),
            ];
            partitions::refuse_flags(&arguments.name, &flags)?;
            for partition in &topic.partitions {
                if printed.is_full {
                    break;
                }
                let max_records = config.max_records.map(|limit| limit - printed.records);
                let mut reader = client.reader(partition.log_ref(), config.clone().max_records(max_records))?;
                let in_partition = |failure: Failure| failure.context(&partition.log);
                let first = reader.next().await.map_err(|error| in_partition(error.into()))?;
                printed.print(&arguments, first, reader, Some(&partition.log)).await.map_err(in_partition)?;
            }
        }
    }
    if printed.skipped > 0 {
        report(&format!("{} skipped", counted(printed.skipped, "trimmed record was", "trimmed records were")));
    }
    Ok(())
}

/// Totals of the logs that were read so far.
#[derive(Default)]
struct Printed {
    records: u64,
    bytes: u64,
    skipped: u64,
    /// True once a record has exceeded --max-bytes.
    is_full: bool,
}

impl Printed {
    /// Prints `next`, the record that was already read, and then the remaining records of `reader`. Stops at
    /// `--max-bytes`. `partition` is the log's name if a topic is being read.
    async fn print(
        &mut self,
        arguments: &ReadArguments,
        mut next: Option<ReadRecord>,
        mut reader: Reader,
        partition: Option<&LogName>,
    ) -> Result<(), Failure> {
        // If a read fails, the writer is flushed when it is dropped, so the earlier records are still printed.
        let mut output = BufWriter::with_capacity(1 << 16, std::io::stdout().lock());
        while let Some(record) = next {
            self.bytes += size(&record);
            self.is_full = self.records > 0 && arguments.max_bytes.is_some_and(|limit| self.bytes > limit.get());
            if self.is_full {
                break;
            }
            self.records += 1;
            arguments.format.write_in(&mut output, partition, &record)?;
            next = reader.next().await?;
        }
        self.skipped += reader.skipped();
        Ok(output.flush()?)
    }
}

/// Number of bytes in a record's key, value and headers.
fn size(record: &ReadRecord) -> u64 {
    let length = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
    let headers: usize = record.headers.iter().map(|header| header.key.len() + length(&header.value)).sum();
    (length(&record.key) + length(&record.value) + headers) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_is_an_offset_or_an_end_of_the_log() {
        assert_eq!("start".parse(), Ok(Position(ReadFrom::Start)));
        assert_eq!("end".parse(), Ok(Position(ReadFrom::End)));
        assert_eq!("12".parse(), Ok(Position(ReadFrom::Offset(Offset::new(12)))));
        for text in ["", "-1", "1.5", "END", "18446744073709551616"] {
            assert!(text.parse::<Position>().is_err(), "{text:?}");
        }
    }
}

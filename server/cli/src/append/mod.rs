//! `quipu append`: appends lines as records.
//!
//! ```text
//!   input ─► Lines ─► LineDecoder ─► Producer ─► cluster
//!                                       └► deliveries, oldest first ─► Progress
//! ```
//!
//! Lines are read while earlier ones are in flight, up to the producer's limit of bytes and
//! [`MAX_WAITING`] lines.
//!
//! The producer is gapless: if a line fails, all earlier lines are in the log and no later one. The
//! input can be continued from that line.

mod progress;
mod records;
mod topic;

use std::collections::VecDeque;
use std::ffi::OsString;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures_util::FutureExt;
use quipu_admin::failure::Failure;
use quipu_output::counted;
use quipu_sdk::{
    Client, Compression, Consistency, Delivery, LogError, Offset, ProducerConfig, Record, TraceContext, WriterEpoch,
};
use tokio::io::{AsyncBufRead, BufReader};

use self::progress::{Progress, may_be_topic};
use self::records::Input;
use super::decode::{KeySeparator, LineDecoder, LineFormat};
use super::input;
use super::signals::Signals;
use crate::log_argument::LogArgument;
use crate::partitions;

/// Maximum number of lines that were read and are not acknowledged.
const MAX_WAITING: usize = 100_000;

/// Append lines to a log or a topic, like a console producer.
///
/// Each line becomes one record. Its value is the line without the line feed: carriage returns are
/// kept, and an empty line is an empty value. The last line needs no line feed. Lines are appended
/// in order, as soon as they are read. Reading pauses 100,000 lines after the oldest one that is not
/// acknowledged. The input may be endless; Ctrl-C ends it.
///
/// A record is acknowledged after a majority of the log's replicas has fsynced it. When all records
/// are acknowledged, this prints `appended N records at FIRST..END`. If nodes fail meanwhile,
/// appends are retried, and each record is stored once.
///
/// If a line is rejected, the command ends with exit code 1: all earlier lines are stored. In a
/// log, no later line is stored, and the error names the line to continue from. For a topic, see
/// below.
///
/// The same happens if the file changes while it is read, or if COMMAND fails. An unfinished last line
/// is not stored then. The failure of a program that writes into a pipe cannot be detected, so prefer
/// COMMAND.
///
/// If a record is not acknowledged within --timeout, the command ends with exit code 3: the record
/// is stored once or not at all. The error names the lines with an unknown outcome. The exit code
/// is 4 if no node has accepted any record.
///
/// In a topic, a record's key selects its partition, as in Kafka's Java client. Records without a
/// key change the partition after each 16 KiB. Order is kept within each partition only: after a
/// failed line, later ones may be stored in other partitions. The error counts them. Appending the
/// rest of the input again stores them twice.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  echo 'order 1 placed' | quipu append orders
  quipu append orders --file orders.jsonl --compression zstd
  tail -F /var/log/syslog | quipu append syslog
  echo 'customer-7=paid' | quipu append payments --key-separator =
  echo 'customer-7=' | quipu append addresses --key-separator = --tombstone ''
  quipu read orders --format json | quipu append copy --format json
  echo 'state 7' | quipu append accounts --epoch 3 --expect-end 6
  quipu append accounts --expect-end 7 -- ./transfers.sh")]
pub(crate) struct AppendArguments {
    #[arg(help = partitions::HELP)]
    name: String,
    /// File to read; - is standard input.
    #[arg(long, value_name = "FILE", default_value = "-")]
    file: PathBuf,
    /// A program and its arguments. Its standard output is the input.
    #[arg(last = true, conflicts_with = "file")]
    command: Vec<OsString>,
    /// Format of the lines.
    #[arg(long, value_enum, value_name = "FORMAT", default_value_t)]
    format: LineFormat,
    /// Split each line at the first SEPARATOR into key and value; \t is a tab. A line without
    /// SEPARATOR is an error. Default: records have no key.
    #[arg(long, value_name = "SEPARATOR", allow_hyphen_values = true)]
    key_separator: Option<KeySeparator>,
    /// Treat the value TEXT as null: such a line becomes a tombstone. In a compacted log, that
    /// deletes its key. TEXT may be empty.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true, requires = "key_separator")]
    tombstone: Option<String>,
    /// Maximum number of records in a batch, at least 1. A batch is stored as a whole or not at
    /// all.
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    batch_records: u32,
    /// Append only if the log ends at this offset. All lines form one batch, which is stored as a
    /// whole or not at all. If the log ends elsewhere, the error names its end. Ctrl-C before the
    /// end of the input appends nothing. An empty input is an error. Default: append at any end.
    #[arg(long, value_name = "OFFSET")]
    expect_end: Option<u64>,
    /// Append under this writer epoch, which quipu writer acquire prints: a number from 1. Appends
    /// are rejected once a newer epoch was acquired. Default: none.
    #[arg(long, value_name = "E", value_parser = clap::value_parser!(u64).range(1..))]
    epoch: Option<u64>,
    /// Codec of the batches: none, gzip, snappy, lz4 or zstd.
    #[arg(long, value_name = "CODEC", default_value_t = Compression::None)]
    compression: Compression,
}

/// Appends the input. Fails if a record is not acknowledged within `timeout`.
///
/// The name may belong to a log or to a topic, and is first tried as a log. If the cluster knows no such log, the input
/// goes to the topic of that name, including the records that were already sent.
pub(crate) async fn run(arguments: AppendArguments, timeout: Option<Duration>, client: &Client) -> Result<(), Failure> {
    let log: LogArgument = arguments.name.parse()?;
    let decoder = LineDecoder {
        format: arguments.format,
        key_separator: arguments.key_separator,
        tombstone: arguments.tombstone,
    };
    if decoder.format == LineFormat::Json && decoder.key_separator.is_some() {
        let message = "--key-separator cannot be used with --format json: a JSON record contains its key";
        return Err(Failure::Usage(message.to_owned()));
    }
    let defaults = ProducerConfig::default();
    let delivery_timeout = timeout.unwrap_or(defaults.delivery_timeout);
    let config = defaults
        .batch_records(arguments.batch_records)
        .compression(arguments.compression)
        .writer_epoch(arguments.epoch.map(WriterEpoch::new))
        .delivery_timeout(delivery_timeout)
        .gapless(true)
        .trace(trace_of_caller());
    let producer = client.producer(&log, config.clone())?;
    let batching = Batching { expect_end: arguments.expect_end.map(Offset::new), max_records: arguments.batch_records };
    let input = input::Input::open(Some(&arguments.file), &arguments.command).await?;
    let mut input = Input::new(BufReader::with_capacity(1 << 18, input), decoder, &producer);
    let mut signals = Signals::listen().map_err(|error| Failure::system("listen for Ctrl-C", &error))?;
    let mut progress = Progress::default();
    let mut outcome = append(&mut input, batching, &mut signals, &mut progress).await;
    let was_empty = outcome.is_ok() && progress.first.is_none();
    if was_empty {
        outcome = find_end(&log, client, &mut progress).await;
    }

    let (appended, place) = match outcome {
        Ok(()) => (progress.appended, format!("at {}..{}", progress.first.unwrap_or(progress.end), progress.end)),
        Err(failure) if progress.suggests_topic(&failure) => {
            let topic = match partitions::find(&arguments.name, client).await {
                Ok(Some(topic)) => topic,
                Ok(None) => return Err(failure),
                // An unknown outcome matters more than the failed search.
                Err(_) if progress.unknown_until > 0 => return Err(failure),
                Err(search_failure) => return Err(search_failure),
            };
            let flags = [("--expect-end", arguments.expect_end.is_some()), ("--epoch", arguments.epoch.is_some())];
            partitions::refuse_flags(&arguments.name, &flags)?;
            let appender = topic::TopicAppender::new(client.topic_producer(&topic, config)?);
            let appended = appender.append(&mut input, &mut signals).await?;
            (appended, format!("to topic {}", arguments.name))
        }
        Err(failure) => return Err(failure),
    };
    let mut output = std::io::stdout().lock();
    writeln!(output, "appended {} {place}", counted(appended, "record", "records"))?;
    output.flush()?;
    Ok(())
}

/// Stores the end of `log` in `progress`, for the message after an empty input. Like an append, this fails if the
/// log does not exist.
async fn find_end(log: &LogArgument, client: &Client, progress: &mut Progress) -> Result<(), Failure> {
    let range = client.offsets(log, Consistency::Linearizable).await;
    progress.may_be_topic = match &range {
        Err(LogError::Request(error)) => partitions::is_denied(error),
        _ => true,
    };
    progress.end = range?.end();
    Ok(())
}

/// Trace context of the caller. OpenTelemetry passes it to processes in TRACEPARENT.
fn trace_of_caller() -> Option<TraceContext> {
    std::env::var("TRACEPARENT").ok()?.parse().ok()
}

/// Limits of the batches.
#[derive(Clone, Copy)]
struct Batching {
    /// Offset at which the log has to end. All lines then form one batch.
    expect_end: Option<Offset>,
    /// Maximum number of records in a batch.
    max_records: u32,
}

/// Appends the input up to its end, the first failure or a signal. Returns once the outcome of
/// every sent line is known.
async fn append(
    input: &mut Input<'_, impl AsyncBufRead + Unpin>,
    batching: Batching,
    signals: &mut Signals,
    progress: &mut Progress,
) -> Result<(), Failure> {
    if let Some(expected) = batching.expect_end {
        return append_at(expected, input, batching.max_records, signals, progress).await;
    }
    let mut waiting = VecDeque::new();
    let sent = tokio::select! {
        biased;
        _ = signals.next() => {
            input.end = Some(Ok(()));
            Ok(())
        }
        sent = send_lines(input, &mut waiting, progress) => sent,
    };
    // A second signal ends the command at once.
    let is_cut_short = tokio::select! {
        biased;
        _ = signals.next() => true,
        () = receive_all(&mut waiting, progress) => false,
    };
    if is_cut_short {
        progress.unknown_until = progress.answered + waiting.len() as u64;
        let why = "ended before every record was acknowledged".to_owned();
        return Err(progress.explain(Failure::OutcomeUnknown(why)));
    }
    // An append that failed is reported first: its line comes before an unreadable one.
    match (progress.failure(), sent) {
        (Some(failure), _) | (None, Err(failure)) => Err(progress.explain(failure)),
        (None, Ok(())) => Ok(()),
    }
}

/// Appends all lines as one batch if the log ends at `expected`. Sends nothing if a signal comes
/// before the end of the input.
async fn append_at(
    expected: Offset,
    input: &mut Input<'_, impl AsyncBufRead + Unpin>,
    max_records: u32,
    signals: &mut Signals,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let records = tokio::select! {
        biased;
        signal = signals.next() => {
            return Err(Failure::Refused(format!("{signal} came before the end of the input: nothing was appended")));
        }
        gathered = gather(input, max_records) => gathered?,
    };
    if records.is_empty() {
        return Err(Failure::Refused("--expect-end needs at least one line, and the input is empty".to_owned()));
    }
    let range = tokio::select! {
        biased;
        _ = signals.next() => {
            return Err(Failure::OutcomeUnknown("ended before the batch was acknowledged".to_owned()));
        }
        appended = input.producer.append_at(expected, records) => appended,
    };
    if let Err(error) = &range {
        progress.may_be_topic = may_be_topic(error);
    }
    let range = range?;
    *progress =
        Progress { appended: range.count(), first: Some(range.start()), end: range.end(), ..Progress::default() };
    Ok(())
}

/// Reads all lines as records of one batch. Stops at the first line that exceeds the limits of a
/// batch.
async fn gather(input: &mut Input<'_, impl AsyncBufRead + Unpin>, max_records: u32) -> Result<Vec<Record>, Failure> {
    let mut records = Vec::new();
    let mut bytes = 0;
    while let Some(record) = input.next().await? {
        if records.len() as u64 >= u64::from(max_records) {
            let why = format!(
                "--expect-end appends one batch, and the input has more than {max_records} lines (--batch-records)"
            );
            return Err(Failure::Refused(why));
        }
        bytes = input.producer.buffer_bytes_with(bytes, &record)?;
        records.push(record);
    }
    Ok(records)
}

/// Sends lines until the end of the input or the first failure. The last ones may still wait for
/// their acknowledgements when this returns.
async fn send_lines(
    input: &mut Input<'_, impl AsyncBufRead + Unpin>,
    waiting: &mut VecDeque<Delivery>,
    progress: &mut Progress,
) -> Result<(), Failure> {
    while progress.error.is_none() {
        if let Some(delivered) = waiting.front_mut().and_then(FutureExt::now_or_never) {
            waiting.pop_front();
            progress.on_delivery(delivered);
            continue;
        }
        let is_full = waiting.len() >= MAX_WAITING;
        let record = match waiting.front_mut() {
            Some(oldest) => tokio::select! {
                biased;
                record = input.next(), if !is_full => record,
                delivered = oldest => {
                    waiting.pop_front();
                    progress.on_delivery(delivered);
                    continue;
                }
            },
            None => input.next().await,
        };
        let Some(record) = record? else { break };
        // Until the first acknowledgement, the name may still turn out to be a topic. Keep the records for that case.
        if progress.appended == 0 {
            input.unconfirmed.push_back(record.clone());
        } else {
            input.unconfirmed.clear();
        }
        let sent = input.producer.send(record).await;
        let line = input.read;
        let delivery = sent.map_err(|error| Failure::from(error).context(format_args!("line {line}")))?;
        waiting.push_back(delivery);
    }
    Ok(())
}

/// Receives the outcomes of all sent records.
async fn receive_all(waiting: &mut VecDeque<Delivery>, progress: &mut Progress) {
    while let Some(oldest) = waiting.front_mut() {
        let delivered = oldest.await;
        waiting.pop_front();
        progress.on_delivery(delivered);
    }
}

#[cfg(test)]
mod tests {
    use quipu_sdk::{AppendError, ClientConfig, Producer, SendError, system};

    use super::*;

    /// A producer of a cluster that cannot be reached.
    fn producer() -> Producer {
        let client = Client::new(ClientConfig::new(["127.0.0.1:1"]), system::environment()).expect("a good address");
        let log = "orders".parse::<quipu_sdk::LogName>().expect("a name");
        client.producer(&log, ProducerConfig::default()).expect("a good configuration")
    }

    #[tokio::test]
    async fn lines_of_one_batch_are_read_up_to_its_limit() {
        let producer = producer();
        let endless = || Input::new(BufReader::new(tokio::io::repeat(b'\n')), LineDecoder::default(), &producer);
        let too_large = gather(&mut endless(), u32::MAX).await.expect_err("they exceed the limit");
        let message = too_large.message().expect("it says why");
        assert!(message.contains("buffer_bytes allows 67108864"), "{message}");
        let too_many = gather(&mut endless(), 3).await.expect_err("they exceed the limit");
        assert!(too_many.message().is_some_and(|message| message.contains("--batch-records")), "{too_many:?}");
    }

    fn explained(outcomes: impl IntoIterator<Item = Result<u64, AppendError>>) -> (Option<String>, u8) {
        let mut progress = Progress::default();
        for outcome in outcomes {
            progress.on_delivery(outcome.map(Offset::new));
        }
        let failure = progress.failure().expect("one failed");
        let failure = progress.explain(failure);
        (failure.message().map(ToOwned::to_owned), failure.exit_code())
    }

    #[test]
    fn failure_names_the_appended_lines_and_the_one_to_continue_from() {
        let refused = || Err(AppendError::Refused { message: "bad".to_owned() });
        let follower = || Err(AppendError::NotSent(SendError::EarlierFailure));
        let unknown = || Err(AppendError::OutcomeUnknown { append: None, waited: Duration::from_secs(1), last: None });
        let check = |(message, code): (Option<String>, u8), start: &str, expect: u8| {
            assert!(message.as_ref().is_some_and(|message| message.starts_with(start)), "{message:?}");
            assert_eq!(code, expect, "{message:?}");
        };
        let appended = "2 records were appended at 7..9, and none from line 3 on: the log refused the batch: bad";
        check(explained([Ok(7), Ok(8), refused(), follower()]), appended, 1);
        check(explained([refused(), follower()]), "the log refused the batch: bad", 1);
        let too_large = AppendError::TooLarge { bound: "max_batch_bytes".to_owned(), limit: 10, actual: 20 };
        check(explained([Err(too_large), follower()]), "line 1: the batch has 20 bytes where max_batch_bytes", 1);
        let appended = "1 record was appended at 7..8, and the outcome of lines 2 to 3 is unknown: ";
        check(explained([Ok(7), unknown(), unknown(), follower()]), appended, 3);
        let appended = "3 records were appended at 7..10, and none from line 4 on: no node accepted the batch within \
                        1.0s: it was not appended";
        check(explained([Ok(7), unknown(), Ok(9), follower()]), appended, 4);
        check(explained([unknown()]), "the outcome of line 1 is unknown: ", 3);
    }
}

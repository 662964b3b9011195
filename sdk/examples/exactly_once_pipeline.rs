//! A pipeline that reads a log, transforms its records and appends them to another log. Each record
//! is processed exactly once, even after a crash, or if several pipelines run by mistake.
//!
//! Its position in the input is a cursor of the *output*. The append that stores the results also
//! moves the cursor: both take effect, or neither. A second cursor, of the *input*, holds the records
//! that are not processed yet, so that neither retention nor a trim deletes them.
//!
//! `cargo run --example exactly_once_pipeline -- 127.0.0.1:7001`
#![allow(clippy::print_stdout, reason = "an example")]

use std::time::Duration;

use quipu_sdk::{
    AppendError, Client, ClientConfig, CursorRefusal, LogConfig, LogName, LogRef, ProducerConfig, ReadFrom,
    ReaderConfig, system,
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

// ANCHOR: recipe
/// Time for which the input is kept after the pipeline has stopped.
const LONGEST_PAUSE: Duration = Duration::from_secs(24 * 60 * 60);

/// Converts the records of `input` to capitals and appends them to `output`, up to the input's end.
/// Run it again after a crash, or for new records: it continues where it stopped.
pub(crate) async fn run(client: &Client, input: &LogName, output: &LogName) -> Result<()> {
    let described = client.describe_log(input).await?;
    let id = described.log.id;
    let name = "capitals".parse()?;
    let cursor = client.cursor(output, &name);
    let producer = client.producer(output, ProducerConfig::default())?;

    // The position after the last append, by this process or by another one.
    let saved = cursor.get().await?;
    let mut position = saved.as_ref().and_then(|cursor| cursor.position);
    // Fails if the input was deleted since, even if another log has its name now.
    let input = LogRef::new(input, saved.and_then(|cursor| cursor.of).unwrap_or(id));
    let first = position.unwrap_or(described.range.start());
    let hold = client.cursor(input, &name).hold_and_renew(first, LONGEST_PAUSE).await?;
    let mut reader = client.reader(input, ReaderConfig::default().from(ReadFrom::Offset(first)))?;
    while let Some(record) = reader.next().await? {
        let result = String::from_utf8(record.value.unwrap_or_default().to_vec())?.to_uppercase();
        let next = Some(record.offset.next());
        // The cursor must be where this pipeline has left it. Otherwise, another pipeline has
        // processed records in between.
        let moved = cursor.at(record.offset.next()).of(id).expecting(position);
        match producer.append_with(vec![producer.record(result)], [moved]).await {
            Ok(_) => position = next,
            // Another pipeline has processed the record. Nothing was appended.
            Err(AppendError::CursorRefused { refusal: CursorRefusal::Mismatch { .. }, .. }) => {
                return Err("another pipeline is at work".into());
            }
            // The outcome may be unknown. The cursor shows it: start again.
            Err(error) => return Err(error.into()),
        }
        hold.advance(record.offset.next());
    }
    Ok(hold.close().await?)
}
// ANCHOR_END: recipe

#[tokio::main]
async fn main() -> Result<()> {
    let address = std::env::args().nth(1).unwrap_or("127.0.0.1:7001".to_owned());
    let client = Client::new(ClientConfig::new([address]), system::environment())?;
    let input: LogName = "words".parse()?;
    let output: LogName = "capitals".parse()?;
    for log in [&input, &output] {
        client.create_log(log, LogConfig::default()).await?;
    }
    let producer = client.producer(&input, ProducerConfig::default())?;
    producer.append(vec![producer.record("one"), producer.record("two")]).await?;
    run(&client, &input, &output).await?;

    let mut reader = client.reader(&output, ReaderConfig::default())?;
    while let Some(record) = reader.next().await? {
        println!("{}: {}", record.offset, String::from_utf8_lossy(&record.value.unwrap_or_default()));
    }
    Ok(())
}

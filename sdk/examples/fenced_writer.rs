//! A primary that uses a log as its write-ahead log, as a database would. It takes the log over,
//! replays the records of its predecessors, and writes until another primary takes over. There is
//! never more than one writer.
//!
//! `cargo run --example fenced_writer -- 127.0.0.1:7001 db-1`
#![allow(clippy::print_stdout, reason = "an example")]

use std::collections::BTreeMap;

use quipu_sdk::{
    AppendError, Client, ClientConfig, LogConfig, LogName, LogRef, Offset, Producer, ProducerConfig, ReaderConfig,
    Writers, system,
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// State of the database: the number of times that each word was counted.
pub(crate) type State = BTreeMap<String, u64>;

/// The writer, until it is fenced.
pub(crate) struct Primary {
    producer: Producer,
    pub(crate) state: State,
}

/// Outcome of a write.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Written {
    /// The record is durable, and the state includes it.
    Yes,
    /// The record is not in the log, and never will be. The write may be repeated.
    No,
    /// Another primary has taken over. This one must stop: its state in memory is outdated.
    Fenced {
        /// Name of the other primary.
        by: String,
    },
}

// ANCHOR: recipe
impl Primary {
    /// Takes the log over from earlier primaries.
    pub(crate) async fn take_over(client: &Client, name: &str) -> Result<Self> {
        let log: LogName = "wal".parse()?;
        // Only the holder of the writer epoch can append.
        let config = LogConfig::default().writers(Writers::Exclusive);
        client.create_log(&log, config).await?;

        // This fences all older primaries, including their appends in flight. All that they have
        // appended is below `end`.
        let writer = client.acquire_writer(&log, name).await?;
        let state = replay(client, &log, writer.end).await?;
        let config = ProducerConfig::default().writer_epoch(writer.epoch);
        // With the log's id, the producer never writes to a later log of the same name, in which
        // the epoch could belong to another primary.
        let producer = client.producer(LogRef::new(&log, writer.log), config)?;
        Ok(Self { producer, state })
    }

    /// Writes ahead: appends the record first, and then changes the state.
    pub(crate) async fn count(&mut self, word: &str) -> Result<Written> {
        match self.producer.append_settled(vec![self.producer.record(word.to_owned())]).await {
            Ok(_) => {}
            Err(AppendError::WriterFenced { holder, .. }) => return Ok(Written::Fenced { by: holder }),
            Err(AppendError::Unavailable { .. }) => return Ok(Written::No),
            // The error says why. If the outcome is still unknown, acquire the epoch again, and
            // replay the log.
            Err(error) => return Err(error.into()),
        }
        *self.state.entry(word.to_owned()).or_default() += 1;
        Ok(Written::Yes)
    }
}
// ANCHOR_END: recipe

/// Builds the state from the records below `end`.
async fn replay(client: &Client, log: &LogName, end: Offset) -> Result<State> {
    let mut reader = client.reader(log, ReaderConfig::default())?;
    let mut state = State::new();
    while let Some(record) = reader.next().await? {
        // Records from `end` on belong to a newer primary.
        if record.offset >= end {
            break;
        }
        let word = String::from_utf8(record.value.unwrap_or_default().to_vec())?;
        *state.entry(word).or_default() += 1;
    }
    Ok(state)
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().unwrap_or("127.0.0.1:7001".to_owned());
    let name = arguments.next().unwrap_or("db-1".to_owned());
    let client = Client::new(ClientConfig::new([address]), system::environment())?;
    let mut primary = Primary::take_over(&client, &name).await?;
    println!("{name} takes over with {:?}", primary.state);
    for word in ["to", "be", "or", "not", "to", "be"] {
        if let Written::Fenced { by } = primary.count(word).await? {
            println!("{by} has taken over");
            return Ok(());
        }
    }
    println!("{name} has {:?}", primary.state);
    Ok(())
}

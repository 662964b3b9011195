//! Runs the cache as a process beside a writer, kills it, and checks what comes back.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use quipu_sdk::{Client, Digest, LogConfig, LogName, Offset, Producer, ProducerConfig, ReaderConfig, Record, system};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use super::index::Index;
use super::{Result, node};

/// Number of keys, and size of a value in hashes of 32 bytes.
const KEYS: u64 = 200_000;
const VALUE_HASHES: u64 = 30;
/// Number of records in one append.
const BATCH: u64 = 100;

pub(crate) async fn run(client: &Client, address: &str) -> Result<()> {
    let log: LogName = format!("cache-{}", std::process::id()).parse()?;
    let directory = std::env::temp_dir().join(format!("quipu-{log}"));
    client.create_log(&log, LogConfig::default()).await?;
    let producer = client.producer(&log, ProducerConfig::default())?;
    println!("Writing {KEYS} keys to the log {log}. Changes continue from then on.");
    fill(&producer, KEYS).await?;
    let told = tokio::select! {
        failed = keep_changing(&producer, KEYS) => failed,
        told = tell(client, &producer, &log, address, &directory) => told,
    };
    client.delete_log(&log).await?;
    std::fs::remove_dir_all(directory)?;
    told
}

async fn tell(client: &Client, producer: &Producer, log: &LogName, address: &str, directory: &Path) -> Result<()> {
    let steps = [
        ("1. The cache starts for the first time, and reads the whole log.", true),
        ("2. It is killed, and comes back with its saved state. It needs only the newer records.", false),
        ("3. It is killed, and loses its disk. It needs a checkpoint, and the records after that.", true),
    ];
    for (text, is_empty) in steps {
        println!("\n{text}");
        if is_empty && directory.exists() {
            std::fs::remove_dir_all(directory)?;
        }
        std::fs::create_dir_all(directory)?;
        let mut cache =
            Cache::start(Command::new(std::env::current_exe()?).args([address, log.as_str()]).arg(directory))?;
        println!("   {}", cache.prints("live").await?);
        println!("   {}", cache.equals_the_log(client, producer, log).await?);
        cache.kill().await?;
    }
    println!("\nEach time, its hash was that of an index built from the whole log.");
    Ok(())
}

/// The process of a cache.
pub(crate) struct Cache {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Cache {
    pub(crate) fn start(command: &mut Command) -> Result<Self> {
        let mut process = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let lines = BufReader::new(process.stdout.take().ok_or("no pipe")?).lines();
        Ok(Self { process, lines })
    }

    /// Waits for a line that contains `text`.
    pub(crate) async fn prints(&mut self, text: &str) -> Result<String> {
        loop {
            let line = self.lines.next_line().await?.ok_or("the cache has ended")?;
            if line.contains(text) {
                return Ok(line);
            }
        }
    }

    /// Makes a live cache save its state, and compares that with the whole log. Returns its report.
    pub(crate) async fn equals_the_log(
        &mut self,
        client: &Client,
        producer: &Producer,
        log: &LogName,
    ) -> Result<String> {
        let end = save(producer).await?;
        let report = self.prints(&format!("at offset {end} ")).await?;
        let mut reader = client.reader(log, ReaderConfig::default().max_records(end.get()))?;
        let mut index = Index::default();
        while let Some(record) = reader.next().await? {
            index.apply(&record);
        }
        let expected = format!("{:.16}", Digest::of(&index.encode()));
        if report.contains(&expected) { Ok(report) } else { Err(format!("{report}; the log gives {expected}").into()) }
    }

    /// Sends SIGKILL.
    pub(crate) async fn kill(mut self) -> Result<()> {
        Ok(self.process.kill().await?)
    }
}

/// Appends the record that makes live caches save. Returns the offset after it.
pub(crate) async fn save(producer: &Producer) -> Result<Offset> {
    Ok(producer.append(vec![Record { key: Some(node::SAVE.into()), ..producer.record("") }]).await?.end())
}

/// Gives each key its first value.
pub(crate) async fn fill(producer: &Producer, keys: u64) -> Result<()> {
    for first in (0..keys / BATCH).map(|batch| batch * BATCH) {
        producer.append((first..first + BATCH).map(|key| change(producer, key, 0)).collect()).await?;
    }
    Ok(())
}

/// Changes the newest twentieth of the keys again and again, until an append fails.
pub(crate) async fn keep_changing(producer: &Producer, keys: u64) -> Result<()> {
    let clock = system::environment().clock;
    for version in 1.. {
        let changes = (version * BATCH..(version + 1) * BATCH)
            .map(|turn| change(producer, keys - 1 - turn % (keys / 20), version));
        producer.append(changes.collect()).await?;
        clock.sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

fn change(producer: &Producer, key: u64, version: u64) -> Record {
    let hash = |part: u64| *Digest::of(&[key, version, part].map(u64::to_le_bytes).concat()).as_bytes();
    let value: Vec<[u8; Digest::BYTES]> = (0..VALUE_HASHES).map(hash).collect();
    Record { key: Some(format!("user/{key:09}").into()), ..producer.record(value.concat()) }
}

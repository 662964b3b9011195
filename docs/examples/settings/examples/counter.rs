//! A counter that is kept in a file, and so continues after a restart.

use std::fs::{self, File};
use std::io::Read;

use quipu_sdk::{BoxError, Image, LogConfig, LogName, ReadRecord, ResyncPosition, StateMachine};

// ANCHOR: load
#[derive(Default)]
struct Counter {
    count: u64,
    /// The position that the file had at the start.
    loaded_position: Option<ResyncPosition>,
}

impl Counter {
    fn load() -> Result<Self, BoxError> {
        if !fs::exists("counter.json")? {
            return Ok(Self::default());
        }
        let (count, position) = serde_json::from_slice(&fs::read("counter.json")?)?;
        Ok(Self { count, loaded_position: Some(position) })
    }
}
// ANCHOR_END: load

impl StateMachine for Counter {
    type Command = ();
    type Output = u64;

    fn empty(&self) -> Result<Self, BoxError> {
        Ok(Self::default())
    }

    fn decode(_: &ReadRecord) -> Result<(), BoxError> {
        Ok(())
    }

    fn apply(&mut self, (): ()) -> u64 {
        self.count += 1;
        self.count
    }

    fn image(&self) -> Image {
        self.count.to_string().into_bytes().into()
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<(), BoxError> {
        self.count = serde_json::from_reader(input)?;
        Ok(())
    }

    // ANCHOR: commit
    fn position(&self) -> Option<ResyncPosition> {
        self.loaded_position
    }

    fn commit(&mut self, position: ResyncPosition) -> Result<(), BoxError> {
        // One file has both the count and the position, so that a crash cannot separate them.
        let file = File::create("counter.new")?;
        serde_json::to_writer(&file, &(self.count, position))?;
        file.sync_all()?;
        // If a crash undoes this, the older count has its own position, and catches up from there.
        fs::rename("counter.new", "counter.json")?;
        Ok(())
    }
    // ANCHOR_END: commit
}

// ANCHOR: main
#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let counter = Counter::load()?;
    let on_disk = counter.count;
    let log: LogName = "counter".parse()?;
    let replica = settings::client()?.replica(&log, counter).create_log(LogConfig::default()).start().await?;
    let now = replica.propose("+1").await?;
    println!("{on_disk} on disk, now {now}");
    replica.close().await;
    Ok(())
}
// ANCHOR_END: main

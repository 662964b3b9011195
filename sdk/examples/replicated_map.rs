//! A replicated map. It proposes each line of its input, such as `["colour", "red"]`, and prints the
//! whole map at the end. Any number of copies may run at once. docs/build/replicated-state.md explains it.
//!
//! `QUIPU_BOOTSTRAP=127.0.0.1:7001 cargo run --example replicated_map`
#![allow(clippy::print_stdout, reason = "an example")]

use std::collections::BTreeMap;

use quipu_sdk::{BoxError, Client, ClientConfig, Image, LogConfig, LogName, ReadRecord, StateMachine, system};

struct Map(BTreeMap<String, String>);

impl StateMachine for Map {
    /// A key and its new value.
    type Command = (String, String);
    /// The key's value before.
    type Output = Option<String>;

    fn empty(&self) -> Result<Self, BoxError> {
        Ok(Self(BTreeMap::new()))
    }

    fn decode(record: &ReadRecord) -> Result<Self::Command, BoxError> {
        Ok(serde_json::from_slice(record.value.as_deref().unwrap_or_default())?)
    }

    fn apply(&mut self, (key, value): Self::Command) -> Self::Output {
        self.0.insert(key, value)
    }

    fn image(&self) -> Image {
        Image::new(self.0.clone(), |map, output| serde_json::to_writer(output, &map))
    }

    fn restore(&mut self, input: &mut dyn std::io::Read) -> Result<(), BoxError> {
        self.0 = serde_json::from_reader(input)?;
        Ok(())
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), BoxError> {
    let nodes = std::env::var("QUIPU_BOOTSTRAP").unwrap_or("127.0.0.1:7001".to_owned());
    let client = Client::new(ClientConfig::new(nodes.split(',')), system::environment())?;
    let log: LogName = "settings".parse()?;
    let map = client.replica(&log, Map(BTreeMap::new())).create_log(LogConfig::default()).start().await?;
    for line in std::io::stdin().lines() {
        // Returns once the command is on the disks of a majority, and applied here.
        println!("before: {:?}", map.propose(line?).await?);
    }
    // Includes every command that any copy has acknowledged.
    println!("state: {:?}", map.read(|map| map.0.clone()).await?);
    map.close().await;
    Ok(())
}

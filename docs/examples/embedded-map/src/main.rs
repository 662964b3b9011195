//! A replicated map whose three processes are their own cluster. The argument is the number of this process.

use std::collections::BTreeMap;
use std::io::Read;

use quipu_embedded::Node;
use quipu_embedded::sdk::{BoxError, Image, LogConfig, LogName, ReadRecord, Replica, StateMachine};

#[derive(Default)]
struct Map(BTreeMap<String, String>);

impl StateMachine for Map {
    type Command = (String, String);
    type Output = Option<String>;

    fn empty(&self) -> Result<Self, BoxError> {
        Ok(Self::default())
    }

    fn decode(record: &ReadRecord) -> Result<Self::Command, BoxError> {
        let json = record.value.as_deref().unwrap_or_default();
        Ok(serde_json::from_slice(json)?)
    }

    fn apply(&mut self, (key, value): Self::Command) -> Self::Output {
        self.0.insert(key, value)
    }

    fn image(&self) -> Image {
        Image::new(self.0.clone(), |map, output| serde_json::to_writer(output, &map))
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<(), BoxError> {
        self.0 = serde_json::from_reader(input)?;
        Ok(())
    }
}

// ANCHOR: main
#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let id = std::env::args().nth(1).ok_or("expected the node's number: 1, 2 or 3")?.parse()?;
    let peers = [(1, "127.0.0.1:7001"), (2, "127.0.0.1:7002"), (3, "127.0.0.1:7003")];
    let node = Node::builder(id, format!("data/{id}")).peers(peers).start().await?;
    println!("node {id} listens");
    node.ready().await?;
    println!("node {id} is ready");

    let map = open_map(&node).await?;
    for line in std::io::stdin().lines() {
        let previous = map.propose(line?).await?;
        println!("before: {previous:?}");
    }
    map.close().await;
    node.shutdown().await;
    Ok(())
}

async fn open_map(node: &Node) -> Result<Replica<Map>, BoxError> {
    let log: LogName = "settings".parse()?;
    Ok(node.client().replica(&log, Map::default()).create_log(LogConfig::default()).start().await?)
}
// ANCHOR_END: main

// ANCHOR: test
#[tokio::test]
async fn two_of_three_continue() -> Result<(), BoxError> {
    let peers = [(1, "127.0.0.2:7001"), (2, "127.0.0.2:7002"), (3, "127.0.0.2:7003")];
    let start = |id| Node::builder(id, format!("test-data/{id}")).peers(peers).start();
    let one = start(1).await?;
    let two = start(2).await?;
    let three = start(3).await?;
    let map = open_map(&two).await?;
    map.propose(r#"["colour", "red"]"#).await?;

    one.shutdown().await;
    let previous = map.propose(r#"["colour", "blue"]"#).await?;
    assert_eq!(previous.as_deref(), Some("red"));

    tokio::join!(two.shutdown(), three.shutdown());
    std::fs::remove_dir_all("test-data")?;
    Ok(())
}
// ANCHOR_END: test

//! The example `cache`, under random kills of its process and of nodes.

use std::path::Path;
use std::time::Duration;

use quipu_sdk::{Client, ClientConfig, LogName, ProducerConfig, system};
use quipu_tests::Cluster;
use tokio::process::Command;

#[path = "../../../sdk/examples/cache/index.rs"]
mod index;
#[path = "../../../sdk/examples/cache/node.rs"]
#[allow(clippy::print_stdout, reason = "an example")]
mod node;
#[path = "../../../sdk/examples/cache/story.rs"]
#[allow(dead_code, clippy::print_stdout, reason = "its own story is not told")]
mod story;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const KEYS: u64 = 4_000;
const KILLS: u64 = 10;
/// With these variables, the test is the cache's process.
const ADDRESSES: &str = "CACHE_ADDRESSES";
const DIRECTORY: &str = "CACHE_DIRECTORY";

#[tokio::test(flavor = "multi_thread")]
async fn cache_equals_the_whole_log_after_ten_random_kills_of_it_and_of_nodes() -> Result<()> {
    let log: LogName = "cache".parse()?;
    if let (Ok(addresses), Ok(directory)) = (std::env::var(ADDRESSES), std::env::var(DIRECTORY)) {
        let client = Client::new(ClientConfig::new(addresses.split(',')), system::environment())?;
        return node::run(&client, &log, Path::new(&directory)).await;
    }
    let cluster = Cluster::start(3).await;
    cluster.create(log.as_str()).await;
    let producer = cluster.client().producer(&log, ProducerConfig::default())?;
    story::fill(&producer, KEYS).await?;
    let directory = cluster.directory().join("cache");
    let start = || {
        let name = "cache::cache_equals_the_whole_log_after_ten_random_kills_of_it_and_of_nodes";
        let addresses: Vec<&str> = cluster.nodes().iter().map(quipu_tests::Node::address).collect();
        std::fs::create_dir_all(&directory)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["--exact", name, "--nocapture"]).env(ADDRESSES, addresses.join(",")).env(DIRECTORY, &directory);
        story::Cache::start(&mut command)
    };
    let random = system::environment().random;
    let kills = async {
        for _ in 0..KILLS {
            let mut cache = start()?;
            // Half of the kills hit a save or an upload, and the others the resync.
            if random.below(2) == 0 {
                cache.prints("live").await?;
                story::save(&producer).await?;
            }
            tokio::time::sleep(Duration::from_millis(random.below(150))).await;
            let node = cluster.node(1 + random.below(3)).kill();
            tokio::time::sleep(Duration::from_millis(random.below(150))).await;
            cache.kill().await?;
            if random.below(3) == 0 {
                std::fs::remove_dir_all(&directory)?;
            }
            node.start().serves().await;
        }
        let mut cache = start()?;
        cache.prints("live").await?;
        cache.equals_the_log(cluster.client(), &producer, &log).await?;
        cache.kill().await?;
        std::fs::remove_dir_all(&directory)?;
        let mut cache = start()?;
        cache.prints("live after a checkpoint").await?;
        cache.equals_the_log(cluster.client(), &producer, &log).await.map(drop)
    };
    tokio::select! {
        failed = story::keep_changing(&producer, KEYS) => failed,
        done = tokio::time::timeout(quipu_tests::TIMEOUT * 4, kills) => done?,
    }
}

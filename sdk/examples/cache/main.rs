//! A cache that comes back: a large index in memory is killed, or loses everything, and returns through a
//! resync session while changes continue.
//!
//! `make demo-cache` starts a cluster and this program. With a cluster of your own:
//! `cargo run --example cache -- 127.0.0.1:7001`
//!
//! `node.rs` is the part to copy. `story.rs` runs it as a process, and kills it.
#![allow(clippy::print_stdout, reason = "an example")]

mod index;
mod node;
mod story;

use std::path::Path;

use quipu_sdk::{Client, ClientConfig, system};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let address = arguments.first().map_or("127.0.0.1:7001", String::as_str);
    let client = Client::new(ClientConfig::new(address.split(',')), system::environment())?;
    match &arguments[..] {
        [_, log, directory] => node::run(&client, &log.parse()?, Path::new(directory)).await,
        _ => story::run(&client, address).await,
    }
}

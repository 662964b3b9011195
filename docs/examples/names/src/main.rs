//! Brings a list of names up to date, saves it, and stores it as a checkpoint.

use std::fs::{self, File};

use quipu_sdk::{BoxError, Client, ClientConfig, LogName, ResyncConfig, ResyncEvent, ResyncPosition, system};

// ANCHOR: main
#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let nodes = std::env::var("QUIPU_BOOTSTRAP")?;
    let client = Client::new(ClientConfig::new(nodes.split(',')), system::environment())?;
    let log: LogName = "users".parse()?;

    let (mut names, position) = load()?;
    let mut session = client.resync(&log, position, ResyncConfig::new("names".parse()?)).await?;
    while let Some(event) = session.next().await? {
        match event {
            ResyncEvent::Checkpoint(mut download) => {
                let mut json = Vec::new();
                download.write_to(&mut json).await?;
                names = serde_json::from_slice(&json)?;
                println!("restored a checkpoint with {names:?}");
            }
            ResyncEvent::Record(record) => {
                let name = String::from_utf8(record.value.unwrap_or_default().to_vec())?;
                println!("applied {name}");
                names.push(name);
            }
            // A service would continue the loop, and receive new records as they are appended.
            ResyncEvent::CaughtUp => break,
        }
    }

    // There is no position as long as the state is empty.
    let Some(reached) = session.position() else { return Ok(()) };
    println!("up to date at offset {}: {names:?}", reached.next);
    save(&names, reached)?;

    if std::env::args().any(|argument| argument == "--checkpoint") {
        let json = serde_json::to_vec(&names)?;
        let uploaded = client.checkpoints(&log).put(reached.next, &json).await?;
        println!("stored checkpoint {}", uploaded.checkpoint.id);
    }
    Ok(())
}
// ANCHOR_END: main

// ANCHOR: file
/// Returns the saved names and their position. Without a file, the state is empty and has no position.
fn load() -> Result<(Vec<String>, Option<ResyncPosition>), BoxError> {
    if !fs::exists("names.json")? {
        return Ok((Vec::new(), None));
    }
    Ok(serde_json::from_slice(&fs::read("names.json")?)?)
}

/// Replaces the names and their position in one step, so that a crash cannot separate them.
fn save(names: &[String], position: ResyncPosition) -> Result<(), BoxError> {
    let file = File::create("names.new")?;
    serde_json::to_writer(&file, &(names, position))?;
    file.sync_all()?;
    fs::rename("names.new", "names.json")?;
    Ok(())
}
// ANCHOR_END: file

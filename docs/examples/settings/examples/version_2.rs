//! The second version of the settings. It also has a command that deletes a key.

use std::collections::BTreeMap;
use std::io::Read;

use quipu_sdk::{BoxError, Image, LogName, ReadRecord, StateMachine};

#[derive(Default)]
struct Settings {
    values: BTreeMap<String, String>,
}

// ANCHOR: commands
enum Command {
    Set { key: String, value: String },
    Delete { key: String },
}

impl StateMachine for Settings {
    type Command = Command;
    type Output = Option<String>;

    fn decode(record: &ReadRecord) -> Result<Command, BoxError> {
        let text = std::str::from_utf8(record.value.as_deref().unwrap_or_default())?;
        if let Some(key) = text.strip_prefix("delete ") {
            return Ok(Command::Delete { key: key.to_owned() });
        }
        // The first version's records are still in the log, and keep their meaning.
        let (key, value) = serde_json::from_str(text)?;
        Ok(Command::Set { key, value })
    }

    fn apply(&mut self, command: Command) -> Self::Output {
        match command {
            Command::Set { key, value } => self.values.insert(key, value),
            Command::Delete { key } => self.values.remove(&key),
        }
    }
    // ANCHOR_END: commands

    fn empty(&self) -> Result<Self, BoxError> {
        Ok(Self::default())
    }

    fn image(&self) -> Image {
        Image::new(self.values.clone(), |values, output| serde_json::to_writer(output, &values))
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<(), BoxError> {
        self.values = serde_json::from_reader(input)?;
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let log: LogName = "settings".parse()?;
    let replica = settings::client()?.replica(&log, Settings::default()).start().await?;
    let values = replica.read(|settings| settings.values.clone()).await?;
    println!("state: {values:?}");
    replica.close().await;
    Ok(())
}

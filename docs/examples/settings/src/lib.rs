//! A map of settings that is the same in every process.

use std::collections::BTreeMap;
use std::io::Read;

use quipu_sdk::{BoxError, Client, ClientConfig, Image, LogConfig, LogName, ReadRecord, Replica, StateMachine, system};

// ANCHOR: machine
#[derive(Default)]
pub struct Settings {
    pub values: BTreeMap<String, String>,
}

impl StateMachine for Settings {
    /// A key and its new value.
    type Command = (String, String);
    /// The key's previous value.
    type Output = Option<String>;

    fn empty(&self) -> Result<Self, BoxError> {
        Ok(Self::default())
    }

    fn decode(record: &ReadRecord) -> Result<Self::Command, BoxError> {
        let json = record.value.as_deref().unwrap_or_default();
        Ok(serde_json::from_slice(json)?)
    }

    fn apply(&mut self, (key, value): Self::Command) -> Self::Output {
        self.values.insert(key, value)
    }

    // ANCHOR: image
    fn image(&self) -> Image {
        // The clone is written later, while `apply` continues to change the original.
        Image::new(self.values.clone(), |values, output| serde_json::to_writer(output, &values))
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<(), BoxError> {
        self.values = serde_json::from_reader(input)?;
        Ok(())
    }
    // ANCHOR_END: image
}
// ANCHOR_END: machine

// ANCHOR: open
/// Returns a client for the nodes in the variable QUIPU_BOOTSTRAP.
pub fn client() -> Result<Client, BoxError> {
    let nodes = std::env::var("QUIPU_BOOTSTRAP")?;
    Ok(Client::new(ClientConfig::new(nodes.split(',')), system::environment())?)
}

/// Starts a replica with an empty map. It catches up in the background.
pub async fn open() -> Result<Replica<Settings>, BoxError> {
    let log: LogName = "settings".parse()?;
    let replica = client()?.replica(&log, Settings::default()).create_log(LogConfig::default()).start().await?;
    Ok(replica)
}
// ANCHOR_END: open

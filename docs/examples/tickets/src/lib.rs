use std::io::Read;

use quipu_sdk::{BoxError, Client, Image, LogConfig, LogName, ReadRecord, Replica, StateMachine};

/// The number of the last ticket.
pub struct Tickets(u64);

impl StateMachine for Tickets {
    type Command = ();
    type Output = u64;

    fn empty(&self) -> Result<Self, BoxError> {
        Ok(Self(0))
    }

    fn decode(_: &ReadRecord) -> Result<(), BoxError> {
        Ok(())
    }

    fn apply(&mut self, (): ()) -> u64 {
        self.0 += 1;
        self.0
    }

    fn image(&self) -> Image {
        self.0.to_string().into_bytes().into()
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<(), BoxError> {
        self.0 = std::io::read_to_string(input)?.parse()?;
        Ok(())
    }
}

/// Starts a replica. The caller provides the client, so that a test can pass one of its own cluster.
pub async fn open(client: Client) -> Result<Replica<Tickets>, BoxError> {
    let log: LogName = "tickets".parse()?;
    Ok(client.replica(&log, Tickets(0)).create_log(LogConfig::default()).start().await?)
}

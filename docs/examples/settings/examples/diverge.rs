//! A replica with a mistake: its `apply` depends on an environment variable. The argument is its name.

use std::io::Read;

use quipu_sdk::{BoxError, Image, LogConfig, LogName, ReadRecord, StateMachine};

struct Score(u64);

impl StateMachine for Score {
    type Command = ();
    type Output = ();

    // ANCHOR: apply
    fn apply(&mut self, (): ()) {
        // This is the mistake: the result depends on something that is not in the log.
        let has_bonus = std::env::var("BONUS").is_ok();
        self.0 += if has_bonus { 2 } else { 1 };
    }
    // ANCHOR_END: apply

    fn empty(&self) -> Result<Self, BoxError> {
        Ok(Self(0))
    }

    fn decode(_: &ReadRecord) -> Result<(), BoxError> {
        Ok(())
    }

    fn image(&self) -> Image {
        self.0.to_string().into_bytes().into()
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<(), BoxError> {
        self.0 = serde_json::from_reader(input)?;
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let name = std::env::args().nth(1).ok_or("expected the argument NAME")?;
    let log: LogName = "scores".parse()?;
    let client = settings::client()?;
    let replica = client.replica(&log, Score(0)).name(&name).create_log(LogConfig::default()).start().await?;
    let score = replica.read(|score| score.0).await?;
    println!("{name} has the score {score}");
    tokio::signal::ctrl_c().await?;
    replica.close().await;
    Ok(())
}

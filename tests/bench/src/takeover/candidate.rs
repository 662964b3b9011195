//! `quipu-bench candidate`: the program whose leadership `quipu-bench takeover` observes.
//!
//! It replicates a counter, and campaigns. The leader increments the counter. It prints these lines:
//!
//! ```text
//!   standby        it has caught up, and campaigns
//!   leads EPOCH    the first proposal of its leadership has returned
//!   lost REASON    its leadership has ended, and it campaigns again
//! ```

use std::io::{self, Read, Write as _};
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_sdk::{
    BoxError, Client, ClientConfig, Environment, Image, Leadership, LogName, Lost, ProposeError, ReadRecord,
    StateMachine,
};
use tokio::io::AsyncReadExt as _;

pub(super) const STANDBY: &str = "standby";
pub(super) const LEADS: &str = "leads ";
pub(super) const LOST: &str = "lost ";

/// Pause between two proposals of the leader.
const PROPOSAL_INTERVAL: Duration = Duration::from_millis(50);

/// Run a candidate of quipu-bench takeover, until standard input ends.
#[derive(Debug, Args)]
pub(crate) struct CandidateArguments {
    /// Name of the log.
    log: String,
    /// Name of this candidate.
    name: String,
    /// Session timeout in milliseconds.
    session_ms: u64,
    /// Addresses of the nodes.
    addresses: Vec<String>,
}

pub(crate) async fn run(arguments: CandidateArguments, environment: &Environment) -> Result<(), Failure> {
    let mut input = tokio::io::stdin();
    tokio::select! {
        biased;
        // The benchmark has the other end of the pipe, and writes nothing to it.
        _ = input.read_u8() => Ok(()),
        failed = campaign(arguments, environment) => failed,
    }
}

async fn campaign(arguments: CandidateArguments, environment: &Environment) -> Result<(), Failure> {
    let CandidateArguments { log, name, session_ms, addresses } = arguments;
    let log: LogName = log.parse()?;
    let config = ClientConfig::new(addresses).session_timeout(Duration::from_millis(session_ms));
    let client = Client::new(config, environment.clone())?;
    let replica = client.replica(&log, Counter(0)).start().await?;
    replica.caught_up().await?;
    writeln!(io::stdout(), "{STANDBY}")?;
    loop {
        let leadership = replica.campaign(&name).await?;
        let lost = tokio::select! {
            biased;
            lost = leadership.lost() => lost,
            lost = lead(&leadership, environment) => lost?,
        };
        writeln!(io::stdout(), "{LOST}writer epoch {}: {lost}", leadership.epoch())?;
    }
}

/// Proposes until the leadership is lost.
async fn lead(leadership: &Leadership<Counter>, environment: &Environment) -> Result<Lost, Failure> {
    let mut unreported = Some(leadership.epoch().get());
    loop {
        match leadership.propose("increment").await {
            Ok(_) => {}
            Err(ProposeError::NotLeader(lost)) => return Ok(lost),
            Err(error) => return Err(error.into()),
        }
        if let Some(epoch) = unreported.take() {
            writeln!(io::stdout(), "{LEADS}{epoch}")?;
        }
        environment.clock.sleep(PROPOSAL_INTERVAL).await;
    }
}

/// Number of records in the log.
struct Counter(u64);

impl StateMachine for Counter {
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
        Image::from(self.0.to_le_bytes().to_vec())
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<(), BoxError> {
        let mut count = [0; 8];
        input.read_exact(&mut count)?;
        self.0 = u64::from_le_bytes(count);
        Ok(())
    }
}

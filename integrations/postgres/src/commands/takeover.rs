//! The command `takeover`.

use std::time::Duration;

use clap::Args;
use quipu_sdk::{Client, Environment};

use super::exit::{Exit, Failure};
use super::receive::ReceiverArguments;
use crate::receive::ReceiveConfig;
use crate::takeover::{Limits, TakeoverError, takeover};
use crate::wal::TimelineId;

/// Arguments of `takeover`.
#[derive(Debug, Args)]
pub struct TakeoverArguments {
    #[command(flatten)]
    receiver: ReceiverArguments,
    /// Exit after the promotion. Commits wait until `receive` runs for the new primary.
    #[arg(long, conflicts_with = "metrics")]
    no_receive: bool,
    /// Longest wait for a standby that makes no progress.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = quipu_sdk::units::parse_duration)]
    wait: Duration,
    /// Timeline of the failed primary. No later one is fenced. Pass it in scripts: a standby that has lost
    /// to another takeover follows the winner, and a repetition would fail over again.
    #[arg(long, value_name = "NUMBER")]
    from_timeline: Option<TimelineId>,
    /// Promote after --wait even if the standby lacks commits, or accept a server that was promoted before
    /// the log's end. This abandons those commits. After --no-receive, the first `receive` needs --force too.
    #[arg(long)]
    force: bool,
}

impl TakeoverArguments {
    pub(super) async fn run(self, client: &Client, environment: &Environment) -> Result<(), Failure> {
        let config = ReceiveConfig { force: self.force, ..self.receiver.config()? };
        // Listen first: if the metrics address is in use, the command must fail before it fences, which cannot be
        // undone.
        let listener = self.receiver.listen(environment).await?;
        let limits = Limits { patience: self.wait, max_timeline: self.from_timeline };
        let config = takeover(client, environment, config, limits).await?;
        if !self.no_receive {
            return super::receive::run(client, environment, config, listener).await;
        }
        if config.force {
            tracing::warn!("the server may lack commits of the log: start its first receiver with `receive --force`");
        }
        Ok(())
    }
}

impl From<TakeoverError> for Failure {
    fn from(error: TakeoverError) -> Self {
        let exit = match error {
            TakeoverError::Receive(error) if !error.is_retryable() => return error.into(),
            TakeoverError::Overtaken(_) | TakeoverError::BeforeLog { .. } => Exit::Refused,
            TakeoverError::NoPrivilege(_) | TakeoverError::ReplayLimited(_) | TakeoverError::Paused => Exit::Failed,
            TakeoverError::Receive(_)
            | TakeoverError::NotFollowing { .. }
            | TakeoverError::Blocked { .. }
            | TakeoverError::Stalled { .. }
            | TakeoverError::StillInRecovery(_) => Exit::Unavailable,
        };
        Self::new(exit, &error)
    }
}

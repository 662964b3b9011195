//! `quipu tier`: checks and mends the old records that logs have in the nodes' object store.

mod check;
mod mend;

use std::io::Write as _;

use clap::Subcommand;
use quipu_admin::failure::Failure;
use quipu_objects::Cloud;
use quipu_output as output;
use quipu_sdk::{Client, Environment, LogPattern, TierCheck};

/// Check and repair tiered storage: the old records that have moved to an object store.
#[derive(Debug, Subcommand)]
pub(crate) enum TierCommand {
    /// Read every object of the logs, and name the offsets of those that are missing or damaged.
    ///
    /// The nodes do the reading. Exits with 1 if any record is lost.
    #[command(after_help = "Examples:\n  quipu tier check\n  quipu tier check 'events*' --quick")]
    Check {
        /// Pattern of the logs. Default: all of them.
        pattern: Option<LogPattern>,
        /// Only look for each object, and do not read it.
        #[arg(long)]
        quick: bool,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    Refill(mend::RefillArguments),
    AcceptLoss(mend::AcceptLossArguments),
    /// Encrypt all objects of the logs with the first key of the nodes.
    ///
    /// All nodes have to run, and their key files have to begin with the same key. Once the command has succeeded, the
    /// nodes no longer need the other keys.
    Rekey,
    Adopt(mend::AdoptArguments),
}

impl TierCommand {
    pub(crate) async fn run(self, client: &Client, environment: &Environment, cloud: Cloud) -> Result<(), Failure> {
        match self {
            Self::Check { pattern, quick, json } => {
                let check = if quick { TierCheck::Presence } else { TierCheck::Content };
                check::run(client, pattern, check, json).await
            }
            Self::Refill(arguments) => arguments.run(client, environment, cloud).await,
            Self::AcceptLoss(arguments) => arguments.run(client).await,
            Self::Rekey => {
                check::run(client, None, TierCheck::Rekey, false).await?;
                client.tiers().rekey_identity().await?;
                Ok(writeln!(output::for_people(), "the nodes need only their first key from now on")?)
            }
            Self::Adopt(arguments) => arguments.run(client).await,
        }
    }
}

//! The commands after a loss in the object store: `refill`, `accept-loss` and `adopt`.

use std::io::{IsTerminal as _, Write as _};

use clap::Args;
use quipu_admin::failure::{Failure, with_causes};
use quipu_objects::Cloud;
use quipu_output::{self as output, counted};
use quipu_sdk::{CheckedTier, Client, Environment, LogPattern, LogRef, Offset, OffsetRange, TierCheck};

use super::check::check_all;
use crate::backup::StoreArguments;
use crate::log::delete::ask;
use crate::log_argument::{self, LogArgument};

/// Bring lost records back from backups.
///
/// Checks the logs, and writes each lost object again from the newest backup that has its records. The nodes accept
/// only exactly the bytes that were lost. --store and --key-file refer to the store of the backups.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  quipu tier refill events --store /mnt/backups")]
pub(crate) struct RefillArguments {
    /// Pattern of the logs. Default: all of them.
    pattern: Option<LogPattern>,
    /// Refill only missing objects, and do not read the others to find damaged ones.
    #[arg(long)]
    quick: bool,
    #[command(flatten)]
    store: StoreArguments,
}

/// Give up lost records, so that readers can continue after them.
///
/// Readers skip these offsets from then on, without an error. A resync needs a checkpoint from after them. All other
/// records stay. This cannot be undone, and is refused unless exactly these records are lost.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  quipu tier accept-loss events --from 4100 --to 8200")]
pub(crate) struct AcceptLossArguments {
    #[arg(help = log_argument::HELP)]
    name: String,
    /// First lost offset, as `quipu tier check` prints it.
    #[arg(long, value_name = "OFFSET")]
    from: u64,
    /// Offset after the last lost record.
    #[arg(long, value_name = "OFFSET")]
    to: u64,
    /// Do not ask. Required if standard input is not a terminal.
    #[arg(long)]
    yes: bool,
}

/// Declare the store that the nodes have now to be the cluster's, after the former one was lost as a whole.
///
/// Uploads then continue, and the records that the store lacks count as lost, so that they can be refilled. A store that
/// is only not mounted, or that was moved with all its objects, needs no adoption.
#[derive(Debug, Args)]
pub(crate) struct AdoptArguments {
    /// Confirm that the former store, or its identity, is lost.
    #[arg(long, required = true)]
    yes: bool,
}

impl RefillArguments {
    pub(super) async fn run(self, client: &Client, environment: &Environment, cloud: Cloud) -> Result<(), Failure> {
        let (backups, bar) = self.store.open(cloud, environment)?;
        bar.finish_and_clear();
        let check = if self.quick { TierCheck::Presence } else { TierCheck::Content };
        let (mut tiers, failure) = check_all(client, self.pattern, check).await?;
        tiers.retain(|(_, tier)| !tier.lost.is_empty());
        if tiers.is_empty() && failure.is_none() {
            writeln!(output::for_people(), "no lost object was found")?;
        }

        let mut still_lost = Vec::new();
        for (log, tier) in tiers {
            let count = tier.lost.len();
            let lost = backups.refill(client, LogRef::new(&log.name, log.id), tier.lost).await?;
            let refilled = counted((count - lost.len()) as u64, "object", "objects");
            writeln!(output::for_people(), "{}: refilled {refilled} of {count}", log.name)?;
            let mut remaining = CheckedTier::default();
            remaining.lost = lost;
            let ranges = remaining.lost_ranges();
            still_lost.extend(ranges.into_iter().map(|range| format!("{} {range}", log.name)));
        }
        if !still_lost.is_empty() {
            return Err(Failure::Refused(format!(
                "no backup in this store has the whole of these objects, with their trimmed records and open \
                 transactions. Before you accept the loss, try another store, or save the records that a backup has with \
                 `quipu restore --prefix`:\n  {}",
                still_lost.join("\n  ")
            )));
        }
        failure.map_or(Ok(()), Err)
    }
}

impl AcceptLossArguments {
    pub(super) async fn run(self, client: &Client) -> Result<(), Failure> {
        let log: LogArgument = self.name.parse()?;
        if self.from >= self.to {
            return Err(Failure::Usage(format!("--from {} must be less than --to {}", self.from, self.to)));
        }
        let offsets = OffsetRange::new(Offset::new(self.from), Offset::new(self.to));
        if !self.yes {
            let effect = format!("readers would skip the offsets {offsets} of {log} without an error");
            if !std::io::stdin().is_terminal() {
                return Err(Failure::Refused(format!("{effect}. This cannot be undone: confirm it with --yes")));
            }
            crate::report(&effect);
            ask(log.name.as_str(), "lost records that a backup may still have", "change")?;
        }
        match client.tiers().accept_loss((&log).into(), offsets).await {
            Ok(()) => Ok(writeln!(output::for_people(), "readers of {log} skip the offsets {offsets} from now on")?),
            Err(error) if error.is_retryable() => {
                Err(Failure::OutcomeUnknown(format!("{}; repeat the command", with_causes(&error))))
            }
            Err(error) => Err(error.into()),
        }
    }
}

impl AdoptArguments {
    pub(super) async fn run(self, client: &Client) -> Result<(), Failure> {
        client.tiers().adopt_store().await?;
        Ok(writeln!(output::for_people(), "the store is now the cluster's. `quipu tier check` shows what it lacks")?)
    }
}

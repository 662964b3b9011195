//! `quipu backup` and `quipu restore`.

mod create;
mod inventory;
mod prune;
mod restore;
mod store;

use std::io::Write as _;

use clap::{Args, Subcommand};
use quipu_admin::failure::Failure;
use quipu_objects::Cloud;
use quipu_output::{self as output, counted};
use quipu_sdk::{Environment, LogPattern};

use crate::connection::ConnectionArguments;

pub(crate) use restore::RestoreArguments;
pub(crate) use store::StoreArguments;

/// Back a running cluster up to a directory or an object store, and manage the backups.
#[derive(Debug, Args)]
pub(crate) struct BackupArguments {
    #[command(subcommand)]
    command: BackupCommand,
    #[command(flatten)]
    store: StoreArguments,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    Create(create::CreateArguments),
    /// List the complete backups, the oldest first.
    #[command(
        after_help = "Examples:\n  quipu backup list\n  quipu backup list orders      the last one listed is the last that has this log"
    )]
    List {
        /// List only the backups that have such a log or topic.
        pattern: Option<LogPattern>,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// List the logs of a backup, with their offsets and sizes.
    Show {
        /// Id of the backup. Default: the newest one.
        #[arg(long)]
        id: Option<String>,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Read every object of the backups, and check its hash. No later backup builds on a damaged object.
    Verify {
        /// Id of one backup. Default: all of them.
        #[arg(long)]
        id: Option<String>,
    },
    Prune(prune::PruneArguments),
    /// Encrypt all backups of the store with the first key of the key file, and write new ones with it.
    Rekey,
}

impl BackupArguments {
    pub(crate) async fn run(
        self,
        connection: &ConnectionArguments,
        environment: &Environment,
        cloud: Cloud,
    ) -> Result<(), Failure> {
        let open = || self.store.open(cloud, environment);
        match self.command {
            BackupCommand::Create(arguments) => {
                arguments.run(&self.store, cloud, &connection.client(environment)?, environment).await
            }
            BackupCommand::List { pattern, json } => {
                let (backups, _bar) = open()?;
                inventory::list(&backups, pattern.as_ref(), json).await
            }
            BackupCommand::Show { id, json } => {
                let (backups, _bar) = open()?;
                inventory::show(&backups, id.as_deref(), json).await
            }
            BackupCommand::Verify { id } => {
                let (backups, bar) = open()?;
                let entries = backups.verify(id.as_deref()).await;
                bar.finish_and_clear();
                inventory::print_verified(&entries?)
            }
            BackupCommand::Prune(arguments) => {
                let (backups, _bar) = open()?;
                arguments.run(&backups, environment.clock.wall()).await
            }
            BackupCommand::Rekey if self.store.key_file.is_none() => {
                Err(Failure::Usage("rekey needs --key-file".to_owned()))
            }
            BackupCommand::Rekey => {
                let (backups, _) = open()?;
                let objects = counted(backups.rekey().await?, "object", "objects");
                if backups.is_shared_with_tiers().await? {
                    crate::report(
                        "the store also has old records of logs. They keep their key until `quipu tier rekey`",
                    );
                }
                Ok(writeln!(output::for_people(), "encrypted {objects} with the first key")?)
            }
        }
    }
}

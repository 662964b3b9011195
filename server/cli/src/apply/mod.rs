//! `quipu apply` and `quipu export`.
//!
//! ```text
//!   file ─────▶ wanted ──┐
//!                        ├─▶ plan ─▶ all steps allowed? ─▶ one step after the other
//!   cluster ──▶ present ─┘
//! ```

mod definitions;
mod error;
mod plan;

use std::io::Write as _;
use std::path::PathBuf;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, counted};
use quipu_sdk::{Client, LogRef};

use self::definitions::Definitions;
use self::error::FileError;
use self::plan::{Operation, Step};

/// Make logs, topics, users and permissions match a file.
///
/// The file has the form that quipu export prints. A setting that it omits gets its default, except for
/// replicas and max_batch_bytes, which stay. A user in the file has exactly the listed permissions. A
/// new user has no secret: see quipu user rotate. After an interruption, repeat the command.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  quipu export > cluster.toml\n  quipu apply cluster.toml --dry-run")]
pub(crate) struct ApplyArguments {
    /// The TOML file.
    file: PathBuf,
    /// Print the difference, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Delete the logs, topics and users that the file lacks, with all their records. Default: keep them.
    #[arg(long)]
    delete: bool,
    /// Allow settings that keep less: a shorter retention, key compaction, fewer replicas. Default:
    /// refuse the whole file.
    #[arg(long)]
    shorten: bool,
}

/// Print the logs, topics, users and permissions as a file for quipu apply. It contains no secrets.
#[derive(Debug, Args)]
pub(crate) struct ExportArguments {}

pub(crate) async fn export(client: &Client) -> Result<(), Failure> {
    let definitions = Definitions::of_cluster(client, quipu_sdk::LogSummary::definition).await?;
    Ok(write!(std::io::stdout(), "{}", definitions.to_toml())?)
}

impl ApplyArguments {
    pub(crate) async fn run(self, client: &Client) -> Result<(), Failure> {
        let file = self.file.display();
        let text =
            std::fs::read_to_string(&self.file).map_err(|error| Failure::system(format!("read {file}"), &error))?;
        let refused = |error: FileError| {
            Failure::Refused(format!("{file}: {}; nothing was changed", error.to_string().trim_end()))
        };
        let wanted = Definitions::parse(&text).map_err(refused)?;
        if self.delete && wanted == Definitions::default() {
            return Err(refused(FileError::WouldDeleteEverything));
        }
        let present = Definitions::of_cluster(client, |log| log.config).await?;
        let mut steps = plan::changes(&present, &wanted).map_err(refused)?;
        let deletions = plan::deletions(&present, &wanted);
        if self.delete {
            steps.extend(deletions);
        } else if !deletions.is_empty() {
            crate::report(&format!("not in the file, and kept: {}. --delete --dry-run names them", deletions.len()));
        }
        // A refused plan is still printed, so that the user sees which settings keep less.
        let is_refused = !self.shorten && steps.iter().any(|step| step.keeps_less);
        let count = counted(steps.len() as u64, "change", "changes");
        let mut output = output::for_people();
        for Step { text, operation, .. } in steps {
            if !self.dry_run && !is_refused {
                execute(operation, client)
                    .await
                    .map_err(|failure| failure.context(format!("stopped at \"{text}\"")))?;
            }
            // A closed output must not end the changes half way.
            let _ = writeln!(output, "{text}");
        }
        if is_refused {
            return Err(refused(FileError::KeepsLess));
        }
        Ok(writeln!(output, "{} {count}", if self.dry_run { "would make" } else { "made" })?)
    }
}

async fn execute(operation: Operation, client: &Client) -> Result<(), Failure> {
    let access = client.access();
    match operation {
        Operation::CreateLog(name, config) => {
            client.create_log(&name, config).await?;
        }
        Operation::AlterLog(name, id, change) => {
            client.alter_log(LogRef::new(&name, id), change).await?;
        }
        Operation::DeleteLog(name, id) => {
            client.delete_log(LogRef::new(&name, id)).await?;
        }
        Operation::CreateTopic(name, config) => {
            client.create_topic(&name, config).await?;
        }
        Operation::AlterTopic(name, change) => {
            client.alter_topic(&name, change).await?;
        }
        Operation::DeleteTopic(name, id) => client.delete_topic(&name, id).await?,
        Operation::ChangeTopicDefaults(changes) => {
            client.change_topic_defaults(changes, None).await?;
        }
        Operation::CreateUser(name, quotas) => access.create_user(&name, None, quotas).await?,
        Operation::SetQuotas(name, quotas) => {
            access.set_quotas(&name, quotas).await?;
        }
        Operation::SetDefaultQuotas(quotas) => {
            access.set_default_quotas(quotas).await?;
        }
        Operation::Grant(name, permission) => {
            access.grant(&name, &[permission]).await?;
        }
        Operation::Revoke(name, permission) => {
            access.revoke(&name, &[permission]).await?;
        }
        Operation::DeleteUser(name) => access.delete_user(&name).await?,
    }
    Ok(())
}

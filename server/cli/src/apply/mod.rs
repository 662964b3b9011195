//! `quipu apply` and `quipu export`.
//!
//! ```text
//!   files ────▶ wanted ──┐
//!                        ├─▶ plan ─▶ all steps allowed? ─▶ deletions confirmed? ─▶ one step after the other
//!   cluster ──▶ present ─┘
//! ```

mod cluster;
mod definitions;
mod error;
mod export;
mod file;
mod losses;
mod plan;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quipu_admin::failure::Failure;
use quipu_output::{self as output, counted};
use quipu_sdk::{AlterLogError, Client, Environment, LogAlteration, LogName, LogRef};
use tokio::io::AsyncReadExt as _;

use self::cluster::{Cluster, View};
use self::definitions::Definitions;
use self::error::FileError;
pub(crate) use self::export::ExportArguments;
use self::plan::{Operation, Scope, Step};
use crate::confirmation;
use crate::input::Input;

/// Maximum size of one file, in bytes.
const MAX_FILE_BYTES: u64 = 256 << 20;
/// Longest wait for a new cluster to create its audit log.
const AUDIT_LOG_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between two looks for the audit log.
const AUDIT_LOG_INTERVAL: Duration = Duration::from_millis(100);

/// Make logs, topics, users and the cluster's settings match one or more files.
///
/// The files have the form that quipu export prints. If no file has a section, such as that of
/// topics, nothing of that kind is changed. A setting that a table omits gets its default, except
/// for replicas and max_batch_bytes, which stay. A user in a file has exactly the listed
/// permissions. A new user has no secret: see quipu user rotate. The user that runs the command
/// loses its own rights last. After an interruption, repeat the command.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quipu export > cluster.toml
  quipu apply cluster.toml --dry-run
  quipu apply topics.toml users.toml
  quipu apply shop.toml --delete --scope 'shop.*'      shows the deletions, and asks first")]
pub(crate) struct ApplyArguments {
    /// The TOML files; - is standard input. They count as one, and may define nothing twice.
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Print the changes, and make none. The exit code is 5 if there are any, and 0 if there are none.
    #[arg(long)]
    dry_run: bool,
    /// Delete the logs, topics and users that the files lack, with all their records. Only kinds with a
    /// section are deleted: [logs], [topics] or [users]. Default: keep them.
    #[arg(long)]
    delete: bool,
    /// Delete only this name, or with PREFIX* only the names that begin with PREFIX. May be repeated.
    /// Default: all names.
    #[arg(long, value_name = "NAME", requires = "delete")]
    scope: Vec<Scope>,
    /// Do not ask before deletions. Required for them if standard input is not a terminal. Needs --scope.
    #[arg(long, requires = "delete")]
    yes: bool,
    /// Allow settings that keep less data: a shorter retention, key compaction, fewer replicas.
    /// Default: change nothing if a file has such a setting.
    #[arg(long)]
    shorten: bool,
}

impl ApplyArguments {
    /// Runs the command. Nothing changes before the last of these steps:
    ///
    /// 1. Read the files and the cluster.
    /// 2. Plan all changes and deletions. A dry run ends here.
    /// 3. Check that the user has allowed each loss.
    /// 4. Execute the plan.
    pub(crate) async fn run(self, client: &Client, environment: &Environment) -> Result<(), Failure> {
        // A single deletion with --yes names its log. This one has to name its scope.
        if self.yes && self.scope.is_empty() {
            let message = "--yes needs --scope, such as --scope 'shop.*', or --scope '*' for all names";
            return Err(Failure::Usage(message.to_owned()));
        }
        let wanted = read_files(&self.files).await?;
        if self.delete && wanted.is_partial {
            return Err(refusal(&FileError::PartialWithDelete));
        }
        let cluster = Cluster::read(client, |log| log.config).await?;

        let changes = plan::changes(&cluster, &wanted).map_err(|error| refusal(&error))?;
        let deletions = self.deletions(&cluster, &wanted, client).await?;
        let deleted: Vec<String> = deletions.iter().map(|step| step.text.clone()).collect();
        let steps = plan::in_order(changes, deletions, cluster.caller.as_ref()).map_err(|error| refusal(&error))?;
        let needs_shorten = !self.shorten && steps.iter().any(|step| step.keeps_less);
        if self.dry_run {
            return report_difference(&steps, needs_shorten);
        }

        if needs_shorten {
            // The plan is printed, so that the user sees which settings keep less.
            for step in &steps {
                print(&step.text);
            }
            return Err(refusal(&FileError::KeepsLess));
        }
        if !deleted.is_empty() && !self.yes {
            self.confirm(&deleted)?;
        }

        let count = counted(steps.len() as u64, "change", "changes");
        for Step { text, operation, .. } in steps {
            let outcome = execute(operation, self.shorten, client, environment).await;
            outcome.map_err(|failure| failure.context(format!("stopped at \"{text}\"")))?;
            print(&text);
        }
        print(&format!("made {count}"));
        Ok(())
    }

    /// Returns the deletions that the flags ask for, each with the size of its loss.
    async fn deletions(&self, cluster: &Cluster, wanted: &Definitions, client: &Client) -> Result<Vec<Step>, Failure> {
        let mut deletions = plan::deletions(&cluster.definitions, wanted, &self.scope);
        if !self.delete {
            if !deletions.is_empty() {
                let count = deletions.len();
                crate::report(&format!("not in the files, and kept: {count}. --delete --dry-run names them"));
            }
            return Ok(Vec::new());
        }
        if cluster.view == View::Limited {
            crate::report("this user is no administrator: logs and topics that it may not see are not compared");
        }
        losses::describe(&mut deletions, &cluster.definitions, client).await?;
        Ok(deletions)
    }

    /// Shows the lines of all deletions, and fails unless the user confirms them. The answer has their number, so that it
    /// cannot be typed without a look.
    fn confirm(&self, deleted: &[String]) -> Result<(), Failure> {
        crate::report(&format!("the files lack these:\n{}", deleted.join("\n")));
        let count = counted(deleted.len() as u64, "deletion", "deletions");
        let reach = if self.scope.is_empty() { ", which no --scope limits" } else { "" };
        confirmation::require(&format!("this makes {count}{reach}"), &format!("delete {}", deleted.len()))
    }
}

/// Reads and checks all files, and returns their definitions together.
async fn read_files(paths: &[PathBuf]) -> Result<Definitions, Failure> {
    let mut wanted = Definitions::default();
    for path in paths {
        let (name, text) = read_text(path).await?;
        let refused = |error: FileError| refusal(&error).context(&name);
        if text.len() as u64 > MAX_FILE_BYTES {
            return Err(refused(FileError::TooLarge(MAX_FILE_BYTES)));
        }
        let definitions = Definitions::parse(&text).map_err(refused)?;
        wanted.add(definitions).map_err(refused)?;
    }
    Ok(wanted)
}

/// Returns the name of a file for messages, and its text up to the first byte beyond [`MAX_FILE_BYTES`].
async fn read_text(path: &Path) -> Result<(String, String), Failure> {
    let input = Input::open(Some(path), &[]).await?;
    let name = input.name.clone();
    let mut text = String::new();
    let read = input.take(MAX_FILE_BYTES + 1).read_to_string(&mut text).await;
    read.map_err(|error| Failure::system(format!("read {name}"), &error))?;
    Ok((name, text))
}

fn refusal(error: &FileError) -> Failure {
    Failure::Refused(format!("{}; nothing was changed", error.to_string().trim_end()))
}

/// Ends a dry run. It succeeds only if there is no step.
fn report_difference(steps: &[Step], needs_shorten: bool) -> Result<(), Failure> {
    for step in steps {
        print(&step.text);
    }
    print(&format!("would make {}", counted(steps.len() as u64, "change", "changes")));
    if steps.is_empty() {
        return Ok(());
    }
    let mut message = "the cluster differs from the files".to_owned();
    if needs_shorten {
        message = format!("{message}, and {}", FileError::KeepsLess);
    }
    Err(Failure::Differs(message))
}

/// Prints one line. A closed output must neither end the changes half way, nor turn a difference into a success.
fn print(line: &str) {
    let _ = writeln!(output::for_people(), "{line}");
}

/// Sends the request of one step. `may_shorten` is the flag --shorten.
async fn execute(
    operation: Operation,
    may_shorten: bool,
    client: &Client,
    environment: &Environment,
) -> Result<(), Failure> {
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
        Operation::ChangeTopicDefaults { changes, new_followers } => {
            // The change also reaches topics that the plan lacks: those that the caller may not see, and later ones.
            let max_shortened = (!may_shorten).then_some(new_followers);
            client.change_topic_defaults(changes, max_shortened).await?;
        }
        Operation::ChangeNodePolicy(policy) => {
            client.placement().change_policy(policy).await?;
        }
        Operation::AlterAuditLog(change) => alter_audit_log(change, client, environment).await?,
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

/// Changes the audit log. A new cluster creates that log for its first record, such as the login of this command. So
/// it may take a moment until the log exists.
async fn alter_audit_log(
    change: LogAlteration,
    client: &Client,
    environment: &Environment,
) -> Result<(), AlterLogError> {
    let clock = &environment.clock;
    let deadline = clock.monotonic() + AUDIT_LOG_TIMEOUT;
    loop {
        match client.alter_log(&LogName::audit(), change).await {
            Err(AlterLogError::UnknownLog { .. }) if clock.monotonic() < deadline => {
                clock.sleep(AUDIT_LOG_INTERVAL).await;
            }
            outcome => return outcome.map(drop),
        }
    }
}

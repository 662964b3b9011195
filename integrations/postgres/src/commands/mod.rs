//! The command line of `quipu-postgres`. Each command has one file, and reports its progress through `tracing`.

mod arguments;
mod backup;
mod exit;
mod fetch;
mod init;
mod invocation;
mod man;
mod receive;
mod restore;
mod serve;
mod signals;
mod status;
mod takeover;

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use futures_util::future::LocalBoxFuture;
use quipu_connection::ConnectionFlags;
use quipu_sdk::{Client, Environment};

pub use arguments::{LogArgument, SourceArgument};
pub use exit::{Exit, Failure};
pub use signals::fail_writes_beyond_limit;

/// PostgreSQL on Quipu: synchronous standby, WAL archive and fence.
///
/// The flags, variables and profiles that select a cluster are those of `quipu`. The default profile is used only
/// without --bootstrap and QUIPU_BOOTSTRAP.
#[derive(Debug, Parser)]
#[command(name = "quipu-postgres", version, max_term_width = 100)]
pub struct CommandLine {
    /// The command with its arguments.
    #[command(subcommand)]
    pub command: PostgresCommand,
    /// The cluster and the user.
    #[command(flatten)]
    pub connection: ConnectionFlags,
}

impl CommandLine {
    /// Parses the arguments of the process.
    ///
    /// # Errors
    /// The text to print: help, the version, or an error of usage.
    pub fn of_process() -> Result<Self, clap::Error> {
        let matches = Self::described().try_get_matches()?;
        let mut parsed = Self::from_arg_matches(&matches).map_err(|error| error.format(&mut Self::described()))?;
        parsed.connection.skip_default_profile_beside_addresses();
        Ok(parsed)
    }

    /// Returns the command line with its help. `init` and `man` ignore the flags of a connection, and hide them.
    pub fn described() -> clap::Command {
        // The help of `quipu` names its own commands and exit codes.
        let timeout =
            "Give up after retrying for this long, from 1s to 1d. A plain number counts seconds. Default: 30s";
        let program = Self::command().mut_arg("timeout", |flag| flag.help(timeout).long_help(None));
        let global = program.get_arguments().filter(|argument| argument.is_global_set());
        let hidden: Vec<clap::Arg> = global.map(|argument| argument.clone().hide(true)).collect();
        let hide_flags = |command: clap::Command| command.args(&hidden);
        program.mut_subcommand("init", hide_flags).mut_subcommand("man", hide_flags)
    }
}

/// A command for PostgreSQL.
#[derive(Debug, Subcommand)]
pub enum PostgresCommand {
    /// Run as a synchronous standby: stream a server's WAL into a log.
    ///
    /// Creates the log and the slot if they are missing, and retries outages without a time limit. Set
    /// synchronous_standby_names = 'quipu' on the server. Do not restart it after these exit codes: 10, it was
    /// fenced; 11, the server does not continue the log; 12, the server has removed WAL that the log lacks.
    Receive(receive::ReceiveArguments),
    /// Write a WAL segment or a history file from the log, as restore_command with %f %p.
    ///
    /// Exit code 1 means that the file does not exist, or that the server's own copy has all its WAL. Every
    /// other failure has code 200, so that PostgreSQL aborts recovery instead of ending it early.
    Fetch(fetch::FetchArguments),
    /// Store a base backup in the log, and print its id. Needs a running `receive`.
    ///
    /// The log holds the WAL that its backups need. It keeps the newest two, or as many as its setting
    /// keep_checkpoints says: a new backup deletes the older ones.
    Backup(backup::BackupArguments),
    /// Unpack a base backup, and write the settings that recover it from the log. Run it as the server's user.
    ///
    /// It checks the target against the WAL, and disables settings that point at the original. It neither starts
    /// the server nor fences the old primary. If that may still run, use --standby and then
    /// `takeover`. After recovery to a target, run `receive` with a new log, or with --force. PostgreSQL does not
    /// start from a restore that has failed: empty the directories, and repeat it.
    Restore(restore::RestoreArguments),
    /// Serve the log's WAL and its newest backup to standbys, pg_receivewal and pg_basebackup -X stream.
    ///
    /// Sends only acknowledged WAL, and outlasts outages of Quipu. It has no permanent replication slots.
    Serve(serve::ServeArguments),
    /// Fail over to a standby: fence the old primary, wait for replay, promote, and receive.
    ///
    /// --source names the standby. Its role needs REPLICATION and the right to call pg_promote. A fence cannot
    /// be lifted, so the standby is checked first. The command can be repeated after any failure, and never
    /// fences the server that it has promoted. After the promotion it runs and exits like `receive`.
    Takeover(takeover::TakeoverArguments),
    /// Show the log's timeline, WAL, writer and backups, and a server's lag and slot.
    Status(status::StatusArguments),
    /// Check a server's settings, and print the changes that it needs.
    ///
    /// Pass the same --source as to `receive`. Changes nothing, and needs no Quipu cluster. Exit code 0 means
    /// that no change is required.
    Init(init::InitArguments),
    /// Write a manual page for each command to a directory.
    Man(man::ManArguments),
}

impl PostgresCommand {
    /// Runs the command if it needs no Quipu cluster. Otherwise returns `None`, and [`run`](Self::run) applies.
    pub fn run_without_cluster<'a>(&'a self, environment: &'a Environment) -> LocalBoxFuture<'a, Option<ExitCode>> {
        Box::pin(async move {
            let outcome = match self {
                Self::Init(arguments) => arguments.run(environment).await,
                Self::Man(arguments) => arguments.run(),
                _ => return None,
            };
            Some(outcome.map_or_else(Failure::report, ExitCode::from))
        })
    }

    /// Runs the command with a `client` that was made from `connection`. Prints a failure to standard error.
    pub fn run<'a>(
        self,
        connection: &'a ConnectionFlags,
        client: &'a Client,
        environment: &'a Environment,
    ) -> LocalBoxFuture<'a, ExitCode> {
        // The future is boxed, so that the commands are compiled here, and not in the program.
        Box::pin(self.execute(connection, client, environment))
    }

    async fn execute(self, connection: &ConnectionFlags, client: &Client, environment: &Environment) -> ExitCode {
        let outcome = match self {
            Self::Receive(arguments) => arguments.run(client, environment).await.map(|()| Exit::Success),
            Self::Fetch(arguments) => arguments.run(client).await,
            Self::Backup(arguments) => arguments.run(client, environment).await.map(|()| Exit::Success),
            Self::Restore(arguments) => arguments.run(connection, client, environment).await.map(|()| Exit::Success),
            Self::Serve(arguments) => arguments.run(client, environment).await.map(|()| Exit::Success),
            Self::Takeover(arguments) => arguments.run(client, environment).await.map(|()| Exit::Success),
            Self::Status(arguments) => arguments.run(client, environment).await,
            Self::Init(arguments) => arguments.run(environment).await,
            Self::Man(arguments) => arguments.run(),
        };
        outcome.map_or_else(Failure::report, ExitCode::from)
    }
}

/// Returns the exit code for any failure before [`PostgresCommand::run`], including an invalid command line.
/// `arguments` are the arguments of the process.
///
/// Only `fetch` has one, because PostgreSQL would take the usual codes as the end of the WAL. For other commands the
/// result is `None`, and the usual codes apply.
pub fn exit_before_run(mut arguments: impl Iterator<Item = std::ffi::OsString>) -> Option<Exit> {
    arguments.any(|argument| argument == "fetch").then_some(Exit::AbortRecovery)
}

/// Makes every panic end the process with the code of [`exit_before_run`], if there is one. PostgreSQL takes
/// the usual code of a panic, 101, as the end of the WAL. Call it first in `main`, before a runtime is built.
pub fn install_panic_exit(arguments: impl Iterator<Item = std::ffi::OsString>) {
    let Some(exit) = exit_before_run(arguments) else { return };
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::exit(exit as i32);
    }));
}

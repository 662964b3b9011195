//! The commands of `quipu` that are clients of a cluster.
//!
//! ```text
//!   program `quipu` ──▶ ClientCommand ──▶ log, append, read, group, status, top, …
//!                                              └──▶ quipu-sdk ──▶ cluster
//! ```
//!
//! Uses the public interface of the SDK, and nothing of a node: commands that need the server
//! are in the program itself. The logic that the console needs too is in `quipu-admin`.
//! Results go to standard output, everything else to standard error.
#![forbid(unsafe_code)]

/// Returns `$base` with other values in some fields. Tests need this because the SDK's descriptions are non-exhaustive,
/// so that only the SDK can write their literals.
#[cfg(test)]
macro_rules! changed {
    ($base:expr, $($field:ident = $value:expr),* $(,)?) => {{
        let mut changed = $base;
        $(changed.$field = $value;)*
        changed
    }};
}

mod access;
mod append;
mod apply;
mod backup;
pub mod bench;
pub mod certs;
mod checkpoint;
mod confirmation;
pub mod connection;
mod cursor;
mod decode;
pub mod doctor;
mod group;
mod hold;
mod init;
mod input;
pub mod lines;
mod log;
mod log_argument;
mod log_level;
mod moves;
mod node;
mod partitions;
mod policy;
mod profile;
mod queue;
mod read;
mod rebalance;
mod record;
pub mod replay;
mod resync;
pub mod signals;
mod silence;
mod state;
mod state_file;
mod status;
mod stdout;
mod streams;
mod tail;
mod tier;
mod top;
mod topic;
mod transaction;
mod transfer_bar;
mod upgrade;
mod user;
mod writer;

use std::io::Write as _;

use clap::{ArgMatches, FromArgMatches, Subcommand};
use futures_util::future::LocalBoxFuture;
use quipu_admin::failure::Failure;
use quipu_objects::Cloud;
use quipu_sdk::Environment;

use self::connection::ConnectionArguments;
pub use self::partitions::is_denied;

/// A parsed command. The program puts these commands among its own ones with
/// `#[command(flatten)]`.
#[derive(Debug)]
pub struct ClientCommand(Command);

// A variant has no documentation: it would replace the help text of its command.
#[derive(Debug, Subcommand)]
enum Command {
    #[command(subcommand)]
    Log(log::LogCommand),
    #[command(subcommand)]
    Topic(topic::TopicCommand),
    Append(append::AppendArguments),
    Read(read::ReadArguments),
    Tail(tail::TailArguments),
    #[command(subcommand)]
    Cursor(cursor::CursorCommand),
    #[command(subcommand)]
    Queue(queue::QueueCommand),
    #[command(subcommand)]
    Checkpoint(checkpoint::CheckpointCommand),
    Resync(resync::ResyncArguments),
    #[command(subcommand)]
    State(state::StateCommand),
    Backup(backup::BackupArguments),
    Restore(backup::RestoreArguments),
    #[command(subcommand)]
    Tier(tier::TierCommand),
    #[command(subcommand)]
    Writer(writer::WriterCommand),
    #[command(subcommand)]
    Group(group::GroupCommand),
    #[command(subcommand)]
    Transaction(transaction::TransactionCommand),
    Init(init::InitArguments),
    #[command(subcommand)]
    Node(node::NodeCommand),
    Rebalance(rebalance::RebalanceArguments),
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    Status(status::StatusArguments),
    Top(top::TopArguments),
    Doctor(doctor::DoctorArguments),
    Apply(apply::ApplyArguments),
    Export(apply::ExportArguments),
    Replay(replay::ReplayArguments),
    #[command(subcommand)]
    Certs(certs::CertsCommand),
    LogLevel(log_level::LogLevelArguments),
    #[command(subcommand)]
    User(user::UserCommand),
    #[command(subcommand)]
    Access(access::AccessCommand),
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
}

impl ClientCommand {
    /// True if the command consumes one stream of records or chunks. It is faster on one thread,
    /// where received bytes do not move from one processor's cache to another's.
    pub const fn prefers_one_thread(&self) -> bool {
        matches!(self.0, Command::Resync(_))
    }

    /// Runs the command against the cluster that `connection` names. `version` is what the program prints for
    /// `--version`, after its name.
    ///
    /// The future is boxed to shorten builds. rustc compiles the body of an `async fn` in the crate that awaits it.
    /// Without the box, all commands would be compiled in the program's crate, which has to wait for the server's
    /// crates.
    ///
    /// # Errors
    /// [`Failure`] with the message for the user and the exit code.
    pub fn run<'a>(
        self,
        connection: &'a ConnectionArguments,
        environment: &'a Environment,
        cloud: Cloud,
        version: &'a str,
    ) -> LocalBoxFuture<'a, Result<(), Failure>> {
        Box::pin(self.execute(connection, environment, cloud, version))
    }

    async fn execute(
        self,
        connection: &ConnectionArguments,
        environment: &Environment,
        cloud: Cloud,
        version: &str,
    ) -> Result<(), Failure> {
        let client = || connection.client(environment);
        match self.0 {
            Command::Log(command) => command.run(&client()?, environment).await,
            Command::Topic(command) => command.run(&client()?).await,
            Command::Init(arguments) => init::run(&arguments, &client()?, environment).await,
            Command::Node(command) => command.run(&client()?, environment).await,
            Command::Upgrade(command) => command.run(&client()?).await,
            Command::Rebalance(arguments) => rebalance::run(&arguments, &client()?, environment).await,
            Command::Append(arguments) => append::run(arguments, connection.timeout(), &client()?).await,
            Command::Read(arguments) => read::run(arguments, &client()?, environment).await,
            Command::Tail(arguments) => tail::run(arguments, &connection.following_client(environment)?).await,
            Command::Certs(command) => command.run(connection, environment).await,
            Command::Backup(arguments) => arguments.run(connection, environment, cloud).await,
            Command::Restore(arguments) => arguments.run(&client()?, environment, cloud).await,
            Command::Tier(command) => command.run(&client()?, environment, cloud).await,
            Command::Transaction(command) => command.run(&client()?).await,
            Command::State(command) => command.run(&client()?, environment.clock.wall()).await,
            Command::Cursor(command) => command.run(&client()?).await,
            Command::Queue(command @ queue::QueueCommand::Work(_)) => {
                command.run(&connection.following_client(environment)?, environment).await
            }
            Command::Queue(command) => command.run(&client()?, environment).await,
            Command::Checkpoint(command) => command.run(&client()?).await,
            Command::Resync(arguments) if arguments.follow => {
                resync::run(arguments, &connection.following_client(environment)?, environment).await
            }
            Command::Resync(arguments) => resync::run(arguments, &client()?, environment).await,
            Command::Writer(command @ writer::WriterCommand::Watch(_)) => {
                command.run(&connection.following_client(environment)?).await
            }
            Command::Writer(command) => command.run(&client()?).await,
            Command::Group(command) => command.run(&client()?, environment).await,
            Command::Status(arguments) => status::run(&arguments, &client()?, environment).await,
            Command::Doctor(arguments) => arguments.run(connection, environment, version).await,
            Command::Apply(arguments) => arguments.run(&client()?, environment).await,
            Command::Export(arguments) => arguments.run(&client()?).await,
            Command::Replay(arguments) => arguments.run(connection, environment).await,
            Command::User(command) => command.run(&client()?).await,
            Command::Access(command) => command.run(&client()?).await,
            Command::Profile(command) => command.run(connection),
            Command::LogLevel(arguments) => log_level::run(&arguments, &client()?).await,
            // Uses a client with a shorter time limit.
            Command::Top(arguments) => top::run(arguments, connection, environment).await,
        }
    }
}

impl FromArgMatches for ClientCommand {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Command::from_arg_matches(matches).map(Self)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.update_from_arg_matches(matches)
    }
}

impl Subcommand for ClientCommand {
    fn augment_subcommands(command: clap::Command) -> clap::Command {
        Command::augment_subcommands(command)
    }

    fn augment_subcommands_for_update(command: clap::Command) -> clap::Command {
        Command::augment_subcommands_for_update(command)
    }

    fn has_subcommand(name: &str) -> bool {
        Command::has_subcommand(name)
    }
}

/// Writes a message for the user to standard error. Does nothing if standard error is closed, as by
/// `2>&1 | head`.
pub fn report(message: &str) {
    let _ = writeln!(std::io::stderr(), "quipu: {message}");
}

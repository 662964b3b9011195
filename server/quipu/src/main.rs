//! The `quipu` program: runs nodes, and is a client for people and scripts.
//!
//! ```text
//!   quipu-server ─┐
//!   quipu-cli ────┴──▶ quipu: parses, runs one command, exits with its code
//! ```
//!
//! The commands here need the server or this program itself. All others are clients of a
//! cluster, and are in `quipu-cli`. Results go to standard output, everything else to standard
//! error.
#![forbid(unsafe_code)]

mod bench;
mod cloud;
mod completions;
mod config;
mod core_dumps;
mod demo;
mod file_size;
mod gameday;
mod machine;
mod man;
mod probe;
mod recover;
mod serve;
mod up;

#[cfg(test)]
mod reference;

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use quipu_admin::failure::code::{REFUSED, USAGE};
use quipu_cli::connection::ConnectionArguments;
use quipu_cli::{ClientCommand, report};

/// Replaces the allocator of glibc. Replicas that wake up and fall asleep fragment its heap, after which it is slow and
/// returns no memory to the system.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A replicated commit log.
///
/// A record is acknowledged after a majority of its log's replicas has written it to disk. Nodes
/// that failed, fell behind or lost their disk catch up by themselves.
#[derive(Debug, Parser)]
#[command(name = "quipu", version = quipu::this_build::version(), max_term_width = 100, after_help = AFTER_HELP)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    connection: ConnectionArguments,
}

const AFTER_HELP: &str = "\
If you know Kafka:
  node      a broker
  log       a partition. A topic is a set of logs, such as orders/0 and orders/1
  append    produce
  cursor    a committed offset, stored in the log itself
  queue     a share group on one partition
  trim      delete records
  access    ACLs

Exit codes:
  0  success
  1  rejected or failed, also for a wrong login or a missing permission
  2  wrong usage
  3  outcome unknown: a change may or may not have been made
  4  no response in time: nothing was changed
  5  the cluster differs from the files of quipu apply --dry-run

Try it:
  quipu demo                                     kills nodes of a real cluster, and checks every record
  quipu up --nodes 3 --data-dir /tmp/quipu       a local cluster; then, in another terminal:
  export QUIPU_BOOTSTRAP=127.0.0.1:7001
  quipu log create orders
  echo hello | quipu append orders
  quipu read orders --from start

Paths such as docs/reference/errors.md name pages of the book in Quipu's repository.";

#[derive(Debug, Subcommand)]
enum Command {
    Serve(serve::ServeArguments),
    Up(up::UpArguments),
    Recover(recover::RecoverArguments),
    Demo(demo::DemoArguments),
    Gameday(gameday::GamedayArguments),
    #[command(hide = true)]
    Probe(probe::ProbeArguments),
    #[command(subcommand)]
    Config(config::ConfigCommand),
    #[command(flatten)]
    Client(ClientCommand),
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    Completions(completions::CompletionsArguments),
    Man(man::ManArguments),
}

/// Commands that do not use a cluster. They accept the flags of a connection, as every command
/// does, and ignore them.
const NO_CLIENTS: [&str; 6] = ["serve", "up", "recover", "demo", "completions", "man"];

impl Arguments {
    /// Parses the arguments of the process. After help or a usage error, returns the exit code.
    fn of_process() -> Result<Self, ExitCode> {
        let parsed = Self::described()
            .try_get_matches()
            .and_then(|matches| Self::from_arg_matches(&matches).map_err(|error| error.format(&mut Self::described())));
        parsed.map_err(|error| {
            // There is no other place to report a failure of the output.
            let _ = error.print();
            if error.use_stderr() { ExitCode::from(USAGE) } else { ExitCode::SUCCESS }
        })
    }

    /// The command line with its help. The flags of a connection are hidden from commands that
    /// ignore them.
    fn described() -> clap::Command {
        let command = Self::command();
        let global = command.get_arguments().filter(|argument| argument.is_global_set());
        let hidden: Vec<clap::Arg> = global.map(|argument| argument.clone().hide(true)).collect();
        let hide = |command: clap::Command| {
            // The commands of a node have a --certs of their own.
            let is_own = |flag: &clap::Arg| command.get_arguments().any(|own| own.get_id() == flag.get_id());
            let hidden: Vec<clap::Arg> = hidden.iter().filter(|flag| !is_own(flag)).cloned().collect();
            command.args(hidden)
        };
        let hide_in = |mut parent: clap::Command, names: &[&str]| {
            for name in names {
                parent = parent.mut_subcommand(name, hide);
            }
            parent
        };
        let certs_on_files = ["init", "node", "user", "trust", "show", "rotate-ca", "retire-ca"];
        hide_in(command, &NO_CLIENTS)
            .mut_subcommand("config", |config| hide_in(hide(config), &["check", "show"]))
            .mut_subcommand("profile", |profile| hide_in(profile, &["list", "use", "delete"]))
            .mut_subcommand("certs", |certs| hide_in(certs, &certs_on_files))
            .mut_subcommand("bench", |bench| hide_in(bench, &["disk"]))
    }
}

fn main() -> ExitCode {
    if let Err(error) = core_dumps::disable() {
        report(&format!("cannot disable core dumps, which may contain keys and secrets: {error}"));
    }
    let arguments = match Arguments::of_process() {
        Ok(arguments) => arguments,
        Err(code) => return code,
    };
    let mut runtime = match &arguments.command {
        Command::Client(command) if command.prefers_one_thread() => tokio::runtime::Builder::new_current_thread(),
        // Uses the same runtime as `quipu resync`, so that it measures that command's session.
        Command::Bench(bench::BenchCommand::Read(_)) => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    if let Command::Serve(serve) = &arguments.command
        && let Some(threads) = serve.threads()
    {
        runtime.worker_threads(threads.into());
    }
    let runtime = match runtime.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            report(&format!("cannot start: {error}"));
            return ExitCode::from(REFUSED);
        }
    };
    let code = runtime.block_on(dispatch(arguments));
    // Does not wait for a read of standard input that is still blocked.
    runtime.shutdown_background();
    code
}

async fn dispatch(arguments: Arguments) -> ExitCode {
    if let Err(error) = file_size::fail_writes_beyond_limit() {
        report(&format!("cannot handle SIGXFSZ, so a limit on file sizes would end this process: {error}"));
    }
    let environment = quipu_sdk::system::environment();
    let Arguments { command, connection } = arguments;
    let done = match command {
        Command::Serve(arguments) => return serve::run(arguments).await,
        Command::Up(arguments) => return up::run(arguments).await,
        Command::Recover(arguments) => recover::run(arguments).await,
        Command::Probe(arguments) => probe::run(&arguments, &environment).await,
        Command::Config(command) => command.run(),
        Command::Completions(arguments) => completions::run(&arguments),
        Command::Man(arguments) => man::run(&arguments),
        Command::Demo(arguments) => demo::run(arguments, environment).await,
        Command::Gameday(arguments) => Box::pin(gameday::run(arguments, &connection, environment)).await,
        Command::Bench(command) => command.run(&connection, &environment).await,
        Command::Client(command) => {
            command.run(&connection, &environment, cloud::open, &quipu::this_build::version()).await
        }
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if let Some(message) = failure.message() {
                report(message);
            }
            ExitCode::from(failure.exit_code())
        }
    }
}

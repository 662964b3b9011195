//! Command line of the simulator: runs seeds, repeats failures, and shrinks them.
//!
//! A package of its own, so that a user's tests compile the simulator without it. Only this program uses wall clocks,
//! processes and files. Simulated runs do not.
//!
//! Exit codes: 0 all promises were kept, 1 a promise was broken, 2 wrong usage or the command could
//! not do its work.
#![forbid(unsafe_code)]

#[cfg(not(tokio_unstable))]
compile_error!(
    "simulated runs repeat only with `--cfg tokio_unstable`; RUSTFLAGS in the environment replace those of .cargo/config.toml"
);

mod bugs;
mod one;
mod outcome;
mod output;
mod place;
mod pool;
mod replay;
mod report;
mod run;
mod shrink;
mod sweep;
mod twice;

use std::io;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// The allocator of `quipu`. That of the C library takes a tenth of a run.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Exit code if a command could not do its work, as for wrong usage.
const EXIT_ERROR: u8 = 2;

/// Simulates whole clusters from a seed, with many kinds of faults, and checks all promises to
/// clients.
#[derive(Debug, Parser)]
#[command(name = "quipu-simulation", max_term_width = 100, after_help = AFTER_HELP)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

const AFTER_HELP: &str = "\
Exit codes: 0 all promises were kept, 1 a promise was broken, 2 wrong usage or another error.

Examples:
  quipu-simulation run --seeds 100 --keep-going     many seeds; each failure leaves a bundle
  quipu-simulation run --fresh --minutes 60         new seeds for an hour
  quipu-simulation run --only elections             one family of scenarios
  quipu-simulation replay 17 --trace                repeat one of them, and print its events
  quipu-simulation replay 17 --bundle /tmp/17       repeat it, and write a timeline for the browser
  quipu-simulation shrink 17                        find the smallest scenario that still fails
  quipu-simulation bugs --all                       check that known defects are found";

#[derive(Debug, Subcommand)]
enum Command {
    Run(run::RunArguments),
    Replay(Box<replay::ReplayArguments>),
    Shrink(shrink::ShrinkArguments),
    Twice(twice::TwiceArguments),
    Report(report::ReportArguments),
    Bugs(bugs::BugsArguments),
    #[command(hide = true)]
    One(one::OneArguments),
}

fn main() -> ExitCode {
    quipu_simulation::outside::fix_random_numbers();
    // A usage error ends the process here, with exit code 2.
    let command = Arguments::parse().command;
    let checked = if matches!(command, Command::Bugs(_) | Command::One(_)) { Ok(()) } else { bugs::check_variable() };
    let done = checked.and_then(|()| match command {
        Command::Run(arguments) => run::run(&arguments),
        Command::Replay(arguments) => replay::run(*arguments),
        Command::Shrink(arguments) => shrink::run(arguments),
        Command::Twice(arguments) => twice::run(&arguments),
        Command::Report(arguments) => report::run(&arguments),
        Command::Bugs(arguments) => bugs::run(&arguments),
        Command::One(arguments) => one::run(arguments),
    });
    done.unwrap_or_else(|error| {
        // A reader that closes the pipe early, as `head` does, is no failure.
        let closed = error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe);
        if closed {
            return ExitCode::SUCCESS;
        }
        output::print_error(&format!("{error:#}"));
        ExitCode::from(EXIT_ERROR)
    })
}

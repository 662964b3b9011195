//! The program `quipu-bench`: benchmarks for the developers of Quipu. It is not installed.
//!
//! Benchmarks that start their own nodes run the program `quipu` from the same directory.
#![forbid(unsafe_code)]

mod archive;
mod burst;
mod cluster;
mod console;
mod crash;
mod failover;
mod figures;
mod harness;
mod history;
mod logs;
mod lost_disk;
mod moves;
mod overload;
mod pause;
mod postgres;
mod replica;
mod restart;
mod takeover;
mod tls;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use quipu_admin::failure::Failure;
use quipu_cli::connection::ConnectionArguments;

/// The allocator of `quipu`, so that the figures of both can be compared.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measure Quipu under load, under faults, and beside other programs.
///
/// `logs`, `overload` and `replica` use a cluster that runs. The others start their own nodes.
/// `quipu bench` measures appends, reads and disks.
#[derive(Debug, Parser)]
#[command(name = "quipu-bench", max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    benchmark: Benchmark,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Debug, Subcommand)]
enum Benchmark {
    Logs(logs::LogsArguments),
    Overload(overload::OverloadArguments),
    Replica(replica::ReplicaArguments),
    Failover(failover::FailoverArguments),
    Pause(pause::PauseArguments),
    Takeover(takeover::TakeoverArguments),
    #[command(hide = true)]
    Candidate(takeover::candidate::CandidateArguments),
    Tls(tls::TlsArguments),
    Restart(restart::RestartArguments),
    Crash(crash::CrashArguments),
    LostDisk(lost_disk::LostDiskArguments),
    Move(moves::MoveArguments),
    History(history::HistoryArguments),
    Burst(burst::BurstArguments),
    Compaction(archive::compaction::CompactionArguments),
    Tiering(archive::tiering::TieringArguments),
    Background(archive::background::BackgroundArguments),
    Console(console::ConsoleArguments),
    Postgres(postgres::PostgresArguments),
}

#[tokio::main]
async fn main() -> ExitCode {
    let Err(failure) = Box::pin(run(Arguments::parse())).await else { return ExitCode::SUCCESS };
    failure.message().into_iter().for_each(quipu_cli::report);
    // A return would wait for a read of standard input that is still blocked.
    std::process::exit(failure.exit_code().into())
}

async fn run(Arguments { benchmark, connection }: Arguments) -> Result<(), Failure> {
    let environment = &quipu_sdk::system::environment();
    match benchmark {
        Benchmark::Logs(arguments) => logs::run(&arguments, &connection.client(environment)?, environment).await,
        Benchmark::Overload(arguments) => {
            overload::run(&arguments, &connection.client(environment)?, environment).await
        }
        Benchmark::Replica(arguments) => replica::run(&arguments, &connection, environment).await,
        Benchmark::Failover(arguments) => failover::run(arguments, environment).await,
        Benchmark::Pause(arguments) => arguments.common.report(pause::measure(&arguments)).await,
        Benchmark::Takeover(arguments) => takeover::run(arguments, environment).await,
        Benchmark::Candidate(arguments) => takeover::candidate::run(arguments, environment).await,
        Benchmark::Tls(arguments) => tls::run(arguments, environment).await,
        Benchmark::Restart(arguments) => arguments.common.report(restart::measure(&arguments)).await,
        Benchmark::Crash(arguments) => arguments.common.report(crash::measure(&arguments)).await,
        Benchmark::LostDisk(arguments) => arguments.common.report(lost_disk::measure(&arguments)).await,
        Benchmark::Move(arguments) => arguments.common.report(moves::measure(&arguments)).await,
        Benchmark::History(arguments) => arguments.common.report(history::measure(&arguments)).await,
        Benchmark::Burst(arguments) => arguments.common.report(burst::measure(&arguments)).await,
        Benchmark::Compaction(arguments) => arguments.common.report(archive::compaction::measure(&arguments)).await,
        Benchmark::Tiering(arguments) => arguments.common.report(archive::tiering::measure(&arguments)).await,
        Benchmark::Background(arguments) => arguments.common.report(archive::background::measure(&arguments)).await,
        Benchmark::Console(arguments) => arguments.common.report(console::measure(&arguments)).await,
        Benchmark::Postgres(arguments) => arguments.common.report(postgres::measure(&arguments)).await,
    }
}

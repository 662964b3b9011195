//! The program `quipu-bench`: benchmarks for the developers of Quipu. It is not installed.
//!
//! Benchmarks that start their own nodes run the program `quipu` from the same directory.
#![forbid(unsafe_code)]

mod cluster;
mod failover;
mod logs;
mod overload;
mod replica;
mod report;
mod takeover;
mod tls;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use quipu_admin::failure::Failure;
use quipu_cli::connection::ConnectionArguments;

/// The allocator of `quipu`, so that the figures of both can be compared.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measure many logs, overload, replicated state, failovers, takeovers and TLS.
///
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
    Report(report::ReportArguments),
    Failover(failover::FailoverArguments),
    Takeover(takeover::TakeoverArguments),
    #[command(hide = true)]
    Candidate(takeover::candidate::CandidateArguments),
    Tls(tls::TlsArguments),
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
        Benchmark::Report(arguments) => report::run(&arguments, &connection.client(environment)?, environment).await,
        Benchmark::Failover(arguments) => failover::run(arguments, environment).await,
        Benchmark::Takeover(arguments) => takeover::run(arguments, environment).await,
        Benchmark::Candidate(arguments) => takeover::candidate::run(arguments, environment).await,
        Benchmark::Tls(arguments) => tls::run(arguments, environment).await,
    }
}

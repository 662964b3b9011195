//! `quipu-postgres`: a small program for database hosts.
#![forbid(unsafe_code)]

use std::env;
use std::io::{self, IsTerminal as _};
use std::process::ExitCode;

use quipu_postgres::commands::{
    CommandLine, Exit, Failure, exit_before_run, fail_writes_beyond_limit, install_panic_exit,
};
use quipu_sdk::system;
use tracing::level_filters::LevelFilter;

fn main() -> ExitCode {
    install_panic_exit(env::args_os());
    run()
}

// One thread: a commit passes the socket, the producer and the connection to the leader without a thread switch.
#[tokio::main(flavor = "current_thread")]
async fn run() -> ExitCode {
    let exit = exit_before_run(env::args_os()).unwrap_or(Exit::Usage);
    let CommandLine { command, connection } = match CommandLine::of_process() {
        Ok(command_line) => command_line,
        Err(error) => {
            // There is no other place to report a failure of the output.
            let _ = error.print();
            return if error.use_stderr() { exit } else { Exit::Success }.into();
        }
    };
    let level = env::var("QUIPU_LOG").ok().and_then(|level| level.parse().ok()).unwrap_or(LevelFilter::INFO);
    let format = tracing_subscriber::fmt().with_writer(io::stderr).with_ansi(io::stderr().is_terminal());
    // Do not log failures of logging. That report would go to standard error too, and panic.
    format.log_internal_errors(false).with_target(false).with_max_level(level).init();
    fail_writes_beyond_limit();
    let environment = system::environment();
    if let Some(code) = command.run_without_cluster(&environment).await {
        return code;
    }
    match connection.connect(&environment) {
        Ok((client, environment)) => command.run(&connection, &client, &environment).await,
        // The flags are wrong, so a restart would not help. The systemd units do not restart after this exit code.
        Err(error) => Failure::new(exit, &error).report(),
    }
}

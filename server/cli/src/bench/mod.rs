//! `quipu bench append` and `read`, and the calculations of all benchmarks.

mod append;
mod latency;
mod read;
mod values;

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use indicatif::{ProgressBar, ProgressState, ProgressStyle};
use quipu_admin::failure::Failure;
use quipu_sdk::{Client, Environment};

pub use self::append::{AppendArguments, Load, Run};
pub use self::latency::Latencies;
pub use self::read::ReadArguments;
pub use self::values::Values;

/// Appends records, measures, and prints the result. `timeout` limits the wait for each acknowledgement.
///
/// Boxed for the reason that [`ClientCommand::run`](crate::ClientCommand::run) names.
///
/// # Errors
/// [`Failure`] of the first request that fails.
pub fn append<'a>(
    arguments: AppendArguments,
    timeout: Option<Duration>,
    client: &'a Client,
    environment: &'a Environment,
) -> LocalBoxFuture<'a, Result<(), Failure>> {
    Box::pin(append::run(arguments, timeout, client, environment))
}

/// Reads records, measures, and prints the result.
///
/// Boxed for the reason that [`ClientCommand::run`](crate::ClientCommand::run) names.
///
/// # Errors
/// [`Failure`] of the first request that fails.
pub fn read<'a>(
    arguments: ReadArguments,
    client: &'a Client,
    environment: &'a Environment,
) -> LocalBoxFuture<'a, Result<(), Failure>> {
    Box::pin(async move { read::run(&arguments, client, environment).await })
}

/// Returns a rate per second.
#[expect(clippy::cast_precision_loss, reason = "a rate of 2⁵³ needs no last digit")]
pub fn per_second(count: u64, elapsed: Duration) -> f64 {
    count as f64 / elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
}

/// Returns `count / divisor`. A divisor of 0 counts as 1.
#[expect(clippy::cast_precision_loss, reason = "a ratio of 2⁵³ needs no last digit")]
pub fn per(count: u64, divisor: u64) -> f64 {
    count as f64 / divisor.max(1) as f64
}

/// Rounds to three digits after the point.
pub fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

/// Progress bar on standard error, shown only if that is a terminal.
pub fn progress_bar(total: u64, unit: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:40} {human_pos}/{human_len} {msg}, {rate}, {eta} left");
    let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
    // The `per_sec` of indicatif has four digits after the point.
    let style = style.with_key("rate", |state: &ProgressState, output: &mut dyn std::fmt::Write| {
        let _ = write!(output, "{:.0}/s", state.per_sec());
    });
    ProgressBar::new(total).with_style(style).with_message(unit)
}

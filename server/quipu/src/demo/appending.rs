//! Appends lines, with several appends in flight, and checks the offset of each.

use std::time::Duration;

use futures_util::stream::{FuturesOrdered, StreamExt as _};
use indicatif::ProgressBar;
use quipu_admin::failure::Failure;
use quipu_cli::lines::Lines;
use quipu_sdk::{Append, Environment, Offset, Producer, Record};
use tokio::io::BufReader;

use super::input::Input;

/// Maximum number of appends in flight. A short input has fewer, so that some lines are left when
/// the leader is killed.
const MAX_IN_FLIGHT: u64 = 64;
/// Approximate maximum number of appends. If the input has more lines, each append carries several.
const APPENDS: u64 = 20_000;
/// Size at which an append of several lines is closed, in bytes.
const APPEND_BYTES: usize = 256 << 10;

/// An append stream of the input's lines, in order.
pub(super) struct Appending<'a> {
    environment: &'a Environment,
    producer: &'a Producer,
    lines: Lines<BufReader<tokio::fs::File>>,
    bar: ProgressBar,
    lines_per_append: u64,
    max_in_flight: usize,
    in_flight: FuturesOrdered<Append>,
    /// Number of lines that were sent.
    sent: u64,
    /// Number of acknowledged lines. They are the first ones.
    acknowledged: u64,
    last_acknowledged_at: Duration,
    /// Longest time between two acknowledgements, since it was last taken.
    longest_silence: Duration,
}

impl<'a> Appending<'a> {
    pub(super) async fn new(
        input: &Input,
        producer: &'a Producer,
        environment: &'a Environment,
        bar: ProgressBar,
    ) -> Result<Self, Failure> {
        let lines_per_append = input.lines.div_ceil(APPENDS);
        let appends = input.lines.div_ceil(lines_per_append);
        Ok(Self {
            environment,
            producer,
            lines: input.read().await?,
            bar,
            lines_per_append,
            max_in_flight: usize::try_from((appends / 8).clamp(1, MAX_IN_FLIGHT)).unwrap_or(1),
            in_flight: FuturesOrdered::new(),
            sent: 0,
            acknowledged: 0,
            last_acknowledged_at: environment.clock.monotonic(),
            longest_silence: Duration::ZERO,
        })
    }

    pub(super) const fn max_in_flight(&self) -> usize {
        self.max_in_flight
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) const fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Returns the longest time between two acknowledgements since the last call.
    pub(super) fn take_longest_silence(&mut self) -> Duration {
        std::mem::take(&mut self.longest_silence)
    }

    /// Sends until `lines` lines were sent or the input ends. The last appends are still in flight
    /// when this returns.
    pub(super) async fn send_until(&mut self, lines: u64) -> Result<(), Failure> {
        while self.sent < lines {
            if self.in_flight.len() >= self.max_in_flight {
                self.receive().await?;
            }
            let records = self.next_records().await?;
            if records.is_empty() {
                return Ok(());
            }
            self.sent += records.len() as u64;
            let append = self.producer.enqueue(records).await?;
            self.in_flight.push_back(append);
        }
        Ok(())
    }

    /// Sends the remaining lines, and waits for all acknowledgements.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        self.send_until(u64::MAX).await?;
        while !self.in_flight.is_empty() {
            self.receive().await?;
        }
        Ok(())
    }

    /// Reads the lines of the next append. Returns none at the end of the input.
    async fn next_records(&mut self) -> Result<Vec<Record>, Failure> {
        let mut records = Vec::new();
        let mut bytes = 0;
        while (records.len() as u64) < self.lines_per_append && bytes < APPEND_BYTES {
            let line = self.lines.next().await.map_err(|error| Failure::Refused(error.to_string()))?;
            let Some(line) = line else { break };
            bytes += line.len();
            records.push(self.producer.record(line));
        }
        Ok(records)
    }

    /// Waits for the acknowledgement of the oldest append.
    async fn receive(&mut self) -> Result<(), Failure> {
        let Some(appended) = self.in_flight.next().await else { return Ok(()) };
        let range = appended?;
        // Nothing else appends to this log, so that the offset of a line is its number.
        if range.start() != Offset::new(self.acknowledged) {
            let message = format!("line {} was acknowledged at offset {}", self.acknowledged, range.start());
            return Err(Failure::Refused(message));
        }
        self.acknowledged = range.end().get();
        let now = self.environment.clock.monotonic();
        self.longest_silence = self.longest_silence.max(now.saturating_sub(self.last_acknowledged_at));
        self.last_acknowledged_at = now;
        self.bar.set_position(self.acknowledged);
        Ok(())
    }
}

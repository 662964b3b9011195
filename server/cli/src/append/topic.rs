//! Appends lines to the partitions of a topic, with a gapless producer.

use std::collections::VecDeque;

use quipu_admin::failure::Failure;
use quipu_output::counted;
use quipu_sdk::{Delivery, TopicProducer};
use tokio::io::AsyncBufRead;

use super::{Input, MAX_WAITING};
use crate::signals::Signals;

/// Sends lines to a topic, and counts their outcomes for the final message.
pub(super) struct TopicAppender {
    producer: TopicProducer,
    /// Unanswered lines, oldest first.
    waiting: VecDeque<Delivery>,
    appended: u64,
    /// Number of lines with an unknown outcome.
    unknown: u64,
    /// The first line that was not acknowledged, and the reason.
    failed: Option<(u64, Failure)>,
}

impl TopicAppender {
    pub(super) fn new(producer: TopicProducer) -> Self {
        Self { producer, waiting: VecDeque::new(), appended: 0, unknown: 0, failed: None }
    }

    /// Appends the input up to its end, the first failure or a signal. Returns the number of records.
    pub(super) async fn append(
        mut self,
        input: &mut Input<'_, impl AsyncBufRead + Unpin>,
        signals: &mut Signals,
    ) -> Result<u64, Failure> {
        let sent = tokio::select! {
            biased;
            _ = signals.next() => Ok(()),
            sent = self.send_lines(input) => sent,
        };
        // A second signal ends the command at once.
        let outcome = tokio::select! {
            biased;
            _ = signals.next() => Err(Failure::OutcomeUnknown("ended before every record was acknowledged".to_owned())),
            () = self.receive_all() => sent,
        };
        // A failed append is reported first: its line comes before an unreadable one.
        let (line, failure) = match (self.failed, outcome) {
            (Some(failed), _) => failed,
            (None, Err(failure)) => (self.appended + 1, failure),
            (None, Ok(())) => return Ok(self.appended),
        };
        let later_lines = counted(self.appended + 1 - line, "later one", "later ones");
        let stored = format!("all lines before line {line} were appended, and {later_lines}");
        let unknown_lines = self.unknown + self.waiting.len() as u64;
        Err(match unknown_lines {
            0 if self.appended == 0 => failure,
            0 => failure.context(stored),
            unknown => {
                let lines = counted(unknown, "line", "lines");
                let why = failure.message().unwrap_or_default();
                Failure::OutcomeUnknown(format!("{stored}; the outcome of {lines} is unknown: {why}"))
            }
        })
    }

    /// Sends lines until the end of the input or the first failure. It begins with the records that were sent in vain
    /// when the name was tried as a log.
    async fn send_lines(&mut self, input: &mut Input<'_, impl AsyncBufRead + Unpin>) -> Result<(), Failure> {
        while self.failed.is_none() {
            let is_full = self.waiting.len() >= MAX_WAITING;
            let next = async {
                match input.unconfirmed.pop_front() {
                    Some(record) => Ok(Some(record)),
                    None => input.next().await,
                }
            };
            let record = tokio::select! {
                biased;
                () = self.receive(), if !self.waiting.is_empty() => continue,
                record = next, if !is_full => record?,
            };
            let Some(record) = record else { break };
            let (_partition, delivery) = self.producer.send(record).await?;
            self.waiting.push_back(delivery);
        }
        Ok(())
    }

    /// Receives the outcome of the oldest unanswered line. Cancel safe.
    async fn receive(&mut self) {
        let Some(delivery) = self.waiting.front_mut() else { return };
        let delivered = delivery.await;
        self.waiting.pop_front();
        match delivered {
            Ok(_) => self.appended += 1,
            Err(error) => {
                if !error.has_no_side_effects() {
                    self.unknown += 1;
                }
                if self.failed.is_none() {
                    self.failed = Some((self.appended + 1, error.into()));
                }
            }
        }
    }

    async fn receive_all(&mut self) {
        while !self.waiting.is_empty() {
            self.receive().await;
        }
    }
}

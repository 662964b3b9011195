//! Turns the lines of the input into records.

use std::collections::VecDeque;

use bytes::Bytes;
use quipu_admin::failure::Failure;
use quipu_sdk::{Producer, Record};
use tokio::io::AsyncBufRead;

use crate::decode::LineDecoder;
use crate::lines::{LineError, Lines};

/// Records of the input, one per line.
pub(super) struct Input<'a, R> {
    lines: Lines<R>,
    decoder: LineDecoder,
    pub(super) producer: &'a Producer,
    /// Number of lines read so far.
    pub(super) read: u64,
    /// Records that were sent before the first acknowledgement. If the name is a topic's, they are sent again.
    pub(super) unconfirmed: VecDeque<Record>,
    /// Outcome of the input, once it has ended or failed.
    pub(super) end: Option<Result<(), Failure>>,
}

impl<'a, R: AsyncBufRead + Unpin> Input<'a, R> {
    pub(super) fn new(input: R, decoder: LineDecoder, producer: &'a Producer) -> Self {
        Self {
            lines: Lines::new(input, decoder.max_line_bytes()),
            decoder,
            producer,
            read: 0,
            unconfirmed: VecDeque::new(),
            end: None,
        }
    }

    /// Returns the next record; `None` at the end. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Option<Record>, Failure> {
        match &self.end {
            Some(Ok(())) => return Ok(None),
            Some(Err(failure)) => return Err(failure.clone()),
            None => {}
        }
        let next = self.decode_line().await;
        match &next {
            Ok(Some(_)) => {}
            Ok(None) => self.end = Some(Ok(())),
            Err(failure) => self.end = Some(Err(failure.clone())),
        }
        next
    }

    async fn decode_line(&mut self) -> Result<Option<Record>, Failure> {
        let line = match self.lines.next().await {
            Ok(Some(line)) => line,
            Ok(None) => return Ok(None),
            Err(error @ LineError::Input(_)) => return Err(Failure::Refused(error.to_string())),
            Err(error @ LineError::TooLong { .. }) => {
                return Err(Failure::Refused(format!("line {}: {error}", self.read + 1)));
            }
        };
        self.read += 1;
        // An empty record is built only to read the producer's clock.
        let now = self.producer.record(Bytes::new()).timestamp;
        let record = self.decoder.decode(line, now);
        record.map(Some).map_err(|error| Failure::Refused(format!("line {}: {error}", self.read)))
    }
}

//! Appending the WAL of one timeline under one writer epoch: pieces, compression and descriptions.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use quipu_sdk::{Append, AppendError, FailedAttempt, Producer, ProducerConfig, Record, WriterEpoch};
use zstd::bulk::Compressor;

use super::error::WalLogError;
use super::record::{Description, Key, Kind, MAX_PIECE_BYTES};
use super::wal_log::WalLog;
use crate::wal::{Lsn, Position};

/// Smallest piece that is compressed. Smaller ones save too few bytes for the delay of a commit.
const MIN_COMPRESSED_BYTES: usize = 1_024;
const COMPRESSION_LEVEL: i32 = 1;

/// Appends WAL without gaps: nothing is stored after a failed append.
///
/// Its calls do not wait while at most [`ProducerConfig::MAX_IN_FLIGHT`] appends are pending.
pub struct WalWriter {
    producer: Producer,
    description: Description,
    next: Position,
    /// Number of records since the last description. `None` if the next record has to be a description: at the start,
    /// and at each segment boundary.
    description_distance: Option<u32>,
    /// `None` if Zstandard could not be initialized. The WAL is then stored uncompressed.
    compressor: Option<Compressor<'static>>,
}

/// An append that is under way. Completes with the end of its WAL once a majority has stored it.
#[must_use = "the WAL is durable only when this says so"]
pub struct PendingAppend {
    append: Append,
    end: Lsn,
}

impl WalWriter {
    /// Creates a writer whose first byte is at `start`. The caller has checked that this continues the log.
    pub fn new(
        log: &WalLog,
        epoch: WriterEpoch,
        description: Description,
        start: Position,
    ) -> Result<Self, WalLogError> {
        let config = ProducerConfig::default().gapless(true).writer_epoch(epoch);
        let producer = log.client().producer(log.reference(), config)?;
        let compressor = Compressor::new(COMPRESSION_LEVEL).ok();
        Ok(Self { producer, description, next: start, description_distance: None, compressor })
    }

    /// Position of the next byte.
    pub const fn position(&self) -> Position {
        self.next
    }

    /// See [`Producer::last_failure`].
    pub fn last_failure(&self) -> Option<FailedAttempt> {
        self.producer.last_failure()
    }

    /// Removes one piece from the front of `wal`, and appends it as one batch. The first call also
    /// appends the description, and is the only one for which `wal` may be empty.
    pub async fn append(&mut self, wal: &mut BytesMut) -> Result<PendingAppend, AppendError> {
        let mut records = Vec::with_capacity(2);
        if self.description_distance.is_none() {
            records.push(self.record(Kind::Description, 0, self.description.encode()));
        }
        let segment_end = self.description.segment_size.end_of(self.next.lsn);
        let length = segment_end.since_at_most(self.next.lsn, wal.len().min(MAX_PIECE_BYTES));
        if length > 0 {
            let (kind, value) = self.encode(wal.split_to(length).freeze());
            records.push(self.record(kind, length, value));
        }
        if self.next.lsn == segment_end {
            self.description_distance = None;
        }
        let append = self.producer.enqueue(records).await?;
        Ok(PendingAppend { append, end: self.next.lsn })
    }

    fn encode(&mut self, piece: Bytes) -> (Kind, Bytes) {
        let compressor = self.compressor.as_mut().filter(|_| piece.len() >= MIN_COMPRESSED_BYTES);
        match compressor.and_then(|compressor| compressor.compress(&piece).ok()) {
            Some(compressed) if compressed.len() < piece.len() => (Kind::CompressedWal, compressed.into()),
            _ => (Kind::Wal, piece),
        }
    }

    /// Returns the next record, and advances the writer's position past it.
    fn record(&mut self, kind: Kind, wal_bytes: usize, value: Bytes) -> Record {
        let key = Key {
            kind,
            system: self.description.system,
            start: self.next,
            wal_bytes: u32::try_from(wal_bytes).expect("a piece has at most MAX_PIECE_BYTES"),
            min_timeline: self.description.history.timeline(),
            description_distance: self.description_distance.map_or(0, |distance| distance + 1),
        };
        self.next = key.end();
        self.description_distance = Some(key.description_distance);
        Record { key: Some(key.encode()), ..self.producer.record(value) }
    }
}

impl Future for PendingAppend {
    type Output = Result<Lsn, AppendError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let end = self.end;
        Pin::new(&mut self.append).poll(context).map_ok(|_| end)
    }
}

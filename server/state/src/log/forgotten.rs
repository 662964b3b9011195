//! Searches the records for the batch of a producer that a crowded log may have forgotten.
//!
//! Kafka's clients keep their producer ids for ever. A batch of a forgotten producer is either a retry, or a new batch
//! after a pause, and the log's state cannot say which. A refusal does not help: the Java client would send a retry
//! again under a new epoch, and so store it twice. But each stored batch names its producer, so the leader searches for
//! the batch before it proposes it:
//!
//! ```text
//!   found                                   ─▶ its first answer again
//!   not found                               ─▶ proposed, with the log time of the search
//!   the records are too many, or gone ─┬─ its time is unlike that of its user's forgotten batches ─▶ proposed
//!                                      └─ else                                                    ─▶ refused for good
//! ```
//!
//! The search skips all entries whose timestamps are older than the batch's timestamp. For a new batch, few entries
//! remain. In a log with append times, a stored batch is older than its retry if the producer's clock is ahead. So
//! unless the batch's time rules a retry out, a second search covers all entries since the producer got its id.

use quipu_protocol::batch::{BatchHeader, PlacedBatch, Producer};
use quipu_protocol::{Offset, OffsetRange, ProducerId, Timestamp};
use quipu_raft::types;

use super::producers::{MAX_SKEW_MS, Newcomers, PRODUCER_EXPIRY_MS, allocated_at, may_repeat_forgotten};
use super::{Isolation, LogMachine, LogView, ReadError, seek};

/// Size of one read, and the number of reads after which a search gives up: 128 MiB.
const READ_BYTES: u64 = 256 << 10;
const MAX_READS: usize = 512;

/// Result of [`LogView::find_forgotten`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForgottenBatch {
    /// The batch is a retry, and has these offsets.
    Stored(OffsetRange),
    /// The log did not have the batch at this log time, so it can be proposed.
    AbsentAt(Timestamp),
    /// The search was inconclusive: the batch may be a retry.
    Unknown,
}

/// The end of one pass over the journal.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Search {
    /// The batch has these offsets.
    Found(OffsetRange),
    /// All candidates were read, and none is the batch.
    Complete,
    /// The candidates take more than [`MAX_READS`].
    GivenUp,
}

impl LogView {
    /// Returns true if `producer` is unknown to the log and does not begin at sequence 0, but `rule` accepts its batch
    /// anyway.
    pub fn would_resume(&self, producer: Producer, rule: Newcomers) -> bool {
        let is_first = producer.sequence.get() == 0;
        !is_first && self.state.view(|log| log.would_resume(producer.id, rule))
    }

    /// Returns true if the log may have forgotten the producer of this batch before its expiry.
    pub fn may_have_forgotten(&self, header: &BatchHeader) -> bool {
        self.state.view(|log| log.crowded_out_at(header).is_some())
    }

    /// Searches the journal for a batch that the log [may have forgotten](Self::may_have_forgotten).
    ///
    /// # Errors
    /// When the records cannot be read.
    pub async fn find_forgotten(&self, header: &BatchHeader, user: &str) -> Result<ForgottenBatch, ReadError> {
        let (time, is_ruled_out_by_time) =
            self.state.view(|log| (log.log_time(), log.is_unlike_forgotten(header, user)));
        let absent = ForgottenBatch::AbsentAt(time.now());
        let Some(producer) = header.producer.filter(|_| may_repeat_forgotten(header)) else { return Ok(absent) };

        let mut search = self.search_since(header.max_timestamp, header).await?;
        let earliest_append = Timestamp::new(allocated_at(producer.id).get().saturating_sub(MAX_SKEW_MS));
        let may_be_older = self.state.view(LogMachine::has_append_times) && earliest_append < header.max_timestamp;
        if search == Search::Complete && may_be_older && !is_ruled_out_by_time {
            search = self.search_since(earliest_append, header).await?;
        }

        let is_complete = match search {
            Search::Found(range) => return Ok(ForgottenBatch::Stored(range)),
            Search::Complete => self.has_all_batches_of(producer.id)?,
            Search::GivenUp => false,
        };
        Ok(if is_complete || is_ruled_out_by_time { absent } else { ForgottenBatch::Unknown })
    }

    /// Searches the batches that are not older than `since` for the one that `header` repeats.
    async fn search_since(&self, since: Timestamp, header: &BatchHeader) -> Result<Search, ReadError> {
        let end = self.range().end();
        let mut from = self.state.view(LogMachine::journal_start);
        for _ in 0..MAX_READS {
            let candidate = self.next_candidate(from, since).await?;
            let Some(candidate) = candidate.filter(|offset| *offset < end) else { return Ok(Search::Complete) };
            let read = self.read_as(Isolation::Uncommitted, candidate, READ_BYTES).await?;
            if let Some(stored) = read.batches.iter().find(|stored| is_repeated_by(stored, header)) {
                let base = stored.base_offset().map_err(ReadError::storage)?;
                return Ok(Search::Found(types::range(base, header.count.into())));
            }
            from = read.next;
        }
        Ok(if from >= end { Search::Complete } else { Search::GivenUp })
    }

    /// Returns an offset in the first batch from `from` on whose timestamps are not all older than `since`.
    async fn next_candidate(&self, from: Offset, since: Timestamp) -> Result<Option<Offset>, ReadError> {
        // Any offset of that batch will do, so it is not decompressed.
        let max_decompressed_bytes = 0;
        let Self { state, journal, kv, .. } = self;
        let found = seek::seek(state, journal, &**kv, from, since, max_decompressed_bytes).await?;
        Ok(found.record.map(|(offset, _)| offset))
    }

    /// Returns true if no batch that `id` may still retry has left the journal.
    fn has_all_batches_of(&self, id: ProducerId) -> Result<bool, ReadError> {
        let start = self.state.view(LogMachine::journal_start);
        if start == Offset::ZERO {
            return Ok(true);
        }
        let start_appended_at = self.times_of(Some(start))?.clock;
        let now = self.times_of(None)?.clock;
        let oldest_retry = allocated_at(id).get().max(now.get().saturating_sub(PRODUCER_EXPIRY_MS));
        Ok(start_appended_at.get().saturating_add(MAX_SKEW_MS) < oldest_retry)
    }
}

fn is_repeated_by(stored: &PlacedBatch, header: &BatchHeader) -> bool {
    let stored = BatchHeader::parse_sparse(stored.shared());
    stored.is_ok_and(|stored| stored.producer == header.producer && stored.count == header.count)
}

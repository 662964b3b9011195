//! Reading a log by offset.
//!
//! ```text
//!   offset ─▶ offset row ─▶ journal entry ─▶ the entry's appended batches, each with its base offset
//! ```
//!
//! An *offset row* names the entry that contains an offset, the entry's first offset, and those of its batches that were
//! not appended. The module `offsets` keeps these rows.
//!
//! A read returns the bytes as they were appended, shared with the journal's cache. The base offset and the leader
//! epoch are inserted into the header when the batch is sent. Kafka's Fetch sends −1 (unknown) as the epoch.
//!
//! A reader of committed records gets a placeholder instead of each aborted batch. It covers the same offsets, so that
//! the reader sees no gap.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use quipu_protocol::batch::{BatchHeader, BatchKind, PlacedBatch, placeholder};
use quipu_protocol::v1::{KeyCompaction, TransactionKey};
use quipu_protocol::{Index, Offset, Term};
use quipu_raft::log_store;
use quipu_raft::machine::{MachineError, Shared};
use quipu_raft::types::entry;
use quipu_storage::journal::{Journal, ReplicaKey};
use quipu_storage::{Kv, KvError};

use super::LogMachine;
use super::errors::ReadError;
use super::isolation::{Isolation, LogRange};
use super::offsets::{OffsetRow, RowsError, saved_from};
use super::placing::{AppendedBatch, append_in, place, place_all, place_by_rows};

/// Maximum number of rows that a search examines at once.
const MAX_ROWS: usize = 256;

/// Maximum number of entries in one read. Decoding them occupies a thread for about a millisecond.
const MAX_ENTRIES: u64 = 4096;

/// Result of a read.
#[derive(Clone, Debug)]
pub struct ReadResult {
    /// The batches in order, each with its base offset and leader epoch. The first may begin before the requested
    /// offset.
    pub batches: Vec<PlacedBatch>,
    /// Offset after the last batch, at which the next read continues.
    pub next: Offset,
    /// Readable range at the time of the read.
    pub range: LogRange,
    /// The part of the log that key compaction had changed at the time of the read; `None` if there was none.
    pub compaction: Option<KeyCompaction>,
}

/// Reads about `max_bytes` of batches from the journal, beginning with the batch that contains `from`.
pub(super) async fn read(
    state: &Shared<LogMachine>,
    journal: &Journal,
    kv: &dyn Kv,
    from: Offset,
    max_bytes: u64,
    isolation: Isolation,
) -> Result<ReadResult, ReadError> {
    let mut read = read_stored(state, journal, kv, from, max_bytes, isolation).await?;
    if isolation == Isolation::Committed {
        hide_aborted(state, kv, from, &mut read)?;
    }
    Ok(read)
}

/// Replaces each aborted batch of `read` with a placeholder that covers the same offsets. `read` comes from the
/// journal, and began at `from`.
pub(super) fn hide_aborted(
    state: &Shared<LogMachine>,
    kv: &dyn Kv,
    from: Offset,
    read: &mut ReadResult,
) -> Result<(), ReadError> {
    let mut transactional =
        read.batches.iter_mut().filter(|batch| BatchKind::of(batch.shared()) == BatchKind::Transactional).peekable();
    if transactional.peek().is_none() {
        return Ok(());
    }
    let aborted = match state.view(|log| log.aborted().search(from..read.next)).finish(kv, state.key()) {
        Ok(aborted) => aborted,
        Err(_) if state.lacks_rows() => return Err(RowsError::Kv(KvError::Lost).into()),
        Err(error) => {
            // The rows may have been deleted with their records.
            state.view(|log| check_is_kept(log, from))?;
            return Err(error.into());
        }
    };
    let marker_offsets: BTreeMap<_, _> =
        aborted.iter().map(|row| ((row.producer, row.first_offset), row.marker)).collect();
    for batch in transactional {
        let base_offset = batch.base_offset().map_err(ReadError::storage)?;
        let header = BatchHeader { base_offset, ..BatchHeader::parse(batch.shared()).map_err(ReadError::storage)? };
        let producer = header.producer.map_or(0, |producer| producer.id.get());
        let base = base_offset.get();
        // A producer has one transaction at a time. So only one aborted transaction can contain this batch: the last
        // one of its producer that began at or before the batch.
        let last_aborted = marker_offsets.range((producer, 0)..=(producer, base)).next_back();
        if last_aborted.is_some_and(|(_, marker)| base < *marker) {
            *batch = placeholder::in_place_of(&header).into();
        }
    }
    Ok(())
}

/// Reads batches as they are stored, including aborted ones.
///
/// 1. The row of `from` names the first entry.
/// 2. The journal returns about `max_bytes` of entries from there on.
/// 3. Their batches are [placed](super::placing), which usually takes only one more row.
async fn read_stored(
    state: &Shared<LogMachine>,
    journal: &Journal,
    kv: &dyn Kv,
    from: Offset,
    max_bytes: u64,
    isolation: Isolation,
) -> Result<ReadResult, ReadError> {
    let (range, first) = row_at(state, kv, from)?;
    let until = range.end_for(isolation);
    let mut read = ReadResult { batches: Vec::new(), next: from, range, compaction: None };
    let Some(first) = first.filter(|_| from < until) else { return Ok(read) };

    let indexes = indexes_to_read(state, &first, until);
    let entries =
        match log_store::read_for_client(journal, state.key(), indexes.start.get()..indexes.end.get(), max_bytes).await
        {
            Ok(entries) => entries,
            Err(error) => {
                // The entries may have been purged since the lookup.
                state.view(|log| check_is_kept(log, from))?;
                return Err(error.into());
            }
        };

    let placed = match place_all(&first, &entries, |offset| row_at(state, kv, offset).ok()?.1) {
        Some(placed) => placed,
        None => {
            let (_, rows) = limited_rows_from(state, kv, from, entries.len().max(1))?;
            place_by_rows(&rows, entries).map_err(ReadError::storage)?
        }
    };

    read.batches.reserve(placed.len());
    let mut bytes = 0;
    for AppendedBatch { entry, base, count, batch } in placed {
        let end = base.advance(count);
        if end <= from {
            continue;
        }
        if base >= until || (!read.batches.is_empty() && bytes + batch.len() as u64 > max_bytes) {
            return Ok(read);
        }
        bytes += batch.len() as u64;
        read.batches.push(PlacedBatch::new(batch, base, leader_epoch(entry.term)));
        read.next = end;
    }
    if read.batches.is_empty() { Err(missing(from)) } else { Ok(read) }
}

/// Announces a read from `from` on to the journal. Returns the result of [`Journal::announce_read`], or false if there
/// is nothing to read.
pub(super) fn announce(
    state: &Shared<LogMachine>,
    journal: &Journal,
    kv: &dyn Kv,
    from: Offset,
    isolation: Isolation,
) -> bool {
    let Ok((range, Some(first))) = row_at(state, kv, from) else { return false };
    let until = range.end_for(isolation);
    from < until && journal.announce_read(state.key(), indexes_to_read(state, &first, until))
}

/// Returns the entries that a read may need if it begins in the row `first`, and ends before the offset `until`. All of
/// them are applied.
fn indexes_to_read(state: &Shared<LogMachine>, first: &OffsetRow, until: Offset) -> Range<Index> {
    let last_offset = Offset::new(until.get() - 1);
    let last_row = state.view(|log| log.recent_rows().from(last_offset, 1)).and_then(|mut rows| rows.pop());
    // If the last row is not in memory, a few entries too many cost less than its lookup.
    let last = last_row.map(|row| row.entry).or_else(|| *state.applied().borrow());
    let start = first.entry.index;
    let last_index = last.map_or(start, |last| last.index.max(start));
    start..last_index.next().min(Index::new(start.get().saturating_add(MAX_ENTRIES)))
}

/// Readable range, and the row that contains `offset`. There is no row at the end of the log.
fn row_at(state: &Shared<LogMachine>, kv: &dyn Kv, offset: Offset) -> Result<(LogRange, Option<OffsetRow>), ReadError> {
    let (range, mut rows) = limited_rows_from(state, kv, offset, 1)?;
    Ok((range, rows.pop()))
}

/// Readable range, and rows starting with the one that contains `from`. There are no rows at the
/// end of the log.
pub(super) fn rows_from(
    state: &Shared<LogMachine>,
    kv: &dyn Kv,
    from: Offset,
) -> Result<(LogRange, Vec<OffsetRow>), ReadError> {
    limited_rows_from(state, kv, from, MAX_ROWS)
}

/// Like [`rows_from`], with at most `limit` rows.
fn limited_rows_from(
    state: &Shared<LogMachine>,
    kv: &dyn Kv,
    from: Offset,
    limit: usize,
) -> Result<(LogRange, Vec<OffsetRow>), ReadError> {
    let look = |log: &LogMachine| {
        check_is_kept(log, from)?;
        let recent = log.recent_rows();
        Ok::<_, ReadError>((log.log_range(), recent.from(from, limit), recent.first()))
    };
    let (range, rows, first_in_memory) = state.view(look)?;
    if from == range.end() {
        return Ok((range, Vec::new()));
    }
    if !range.contains(from) {
        return Err(ReadError::OutOfRange { range: *range });
    }
    let rows = match rows {
        Some(rows) => Ok(rows),
        // Rows leave memory only after they have reached Kv.
        None => saved_from(kv, state.key(), from, first_in_memory.unwrap_or(range.end()), limit),
    };
    // A missing row has three possible causes: its entry has just left the journal, Kv has lost its rows, or the rows
    // are damaged.
    match rows {
        Ok(rows) if rows.first().is_some_and(|first| first.base <= from && from < first.end()) => Ok((range, rows)),
        _ if state.view(LogMachine::journal_start) > from => {
            state.view(|log| check_is_kept(log, from))?;
            Err(missing(from))
        }
        _ if state.lacks_rows() => Err(RowsError::Kv(KvError::Lost).into()),
        Ok(_) => Err(missing(from)),
        Err(error) => Err(error.into()),
    }
}

/// Fails if the journal has no entry for `from` any more.
fn check_is_kept(log: &LogMachine, from: Offset) -> Result<(), ReadError> {
    let range = log.range();
    if from < range.start() {
        return Err(ReadError::OutOfRange { range });
    }
    // The journal no longer has the record, although the state still lists it. This replica is replaying its entries
    // after a snapshot, and only a later entry says whether the record was trimmed or archived.
    if from < log.journal_start() {
        return Err(ReadError::unavailable("this replica is catching up"));
    }
    Ok(())
}

/// The appended batches of `row`'s entry.
pub(super) async fn batches_of(
    journal: &Journal,
    key: ReplicaKey,
    row: &OffsetRow,
) -> Result<Vec<AppendedBatch>, ReadError> {
    let command = commands_of(journal, key, std::slice::from_ref(row), u64::MAX).await?.remove(0);
    place(row, command).map_err(ReadError::storage)
}

/// The transaction of each appended batch that has one, with the batch's base offset. `command` is that of `row`'s
/// entry.
pub(super) fn transactions_of(row: &OffsetRow, command: Bytes) -> Result<Vec<(Offset, TransactionKey)>, ReadError> {
    let conditions = append_in(command.clone()).map_err(ReadError::storage)?.conditions;
    let mut by_ordinal: BTreeMap<u32, Option<TransactionKey>> =
        conditions.into_iter().map(|conditions| (conditions.ordinal, conditions.transaction)).collect();
    let appended_ordinals = (0_u32..).filter(|ordinal| row.skipped.binary_search(ordinal).is_err());
    let mut transactions = Vec::new();
    let batches = place(row, command).map_err(ReadError::storage)?;
    for (AppendedBatch { base, .. }, ordinal) in batches.into_iter().zip(appended_ordinals) {
        if let Some(transaction) = by_ordinal.remove(&ordinal).flatten() {
            transactions.push((base, transaction));
        }
    }
    Ok(transactions)
}

/// Returns the commands of the first of `rows`, with one read of about `max_bytes`. There is at least one, unless `rows`
/// is empty.
pub(super) async fn commands_of(
    journal: &Journal,
    key: ReplicaKey,
    rows: &[OffsetRow],
    max_bytes: u64,
) -> Result<Vec<Bytes>, ReadError> {
    let (Some(first), Some(last)) = (rows.first(), rows.last()) else { return Ok(Vec::new()) };
    let indexes = first.entry.index.get()..last.entry.index.next().get();
    let mut commands = Vec::new();
    for entry in log_store::read_for_client(journal, key, indexes, max_bytes).await? {
        // Entries between rows contain no appended records.
        if rows.get(commands.len()).is_some_and(|row| row.entry == entry.id) {
            commands.push(entry::command_of(entry).map_err(ReadError::storage)?.unwrap_or_default());
        }
    }
    if commands.is_empty() { Err(missing(first.base)) } else { Ok(commands) }
}

fn missing(offset: Offset) -> ReadError {
    ReadError::storage(MachineError::new("the log", format!("there is no row for offset {offset}")))
}

/// Converts a term to the 32 bits of a batch header.
fn leader_epoch(term: Term) -> u32 {
    u32::try_from(term.get()).unwrap_or(u32::MAX)
}

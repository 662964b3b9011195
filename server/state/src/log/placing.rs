//! Finds the batches in journal entries, and gives them their offsets.
//!
//! An entry does not say which of its batches were appended, or at which offsets. Its [`OffsetRow`] does. But nearly
//! all batches are appended, so the offsets of many entries usually follow from two rows:
//!
//! ```text
//!   entries   5        6     7        8
//!   records   3        1     2        4        10 + 3 + 1 + 2 + 4 = 20: no batch was skipped
//!   rows      10 … 12                 … 19
//! ```

use bytes::Bytes;
use prost::Message;
use quipu_formats::stored;
use quipu_protocol::Offset;
use quipu_protocol::batch::BatchHeader;
use quipu_raft::machine::MachineError;
use quipu_raft::types::entry;
use quipu_storage::journal::{Entry, EntryId};

use super::offsets::OffsetRow;

/// A batch that was appended, with the offsets that it got. The stored bytes do not contain these offsets.
pub(super) struct AppendedBatch {
    /// The entry that contains the batch.
    pub(super) entry: EntryId,
    pub(super) base: Offset,
    /// Number of the batch's records.
    pub(super) count: u64,
    pub(super) batch: Bytes,
}

/// Places the batches of consecutive `entries` without a row for each. `first` is the row of the first entry, and
/// `row_at` looks up the row that contains an offset. Returns `None` unless all of the batches were appended.
///
/// The batches get consecutive offsets, and the row of the last one checks the result. Each batch has a record, so a
/// skipped one would make that row end too early.
pub(super) fn place_all(
    first: &OffsetRow,
    entries: &[Entry],
    row_at: impl FnOnce(Offset) -> Option<OffsetRow>,
) -> Option<Vec<AppendedBatch>> {
    let mut placed = Vec::with_capacity(entries.len());
    let mut end = first.base;
    for journal_entry in entries {
        let Some(command) = entry::command_of(journal_entry.clone()).ok()? else { continue };
        let command = stored::LogCommand::decode(command).ok()?.command;
        let Some(stored::log_command::Command::Append(append)) = command else { continue };
        for batch in append.batches {
            let count = u64::from(BatchHeader::parse(&batch).ok()?.count);
            placed.push(AppendedBatch { entry: journal_entry.id, base: end, count, batch });
            end = end.advance(count);
        }
    }

    let last = placed.last()?;
    let last_row = if last.entry == first.entry { first.clone() } else { row_at(last.base)? };
    let is_confirmed = placed[0].entry == first.entry && last_row.entry == last.entry && last_row.end() == end;
    is_confirmed.then_some(placed)
}

/// Places the appended batches of consecutive `entries` by their `rows`. Entries after the last row are ignored.
pub(super) fn place_by_rows(rows: &[OffsetRow], entries: Vec<Entry>) -> Result<Vec<AppendedBatch>, MachineError> {
    let mut rows = rows.iter().peekable();
    let mut placed = Vec::with_capacity(entries.len());
    for journal_entry in entries {
        // Entries between rows contain no appended records.
        let Some(row) = rows.next_if(|row| row.entry.index == journal_entry.id.index) else { continue };
        if row.entry != journal_entry.id {
            let reason = format!("it has {} where the rows have {}", journal_entry.id, row.entry);
            return Err(MachineError::new("the journal", reason));
        }
        let command = entry::command_of(journal_entry).map_err(|error| invalid_entry(error.to_string()))?;
        placed.extend(place(row, command.unwrap_or_default())?);
    }
    Ok(placed)
}

/// Appended batches in the `command` of a row's entry, with their offsets.
pub(super) fn place(row: &OffsetRow, command: Bytes) -> Result<Vec<AppendedBatch>, MachineError> {
    let append = append_in(command)?;
    let mut base = row.base;
    let mut placed = Vec::with_capacity(append.batches.len());
    for (ordinal, batch) in (0_u32..).zip(append.batches) {
        if row.skipped.binary_search(&ordinal).is_ok() {
            continue;
        }
        let header = BatchHeader::parse(&batch).map_err(|error| invalid_entry(error.to_string()))?;
        placed.push(AppendedBatch { entry: row.entry, base, count: header.count.into(), batch });
        base = base.advance(header.count.into());
    }
    if base != row.end() {
        return Err(invalid_entry(format!("its batches end at {base}, its row at {}", row.end())));
    }
    Ok(placed)
}

/// Decodes the command of an entry that has a row.
pub(super) fn append_in(command: Bytes) -> Result<stored::AppendBatches, MachineError> {
    match stored::LogCommand::decode(command).map_err(|error| invalid_entry(error.to_string()))?.command {
        Some(stored::log_command::Command::Append(append)) => Ok(append),
        _ => Err(invalid_entry("it holds no append".to_owned())),
    }
}

fn invalid_entry(reason: String) -> MachineError {
    MachineError::new("an entry of the log", reason)
}

//! The database file as a replicated state machine, and the format of its checkpoints.
//!
//! ```text
//!   "QSC2" │ records: u32 │ ( length: u32 │ record ) × records │ pages: u32 │ checksum: u64 │ the database file
//! ```
//!
//! A checkpoint may lie between two records of a group. It then includes the group's earlier records.

use std::io::{self, Read, Write};
use std::sync::Arc;

use quipu_sdk::{BoxError, Image, Offset, ReadRecord, ResyncPosition, StateMachine};

use crate::error::{Error, OTHER_WRITER, invalid};
use crate::file::{DatabaseFile, Staged, empty_database};
use crate::limits::MAX_GROUP_RECORDS;
use crate::pages::{Hashes, Summary};
use crate::record::{MAX_RECORD_BYTES, Record};
use crate::snapshot::CopyError;

const MAGIC: [u8; 4] = *b"QSC2";

/// Applies records to the file, each group as a whole or not at all.
pub(crate) struct Machine {
    /// The database file. `None` in a machine that the replica makes only to try out a checkpoint: that machine checks
    /// the pages, and stores none.
    file: Option<Arc<DatabaseFile>>,
    /// Position of the file at the start.
    position: Option<ResyncPosition>,
    /// Size and checksum of the database after the last group that was written or restored.
    summary: Summary,
    /// Records of a group whose last record has not arrived.
    unfinished: Vec<Record>,
    /// Records of whole groups, which the next `commit` writes.
    finished: Vec<Record>,
    /// A restored file, with which the next `commit` replaces the database.
    restored: Option<Staged>,
    /// An error of `apply`, which the next `commit` returns.
    failure: Option<io::Error>,
}

impl Machine {
    pub(crate) fn new(file: Arc<DatabaseFile>, position: Option<ResyncPosition>) -> Result<Self, Error> {
        let (content, _) = file.hold()?;
        let summary = content.pages.summary();
        drop(content);
        Ok(Self { file: Some(file), position, ..Self::without_file(summary) })
    }

    const fn without_file(summary: Summary) -> Self {
        Self {
            file: None,
            position: None,
            summary,
            unfinished: Vec::new(),
            finished: Vec::new(),
            restored: None,
            failure: None,
        }
    }

    /// Returns the position that the file has when the replica is at `present`. The file lacks the records of an
    /// unfinished group, so its position is the start of that group.
    fn position_of_file(&self, present: ResyncPosition) -> ResyncPosition {
        if self.unfinished.is_empty() {
            return present;
        }
        let next = Offset::new(present.next.get().saturating_sub(self.unfinished.len() as u64));
        ResyncPosition { next, last_record: None, ..present }
    }
}

impl StateMachine for Machine {
    type Command = Record;
    type Output = ();

    fn empty(&self) -> Result<Self, BoxError> {
        let hashes = Hashes::of_stream(&mut &empty_database()[..], 1, &mut io::sink())?;
        Ok(Self::without_file(hashes.summary()))
    }

    fn decode(record: &ReadRecord) -> Result<Record, BoxError> {
        Ok(Record::decode(record.value.clone().unwrap_or_default())?)
    }

    fn apply(&mut self, record: Record) {
        let index = record.index();
        if index == 0 {
            // A new group abandons one whose primary could not finish it.
            self.unfinished.clear();
        }
        let expected = self.unfinished.len();
        let commits = record.commit().is_some();
        if index != expected {
            self.failure = Some(invalid(format!("a record has the index {index}: expected 0 or {expected}")));
            return;
        }
        self.unfinished.push(record);
        if commits {
            self.finished.append(&mut self.unfinished);
        }
    }

    fn position(&self) -> Option<ResyncPosition> {
        self.position
    }

    fn commit(&mut self, position: ResyncPosition) -> Result<(), BoxError> {
        if let Some(failure) = self.failure.take() {
            return Err(failure.into());
        }
        let file = self.file.as_ref().ok_or("a trial is never committed")?;
        if let Some(staged) = self.restored.take() {
            file.replace(staged, position.next)?;
        } else {
            let records = std::mem::take(&mut self.finished);
            self.summary = file.write(&records, position.next)?;
        }
        file.write_label(self.position_of_file(position), self.summary)?;
        Ok(())
    }

    fn image(&self) -> Image {
        let Some(file) = &self.file else {
            return Image::new(self.summary, |summary, output| {
                write_head(&[], summary, output)?;
                output.write_all(&empty_database())
            });
        };
        let snapshot = file.hold().map(|(content, _)| content.snapshot());
        Image::new((snapshot, self.unfinished.clone()), |(snapshot, unfinished), output| -> Result<(), BoxError> {
            let snapshot = snapshot?;
            write_head(&unfinished, snapshot.summary(), output)?;
            match snapshot.write_to(output) {
                Ok(()) => Ok(()),
                Err(CopyError::Damaged(error) | CopyError::Output(error)) => Err(error.into()),
            }
        })
    }

    fn fingerprint(&self) -> Image {
        let numbers = [self.summary.pages.into(), self.summary.checksum, self.unfinished.len() as u64];
        numbers.map(u64::to_be_bytes).concat().into()
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<(), BoxError> {
        let magic = read_word(input)?;
        if magic != MAGIC {
            let start = magic.escape_ascii();
            return Err(format!("a checkpoint begins with \"{start}\": expected \"QSC2\". {OTHER_WRITER}").into());
        }
        // The checkpoint replaces all records that have not been written yet.
        self.finished.clear();
        self.unfinished.clear();
        let record_count = read_count(input, "records", MAX_GROUP_RECORDS)?;
        for _ in 0..record_count {
            let record_bytes = read_count(input, "bytes in a record", MAX_RECORD_BYTES)?;
            let mut bytes = vec![0; record_bytes];
            input.read_exact(&mut bytes)?;
            self.unfinished.push(Record::decode(bytes.into())?);
        }
        let pages = u32::from_be_bytes(read_word(input)?);
        let expected = Summary { pages, checksum: u64::from_be_bytes(read_word(input)?) };

        let staged = match &self.file {
            Some(file) => Some(file.stage(input, pages)?),
            None => None,
        };
        let found = match &staged {
            Some(staged) => staged.summary(),
            None => Hashes::of_stream(input, pages, &mut io::sink())?.summary(),
        };
        if found != expected || pages == 0 {
            return Err(format!("a checkpoint has the database {found:x?}, and names {expected:x?}").into());
        }
        self.summary = found;
        self.restored = staged;
        Ok(())
    }
}

/// Writes the part of a checkpoint before its pages.
fn write_head(unfinished: &[Record], summary: Summary, output: &mut dyn Write) -> io::Result<()> {
    let encode_count = |count: usize| u32::try_from(count).map(u32::to_be_bytes).map_err(io::Error::other);
    output.write_all(&MAGIC)?;
    output.write_all(&encode_count(unfinished.len())?)?;
    for record in unfinished {
        output.write_all(&encode_count(record.bytes().len())?)?;
        output.write_all(record.bytes())?;
    }
    output.write_all(&summary.pages.to_be_bytes())?;
    output.write_all(&summary.checksum.to_be_bytes())
}

fn read_word<const N: usize>(input: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut word = [0; N];
    input.read_exact(&mut word)?;
    Ok(word)
}

/// Reads a 32-bit count, and fails if it exceeds `limit`. `unit` names the counted things in the error.
fn read_count(input: &mut dyn Read, unit: &str, limit: usize) -> io::Result<usize> {
    let declared = u32::from_be_bytes(read_word(input)?) as usize;
    if declared > limit {
        return Err(invalid(format!("a checkpoint has {declared} {unit}: expected at most {limit}")));
    }
    Ok(declared)
}

#[cfg(test)]
mod tests {
    use quipu_sdk::LogId;
    use tempfile::TempDir;

    use super::*;
    use crate::limits::PAGE_BYTES;
    use crate::record::Changes;

    fn machine() -> (Machine, TempDir) {
        let directory = tempfile::tempdir().unwrap();
        (Machine::new(Arc::new(DatabaseFile::empty_in(directory.path())), None).unwrap(), directory)
    }

    /// Applies and commits `records`. Returns the file.
    fn apply(machine: &mut Machine, records: impl IntoIterator<Item = Record>) -> Result<Vec<u8>, BoxError> {
        records.into_iter().for_each(|record| machine.apply(record));
        let (cluster, log) = (quipu_sdk::ClusterId::default(), LogId::default());
        machine.commit(ResyncPosition { cluster, log, next: Offset::ZERO, last_record: None })?;
        Ok(std::fs::read(machine.file.as_ref().unwrap().path())?)
    }

    fn group(pages: u32, byte: u8) -> impl Iterator<Item = Record> {
        Changes::filled(pages, byte).into_records()
    }

    #[test]
    fn abandoned_group_has_no_effect_and_a_gap_is_an_error() {
        let (mut machine, _directory) = machine();
        apply(&mut machine, group(3, 1)).unwrap();
        assert!(apply(&mut machine, group(300, 2).take(2)).unwrap() == [1; 3 * PAGE_BYTES]);
        let expected = [[3; PAGE_BYTES], [1; PAGE_BYTES], [1; PAGE_BYTES]].concat();
        let after = Hashes::of_stream(&mut &expected[..], 3, &mut io::sink()).unwrap().summary();
        let changes = Changes { after, ..Changes::filled(1, 3) };
        assert!(apply(&mut machine, changes.into_records()).unwrap() == expected);
        assert!(apply(&mut machine, group(300, 4).skip(1)).is_err());
    }

    #[test]
    fn group_of_another_history_changes_nothing() {
        let (mut machine, directory) = machine();
        apply(&mut machine, group(3, 1)).unwrap();
        let of_another_history = Changes { after: Changes::filled(3, 2).after, ..Changes::filled(1, 2) };

        let error = apply(&mut machine, of_another_history.into_records()).unwrap_err().to_string();

        assert!(error.contains("another history"), "{error}");
        assert!(std::fs::read(directory.path().join("quipu-cache.db")).unwrap() == [1; 3 * PAGE_BYTES]);
    }

    #[test]
    fn checkpoint_inside_a_group_is_complete_and_ignores_later_writes() {
        let ((mut first, _one), (mut second, _two)) = (machine(), machine());
        apply(&mut first, group(400, 1).chain(group(300, 2).take(2))).unwrap();
        let (image, mut bytes) = (first.image(), Vec::new());
        apply(&mut first, group(300, 2).skip(2).chain(group(5, 3))).unwrap();
        image.write_to(&mut bytes).unwrap();

        for length in [0, 6, 20, bytes.len() - 1] {
            assert!(second.restore(&mut &bytes[..length]).is_err(), "{length} bytes were accepted");
        }
        let mut flipped = bytes.clone();
        *flipped.last_mut().unwrap() ^= 1;
        assert!(
            second.restore(&mut &flipped[..]).is_err() && second.empty().unwrap().restore(&mut &flipped[..]).is_err()
        );
        second.restore(&mut &bytes[..]).unwrap();
        assert!(apply(&mut second, []).unwrap() == vec![1; 400 * PAGE_BYTES]);
        assert!(apply(&mut second, group(300, 2).skip(2)).unwrap() == vec![2; 300 * PAGE_BYTES]);
    }
}

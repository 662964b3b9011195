//! The database file as a replicated state machine, and the format of its checkpoints.
//!
//! ```text
//!   "QSC1" │ records: u32 │ ( length: u32 │ record ) × records │ pages: u32 │ the database file
//! ```
//!
//! A checkpoint may lie between two records of a group. It then includes the group's earlier records.

use std::io::{self, Read};
use std::sync::Arc;

use quipu_sdk::{BoxError, Image, ReadRecord, ResyncPosition, StateMachine};

use crate::error::invalid;
use crate::file::{Content, DatabaseFile};
use crate::limits::MAX_GROUP_RECORDS;
use crate::record::{MAX_RECORD_BYTES, Record};

const MAGIC: [u8; 4] = *b"QSC1";

/// Applies records to the file, each group as a whole or not at all.
pub(crate) struct Machine {
    file: Arc<DatabaseFile>,
    /// Records of a group whose last record has not arrived.
    unfinished: Vec<Record>,
    /// Effects for the next `commit`: records of whole groups, a restored file, or a failure.
    finished: Vec<Record>,
    restored: Option<Content>,
    failure: Option<io::Error>,
}

impl Machine {
    pub(crate) const fn new(file: Arc<DatabaseFile>) -> Self {
        Self { file, unfinished: Vec::new(), finished: Vec::new(), restored: None, failure: None }
    }
}

impl StateMachine for Machine {
    type Command = Record;
    type Output = ();

    fn decode(record: &ReadRecord) -> Result<Record, BoxError> {
        Ok(Record::decode(record.value.clone().unwrap_or_default())?)
    }

    fn apply(&mut self, record: Record) {
        if record.index() == 0 {
            self.unfinished.clear();
        }
        let (index, expected, commits) = (record.index(), self.unfinished.len(), record.commit().is_some());
        if index != expected {
            self.failure = Some(invalid(format!("a record has the index {index}: expected 0 or {expected}")));
            return;
        }
        self.unfinished.push(record);
        if commits {
            self.finished.append(&mut self.unfinished);
        }
    }

    fn commit(&mut self, position: ResyncPosition) -> Result<(), BoxError> {
        self.failure.take().map_or(Ok(()), Err)?;
        Ok(match self.restored.take() {
            Some(content) => self.file.replace(content, position.next),
            None => self.file.write(&std::mem::take(&mut self.finished), position.next),
        }?)
    }

    fn image(&self) -> Image {
        let snapshot = self.file.hold().map(|(content, _)| content.snapshot());
        Image::new((snapshot, self.unfinished.clone()), |(snapshot, unfinished), output| -> Result<(), BoxError> {
            let snapshot = snapshot?;
            output.write_all(&MAGIC)?;
            output.write_all(&u32::try_from(unfinished.len())?.to_be_bytes())?;
            for record in unfinished {
                output.write_all(&u32::try_from(record.bytes().len())?.to_be_bytes())?;
                output.write_all(record.bytes())?;
            }
            output.write_all(&snapshot.pages().to_be_bytes())?;
            Ok(snapshot.write_to(output)?)
        })
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<(), BoxError> {
        let magic = read_word(input)?;
        if magic != MAGIC {
            return Err(format!("a checkpoint begins with \"{}\": expected \"QSC1\"", magic.escape_ascii()).into());
        }
        self.unfinished.clear();
        for _ in 0..read_count(input, "records", MAX_GROUP_RECORDS)? {
            let mut bytes = vec![0; read_count(input, "bytes in a record", MAX_RECORD_BYTES)?];
            input.read_exact(&mut bytes)?;
            self.unfinished.push(Record::decode(bytes.into())?);
        }
        let pages = u32::from_be_bytes(read_word(input)?);
        self.restored = Some(self.file.stage(input, pages)?);
        Ok(())
    }
}

fn read_word(input: &mut dyn Read) -> io::Result<[u8; 4]> {
    let mut word = [0; 4];
    input.read_exact(&mut word).map(|()| word)
}

fn read_count(input: &mut dyn Read, unit: &str, limit: usize) -> io::Result<usize> {
    match u32::from_be_bytes(read_word(input)?) as usize {
        count if count <= limit => Ok(count),
        count => Err(invalid(format!("a checkpoint has {count} {unit}: expected at most {limit}"))),
    }
}

#[cfg(test)]
mod tests {
    use quipu_sdk::{LogId, Offset};
    use tempfile::TempDir;

    use super::*;
    use crate::limits::PAGE_BYTES;
    use crate::record::Changes;

    fn machine() -> (Machine, TempDir) {
        let directory = tempfile::tempdir().unwrap();
        (Machine::new(Arc::new(DatabaseFile::create(directory.path()).unwrap())), directory)
    }

    /// Applies and commits `records`. Returns the file.
    fn apply(machine: &mut Machine, records: impl IntoIterator<Item = Record>) -> Result<Vec<u8>, BoxError> {
        records.into_iter().for_each(|record| machine.apply(record));
        let (cluster, log) = (quipu_sdk::ClusterId::default(), LogId::default());
        machine.commit(ResyncPosition { cluster, log, next: Offset::ZERO, last_record: None })?;
        Ok(std::fs::read(machine.file.path())?)
    }

    fn group(pages: u32, byte: u8) -> impl Iterator<Item = Record> {
        Changes::filled(pages, byte).into_records()
    }

    #[test]
    fn abandoned_group_has_no_effect_and_a_gap_is_an_error() {
        let (mut machine, _directory) = machine();
        apply(&mut machine, group(3, 1)).unwrap();
        assert!(apply(&mut machine, group(300, 2).take(2)).unwrap() == [1; 3 * PAGE_BYTES]);
        let changes = Changes { database_pages: 3, ..Changes::filled(1, 3) };
        let file = apply(&mut machine, changes.into_records()).unwrap();
        assert!(file == [[3; PAGE_BYTES], [1; PAGE_BYTES], [1; PAGE_BYTES]].concat());
        assert!(apply(&mut machine, group(300, 4).skip(1)).is_err());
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
        second.restore(&mut &bytes[..]).unwrap();
        assert!(apply(&mut second, []).unwrap() == vec![1; 400 * PAGE_BYTES]);
        assert!(apply(&mut second, group(300, 2).skip(2)).unwrap() == vec![2; 300 * PAGE_BYTES]);
    }
}

//! Batches and copies of logs for the unit tests.

use bytes::Bytes;
use quipu_protocol::batch::{self, BatchBuilder, BatchHeader, Compression, Marker, Producer, Record};
use quipu_protocol::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp, v1};

use crate::manifest::{Part, SavedLog};

/// A batch with its header.
pub(crate) type Batch = (BatchHeader, Bytes);

/// Returns a batch with a record at each of `offsets`. All have the timestamp `time`.
pub(crate) fn plain(offsets: std::ops::Range<u64>, time: i64) -> Batch {
    let mut builder = BatchBuilder::new(Compression::None);
    for _ in offsets.clone() {
        builder.push(&Record::new(Timestamp::new(time), Bytes::from_static(b"value"))).unwrap();
    }
    placed(&builder.finish(None).unwrap(), offsets.start)
}

/// Returns a batch of a transaction of the producer `id`.
pub(crate) fn transactional(id: i64, offsets: std::ops::Range<u64>) -> Batch {
    let (_, batch) = plain(offsets.clone(), 0);
    let producer = Producer { id: ProducerId::new(id), epoch: ProducerEpoch::new(0), sequence: Sequence::new(0) };
    placed(&batch::in_transaction(batch, producer), offsets.start)
}

/// Returns the marker with which the producer `id` has committed at `time`.
pub(crate) fn commit(id: i64, offset: u64, time: i64) -> Batch {
    placed(&Marker { producer: (id, 0), commits: true, timestamp: Timestamp::new(time) }.encode(), offset)
}

fn placed(batch: &Bytes, base: u64) -> Batch {
    let batch = batch::with_position(batch, Offset::new(base), 0);
    (BatchHeader::parse(&batch).unwrap(), batch)
}

/// Returns the copy of a log that ends at `10 * parts`. The `run` has written a part of one byte for every 10 records.
pub(crate) fn copy(run: &str, parts: u64) -> SavedLog {
    let part = |number: u64| Part {
        name: format!("{run}.{number}"),
        bytes: 1,
        start: 10 * number,
        end: 10 * number + 10,
        ..Part::default()
    };
    let state = v1::ExportLogResponse { end: 10 * parts, stable_end: 10 * parts, ..Default::default() };
    SavedLog { name: "orders".to_owned(), id: 1, state, parts: (0..parts).map(part).collect(), ..SavedLog::default() }
}

//! PostgreSQL's write-ahead log as values: positions, file names and timelines. Has no I/O.

mod event;
mod history;
mod position;
mod record_ends;
mod segment;
mod unfinished;

pub use event::{Event, LIMITS};
pub use history::{History, HistoryError};
pub use position::{InvalidLsn, Lsn, Position, SystemId, TimelineId};
pub use record_ends::{PAGE_BYTES, RecordEnds};
pub use segment::{InvalidSegmentSize, SegmentSize};
pub use unfinished::UnfinishedRecord;

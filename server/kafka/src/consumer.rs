//! The subscriptions and assignments inside JoinGroup and SyncGroup, for groups of protocol type `consumer`.
//!
//! Only the first field is read. New versions append fields, so every version is accepted.

use bytes::Bytes;

use crate::MAX_CONSUMER_ELEMENTS;
use crate::reader::Reader;
use crate::wire::Wire;

/// Returns the topics in a member's metadata; `None` if it is malformed or has over 100,000 elements.
pub fn subscribed_topics(metadata: &[u8]) -> Option<Vec<String>> {
    Vec::read(&mut after_version(metadata)?).ok()
}

/// Returns the partitions of each topic in an assignment; `None` if it is malformed or has over 100,000 elements.
pub fn assigned_partitions(assignment: &[u8]) -> Option<Vec<(String, Vec<i32>)>> {
    let reader = &mut after_version(assignment)?;
    let topics = reader.array_length().ok()??;
    (0..topics).map(|_| Some((String::read(reader).ok()?, Vec::read(reader).ok()?))).collect()
}

/// Returns a reader of the bytes after the leading version; `None` if the version is missing or negative.
fn after_version(bytes: &[u8]) -> Option<Reader> {
    let mut reader = Reader::unversioned(Bytes::copy_from_slice(bytes), MAX_CONSUMER_ELEMENTS);
    (i16::read(&mut reader).ok()? >= 0).then_some(reader)
}

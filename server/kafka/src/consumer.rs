//! The subscriptions and assignments inside JoinGroup and SyncGroup, for groups of protocol type `consumer`.
//!
//! Only the first fields are read. New versions append fields, so every version is accepted. Each function returns `None`
//! if its input is malformed or has over 100,000 elements.

use bytes::{BufMut as _, Bytes};

use crate::MAX_CONSUMER_ELEMENTS;
use crate::reader::Reader;
use crate::wire::Wire;

/// Names of topics, each with numbers of its partitions.
pub type Partitions = Vec<(String, Vec<i32>)>;

/// Returns the topics in a member's metadata.
pub fn subscribed_topics(metadata: &[u8]) -> Option<Vec<String>> {
    let (_version, mut reader) = open(metadata)?;
    Vec::read(&mut reader).ok()
}

/// Returns the partitions that a member keeps reading while it joins. Version 0 of its metadata lists none, because such
/// a member releases all partitions first.
pub fn owned_partitions(metadata: &[u8]) -> Option<Partitions> {
    let (version, mut reader) = open(metadata)?;
    let _topics = Vec::<String>::read(&mut reader).ok()?;
    if version == 0 {
        return Some(Vec::new());
    }
    let _user_data = reader.bytes().ok()?;
    read_partitions(&mut reader)
}

/// Returns the partitions in an assignment.
pub fn assigned_partitions(assignment: &[u8]) -> Option<Partitions> {
    let (_version, mut reader) = open(assignment)?;
    read_partitions(&mut reader)
}

/// Returns true if an assignment also has data of its assignor, as those of Kafka Streams do.
pub fn has_user_data(assignment: &[u8]) -> Option<bool> {
    let (_version, mut reader) = open(assignment)?;
    read_partitions(&mut reader)?;
    let user_data = reader.bytes().ok()?;
    Some(user_data.is_some_and(|bytes| !bytes.is_empty()))
}

/// Encodes an assignment in version 0, which every client reads.
///
/// # Panics
/// If a name has more than 32,767 bytes, or a list more than 2³¹ elements.
pub fn encode_assignment(partitions: &Partitions) -> Bytes {
    let count = |length: usize| i32::try_from(length).expect("an assignment has fewer than 2³¹ elements");
    let mut encoded = Vec::new();
    let version = 0;
    encoded.put_i16(version);
    encoded.put_i32(count(partitions.len()));
    for (topic, numbers) in partitions {
        encoded.put_i16(topic.len().try_into().expect("the name of a topic fits into a string"));
        encoded.put_slice(topic.as_bytes());
        encoded.put_i32(count(numbers.len()));
        for number in numbers {
            encoded.put_i32(*number);
        }
    }
    let user_data_bytes = 0;
    encoded.put_i32(user_data_bytes);
    encoded.into()
}

fn read_partitions(reader: &mut Reader) -> Option<Partitions> {
    let topics = reader.array_length().ok()??;
    (0..topics).map(|_| Some((String::read(reader).ok()?, Vec::read(reader).ok()?))).collect()
}

/// Returns the leading version, and a reader of the bytes after it; `None` if the version is missing or negative.
fn open(bytes: &[u8]) -> Option<(i16, Reader)> {
    let mut reader = Reader::unversioned(Bytes::copy_from_slice(bytes), MAX_CONSUMER_ELEMENTS);
    let version = i16::read(&mut reader).ok()?;
    (version >= 0).then_some((version, reader))
}

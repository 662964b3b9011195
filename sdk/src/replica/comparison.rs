//! Compares the states of a log's replicas.
//!
//! Each replica hashes its state at the same offsets, and keeps its last hashes in a cursor of its own.
//! After each one, it reads the cursors of the others:
//!
//! ```text
//!   offset   100   200   300   400
//!   here     a1    b2    c3    d4
//!   there    a1    b2    77    e5     the difference began in 200..300
//! ```
//!
//! The metadata of a cursor has 24 bytes for each hash, oldest first: the offset, little-endian, and the
//! first 16 bytes of the fingerprint's BLAKE3 hash.

use std::collections::BTreeMap;
use std::io::{self, BufWriter};
use std::sync::Arc;

use quipu_protocol::{CursorName, NameError, Offset, OffsetRange};
use tokio::sync::mpsc;

use super::{Image, Shared, StateMachine, blocking};
use crate::CursorError;

/// Prefix of the names of the cursors.
const PREFIX: &str = "state-hashes/";
/// Number of hashes in a cursor.
const KEPT_HASHES: usize = 32;
/// Number of cursors that a log keeps. Those of replicas that are gone fall behind, and are deleted.
const KEPT_CURSORS: usize = 32;
const OFFSET_BYTES: usize = 8;
const HASH_BYTES: usize = 16;

/// Two replicas have different states at the same offset. It does not tell which one is wrong.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("the state differs from that of replica {other:?} since one of the offsets {offsets}")]
pub struct StateDivergence {
    /// Name of the other replica.
    pub other: String,
    /// Records among which the difference began. The states were equal at the start, or it is 0. They
    /// differed at the end.
    pub offsets: OffsetRange,
}

/// The last hashes of one replica.
#[derive(Debug, Default, PartialEq, Eq)]
struct Hashes(BTreeMap<Offset, [u8; HASH_BYTES]>);

/// Name of the cursor of the replica `name`.
pub(super) fn cursor_of(name: &str) -> Result<CursorName, NameError> {
    format!("{PREFIX}{name}").parse()
}

/// Hashes each fingerprint, and compares it.
pub(super) async fn run<M: StateMachine>(
    shared: Arc<Shared<M>>,
    cursor: CursorName,
    mut fingerprints: mpsc::Receiver<(Offset, Image)>,
) {
    let mut own = Hashes::default();
    while let Some((offset, fingerprint)) = fingerprints.recv().await {
        let Some(Ok(hash)) = blocking::start(shared.environment(), || hash(fingerprint)).await else {
            tracing::warn!(log = %shared.log, %offset, "the fingerprint of the state could not be written");
            continue;
        };
        own.add(offset, hash);
        // A commit takes up to a second, and includes the earlier hashes.
        if fingerprints.is_empty()
            && let Err(error) = compare(&shared, &cursor, &own, offset).await
        {
            tracing::warn!(log = %shared.log, %offset, %error, "the state was not compared with other replicas");
        }
    }
}

fn hash(fingerprint: Image) -> io::Result<[u8; HASH_BYTES]> {
    let mut output = BufWriter::with_capacity(64 << 10, blake3::Hasher::new());
    fingerprint.write_to(&mut output)?;
    let mut hash = [0; HASH_BYTES];
    output.into_inner()?.finalize_xof().fill(&mut hash);
    Ok(hash)
}

/// Commits before it lists, so that the later one of two replicas sees the other's hash.
async fn compare<M: StateMachine>(
    shared: &Shared<M>,
    name: &CursorName,
    own: &Hashes,
    offset: Offset,
) -> Result<(), CursorError> {
    let cursor = shared.client.cursor(shared.log(), name);
    cursor.commit_as(cursor.at(offset).with_metadata(own.encode())).await?;
    let mut others = shared.client.cursors(shared.log(), PREFIX).await?;
    others.retain(|other| other.name != *name);
    for other in &others {
        let Some(offsets) = own.difference(&Hashes::decode(&other.metadata)) else { continue };
        let divergence = StateDivergence { other: other.name.as_str().replacen(PREFIX, "", 1), offsets };
        if shared.divergence.set(divergence.clone()).is_ok() {
            tracing::error!(log = %shared.log, "{divergence}: is apply or the fingerprint not deterministic?");
        }
    }
    others.sort_by_key(|other| std::cmp::Reverse(other.position));
    for stale in others.iter().skip(KEPT_CURSORS - 1).filter(|other| other.position < Some(offset)) {
        shared.client.cursor(shared.log(), &stale.name).delete().await?;
    }
    Ok(())
}

impl Hashes {
    fn add(&mut self, offset: Offset, hash: [u8; HASH_BYTES]) {
        self.0.insert(offset, hash);
        if self.0.len() > KEPT_HASHES {
            self.0.pop_first();
        }
    }

    /// Records among which a difference began that lasts until the last offset that both have.
    fn difference(&self, other: &Self) -> Option<OffsetRange> {
        let common = self.0.iter().rev().filter_map(|(offset, hash)| Some((*offset, other.0.get(offset)? == hash)));
        let first_different = common.clone().take_while(|(_, is_equal)| !is_equal).last()?.0;
        let last_equal = common.clone().find(|(_, is_equal)| *is_equal).map_or(Offset::ZERO, |(offset, _)| offset);
        Some(OffsetRange::new(last_equal, first_different))
    }

    fn encode(&self) -> Vec<u8> {
        self.0.iter().flat_map(|(offset, hash)| offset.get().to_le_bytes().into_iter().chain(*hash)).collect()
    }

    fn decode(metadata: &[u8]) -> Self {
        let entries = metadata
            .chunks_exact(OFFSET_BYTES + HASH_BYTES)
            .filter_map(|entry| Some((Offset::new(u64::from_le_bytes(*entry.first_chunk()?)), *entry.last_chunk()?)));
        Self(entries.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One character for each of the offsets 100, 200 and so on. A space stands for a missing hash.
    fn hashes(text: &str) -> Hashes {
        let mut hashes = Hashes::default();
        for (number, hash) in (1..).zip(text.bytes()).filter(|(_, hash)| *hash != b' ') {
            hashes.add(Offset::new(number * 100), [hash; HASH_BYTES]);
        }
        hashes
    }

    #[test]
    fn difference_lies_between_the_last_equal_hash_and_the_next_common_one() {
        let difference = |other| hashes("abcd").difference(&hashes(other)).map(|it| (it.start().get(), it.end().get()));
        assert_eq!(difference("abxy"), Some((200, 300)));
        assert_eq!(difference("a  yz"), Some((100, 400)));
        assert_eq!(difference(" x"), Some((0, 200)));
        assert_eq!([difference("ab"), difference("    e"), difference("axc")], [None; 3]);
    }

    #[test]
    fn newest_hashes_fit_into_a_cursor() {
        let many = hashes(&"a".repeat(100));
        assert_eq!(many.0.keys().next(), Some(&Offset::new(6_900)));
        assert!(many.encode().len() <= 1024);
        assert_eq!(Hashes::decode(&many.encode()), many);
    }
}

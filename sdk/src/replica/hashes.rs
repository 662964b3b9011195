//! The last hashes of a replica's state, and the vote among those of several replicas. Does no I/O.
//!
//! ```text
//!   offset   100   200   300   400
//!   ann      a1    b2    c3    d4
//!   bob      a1    b2    c3    d4
//!   cyd      a1    b2    77    e5     cyd is the minority, since one of the offsets 200..300
//! ```
//!
//! A report begins with one byte for its version. The replica's interval between two comparisons follows, as 8 bytes of
//! milliseconds. Then it has 24 bytes for each hash, oldest first: the offset, and the first 16 bytes of the
//! fingerprint's BLAKE3 hash. Numbers are little-endian.
//!
//! Another version may hash the same state differently. So only the reports of one version are compared.

use std::collections::BTreeMap;
use std::io::{self, BufWriter};
use std::time::Duration;

use quipu_protocol::{Offset, OffsetRange};

use super::machine::Image;

const VERSION: u8 = 1;
/// Number of hashes in a report.
const KEPT_HASHES: usize = 32;
const NUMBER_BYTES: usize = 8;
const HASH_BYTES: usize = 16;

pub(super) type Hash = [u8; HASH_BYTES];

/// The last hashes of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Hashes {
    /// Time within which the replica hashes a state that has changed.
    pub(super) interval: Duration,
    by_offset: BTreeMap<Offset, Hash>,
}

/// The result of a vote among states that differ.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    /// Records among which the difference began.
    pub(super) offsets: OffsetRange,
    /// The replicas with the most common state. Empty if two states are equally common.
    pub(super) majority: Vec<String>,
    /// The other replicas that have a hash at the offset of the vote.
    pub(super) minority: Vec<String>,
    /// Number of replicas with the state of the one that votes, itself included.
    pub(super) own_votes: usize,
}

pub(super) fn hash(fingerprint: Image) -> io::Result<Hash> {
    let mut output = BufWriter::with_capacity(64 << 10, blake3::Hasher::new());
    fingerprint.write_to(&mut output)?;
    let mut hash = [0; HASH_BYTES];
    output.into_inner()?.finalize_xof().fill(&mut hash);
    Ok(hash)
}

/// Votes at the newest offset at which the replica `name` differs from another one. Returns `None` if there is none.
///
/// The replicas that have a hash at that offset form camps, one for each hash. The largest camp is the majority, unless
/// another one is as large.
pub(super) fn vote(name: &str, all: &BTreeMap<String, Hashes>) -> Option<Verdict> {
    let own = all.get(name)?;
    let differences = all.values().filter_map(|other| Some((own.last_common(other)?, own.difference(other)?)));
    let (offset, offsets) = differences.max_by_key(|(offset, _)| *offset)?;

    let mut camps: BTreeMap<Hash, Vec<String>> = BTreeMap::new();
    for (replica, hashes) in all {
        if let Some(hash) = hashes.by_offset.get(&offset) {
            camps.entry(*hash).or_default().push(replica.clone());
        }
    }
    let own_votes = camps[&own.by_offset[&offset]].len();
    let mut camps = Vec::from_iter(camps.into_values());
    camps.sort_by_key(Vec::len);
    let has_majority = matches!(&camps[..], [.., second, first] if first.len() > second.len());
    let majority = if has_majority { camps.pop().unwrap_or_default() } else { Vec::new() };
    let mut minority = camps.concat();
    minority.sort();
    Some(Verdict { offsets, majority, minority, own_votes })
}

impl Hashes {
    /// Stores the hash of the state at `offset`, and drops the oldest one beyond [`KEPT_HASHES`]. Returns the hash that
    /// was stored for `offset` before.
    pub(super) fn add(&mut self, offset: Offset, hash: Hash) -> Option<Hash> {
        let earlier = self.by_offset.insert(offset, hash);
        if self.by_offset.len() > KEPT_HASHES {
            self.by_offset.pop_first();
        }
        earlier
    }

    pub(super) fn clear(&mut self) {
        self.by_offset.clear();
    }

    pub(super) fn last_offset(&self) -> Option<Offset> {
        self.by_offset.keys().next_back().copied()
    }

    /// Returns true if the last offset that both replicas have hashed is `from` or later, and their hashes are equal
    /// there.
    pub(super) fn agrees_from(&self, other: &Self, from: Offset) -> bool {
        self.last_common(other) >= Some(from) && self.difference(other).is_none()
    }

    fn last_common(&self, other: &Self) -> Option<Offset> {
        self.by_offset.keys().rev().copied().find(|offset| other.by_offset.contains_key(offset))
    }

    /// If the states differ at the last offset that both replicas have hashed, returns the range of records in which
    /// that difference began. Otherwise returns `None`.
    fn difference(&self, other: &Self) -> Option<OffsetRange> {
        let mut first_different = None;
        for (offset, hash) in self.by_offset.iter().rev() {
            match other.by_offset.get(offset) {
                Some(other_hash) if other_hash == hash => return Some(OffsetRange::new(*offset, first_different?)),
                Some(_) => first_different = Some(*offset),
                None => {}
            }
        }
        Some(OffsetRange::new(Offset::ZERO, first_different?))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let interval_ms = u64::try_from(self.interval.as_millis()).unwrap_or(u64::MAX);
        let mut bytes = vec![VERSION];
        bytes.extend(interval_ms.to_le_bytes());
        for (offset, hash) in &self.by_offset {
            bytes.extend(offset.get().to_le_bytes());
            bytes.extend(hash);
        }
        bytes
    }

    /// Decodes a report; `None` if it has another version, or no interval. A truncated report yields the hashes that
    /// are complete.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (interval_ms, entries) = bytes.strip_prefix(&[VERSION])?.split_first_chunk::<NUMBER_BYTES>()?;
        let (entries, _) = entries.as_chunks();
        let decode = |entry: &[u8; NUMBER_BYTES + HASH_BYTES]| {
            Some((Offset::new(u64::from_le_bytes(*entry.first_chunk()?)), *entry.last_chunk()?))
        };
        Some(Self {
            interval: Duration::from_millis(u64::from_le_bytes(*interval_ms)),
            by_offset: entries.iter().filter_map(decode).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One character for each of the offsets 100, 200 and so on. A space stands for a missing hash.
    fn hashes(text: &str) -> Hashes {
        let mut hashes = Hashes { interval: Duration::from_secs(2), ..Hashes::default() };
        for (number, hash) in (1..).zip(text.bytes()).filter(|(_, hash)| *hash != b' ') {
            hashes.add(Offset::new(number * 100), [hash; HASH_BYTES]);
        }
        hashes
    }

    /// The minority as the first replica finds it. The replicas have the names 0, 1 and so on.
    fn minority(replicas: &[&str]) -> Option<String> {
        let all = replicas.iter().enumerate().map(|(number, text)| (number.to_string(), hashes(text))).collect();
        vote("0", &all).map(|verdict| verdict.minority.concat())
    }

    #[test]
    fn difference_lies_between_the_last_equal_hash_and_the_next_common_one() {
        let difference = |other| hashes("abcd").difference(&hashes(other)).map(|range| range.to_string());
        assert_eq!(difference("abxy").as_deref(), Some("200..300"));
        assert_eq!(difference("a  yz").as_deref(), Some("100..400"));
        assert_eq!(difference(" x").as_deref(), Some("0..200"));
        assert_eq!([difference("ab"), difference("    e"), difference("axc")], [None, None, None]);
    }

    #[test]
    fn minority_is_the_rarer_state_and_everybody_in_a_tie() {
        assert_eq!(minority(&["ab", "ab", "ax"]).as_deref(), Some("2"));
        assert_eq!(minority(&["ax", "ab", "ab"]).as_deref(), Some("0"));
        assert_eq!(minority(&["ab", "ax", "a"]).as_deref(), Some("01"));
        assert_eq!(minority(&["ab", "ax", "ay"]).as_deref(), Some("012"));
        assert_eq!(minority(&["ab", "a", " b"]), None);
    }

    #[test]
    fn agreement_needs_an_equal_hash_that_is_not_older_than_the_checkpoint() {
        let agrees = |other| hashes("abc").agrees_from(&hashes(other), Offset::new(200));
        assert_eq!(["a", "ab", "  c", "abx", "   d"].map(agrees), [false, true, true, false, false]);
    }

    #[test]
    fn newest_hashes_fit_into_a_cursor() {
        let many = hashes(&"a".repeat(100));
        assert_eq!(many.by_offset.keys().next(), Some(&Offset::new(6_900)));
        assert!(many.encode().len() <= 1024);
        assert_eq!(Hashes::decode(&many.encode()), Some(many));
    }

    #[test]
    fn report_of_another_version_has_no_hashes_to_compare() {
        let mut report = hashes("abc").encode();
        report[0] = VERSION + 1;
        assert_eq!(Hashes::decode(&report), None);
    }
}

//! The label of the database file: its log, its offset and its checksum. Numbers are big-endian.
//!
//! ```text
//!   "QSL1" │ cluster: u64 │ log id: u64 │ next: u64 │ pages: u32 │ checksum: u64 │ has a hash: u8 │
//!   hash of the last record: 32 bytes │ length: u8 │ name of the log │ zeros │ XXH3 of all that: u64      512 bytes
//! ```
//!
//! The label's file contains two copies of these 512 bytes. So the origin of the database is still known if one sector
//! is damaged.
//!
//! A later version has another magic number, and keeps the size and the checksum. So it is not mistaken for damage.

use std::io;

use quipu_sdk::{ClusterId, Digest, LogId, LogName, Offset, ResyncPosition};
use twox_hash::XxHash3_64;

use crate::error::invalid;
use crate::pages::Summary;

const MAGIC: [u8; 4] = *b"QSL1";
const LABEL_BYTES: usize = 512;
const CONTENT_BYTES: usize = LABEL_BYTES - 8;
const COPIES: usize = 2;

/// Size of a label's file.
pub(crate) const FILE_BYTES: usize = COPIES * LABEL_BYTES;

/// The origin and the expected content of a database file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Label {
    pub(crate) log: LogName,
    /// Position of the file in the log. It always lies between two groups.
    pub(crate) position: ResyncPosition,
    pub(crate) summary: Summary,
}

impl Label {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let ResyncPosition { cluster, log, next, last_record } = self.position;
        let mut bytes = MAGIC.to_vec();
        bytes.extend([cluster.get(), log.get(), next.get()].into_iter().flat_map(u64::to_be_bytes));
        bytes.extend(self.summary.pages.to_be_bytes());
        bytes.extend(self.summary.checksum.to_be_bytes());
        bytes.push(last_record.is_some().into());
        bytes.extend(last_record.map_or([0; 32], |digest| *digest.as_bytes()));
        bytes.push(u8::try_from(self.log.as_str().len()).expect("a log's name has at most 255 bytes"));
        bytes.extend(self.log.as_str().as_bytes());
        bytes.resize(CONTENT_BYTES, 0);
        bytes.extend(XxHash3_64::oneshot(&bytes).to_be_bytes());
        bytes.repeat(COPIES)
    }

    /// Returns the first intact label in the content of its `file`. Fails if a later release has written it.
    pub(crate) fn decode(file: &[u8]) -> io::Result<Option<Self>> {
        let (copies, _) = file.as_chunks();
        let Some(content) = copies.iter().find_map(intact_content) else { return Ok(None) };
        let (magic, fields) = content.split_at(MAGIC.len());
        if magic != MAGIC {
            return Err(invalid(format!(
                "its label begins with \"{}\", and this build reads \"QSL1\": it needs the later release of Quipu that \
                 has written it",
                magic.escape_ascii()
            )));
        }
        Ok(Self::decode_fields(fields))
    }

    fn decode_fields(mut rest: &[u8]) -> Option<Self> {
        let cluster = ClusterId::new(u64::from_be_bytes(take(&mut rest)?));
        let log = LogId::new(u64::from_be_bytes(take(&mut rest)?));
        let next = Offset::new(u64::from_be_bytes(take(&mut rest)?));
        let pages = u32::from_be_bytes(take(&mut rest)?);
        let checksum = u64::from_be_bytes(take(&mut rest)?);
        let [has_last_record] = take(&mut rest)?;
        let digest = take::<32>(&mut rest)?;
        let last_record = if has_last_record == 0 { None } else { Digest::try_from(&digest[..]).ok() };
        let [length] = take(&mut rest)?;
        let name = rest.get(..length.into())?;
        let name = str::from_utf8(name).ok()?.parse().ok()?;
        let position = ResyncPosition { cluster, log, next, last_record };
        Some(Self { log: name, position, summary: Summary { pages, checksum } })
    }
}

/// Returns the bytes before the checksum of one copy; `None` if they are damaged.
fn intact_content(copy: &[u8; LABEL_BYTES]) -> Option<&[u8]> {
    let (content, hash) = copy.split_at(CONTENT_BYTES);
    (XxHash3_64::oneshot(content).to_be_bytes() == hash).then_some(content)
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_survives_any_flipped_bit_and_is_never_misread() {
        let last_record = Some(Digest::of(b"record"));
        let position =
            ResyncPosition { cluster: ClusterId::new(1), log: LogId::new(2), next: Offset::new(3), last_record };
        let label =
            Label { log: "a".repeat(255).parse().unwrap(), position, summary: Summary { pages: 4, checksum: 5 } };
        for at in 0..LABEL_BYTES {
            let mut bytes = label.encode();
            bytes[at] ^= 1;
            assert_eq!(Label::decode(&bytes).unwrap().as_ref(), Some(&label));
            bytes[at + LABEL_BYTES] ^= 1;
            assert_eq!(Label::decode(&bytes).unwrap(), None);
        }
    }

    #[test]
    fn label_of_a_later_release_does_not_count_as_missing() {
        let mut copy = b"QSL2".to_vec();
        copy.resize(CONTENT_BYTES, 7);
        copy.extend(XxHash3_64::oneshot(&copy).to_be_bytes());

        let error = Label::decode(&copy.repeat(COPIES)).unwrap_err();

        assert!(error.to_string().contains("later release"), "{error}");
    }
}

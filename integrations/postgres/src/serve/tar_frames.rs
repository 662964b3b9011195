//! Splits a tar archive into the messages that PostgreSQL sends before version 15. Has no I/O.
//!
//! `pg_basebackup` of those versions expects each header and each padding as a message of its own, and
//! appends the two final zero blocks itself.

use bytes::{Bytes, BytesMut};

const BLOCK_BYTES: usize = 512;
const SIZE_FIELD: std::ops::Range<usize> = 124..136;

/// A header whose size is not a number.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct InvalidHeader;

#[derive(Default)]
pub(super) struct TarFrames {
    input: BytesMut,
    /// Bytes of the present file that were not yet returned.
    content_left: usize,
    /// Bytes of padding after the present file that were not yet returned.
    padding_left: usize,
}

impl TarFrames {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Returns the next message; `None` if that needs more input.
    pub(super) fn pop(&mut self) -> Result<Option<Bytes>, InvalidHeader> {
        if self.content_left > 0 {
            let length = self.content_left.min(self.input.len());
            self.content_left -= length;
            return Ok(self.split(length).filter(|_| length > 0));
        }
        if self.padding_left > 0 {
            let padding = self.split(self.padding_left);
            if padding.is_some() {
                self.padding_left = 0;
            }
            return Ok(padding);
        }
        while let Some(header) = self.split(BLOCK_BYTES) {
            if header.iter().any(|&byte| byte != 0) {
                self.content_left = size(&header[SIZE_FIELD]).ok_or(InvalidHeader)?;
                self.padding_left = self.content_left.wrapping_neg() % BLOCK_BYTES;
                return Ok(Some(header));
            }
        }
        Ok(None)
    }

    /// Removes the first `length` bytes of the input. Returns `None`, and removes nothing, if fewer have arrived.
    fn split(&mut self, length: usize) -> Option<Bytes> {
        (length <= self.input.len()).then(|| self.input.split_to(length).freeze())
    }
}

/// Parses octal digits, or the base 256 of files from 8 GiB on.
fn size(field: &[u8]) -> Option<usize> {
    match field {
        [0x80, digits @ ..] => {
            digits.iter().try_fold(0_usize, |sum, &digit| sum.checked_mul(256)?.checked_add(digit.into()))
        }
        _ => usize::from_str_radix(str::from_utf8(field).ok()?.trim_matches([' ', '\0']), 8).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_and_padding_are_separate_and_the_end_is_dropped() {
        let mut builder = tar::Builder::new(Vec::new());
        for length in [0, 3, 512] {
            let mut header = tar::Header::new_ustar();
            header.set_size(length as u64);
            builder.append_data(&mut header, "file", &vec![0; length][..]).unwrap();
        }
        let (archive, mut frames, mut messages) = (builder.into_inner().unwrap(), TarFrames::default(), Vec::new());
        for piece in archive.chunks(700) {
            frames.push(piece);
            messages.extend(std::iter::from_fn(|| frames.pop().unwrap()));
        }
        assert_eq!(messages.iter().map(Bytes::len).collect::<Vec<_>>(), [512, 512, 3, 509, 512, 52, 460]);
        assert_eq!(messages.concat(), archive[..archive.len() - 1_024]);
    }
}

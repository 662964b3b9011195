//! Memory that `O_DIRECT` accepts: its address and length are multiples of [`ALIGNMENT`].

use aligned_vec::{AVec, ConstAlign};

/// Alignment of file offsets, lengths and buffer addresses, in bytes. A multiple of every
/// logical block size in use.
pub const ALIGNMENT: usize = 4096;

/// A growable run of bytes that starts at a multiple of [`ALIGNMENT`].
#[derive(Clone, derive_more::Debug, derive_more::Deref, derive_more::DerefMut)]
#[deref(forward)]
#[deref_mut(forward)]
#[debug("AlignedBuffer({} bytes)", self.len())]
pub struct AlignedBuffer {
    bytes: AVec<u8, ConstAlign<ALIGNMENT>>,
}

impl AlignedBuffer {
    /// An empty buffer; allocates nothing yet.
    pub fn new() -> Self {
        Self { bytes: AVec::new(ALIGNMENT) }
    }

    /// An empty buffer with space for `capacity` bytes.
    pub fn with_capacity(capacity: usize) -> Self {
        Self { bytes: AVec::with_capacity(ALIGNMENT, capacity) }
    }

    /// `length` zeros. Reads and writes require `length` to be a multiple of
    /// [`ALIGNMENT`].
    pub fn zeroed(length: usize) -> Self {
        let mut buffer = Self::with_capacity(length);
        buffer.resize(length);
        buffer
    }

    /// `bytes`, and zeros up to a multiple of [`ALIGNMENT`].
    pub fn padded(bytes: &[u8]) -> Self {
        let mut buffer = Self::with_capacity(bytes.len().next_multiple_of(ALIGNMENT));
        buffer.extend_from_slice(bytes);
        buffer.pad();
        buffer
    }

    /// Number of bytes that fit without a new allocation.
    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Appends `bytes`.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Appends zeros, or drops bytes from the end, until there are `length`.
    pub fn resize(&mut self, length: usize) {
        // `AVec::resize` writes byte by byte.
        const ZEROS: [u8; ALIGNMENT] = [0; ALIGNMENT];
        self.bytes.truncate(length);
        self.bytes.reserve(length - self.len());
        while self.len() < length {
            let missing = (length - self.len()).min(ZEROS.len());
            self.bytes.extend_from_slice(&ZEROS[..missing]);
        }
    }

    /// Appends zeros up to a multiple of [`ALIGNMENT`].
    pub fn pad(&mut self) {
        self.resize(self.len().next_multiple_of(ALIGNMENT));
    }

    /// Drops all bytes and keeps the memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
    }
}

impl Default for AlignedBuffer {
    fn default() -> Self {
        Self::new()
    }
}

impl AsRef<[u8]> for AlignedBuffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::{ALIGNMENT, AlignedBuffer};

    #[test]
    fn buffer_stays_aligned_when_it_grows() {
        let mut grown = AlignedBuffer::new();
        for length in [1, 100, 4096, 70_000] {
            grown.extend_from_slice(&vec![7; length]);
            assert_eq!(grown.as_ptr().addr() % ALIGNMENT, 0);
        }
        assert_eq!(AlignedBuffer::zeroed(3 * ALIGNMENT).as_ptr().addr() % ALIGNMENT, 0);
    }

    #[test]
    fn padding_adds_zeros_up_to_the_alignment_only() {
        let buffer = AlignedBuffer::padded(&[9; 10]);
        assert_eq!(buffer.len(), ALIGNMENT);
        assert_eq!((&buffer[..10], &buffer[10..]), (&[9; 10][..], &[0; ALIGNMENT - 10][..]));
        assert_eq!(AlignedBuffer::padded(&[9; ALIGNMENT]).len(), ALIGNMENT);
        assert_eq!(AlignedBuffer::padded(&[]).len(), 0);
    }
}

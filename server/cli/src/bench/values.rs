//! Values of the records that benchmarks append.

use bytes::Bytes;
use quipu_sdk::Environment;

/// Values are cut from this many random bytes, so that they do not compress.
const RANDOM_BYTES: usize = 1 << 20;

/// Values of one size, cut from random bytes.
pub struct Values {
    random: Bytes,
    size: usize,
    /// Position in `random` at which the next value starts.
    at: usize,
}

impl Values {
    /// Creates a source of values of `size` bytes.
    pub fn new(size: usize, environment: &Environment) -> Self {
        let words = (RANDOM_BYTES + size) / 8 + 1;
        let random = (0..words).flat_map(|_| environment.random.next().to_le_bytes()).collect::<Vec<_>>();
        Self { random: random.into(), size, at: 0 }
    }

    /// Returns the next value.
    pub fn next_value(&mut self) -> Bytes {
        let value = self.random.slice(self.at..self.at + self.size);
        self.at = (self.at + self.size.max(1)) % RANDOM_BYTES;
        value
    }
}

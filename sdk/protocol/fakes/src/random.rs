//! Random numbers that are the same in every run.

use parking_lot::Mutex;
use quipu_protocol::environment::Random;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

/// Random numbers that follow from a seed.
///
/// The expected bytes in the golden test of the journal contain such numbers, so another algorithm changes that test.
#[derive(Debug)]
pub struct SeededRandom(Mutex<StdRng>);

impl SeededRandom {
    /// Returns the generator for `seed`.
    pub fn new(seed: u64) -> Self {
        Self(Mutex::new(StdRng::seed_from_u64(seed)))
    }
}

impl Random for SeededRandom {
    fn next(&self) -> u64 {
        self.0.lock().next_u64()
    }
}

/// Always the same number. With 0 and `u64::MAX`, a test reaches both ends of a random range.
#[derive(Clone, Copy, Debug)]
pub struct ConstantRandom(pub u64);

impl Random for ConstantRandom {
    fn next(&self) -> u64 {
        self.0
    }
}

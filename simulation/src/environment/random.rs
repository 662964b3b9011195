//! Random numbers from a seed.

use parking_lot::Mutex;
use quipu_protocol::environment::Random;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// Random numbers of one host.
pub(crate) struct SeededRandom {
    generator: Mutex<StdRng>,
}

impl SeededRandom {
    /// Creates the random stream of `host` under `seed`.
    pub(crate) fn new(seed: u64, host: u64) -> Self {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        bytes[8..16].copy_from_slice(&host.to_le_bytes());
        Self { generator: Mutex::new(StdRng::from_seed(bytes)) }
    }
}

impl Random for SeededRandom {
    fn next(&self) -> u64 {
        self.generator.lock().random()
    }
}

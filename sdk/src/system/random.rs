//! The operating system's randomness.

use parking_lot::Mutex;
use quipu_protocol::environment::Random;
use rand::rngs::{StdRng, SysRng};
use rand::{Rng, SeedableRng};

/// A generator with a seed from the operating system. Drawing a number needs no system call.
pub(super) struct SystemRandom {
    generator: Mutex<StdRng>,
}

impl SystemRandom {
    /// # Panics
    /// If the operating system has no randomness. Two nodes could otherwise get the same
    /// incarnation.
    pub(super) fn new() -> Self {
        let generator = StdRng::try_from_rng(&mut SysRng).expect("the operating system gives randomness");
        Self { generator: Mutex::new(generator) }
    }
}

impl Random for SystemRandom {
    fn next(&self) -> u64 {
        self.generator.lock().next_u64()
    }
}

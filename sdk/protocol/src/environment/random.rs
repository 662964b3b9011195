//! Random numbers.

use std::time::Duration;

/// Source of random numbers. The simulator's source is seeded, so that its runs can be repeated.
pub trait Random: Send + Sync + 'static {
    /// Returns the next 64 random bits.
    fn next(&self) -> u64;
}

impl dyn Random {
    /// Returns a number in `0..bound`, distributed evenly enough for jitter and choice.
    ///
    /// # Panics
    /// If `bound` is 0.
    pub fn below(&self, bound: u64) -> u64 {
        assert!(bound > 0, "there is no number below 0");
        // The high half of a 128-bit product: no division, negligible bias.
        ((u128::from(self.next()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a duration between half of `longest` and `longest`, so that clients that failed
    /// together do not retry together.
    pub fn jittered(&self, longest: Duration) -> Duration {
        let half = longest / 2;
        let micros = u64::try_from(half.as_micros()).unwrap_or(u64::MAX);
        half + Duration::from_micros(self.below(micros.max(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::Random;

    struct Always(u64);

    impl Random for Always {
        fn next(&self) -> u64 {
            self.0
        }
    }

    #[test]
    fn random_numbers_cover_the_range_below_their_limit() {
        let draw = |bits, bound| (&Always(bits) as &dyn Random).below(bound);
        for bound in [1, 2, 3, 1000, u64::MAX] {
            assert_eq!(draw(0, bound), 0);
            assert_eq!(draw(u64::MAX, bound), bound - 1);
        }
        assert_eq!(draw(1 << 63, 10), 5);
    }
}

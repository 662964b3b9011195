//! See `quipu_fuzz::replica`.
#![no_main]

use quipu_fuzz::{begin, replica};

libfuzzer_sys::fuzz_target!(init: begin(replica::seeds), |input: &[u8]| replica::run(input));

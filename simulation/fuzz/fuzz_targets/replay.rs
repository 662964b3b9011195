//! See `quipu_fuzz::replay`.
#![no_main]

use quipu_fuzz::{begin, replay};

libfuzzer_sys::fuzz_target!(init: begin(replay::seeds), |input: &[u8]| replay::run(input));

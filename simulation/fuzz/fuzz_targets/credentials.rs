//! See `quipu_fuzz::credentials`.
#![no_main]

use quipu_fuzz::{begin, credentials};

libfuzzer_sys::fuzz_target!(init: begin(credentials::seeds), |input: &[u8]| credentials::run(input));

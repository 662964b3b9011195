//! See `quipu_fuzz::kafka`.
#![no_main]

use quipu_fuzz::{begin, kafka};

libfuzzer_sys::fuzz_target!(init: begin(kafka::seeds), |input: &[u8]| kafka::run(input));

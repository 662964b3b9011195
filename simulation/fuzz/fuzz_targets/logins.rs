//! See `quipu_fuzz::logins`.
#![no_main]

use quipu_fuzz::{begin, logins};

libfuzzer_sys::fuzz_target!(init: begin(logins::seeds), |input: &[u8]| logins::run(input));

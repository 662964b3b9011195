//! Fuzz targets: one for everything that reads bytes from a network, a disk or a person.
//!
//! ```text
//!   NAME::seeds ──▶ corpus ──▶ libFuzzer ──▶ fuzz_targets/NAME.rs ──▶ NAME::run(input)
//! ```
//!
//! A target is a module with two functions. `run` accepts any bytes and panics if a promise is
//! broken: no panic in the code under test, and the further promises of the module. `seeds` creates
//! the first inputs with our own encoders, so that they follow every change of a format.
//!
//! Checksums would stop a fuzzer at the first byte that it changes. Inputs therefore have a flag
//! that they are sealed: their checksums are corrected before they are read. The code under test is
//! the one that is shipped.
#![forbid(unsafe_code)]

mod authority;
pub mod batch;
pub mod config;
pub mod credentials;
pub mod files;
pub mod frames;
mod image;
pub mod kafka;
pub mod logins;
pub mod machines;
mod node;
pub mod peers;
pub mod replay;
pub mod replica;
pub mod requests;
mod seal;

use std::path::PathBuf;
use std::{env, fs, process};

/// A target by its name.
pub struct Target {
    /// Name of its file in `fuzz_targets/`.
    pub name: &'static str,
    /// Passes an input to the code under test.
    pub run: fn(&[u8]),
    /// First inputs.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// Every target.
pub const TARGETS: [Target; 12] = [
    Target { name: "batch", run: batch::run, seeds: batch::seeds },
    Target { name: "config", run: config::run, seeds: config::seeds },
    Target { name: "credentials", run: credentials::run, seeds: credentials::seeds },
    Target { name: "files", run: files::run, seeds: files::seeds },
    Target { name: "frames", run: frames::run, seeds: frames::seeds },
    Target { name: "kafka", run: kafka::run, seeds: kafka::seeds },
    Target { name: "logins", run: logins::run, seeds: logins::seeds },
    Target { name: "machines", run: machines::run, seeds: machines::seeds },
    Target { name: "peers", run: peers::run, seeds: peers::seeds },
    Target { name: "replay", run: replay::run, seeds: replay::seeds },
    Target { name: "replica", run: replica::run, seeds: replica::seeds },
    Target { name: "requests", run: requests::run, seeds: requests::seeds },
];

/// Called once before a target runs. If `FUZZ_SEEDS` is set, writes the target's seeds into that
/// directory and ends the process.
pub fn begin(seeds: fn() -> Vec<Vec<u8>>) {
    let Some(directory) = env::var_os("FUZZ_SEEDS").map(PathBuf::from) else { return };
    fs::create_dir_all(&directory).expect("a directory for the seeds");
    for (number, seed) in seeds().into_iter().enumerate() {
        fs::write(directory.join(format!("seed-{number:03}")), seed).expect("a seed is written");
    }
    process::exit(0);
}

/// Splits off the first byte, which selects a case; 0 if there is none.
fn choice(input: &[u8]) -> (u8, &[u8]) {
    input.split_first().map_or((0, input), |(first, rest)| (*first, rest))
}

/// Replaces every `placeholder` in an input by a `value` that no input can guess.
fn replace(mut input: &[u8], placeholder: &[u8], value: &[u8]) -> Vec<u8> {
    let mut replaced = Vec::new();
    while let Some(at) = input.windows(placeholder.len()).position(|bytes| bytes == placeholder) {
        replaced.extend(input[..at].iter().chain(value));
        input = &input[at + placeholder.len()..];
    }
    replaced.extend(input);
    replaced
}

#[cfg(test)]
mod tests {
    use super::TARGETS;

    #[test]
    fn every_seed_passes_complete_truncated_and_modified() {
        for target in TARGETS {
            let seeds = (target.seeds)();
            assert!(!seeds.is_empty(), "{} has no seeds", target.name);
            for seed in seeds {
                (target.run)(&seed);
                (target.run)(&seed[..seed.len() / 2]);
                let mut changed = seed;
                if let Some(byte) = changed.last_mut() {
                    *byte ^= 0x11;
                }
                (target.run)(&changed);
            }
        }
    }
}

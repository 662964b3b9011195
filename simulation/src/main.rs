//! Command line of the simulator: runs seeds, repeats failures, and shrinks them.
//!
//! Exit codes: 0 all promises were kept, 1 a promise was broken, 2 wrong usage or the command could
//! not do its work.
#![deny(unsafe_code)]

#[cfg(not(tokio_unstable))]
compile_error!(
    "simulated runs repeat only with `--cfg tokio_unstable`; RUSTFLAGS in the environment replace those of .cargo/config.toml"
);

mod cli;

use std::process::ExitCode;

/// The allocator of `quipu`. That of the C library takes a tenth of a run.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    quipu_simulation::outside::fix_random_numbers();
    cli::run()
}

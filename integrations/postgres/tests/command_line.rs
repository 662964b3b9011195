//! Exit codes of the program that need no cluster.
//!
//! `cargo test` builds the programs of a package only if it has a test such as this one. The tests with real
//! servers, in `tests/`, rely on that.
#![forbid(unsafe_code)]

use std::process::Command;

fn exit_code(arguments: &[&str]) -> Option<i32> {
    let output = Command::new(env!("CARGO_BIN_EXE_quipu-postgres")).args(arguments).env_clear().output();
    output.expect("the program can be started").status.code()
}

#[test]
fn mistyped_restore_command_aborts_recovery_instead_of_ending_it() {
    assert_eq!(exit_code(&["fetch", "--lgo", "wal", "file", "path"]), Some(200), "an unknown flag");
    assert_eq!(exit_code(&["fetch", "--log", "wal", "file", "path"]), Some(200), "no cluster");
    assert_eq!(exit_code(&["receive", "--lgo", "wal"]), Some(2), "another command");
}

//! Help, profiles and exit codes of the program, as far as they need no cluster.
//!
//! `cargo test` builds the programs of a package only if it has a test such as this one. The tests with real
//! servers, in `tests/`, rely on that.
#![forbid(unsafe_code)]

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

fn program(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quipu-postgres"));
    command.args(arguments).env_clear();
    command
}

fn exit_code(arguments: &[&str]) -> Option<i32> {
    program(arguments).output().expect("the program can be started").status.code()
}

fn help(arguments: &[&str]) -> String {
    let output = program(arguments).arg("--help").output().expect("the program can be started");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Runs the program with `profiles` as the text of the user's file of profiles.
fn with_profiles(home: &Path, profiles: &str, arguments: &[&str]) -> (Option<i32>, String) {
    fs::create_dir_all(home.join("quipu")).expect("a directory");
    fs::write(home.join("quipu/profiles.toml"), profiles).expect("is written");
    let output = program(arguments).env("XDG_CONFIG_HOME", home).output();
    let Output { status, stderr, .. } = output.expect("the program can be started");
    (status.code(), String::from_utf8_lossy(&stderr).into_owned())
}

#[test]
fn help_explains_each_command_and_its_connection_flags() {
    let text = help(&[]);
    let (_, commands) = text.split_once("Commands:\n").expect("a heading");
    // A description may continue on a line with a deeper indentation.
    let lines = commands.lines().take_while(|line| !line.is_empty()).filter(|line| !line.starts_with("   "));
    let mut names = Vec::new();
    for line in lines {
        let words: Vec<&str> = line.split_whitespace().collect();
        let name = words[0];
        if name == "help" {
            continue;
        }
        assert!(words.len() > 2, "{name} is not explained:\n{text}");
        let own = help(&[name]);
        for flag in ["--bootstrap <", "--timeout <", "--certs <", "--profile <"] {
            assert_eq!(own.contains(flag), !matches!(name, "init" | "man"), "{flag}: {own}");
        }
        names.push(name);
    }
    names.sort_unstable();
    assert_eq!(names, ["backup", "fetch", "init", "man", "receive", "restore", "serve", "status", "takeover"]);
}

#[test]
fn manual_is_written_without_a_cluster() {
    let directory = tempfile::tempdir().expect("a directory");
    let pages = directory.path().join("man1");
    assert_eq!(exit_code(&["man", "--dir", pages.to_str().expect("a path in UTF-8")]), Some(0));
    let page = fs::read_to_string(pages.join("quipu-postgres-receive.1")).expect("a page");
    assert!(page.contains("synchronous standby"), "{page}");
}

#[test]
fn profiles_of_quipu_name_the_cluster() {
    let home = tempfile::tempdir().expect("a directory");
    // The error about an invalid address shows its origin, without a wait for a cluster.
    let profiles = "default = 'a'\n[profiles.a]\nbootstrap = ['of a']\n[profiles.b]\nbootstrap = ['of b']\n";
    let check = |flags: &[&str], code: i32, part: &str| {
        let (found, message) = with_profiles(home.path(), profiles, &[&["status", "--log", "wal"], flags].concat());
        assert!(found == Some(code) && message.contains(part), "{flags:?}: {found:?} {message}");
    };
    check(&[], 2, "of a");
    check(&["--profile", "b"], 2, "of b");
    check(&["--profile", "none"], 2, "no cluster is given");
    check(&["--profile", "c"], 2, "there is no profile");
}

#[test]
fn default_profile_does_not_change_a_command_that_has_its_addresses() {
    let home = tempfile::tempdir().expect("a directory");
    let status = ["status", "--log", "wal", "--bootstrap", "of the flag"];
    let of_ann = "default = 'a'\n[profiles.a]\nuser = 'ann'\n";
    for profiles in [of_ann, "not TOML"] {
        let (_, message) = with_profiles(home.path(), profiles, &status);
        assert!(message.contains("of the flag"), "{message}");
    }
    let (_, message) = with_profiles(home.path(), of_ann, &[&status[..], &["--profile", "a"]].concat());
    assert!(message.contains("no secret is given for user ann"), "{message}");
}

#[test]
fn unusable_profile_aborts_recovery_instead_of_ending_it() {
    let home = tempfile::tempdir().expect("a directory");
    for profiles in ["not TOML", "default = 'deleted'"] {
        let (code, message) = with_profiles(home.path(), profiles, &["fetch", "--log", "wal", "file", "path"]);
        assert_eq!(code, Some(200), "{message}");
    }
}

#[test]
fn mistyped_restore_command_aborts_recovery_instead_of_ending_it() {
    assert_eq!(exit_code(&["fetch", "--lgo", "wal", "file", "path"]), Some(200), "an unknown flag");
    assert_eq!(exit_code(&["fetch", "--log", "wal", "file", "path"]), Some(200), "no cluster");
    assert_eq!(exit_code(&["fetch"]), Some(200), "no arguments");
    assert_eq!(exit_code(&["--fly", "fetch"]), Some(200), "an unknown flag before the command");
    assert_eq!(exit_code(&["status", "--log", "wal"]), Some(2), "no cluster for another command");
    assert_eq!(exit_code(&["receive", "--lgo", "wal"]), Some(2), "another command");
}

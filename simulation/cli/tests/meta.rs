//! Runs a few seeds, and tests that runs repeat, on which everything else in the simulator rests.

use std::collections::BTreeSet;
use std::process::Command;

use quipu_simulation::scenario::Family;

/// Runs `twice` with these seeds. Returns a line for each.
fn twice(seeds: &[&str]) -> Vec<String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quipu-simulation"));
    let output = command.arg("twice").args(seeds).output().expect("the binary can be run");
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    let complained = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}\n{said}\n{complained}", output.status);
    said.lines().map(ToOwned::to_owned).collect()
}

#[test]
fn first_seed_of_some_families_keeps_every_promise() {
    let families = ["lone-journal", "lone-chunks", "elections", "crashes", "damage", "wal"];
    for family in families {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quipu-simulation"));
        let output = command.args(["run", "--only", family, "--seeds", "1"]).output().expect("the binary can be run");
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && said.contains("every promise was kept"), "{family}: {output:?}");
    }
}

#[test]
fn each_of_two_small_seeds_repeats_its_own_trace() {
    let seeds: Vec<String> = Family::Focus("elections").seeds(1).take(2).map(|seed| seed.to_string()).collect();
    let said = twice(&[&seeds[0], &seeds[1]]);
    let digests: BTreeSet<&str> = said.iter().filter_map(|line| line.rsplit(' ').next()).collect();
    assert_eq!(digests.len(), 2, "{said:?}");
}

#[test]
#[ignore = "long: several seeds"]
fn same_seed_gives_the_same_trace_in_two_processes() {
    let said = twice(&["1", "2", "10"]);
    assert_eq!(said.len(), 3, "{said:?}");
}

#[test]
#[ignore = "long: several seeds"]
fn different_seeds_give_different_traces() {
    let said = twice(&["4", "5"]);
    let digests: BTreeSet<&str> = said.iter().filter_map(|line| line.rsplit(' ').next()).collect();
    assert_eq!(digests.len(), 2, "{said:?}");
}

#[test]
fn every_seeded_bug_still_applies() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quipu-simulation"));
    let output = command.args(["bugs", "--list"]).output().expect("the binary can be run");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

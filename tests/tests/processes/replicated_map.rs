//! The example `replicated_map`, under random kills of its processes and of nodes.

use std::collections::BTreeMap;

use quipu_sdk::{BoxError, LogConfig, Offset, system};
use quipu_tests::{Cluster, Program};

#[path = "../../../sdk/examples/replicated_map.rs"]
mod example;

/// The test that becomes the example in a [`Program`].
const PROGRAM: &str = "replicated_map::maps_are_equal_and_complete_after_ten_random_kills_of_them_and_of_nodes";
const KILLS: usize = 10;
/// Number of commands that each map gets before a kill.
const COMMANDS: usize = 40;
/// Prefix of the line that acknowledges a command.
const ACKNOWLEDGEMENT: &[&str] = &["before: "];

type State = BTreeMap<String, String>;

#[test]
#[ignore = "long: a search"]
fn maps_are_equal_and_complete_after_ten_random_kills_of_them_and_of_nodes() -> Result<(), BoxError> {
    // Each of them starts a runtime.
    if Program::is_this_process() { example::main() } else { kill_ten_times() }
}

#[tokio::main]
async fn kill_ten_times() -> Result<(), BoxError> {
    let cluster = Cluster::start(3).await;
    let log = cluster.create_with("settings", LogConfig::default().trim_to_checkpoint(true)).await;
    let random = system::environment().random;
    let below = |bound: usize| usize::try_from(random.below(bound as u64)).expect("a number below a usize");
    let mut names = 0..;
    let mut start = || Map::start(&cluster, names.next().expect("another number"));

    // All later maps begin with a checkpoint, since the first records are trimmed.
    let mut first = start();
    first.propose().await;
    let checkpoint = serde_json::to_vec(&first.final_state().await)?;
    cluster.client().checkpoints(&log).put(Offset::new(COMMANDS as u64), &checkpoint).await?;

    let (mut running, mut ended) = ([start(), start(), start()], vec![first]);
    for kill in 0..KILLS {
        for map in &mut running {
            map.propose().await;
        }
        let victim = &mut running[below(3)];
        victim.program.prints(victim.commands.len() - COMMANDS + below(COMMANDS / 2), ACKNOWLEDGEMENT).await;
        if kill % 3 == 1 {
            cluster.node(1 + random.below(3)).kill();
        }
        victim.program.kill().await;
        ended.push(std::mem::replace(victim, start()));
        cluster.start_all().await;
    }
    // Further commands follow the last one of a killed map, which may have been in flight.
    for map in &mut running {
        map.propose().await;
    }
    for map in &mut running {
        map.program.prints(map.commands.len(), ACKNOWLEDGEMENT).await;
    }

    let state = start().final_state().await;
    for map in &mut running {
        assert_eq!(map.final_state().await, state, "the states of map {} and of a new one", map.name);
    }
    for (key, value) in running.iter().chain(&ended).flat_map(Map::acknowledged) {
        assert!(state.contains_key(key), "the acknowledged key {key} is lost");
        assert!(key != value || state[key] == *value, "the key {key} has the value {}", state[key]);
    }
    Ok(())
}

/// A process of the example.
struct Map {
    name: u32,
    program: Program,
    /// Keys and values that it was sent.
    commands: Vec<(String, String)>,
}

impl Map {
    fn start(cluster: &Cluster, name: u32) -> Self {
        Self { name, program: Program::start(PROGRAM, cluster, &[]), commands: Vec::new() }
    }

    /// Sends [`COMMANDS`] commands. Half of them have unique keys. All maps write the other keys, so that
    /// the order matters.
    async fn propose(&mut self) {
        for _ in 0..COMMANDS {
            let number = self.commands.len();
            let value = format!("{}-{number}", self.name);
            let key = if number.is_multiple_of(2) { value.clone() } else { format!("shared-{number}") };
            self.program.send(&format!("[{key:?}, {value:?}]")).await;
            self.commands.push((key, value));
        }
    }

    fn acknowledged(&self) -> &[(String, String)] {
        &self.commands[..self.program.printed(ACKNOWLEDGEMENT).len()]
    }

    /// Closes its input, and returns the state that it prints then.
    async fn final_state(&mut self) -> State {
        assert!(self.program.close_input().exits().await.success(), "map {} has failed", self.name);
        let line = self.program.printed(&["state: "])[0];
        serde_json::from_str(line.trim_start_matches("state: ")).expect("plain keys and values are printed as JSON")
    }
}

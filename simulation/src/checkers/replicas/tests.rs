//! Promises of replicated state machines, each broken once.

use super::*;

const SECONDS: fn(u64) -> Duration = Duration::from_secs;

/// Applies `commands` to an empty state, like one replica.
fn apply(replicas: &mut Replicas, commands: &[u64]) -> Result<State, Violation> {
    let mut state = State::default();
    for (offset, &command) in (0..).zip(commands) {
        state = state.after(command);
        replicas.on_applied(Placed { command, offset }, state)?;
    }
    Ok(state)
}

/// One replica has applied the commands 1 and 2. Returns its state too.
fn having_two() -> (Replicas, State) {
    let mut replicas = Replicas::default();
    let state = apply(&mut replicas, &[1, 2]).unwrap();
    (replicas, state)
}

fn leader(may_answer: bool) -> Leader {
    Leader { client: 1, session_timeout: SECONDS(3), may_answer: Box::new(move || may_answer) }
}

fn broken<T: std::fmt::Debug>(checked: Result<T, Violation>) -> String {
    checked.unwrap_err().promise
}

#[test]
fn replicas_apply_the_same_commands_once() {
    apply(&mut having_two().0, &[1, 2, 3]).unwrap();
    assert_eq!(broken(apply(&mut having_two().0, &[2, 1])), "commands-are-applied-once");
    assert_eq!(broken(apply(&mut having_two().0, &[1, 2, 1])), "commands-are-applied-once");
    let (mut replicas, state) = having_two();
    assert_eq!(broken(replicas.on_state(1, state)), "commands-are-applied-once");
}

#[test]
fn proposal_gets_the_outcome_of_its_own_command() {
    let output = Proposed::Applied(Placed { command: 2, offset: 1 });
    having_two().0.on_proposed(2, Some(1), output).unwrap();
    for (command, expected, outcome) in [(1, None, output), (2, Some(0), output), (2, None, Proposed::Rejected)] {
        assert_eq!(broken(having_two().0.on_proposed(command, expected, outcome)), "proposals-get-their-own-outcome");
    }
    let (mut replicas, _) = having_two();
    replicas.on_proposed(3, None, Proposed::Rejected).unwrap();
    assert_eq!(broken(apply(&mut replicas, &[1, 2, 3])), "proposals-get-their-own-outcome");
}

#[test]
fn read_includes_a_command_whose_output_was_lost() {
    let (mut replicas, state) = having_two();
    replicas.on_proposed(3, None, Proposed::Appended(2)).unwrap();
    let Ends { returned, committed } = replicas.ends();
    replicas.on_read(returned, 2, state).unwrap();
    assert_eq!(broken(replicas.on_read(committed, 2, state)), "state-reads-miss-nothing");
}

#[test]
fn only_the_newest_leader_may_answer() {
    let mut replicas = Replicas::default();
    replicas.on_elected(1, leader(false), SECONDS(0)).unwrap();
    replicas.on_elected(2, leader(true), SECONDS(0)).unwrap();
    assert_eq!(broken(replicas.on_elected(2, leader(false), SECONDS(0))), "epoch-is-given-once");
    assert_eq!(broken(replicas.on_elected(3, leader(false), SECONDS(0))), "one-leader-may-answer");
}

#[test]
fn fenced_leader_may_answer_for_one_session_timeout() {
    let mut replicas = Replicas::default();
    replicas.on_acquired(1, SECONDS(0)).unwrap();
    replicas.on_elected(2, leader(true), SECONDS(5)).unwrap();
    replicas.on_acquired(3, SECONDS(10)).unwrap();
    replicas.check_leaders(SECONDS(12)).unwrap();
    assert_eq!(broken(replicas.check_leaders(SECONDS(13))), "fenced-leader-stops-answering");
}

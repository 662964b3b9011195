use futures_util::FutureExt as _;
use quipu_protocol::{TEST_LEVEL, WITH_TEST_LEVEL};

use super::*;

const WHAT: &str = "a command";

fn node(supported: SupportedLevels) -> NodeLevel {
    NodeLevel::new(supported, ClusterLevel::FIRST)
}

fn command(level: ClusterLevel) -> stored::LogCommand {
    stored::LogCommand { stamp: 7, level: level.get(), ..stored::LogCommand::default() }
}

fn apply(group: &mut GroupLevel, command: &Command) -> Result<stored::LogCommand, MachineError> {
    group.decode(WHAT, &command.body(), stored::LogCommand::decode)
}

#[test]
fn command_of_a_higher_level_raises_the_state_and_is_reported_to_the_node() {
    let node = node(WITH_TEST_LEVEL);
    let mut group = GroupLevel::on(node.clone());

    apply(&mut group, &encode_command(&command(TEST_LEVEL))).unwrap();
    apply(&mut group, &encode_command(&command(ClusterLevel::FIRST))).unwrap();

    assert_eq!(group.get(), TEST_LEVEL, "a leader that lags does not lower it");
    assert_eq!(*node.reached().borrow(), TEST_LEVEL);
    assert_eq!(node.get(), ClusterLevel::FIRST, "the node writes at a level only once it has stored that");
}

#[test]
fn command_of_an_unsupported_level_ends_the_node() {
    let node = node(SupportedLevels::RELEASED);
    let mut group = GroupLevel::on(node.clone());

    let error = apply(&mut group, &encode_command(&command(TEST_LEVEL))).unwrap_err();

    assert!(error.reason.starts_with(&format!("it has level {TEST_LEVEL}, and this build")), "{error}");
    assert_eq!(group, GroupLevel::default());
    assert!(node.too_new().now_or_never().is_some());
}

#[test]
fn unknown_field_ends_the_node_even_at_a_supported_level() {
    let node = node(SupportedLevels::RELEASED);
    let mut group = GroupLevel::on(node.clone());

    let error = apply(&mut group, &marked_command(&command(ClusterLevel::FIRST))).unwrap_err();

    assert!(error.reason.contains("a field that this build does not know"), "{error}");
    assert!(node.too_new().now_or_never().is_some());
}

#[test]
fn malformed_command_stops_only_its_replica() {
    let node = node(SupportedLevels::RELEASED);
    apply(&mut GroupLevel::on(node.clone()), &Bytes::from_static(&[0xff; 9]).into()).unwrap_err();
    assert!(node.too_new().now_or_never().is_none());
}

#[test]
fn snapshot_keeps_the_level_and_the_marks_and_an_older_build_refuses_it() {
    let mut group = GroupLevel::on(node(WITH_TEST_LEVEL));
    for _ in 0..3 {
        apply(&mut group, &encode_command(&command(TEST_LEVEL))).unwrap();
    }
    let snapshot = group.encode_snapshot(&stored::LogState { level: group.get().get(), ..Default::default() });

    let mut restored = group.blank();
    restored.decode("a snapshot", &snapshot, stored::LogState::decode).unwrap();
    assert_eq!((restored.get(), restored.test_marks), (TEST_LEVEL, 3));

    GroupLevel::default().decode("a snapshot", &snapshot, stored::LogState::decode).unwrap_err();
}

//! Kafka's operations, the actions that stand for them, and the fields that tell a client its authorized operations.

use quipu_protocol::access::Action;
use quipu_state::Topic;

use super::call::Call;
use crate::security::Need;

/// Value of a field with authorized operations that the client has not asked for.
pub(super) const NOT_ASKED: i32 = i32::MIN;

/// Each action on Kafka's resources, with the code of its operation.
const CODES: [(Action, i8); Action::ON_RESOURCES.len()] = [
    (Action::All, 2),
    (Action::Read, 3),
    (Action::Append, 4),
    (Action::Create, 5),
    (Action::Delete, 6),
    (Action::Alter, 7),
    (Action::Describe, 8),
    (Action::ClusterAction, 9),
    (Action::DescribeConfigs, 10),
    (Action::AlterConfigs, 11),
    (Action::IdempotentWrite, 12),
];

/// Returns the action that stands for an operation; `None` if Quipu has no such operation.
pub(super) fn action_of(operation: i8) -> Option<Action> {
    CODES.into_iter().find(|(_, code)| *code == operation).map(|(action, _)| action)
}

/// Returns the operation of an action; `None` if Kafka has no such operation.
pub(super) fn code_of(action: Action) -> Option<i8> {
    CODES.into_iter().find(|(known, _)| *known == action).map(|(_, code)| code)
}

/// Returns a bit for each operation that the sender may perform on `topic`.
pub(super) fn on_topic(call: &Call, topic: &Topic) -> i32 {
    use Action::{Alter, AlterConfigs, Append, Create, Delete, Describe, DescribeConfigs, Read};

    let actions = [Read, Append, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs];
    bits(&actions, |action| call.directory.may(action, topic))
}

/// Returns a bit for each operation that the sender may perform on the consumer group `id`.
pub(super) fn on_group(call: &Call, id: &str) -> i32 {
    use Action::{AlterConfigs, Delete, Describe, DescribeConfigs, Read};

    let may = |action| id.parse().is_ok_and(|id| call.directory.has(&Need::ConsumerGroup(action, id)));
    bits(&[Read, Delete, Describe, DescribeConfigs, AlterConfigs], may)
}

/// Returns a bit for each operation that the sender may perform on the cluster. As in Kafka, a sender that may not
/// describe the cluster gets none.
pub(super) fn on_cluster(call: &Call) -> i32 {
    use Action::{Alter, AlterConfigs, ClusterAction, Create, Describe, DescribeConfigs, IdempotentWrite};

    let may = |action| call.directory.has(&Need::Cluster(action));
    if !may(Describe) {
        return 0;
    }
    bits(&[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite], may)
}

/// Sets the bit with the number of its operation for each of `actions` that is allowed.
fn bits(actions: &[Action], is_allowed: impl Fn(Action) -> bool) -> i32 {
    let allowed = actions.iter().copied().filter(|action| is_allowed(*action));
    allowed.filter_map(code_of).map(|code| 1 << code).sum()
}

//! The queues of a share group, for operators: their offsets and lags, their resets, and their deletion.
//!
//! The coordinator knows the group's topics, and the leader of each partition has the queue. The steps are ordered so
//! that a failure never leaves a queue in a topic that the coordinator does not know.
//!
//! A reset or a deletion needs a group without members. That is checked first, and is not atomic with the change of the
//! queues: a member that joins in between may get records again that it has just accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quipu_formats::peer::queue_task::{Action as Task, Begin, Delete, Describe};
use quipu_formats::peer::{QueueProgress, QueueTask};
use quipu_formats::stored::consumer_group_command::{Action, ChangeSharedTopics};
use quipu_node::{RaftNode, TaskOutcome};
use quipu_protocol::access::Action as Operation;
use quipu_protocol::{LogId, v1};
use quipu_raft::QueueRefusal;
use quipu_state::{ConsumerGroup, ConsumerRefusal, CoordinatorError, Refused};

use super::{ConsumerGroupError, ConsumerGroupHandle};
use crate::services::directory::Directory;
use crate::services::group_settings::{GroupSettings, ShareGroupId};
use crate::services::permit::Permit;

/// Largest number of topics that an audit record names.
const MAX_AUDITED_TOPICS: usize = 100;

/// The outcome of a change in each partition, or the reason why the group as a whole has refused it.
pub(crate) type QueueChanges = Result<BTreeMap<LogId, Result<(), v1::Error>>, ConsumerGroupError>;

/// Topics of a share group whose queues are to be moved or deleted. The caller has checked `read` on each.
pub(crate) struct SharedTopics {
    pub(crate) group: ShareGroupId,
    /// The name of each topic, by its id.
    pub(crate) names: BTreeMap<LogId, String>,
}

/// Describes the request for its audit record.
impl fmt::Display for SharedTopics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.names.values().take(MAX_AUDITED_TOPICS).map(String::as_str).collect();
        write!(f, "{}: {} of {} topics", self.group.id, names.join(", "), self.names.len())
    }
}

/// Makes the group begin again at `offsets`, in partitions of `topics`. Creates the group if it does not exist.
pub(in crate::services) async fn seek_share_group(
    permit: &Permit,
    topics: &SharedTopics,
    offsets: &BTreeMap<LogId, u64>,
) -> Result<QueueChanges, v1::Error> {
    let group = &topics.group;
    let directory = Directory::of(permit).await?;
    let handle = ConsumerGroupHandle::open(&directory, Operation::Read, group.id.as_str()).await?;
    let added = topics.names.keys().map(|topic| topic.get()).collect();
    let registration = Action::ChangeSharedTopics(ChangeSharedTopics { added, removed: Vec::new() });
    if let Err(error) = handle.change(None, registration).await {
        return Ok(Err(error));
    }

    let config = GroupSettings::of(permit.node(), &group.id).for_new_queue();
    let request_id = permit.shared().environment.random.next();
    let begin = |offset: u64| Task::Begin(Begin { offset, config: Some(config.clone()), request_id });
    let tasks: Vec<QueueTask> = offsets.iter().map(|(log, offset)| task(group, *log, begin(*offset))).collect();
    Ok(Ok(change_queues(permit, &tasks).await))
}

/// Deletes the group's queues in all partitions of `topics`. A topic that the group has not read gets no outcomes.
pub(in crate::services) async fn forget_shared_topics(
    permit: &Permit,
    topics: &SharedTopics,
) -> Result<QueueChanges, v1::Error> {
    let directory = Directory::of(permit).await?;
    let handle = ConsumerGroupHandle::open(&directory, Operation::Delete, topics.group.id.as_str()).await?;
    Ok(delete_queues(&handle, |topic| topics.names.contains_key(&topic)).await)
}

/// Deletes the queues of a share group without members in those of its topics that `is_selected`. The group then forgets
/// each topic that has no queue left.
pub(super) async fn delete_queues(handle: &ConsumerGroupHandle, is_selected: impl Fn(LogId) -> bool) -> QueueChanges {
    let known = handle.look(topics_of_empty_group).await?.map_err(CoordinatorError::from)?;
    let group = ShareGroupId::parse(handle.id.as_str()).map_err(ConsumerGroupError::Request)?;
    let permit = &handle.permit;
    // A topic may have got further partitions just now.
    let directory = Directory::of(permit).await.map_err(ConsumerGroupError::Request)?;
    directory.refresh().await.map_err(ConsumerGroupError::Request)?;

    let selected: Vec<LogId> = known.into_iter().filter(|topic| is_selected(*topic)).collect();
    let logs: BTreeSet<LogId> = partitions_of(permit.node(), &selected).into_iter().collect();
    if let Err(error) = check_deletion(permit.node(), &group, &logs).await {
        return Ok(logs.into_iter().map(|log| (log, Err(error.clone()))).collect());
    }
    let tasks: Vec<QueueTask> = logs.into_iter().map(|log| task(&group, log, Task::Delete(Delete {}))).collect();
    let outcomes = change_queues(permit, &tasks).await;

    let has_failed = |log: &LogId| outcomes.get(log).is_none_or(Result::is_err);
    let emptied = selected.into_iter().filter(|topic| !partitions_of(permit.node(), &[*topic]).iter().any(has_failed));
    let removal = ChangeSharedTopics { added: Vec::new(), removed: emptied.map(LogId::get).collect() };
    if !removal.removed.is_empty() {
        handle.change(None, Action::ChangeSharedTopics(removal)).await?;
    }
    Ok(outcomes)
}

/// Fails if one of `logs` does not answer, or would refuse to delete the queue of `group`. The group would then stay, and
/// skip the waiting records of the partitions that have deleted theirs.
async fn check_deletion(node: &RaftNode, group: &ShareGroupId, logs: &BTreeSet<LogId>) -> Result<(), v1::Error> {
    for outcome in describe_share_queues(node, group, logs).await.into_values() {
        let count = outcome?.map_or(0, |progress| progress.unstored_dead_letters);
        if count > 0 {
            return Err(QueueRefusal::UnstoredDeadLetters { count }.for_client(group.queue.as_str()));
        }
    }
    Ok(())
}

fn topics_of_empty_group(group: Option<&ConsumerGroup>) -> Result<BTreeSet<LogId>, Refused> {
    match group {
        None => Err(Refused::UnknownGroup),
        Some(group) if !group.is_share_group() => Err(ConsumerRefusal::NoShareGroup.into()),
        Some(group) if !group.members.is_empty() => Err(ConsumerRefusal::NotEmpty.into()),
        Some(group) => Ok(group.shared_topics.clone()),
    }
}

/// Returns the progress of the queue of `group` in each of `logs`. It is `None` for a partition that the group has not
/// begun to read. No log is woken.
pub(crate) async fn describe_share_queues(
    node: &RaftNode,
    group: &ShareGroupId,
    logs: &BTreeSet<LogId>,
) -> BTreeMap<LogId, TaskOutcome> {
    let tasks: Vec<QueueTask> = logs.iter().map(|log| task(group, *log, Task::Describe(Describe {}))).collect();
    let outcomes = Box::pin(node.queue_tasks().run("", &tasks)).await;
    logs.iter().copied().zip(outcomes).collect()
}

/// Returns the progress of each of these share groups in its topics, in the partitions that the caller may see and that
/// are available. All groups share their calls to other nodes.
pub(super) async fn progress_of_groups(
    directory: &Directory,
    topics_by_group: &BTreeMap<String, Vec<LogId>>,
) -> BTreeMap<String, BTreeMap<LogId, QueueProgress>> {
    let node = directory.permit.node();
    let mut ids = Vec::new();
    let mut tasks = Vec::new();
    for (id, topics) in topics_by_group {
        let Ok(group) = ShareGroupId::parse(id) else { continue };
        for log in partitions_of(node, topics).into_iter().filter(|log| directory.name_of(*log).is_some()) {
            ids.push(id);
            tasks.push(task(&group, log, Task::Describe(Describe {})));
        }
    }
    let outcomes = Box::pin(node.queue_tasks().run("", &tasks)).await;
    let mut by_group = BTreeMap::<String, BTreeMap<_, _>>::new();
    for ((id, task), outcome) in ids.into_iter().zip(&tasks).zip(outcomes) {
        if let Ok(Some(progress)) = outcome {
            by_group.entry(id.clone()).or_default().insert(LogId::new(task.log), progress);
        }
    }
    by_group
}

/// Returns the logs of those of `topics` that exist.
fn partitions_of(node: &RaftNode, topics: &[LogId]) -> Vec<LogId> {
    let existing = topics.iter().filter_map(|topic| node.topic_of(*topic));
    existing.flat_map(|(topic, _)| topic.partitions.clone()).collect()
}

fn task(group: &ShareGroupId, log: LogId, action: Task) -> QueueTask {
    QueueTask { log: log.get(), queue: group.queue.to_string(), action: Some(action) }
}

async fn change_queues(permit: &Permit, tasks: &[QueueTask]) -> BTreeMap<LogId, Result<(), v1::Error>> {
    let user = permit.caller().user().map(ToString::to_string).unwrap_or_default();
    let outcomes = Box::pin(permit.node().queue_tasks().run(&user, tasks)).await;
    let logs = tasks.iter().map(|task| LogId::new(task.log));
    logs.zip(outcomes).map(|(log, outcome)| (log, outcome.map(|_| ()))).collect()
}

//! Describes, moves and deletes queues in many logs, wherever these are led.
//!
//! Kafka's tools ask the coordinator of a share group about its offsets, but the group's queues are in the logs of its
//! partitions. This component takes each task to the leader of its log. It keeps nothing, and checks no permission.
//!
//! Every task may be repeated. A description wakes no log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_formats::peer::queue_task::{Action, Begin};
use quipu_formats::peer::{AdministerQueuesReply, AdministerQueuesRequest, QueueProgress, QueueTask, QueueTaskOutcome};
use quipu_formats::stored;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::queue_start::At;
use quipu_protocol::{LogId, NodeId, QueueName, v1};
use quipu_state::log::{LogReplica, QueueAction, QueueError};

use crate::context::NodeContext;
use crate::leaders::Leaders;
use crate::replicas::{LogReader, Replicas};
use crate::table::RunState;

/// Time within which a node finishes or gives up a task.
const TASK_TIMEOUT: Duration = Duration::from_secs(4);
/// Time for which the caller waits for that answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of tasks in one call. A node can wake that many logs within [`TASK_TIMEOUT`].
const MAX_TASKS_PER_CALL: usize = 256;
/// Number of attempts for a task whose log has no leader that answers.
const MAX_ATTEMPTS: usize = 3;
/// Pause before the last attempt. The second one follows at once, because a remembered leader is often outdated.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// Result of one task. It has a progress only if the task has described a queue that exists.
pub type TaskOutcome = Result<Option<QueueProgress>, v1::Error>;

/// A node's part in the administration of queues, as the caller or as the leader of a log.
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub struct QueueTasks {
    context: Arc<NodeContext>,
    replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
}

impl QueueTasks {
    /// Runs `tasks` for `user`, and returns their outcomes in the same order. A task that has failed as unavailable may
    /// still have taken effect.
    pub async fn run(&self, user: &str, tasks: &[QueueTask]) -> Vec<TaskOutcome> {
        let mut outcomes = vec![Err(v1::Error::unavailable("the partition has no leader")); tasks.len()];
        for attempt in 1..=MAX_ATTEMPTS {
            let mut unfinished = BTreeMap::<LogId, Vec<usize>>::new();
            for position in (0..tasks.len()).filter(|position| is_unavailable(&outcomes[*position])) {
                unfinished.entry(LogId::new(tasks[position].log)).or_default().push(position);
            }
            if unfinished.is_empty() {
                break;
            }
            if attempt == MAX_ATTEMPTS {
                self.context.clock().sleep(RETRY_DELAY).await;
            }

            let logs: BTreeSet<LogId> = unfinished.keys().copied().collect();
            let mut calls = Vec::new();
            for (node, led) in self.leaders.by_leader(&logs).await {
                let positions = led.iter().flat_map(|log| &unfinished[log]).copied().collect();
                calls.push(self.run_on(node, user, tasks, positions));
            }
            for (position, outcome) in join_all(calls).await.into_iter().flatten() {
                if is_unavailable(&outcome) {
                    self.leaders.invalidate(LogId::new(tasks[position].log));
                }
                outcomes[position] = outcome;
            }
        }
        outcomes
    }

    /// Sends the tasks at `positions` to `node`. Returns each position with its outcome.
    async fn run_on(
        &self,
        node: NodeId,
        user: &str,
        tasks: &[QueueTask],
        positions: Vec<usize>,
    ) -> Vec<(usize, TaskOutcome)> {
        let mut outcomes = Vec::new();
        for chunk in positions.chunks(MAX_TASKS_PER_CALL) {
            let tasks = chunk.iter().map(|position| tasks[*position].clone()).collect();
            let request = AdministerQueuesRequest { user: user.to_owned(), tasks, ..Default::default() };
            let reply = if self.context.is_me(node) {
                Ok(self.answer(request).await)
            } else {
                Box::pin(self.context.peers().administer_queues(node, request, CALL_TIMEOUT)).await
            };
            match reply {
                Ok(reply) => {
                    for (position, QueueTaskOutcome { error, progress }) in chunk.iter().zip(reply.outcomes) {
                        outcomes.push((*position, error.map_or(Ok(progress), Err)));
                    }
                }
                Err(error) => {
                    // The further calls would wait for the same node.
                    let error = v1::Error::unavailable(error);
                    let failed = positions.iter().skip(outcomes.len()).map(|position| (*position, Err(error.clone())));
                    outcomes.extend(failed);
                    break;
                }
            }
        }
        outcomes
    }

    /// Answers a request from a peer, or from this node.
    pub(crate) async fn answer(&self, request: AdministerQueuesRequest) -> AdministerQueuesReply {
        let user = &request.user;
        let answers = request.tasks.into_iter().map(|task| async move {
            let executed = self.context.clock().timeout(TASK_TIMEOUT, Box::pin(self.execute(user, task))).await;
            match executed.unwrap_or_else(|_| Err(v1::Error::unavailable("no majority of its replicas answers"))) {
                Ok(progress) => QueueTaskOutcome { error: None, progress },
                Err(error) => QueueTaskOutcome { error: Some(error), progress: None },
            }
        });
        AdministerQueuesReply { refusal: None, outcomes: join_all(answers).await }
    }

    async fn execute(&self, user: &str, task: QueueTask) -> TaskOutcome {
        let log = LogId::new(task.log);
        let queue: QueueName = task.queue.parse().map_err(|error| v1::Error::invalid_argument("queue", error))?;
        let changed = match task.action {
            None => return Err(v1::Error::invalid_argument("action", "it is missing")),
            Some(Action::Describe(_)) => return self.describe(log, &queue).await,
            Some(Action::Begin(begin)) => {
                let config = begin.config.as_ref().filter(|config| config.is_complete());
                config.ok_or_else(|| v1::Error::invalid_argument("config", "a setting is missing"))?.check()?;
                begin_queue(&self.wake(log).await?, &queue, begin, user).await
            }
            Some(Action::Delete(_)) => {
                // A log without the queue may stay asleep.
                if self.describe(log, &queue).await?.is_none() {
                    return Ok(None);
                }
                self.wake(log).await?.change_queue(&queue, QueueAction::Delete(stored::Blank {}), user).await
            }
        };
        match changed {
            Ok(_) => Ok(None),
            Err(QueueError::Refused(refusal)) => Err(refusal.for_client(queue.as_str())),
            Err(error) => Err(v1::Error::unavailable(error)),
        }
    }

    /// Returns the progress of `queue`, including everything that was acknowledged before the call.
    async fn describe(&self, log: LogId, queue: &QueueName) -> TaskOutcome {
        self.replicas.confirmed_range(log).await.ok_or_else(|| self.does_not_lead())?;
        let replica = LogReader::open(&self.replicas, log).await.map_err(|_| self.does_not_lead())?;
        let described = replica.view().local_queues().into_iter().find(|described| described.name == queue.as_str());
        Ok(described.map(|described| QueueProgress {
            position: described.position,
            lag: described.waiting + described.delayed + described.locked,
            end: replica.view().range().end().get(),
            unstored_dead_letters: described.unstored_dead_letters,
        }))
    }

    async fn wake(&self, log: LogId) -> Result<LogReplica, v1::Error> {
        let Ok(Some(RunState::Running(replica))) = self.replicas.awake(log, None).await else {
            return Err(self.does_not_lead());
        };
        replica.wait_for_leader().await;
        if replica.settings().restoring.is_some() {
            return Err(v1::Error::unavailable("the partition is being restored"));
        }
        // A new leader may not have applied all records yet, and a queue must not begin before them by mistake.
        replica.linearizable_range().await.map_err(v1::Error::unavailable)?;
        Ok(replica)
    }

    fn does_not_lead(&self) -> v1::Error {
        v1::Error::unavailable(format!("node {} does not lead the partition", self.context.config().node))
    }
}

/// Creates `queue` at the requested offset, or moves it there if it exists.
async fn begin_queue(log: &LogReplica, queue: &QueueName, begin: Begin, user: &str) -> Result<bool, QueueError> {
    let range = log.range();
    let offset = begin.offset.clamp(range.start().get(), range.end().get());
    let start = Some(v1::QueueStart { at: Some(At::Offset(offset)) });
    let create = stored::CreateQueue { config: begin.config, start, ..Default::default() };
    if log.change_queue(queue, QueueAction::Create(create), user).await? {
        return Ok(true);
    }
    log.change_queue(queue, QueueAction::Seek(stored::SeekQueue { start, request_id: begin.request_id }), user).await
}

fn is_unavailable(outcome: &TaskOutcome) -> bool {
    matches!(outcome, Err(v1::Error { kind: Some(Kind::Unavailable(_)), .. }))
}

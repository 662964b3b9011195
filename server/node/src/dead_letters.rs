//! Takes the dead letters of a queue to the leader of their log, which may be on any node.
//!
//! The two logs make sure that each letter is stored once. This component only finds the way, and keeps nothing.

use std::sync::Arc;
use std::time::Duration;

use quipu_formats::peer::{StoreDeadLettersReply, StoreDeadLettersRequest};
use quipu_protocol::access::{Action, Resource};
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{LogId, LogName, QueueName, UserName};
use quipu_state::catalog::Catalog;
use quipu_state::log::{DeadLetterCarrier, DeadLetterLog};

use crate::catalog_client::CatalogClient;
use crate::context::NodeContext;
use crate::leaders::Leaders;
use crate::replicas::Replicas;
use crate::table::RunState;

/// Time within which a node answers a request to store dead letters.
const STORE_TIMEOUT: Duration = Duration::from_secs(4);
/// Time for which the caller waits for that answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A node's part in the storing of dead letters, as the leader of either log.
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub(crate) struct DeadLetters {
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
}

impl DeadLetterCarrier for DeadLetters {
    fn find(&self, source: LogId, queue: &QueueName, name: &LogName, user: &str) -> Result<DeadLetterLog, String> {
        let found = self.catalog.view(|catalog| {
            let source_log = catalog.logs().get(&source).ok_or("the queue's log was deleted")?;
            if self.context.environment().tls.is_some() {
                check_may_append(catalog, name, user)?;
            }
            let missing = || match name.as_str().split_once('/').filter(|_| queue.share_group().is_some()) {
                Some((topic, _)) => {
                    format!("there is no topic {topic}: run `quipu topic create {topic} --partitions 1`")
                }
                None => format!("there is no log {name}: run `quipu log create {name}`"),
            };
            let (id, log) = catalog.log_named(name).ok_or_else(missing)?;
            if id == source || log.is_internal() {
                return Err(format!("{name} cannot be the dead-letter log: choose another with `quipu queue alter`"));
            }
            let copies_jobs = queue.share_group().is_none_or(|group| catalog.copies_dead_letters(&group));
            Ok(DeadLetterLog { id, config: log.config, source: source_log.name.clone(), copies_jobs })
        });
        found.ok_or("the node has no catalog yet")?
    }

    fn carry(self: Arc<Self>, letters: StoreDeadLettersRequest) -> BoxFuture<'static, Result<u64, String>> {
        Box::pin(async move {
            let log = LogId::new(letters.log);
            let stored = self.send(log, letters).await;
            if stored.is_err() {
                self.leaders.invalidate(log);
            }
            stored.map_err(|problem| format!("{} does not take them: {problem}", self.catalog.log_name(log)))
        })
    }
}

impl DeadLetters {
    /// Answers a request from a peer, or from this node. Wakes the log if necessary.
    pub(crate) async fn answer(&self, letters: StoreDeadLettersRequest) -> StoreDeadLettersReply {
        let store = async {
            let Ok(Some(RunState::Running(log))) = self.replicas.awake(LogId::new(letters.log), None).await else {
                return Err(format!("node {} has no running replica", self.context.config().node));
            };
            log.wait_for_leader().await;
            log.store_dead_letters(letters).await
        };
        let stored = self.context.clock().timeout(STORE_TIMEOUT, Box::pin(store)).await;
        match stored.unwrap_or_else(|_| Err("no majority of its replicas answers".to_owned())) {
            Ok(stored_end) => StoreDeadLettersReply { stored_end, ..StoreDeadLettersReply::default() },
            Err(problem) => StoreDeadLettersReply { problem, ..StoreDeadLettersReply::default() },
        }
    }

    async fn send(&self, log: LogId, letters: StoreDeadLettersRequest) -> Result<u64, String> {
        let (node, _) = self.leaders.by_leader(&[log].into()).await.pop_first().ok_or("it has no leader")?;
        let reply = if self.context.is_me(node) {
            self.answer(letters).await
        } else {
            let call = self.context.peers().store_dead_letters(node, letters, CALL_TIMEOUT);
            Box::pin(call).await.map_err(|error| error.to_string())?
        };
        if reply.problem.is_empty() { Ok(reply.stored_end) } else { Err(reply.problem) }
    }
}

/// Checks that `user` may still append to `log`. Otherwise a queue would outlast the revocation of that permission.
fn check_may_append(catalog: &Catalog, log: &LogName, user: &str) -> Result<(), String> {
    let remedy = format!("run `quipu queue alter --dead-letter-log {log}` as a user who may append to it");
    let Ok(user) = user.parse::<UserName>() else {
        return Err(format!("no user has chosen the dead-letter log: {remedy}"));
    };
    let rights = catalog.access().rights(&user);
    if rights.is_some_and(|rights| rights.allows(Action::Append, Resource::Log(log))) {
        return Ok(());
    }
    Err(format!("user {user} has chosen the dead-letter log, and may not append to it: grant that, or {remedy}"))
}

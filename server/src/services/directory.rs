//! The topics and the nodes of the cluster, as far as one request may know them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quipu_node::Locations;
use quipu_protocol::access::Action;
use quipu_protocol::{LogId, LogPattern, NodeId, TopicName, v1};
use quipu_state::Topic;

use super::partition::Partition;
use super::permit::Permit;
use super::{error_mapping, parse, read};
use crate::security::{Need, Traffic};

/// Longest wait for the catalog's leader.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// Refreshes of the node's copy of the catalog. Concurrent requests share one.
#[derive(Default)]
pub(crate) struct CatalogRefreshes {
    /// Number of refreshes that have begun.
    begun: AtomicU64,
    /// The lock is held during a refresh.
    last: tokio::sync::Mutex<Refresh>,
}

/// A refresh that has ended.
#[derive(Default)]
struct Refresh {
    /// Sequence number of the refresh, counted from 1. It is 0 until the first refresh has ended.
    number: u64,
    error: Option<v1::Error>,
}

/// This node's replica of a partition.
pub(crate) struct LocalPartition {
    pub(crate) topic: TopicName,
    pub(crate) number: u32,
    /// Size of its records and checkpoints; 0 if that is not known.
    pub(crate) bytes: u64,
    /// Number of offsets by which it is behind the furthest replica.
    pub(crate) lag: u64,
}

/// One request's view of the topics and the nodes. It checks the caller's permission for each topic.
///
/// This node's copy of the catalog may be behind. So a topic is reported as unknown only after the copy was refreshed
/// during this request.
pub(crate) struct Directory {
    pub(super) permit: Permit,
    /// Number of refreshes that began before the request.
    refreshes: u64,
    /// The lock that the partitions of the request share, for [`Partition::turn`].
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Directory {
    pub(super) fn new(permit: Permit) -> Self {
        let refreshes = permit.shared().catalog_refreshes.begun.load(Ordering::SeqCst);
        Self { permit, refreshes, turn: Arc::default() }
    }

    /// Creates the directory for the sender of a `quipu.v1` call.
    pub(super) async fn of(permit: &Permit) -> Result<Self, v1::Error> {
        permit.for_need(Need::Login).await.map(Self::new)
    }

    /// Waits until the node knows every change of the catalog from before the request.
    pub(crate) async fn refresh(&self) -> Result<(), v1::Error> {
        let shared = self.permit.shared();
        let mut last = shared.catalog_refreshes.last.lock().await;
        let began_after_request = last.number > self.refreshes;
        if !began_after_request {
            let number = shared.catalog_refreshes.begun.fetch_add(1, Ordering::SeqCst) + 1;
            let refresh = Box::pin(shared.node.refresh_catalog());
            let error = match shared.environment.clock.timeout(REFRESH_TIMEOUT, refresh).await {
                Ok(refreshed) => refreshed.err().map(error_mapping::of_catalog),
                Err(_) => Some(v1::Error::unavailable("the catalog has no leader that answers")),
            };
            *last = Refresh { number, error };
        }
        if let Some(error) = &last.error {
            return Err(error.clone());
        }
        Ok(())
    }

    /// Calls `look`. If that finds nothing, refreshes the catalog and calls it again. `name` describes the missing
    /// topic for the error.
    async fn find<T>(&self, look: impl Fn() -> Option<T>, name: impl FnOnce() -> String) -> Result<T, v1::Error> {
        if let Some(found) = look() {
            return Ok(found);
        }
        self.refresh().await?;
        look().ok_or_else(|| {
            let name = name();
            v1::Error { message: format!("there is no topic {name}"), ..v1::Error::unknown_log(&name) }
        })
    }

    /// Returns the topic of that name, if the caller may do `action` on it.
    pub(crate) async fn topic(&self, action: Action, name: &str) -> Result<Arc<Topic>, v1::Error> {
        self.permit.for_need(Need::Topic(action, parse("name", name)?)).await?;
        let topic = self.find(|| self.permit.node().topic(name), || name.to_owned()).await?;
        self.permit.for_need(need(action, &topic)).await?;
        Ok(topic)
    }

    /// Returns the topic with this id, if the caller may do `action` on it.
    pub(crate) async fn topic_with_id(&self, action: Action, id: LogId) -> Result<Arc<Topic>, v1::Error> {
        let topic = self.find_with_id(id).await?;
        self.permit.for_need(need(action, &topic)).await?;
        Ok(topic)
    }

    async fn find_with_id(&self, id: LogId) -> Result<Arc<Topic>, v1::Error> {
        let look = || self.permit.node().topic_of(id).filter(|(_, number)| *number == 0);
        let (topic, _) = self.find(look, || format!("with id {id}")).await?;
        Ok(topic)
    }

    /// Finds a topic that is to be deleted: by its `id` if there is one, and else by its `name`. The caller needs
    /// `action` on it, or `delete` on the cluster.
    pub(crate) async fn topic_to_delete(
        &self,
        action: Action,
        name: &str,
        id: Option<LogId>,
    ) -> Result<Arc<Topic>, v1::Error> {
        let on_cluster = Need::Cluster(Action::Delete);
        if !self.has(&on_cluster) {
            return match id {
                Some(id) => self.topic_with_id(action, id).await,
                None => self.topic(action, name).await,
            };
        }
        self.require(on_cluster).await?;
        let topic = match id {
            Some(id) => self.find_with_id(id).await?,
            None => {
                parse::<TopicName>("name", name)?;
                self.find(|| self.permit.node().topic(name), || name.to_owned()).await?
            }
        };
        if topic.name.as_log().is_audit() {
            self.require(need(action, &topic)).await?;
        }
        Ok(topic)
    }

    /// Checks that the caller has `need`. A denial is audited.
    pub(crate) async fn require(&self, need: Need) -> Result<(), v1::Error> {
        self.permit.for_need(need).await?;
        Ok(())
    }

    /// Returns true if this node's rules give the caller `need`. It may only shape an answer, or select another check.
    pub(crate) fn has(&self, need: &Need) -> bool {
        self.permit.caller().may(need)
    }

    /// Opens a partition for one of `actions`.
    pub(crate) async fn partition(
        &self,
        actions: &'static [Action],
        topic: &Topic,
        number: u32,
    ) -> Result<Partition, v1::Error> {
        let look = || {
            if let Some(found) = topic.partition(number) {
                return Some(found);
            }
            // The topic may have grown just now.
            let (newest, _) = self.permit.node().topic_of(topic.id())?;
            newest.partition(number)
        };
        let (id, name) = self.find(look, || format!("{} with a partition {number}", topic.name)).await?;
        let permit = self.permit.for_need(Need::Log(actions, name)).await?;
        Ok(Partition::new(permit, id, topic.resumes_below, Arc::clone(&self.turn)))
    }

    /// Returns the topics that the caller may see, by name.
    pub(crate) async fn topics(&self) -> Result<Vec<Arc<Topic>>, v1::Error> {
        self.confirm_rules().await?;
        Ok(self.permit.node().topics().into_iter().filter(|topic| self.sees(topic)).collect())
    }

    /// Returns the topics on which the caller may do `action`, by name.
    pub(crate) async fn topics_for(&self, action: Action) -> Result<Vec<Arc<Topic>>, v1::Error> {
        self.confirm_rules().await?;
        Ok(self.permit.node().topics().into_iter().filter(|topic| self.may(action, topic)).collect())
    }

    /// Checks that this node's access rules are recent enough to decide which items of a listing the caller may see. A
    /// caller who may see nothing needs no check.
    pub(super) async fn confirm_rules(&self) -> Result<(), v1::Error> {
        let need = Need::Anything;
        if self.permit.caller().may(&need) {
            self.permit.for_need(need).await?;
        }
        Ok(())
    }

    /// Returns the topic and the number of a partition, if it exists and the caller may see it.
    pub(crate) fn name_of(&self, log: LogId) -> Option<(TopicName, u32)> {
        let (topic, number) = self.permit.node().topic_of(log)?;
        self.sees(&topic).then(|| (topic.name.clone(), number))
    }

    fn sees(&self, topic: &Topic) -> bool {
        self.permit.caller().is_unchecked() || self.may(Action::Describe, topic)
    }

    /// Returns true if the caller may see the replicas of `topic`. As in Kafka, `describe` on the cluster shows those of
    /// all topics, apart from the audit log.
    pub(super) fn sees_replicas_of(&self, topic: &Topic) -> bool {
        self.sees(topic) || (self.has(&Need::Cluster(Action::Describe)) && !topic.name.as_log().is_audit())
    }

    /// Returns true if the caller may do `action` on `topic`.
    pub(crate) fn may(&self, action: Action, topic: &Topic) -> bool {
        self.permit.caller().may(&need(action, topic))
    }

    /// Returns the available nodes that have `listener`, and the leaders of logs or coordinators.
    pub(crate) async fn locate(&self, groups: &BTreeSet<LogId>, listener: &str) -> Locations {
        Box::pin(self.permit.node().leaders().locate(groups, listener)).await
    }

    /// Returns a node in `zone` for each of `logs` that the clients of `listener` can read there.
    pub(crate) async fn current_replicas_in(
        &self,
        zone: &str,
        listener: &str,
        logs: &BTreeSet<LogId>,
    ) -> BTreeMap<LogId, NodeId> {
        Box::pin(self.permit.node().leaders().current_replicas_in(zone, listener, logs)).await
    }

    /// Returns this node's replicas of the partitions that `is_requested` selects, as far as the caller may
    /// [see](Self::sees_replicas_of) them. They are sorted by topic and number.
    pub(crate) async fn local_replicas(
        &self,
        is_requested: impl Fn(&TopicName, u32) -> bool,
    ) -> Result<Vec<LocalPartition>, v1::Error> {
        let node = self.permit.node();
        let mut found = Vec::new();
        self.confirm_rules().await?;
        for topic in node.topics().into_iter().filter(|topic| self.sees_replicas_of(topic)) {
            for number in (0..topic.count()).filter(|number| is_requested(&topic.name, *number)) {
                let Some((id, name)) = topic.partition(number) else { continue };
                if node.replicas_of(&name).iter().any(|replica| replica.node == node.id()) {
                    found.push((id, topic.name.clone(), number));
                }
            }
        }
        let logs = found.iter().map(|(id, ..)| *id).collect();
        let lags = Box::pin(node.leaders().local_lags(&logs)).await;
        let sizes: BTreeMap<u64, u64> = node.reports().sizes().into_iter().map(|size| (size.log, size.bytes)).collect();
        let describe = |(id, topic, number): (LogId, TopicName, u32)| LocalPartition {
            topic,
            number,
            bytes: sizes.get(&id.get()).copied().unwrap_or(0),
            lag: lags.get(&id).copied().unwrap_or(0),
        };
        Ok(found.into_iter().map(describe).collect())
    }

    /// Returns the size of this node's file system and its free space, in bytes. `None` if they are unknown, or the
    /// caller may not see the node's status.
    pub(crate) async fn total_and_free_bytes(&self) -> Option<(u64, u64)> {
        if !self.has(&Need::AnyLog(&[Action::Monitor])) && !self.has(&Need::Cluster(Action::Describe)) {
            return None;
        }
        Box::pin(self.permit.node().reports().total_and_free_bytes()).await
    }

    /// Charges `bytes` to the caller's quota. Returns the time that it has to pause before its next request.
    pub(crate) fn charge(&self, traffic: Traffic, bytes: u64) -> Duration {
        self.permit.caller().charge(traffic, bytes);
        match self.permit.caller().reserve(traffic, 0) {
            Ok(pause) => pause,
            Err(v1::Error { kind: Some(v1::error::Kind::Throttled(throttled)), .. }) => {
                Duration::from_millis(throttled.retry_after_ms)
            }
            Err(_) => Duration::ZERO,
        }
    }

    /// Size limit of an answer with records.
    pub(crate) fn answer_limit(&self) -> u64 {
        read::answer_limit(self.permit.shared(), self.permit.caller())
    }
}

/// Returns the permission that `action` needs on all logs of `topic`.
fn need(action: Action, topic: &Topic) -> Need {
    let logs = if topic.is_plain_log { (&topic.name.as_log()).into() } else { LogPattern::partitions_of(&topic.name) };
    Need::Logs(action, logs)
}

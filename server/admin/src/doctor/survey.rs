//! Collects the facts that the checks need.
//!
//! A survey consists of parts, such as the logs or the users, which are requested separately. If the request for a part
//! fails, the survey records the part as unchecked and continues.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use quipu_sdk::{
    Client, ClusterStatus, ConsumerGroupSummary, Environment, GroupProblems, GroupSummary, InspectedNode, LogContent,
    LogId, LogQuery, LogSelection, LogSummary, NodeId, NodePlacement, NodeState, NodeStatus, RequestError, Timestamp,
    TransactionDescription, UserDescription,
};
use tokio::io::AsyncReadExt as _;

use super::site::Site;
use crate::escape::command_line;
use crate::failure::Failure;
use crate::transaction::HeldUp;

/// Number of the largest logs that are checked. Smaller logs hardly matter for the disks.
const LARGEST_LOGS: u32 = 200;
/// Maximum number of logs with cursors that are checked.
const LOGS_WITH_CURSORS: u32 = 1_000;
/// Maximum number of logs with few replicas that are checked. Further ones appear once these are fixed.
const LOGS_WITH_FEW_COPIES: u32 = 20;
/// Age from which an open transaction is reported. Younger ones are normal: Flink keeps a transaction open from one
/// checkpoint to the next.
const OLD_TRANSACTION: Duration = Duration::from_secs(60);
/// Time limit for each step of the direct connection to a node.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// State of a cluster, as far as it has answered.
#[derive(Clone, Debug)]
pub struct Survey {
    /// Wall-clock time at which the survey was completed.
    pub now: Timestamp,
    /// Status of the nodes, and the logs that have a problem.
    pub status: ClusterStatus,
    /// Zone and number of leaders of each node. Empty if the catalog has no majority, or if the request has failed.
    pub placement: Vec<NodePlacement>,
    /// Groups that need a move which cannot begin now.
    pub(super) blocked: GroupProblems,
    /// Settings and activity of the last hour, for each node that has answered.
    pub nodes: BTreeMap<NodeId, InspectedNode>,
    /// Cause of the outage of each node that is down.
    pub(super) outages: BTreeMap<NodeId, Outage>,
    /// The nodes none of whose addresses for Kafka's clients accepts a connection from here, with the errors.
    pub(super) unreachable_listeners: BTreeMap<NodeId, String>,
    /// The checked logs: the largest ones, those with cursors, and those with few replicas.
    pub(super) logs: BTreeMap<LogId, (LogSummary, LogContent)>,
    /// Names of the topics that have a partition in `logs`.
    pub(super) topics: BTreeSet<String>,
    pub(super) reader_groups: Vec<GroupSummary>,
    pub(super) consumer_groups: Vec<ConsumerGroupSummary>,
    /// The oldest transaction, if it is old.
    pub(super) transaction: Option<HeldUp>,
    pub(super) users: Vec<UserDescription>,
    /// Names of the parts that could not be collected, each with the reason.
    pub(super) unchecked: BTreeMap<&'static str, String>,
}

/// Reason why the peers of a node get no answer.
#[derive(Clone, Debug)]
pub(super) enum Outage {
    /// The cluster has no address for the node, as after a recovery.
    NotJoined,
    /// The node's machine refuses connections to its port, so the process does not run.
    Dead,
    /// The process does not run, and its data directory has no identity.
    LostDirectory,
    /// The node's machine answers, but the process sends nothing.
    Frozen,
    /// The TLS handshake is refused with this error.
    Certificate(String),
    /// The connection fails with this error.
    Unreachable(String),
    /// The node answers this client, but not its peers.
    CutOff,
}

/// State that successive surveys of one user share: the time limit, and the parts that the cluster has refused.
pub struct Scope {
    timeout: Duration,
    /// Parts that were refused. They are not requested again, because each denial is audited.
    refused: Mutex<BTreeMap<&'static str, String>>,
}

impl Scope {
    /// Creates a scope whose surveys leave out each part that takes longer than `timeout`.
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, refused: Mutex::default() }
    }
}

/// Requests the parts of one survey, and notes those that are missing.
struct Parts<'a> {
    scope: &'a Scope,
    environment: &'a Environment,
    unchecked: Mutex<BTreeMap<&'static str, String>>,
}

impl Parts<'_> {
    /// Returns the part with this `name`, unless its `call` fails, is too slow, or was refused in an earlier survey.
    async fn get<T, E: Into<Failure>>(
        &self,
        name: &'static str,
        call: impl Future<Output = Result<T, E>>,
    ) -> Option<T> {
        if self.scope.refused.lock().contains_key(name) {
            return None;
        }
        let failure = match self.environment.clock.timeout(self.scope.timeout, call).await {
            Ok(Ok(part)) => return Some(part),
            Ok(Err(error)) => Some(error.into()),
            Err(_) => None,
        };
        if let Some(Failure::Refused(reason)) = failure {
            self.scope.refused.lock().insert(name, reason);
        } else {
            self.unchecked.lock().insert(name, "no answer came in time".to_owned());
        }
        None
    }

    /// Returns the part like [`get`](Self::get), but makes no call unless the cluster `can_answer` it.
    async fn get_if<T, E: Into<Failure>>(
        &self,
        can_answer: bool,
        name: &'static str,
        call: impl Future<Output = Result<T, E>>,
    ) -> Option<T> {
        if can_answer { self.get(name, call).await } else { None }
    }
}

impl Survey {
    /// Collects the facts from the cluster. `environment` must be the one with which `client` was created.
    ///
    /// # Errors
    /// If no node reports its status.
    pub fn take<'a>(
        client: &'a Client,
        environment: &'a Environment,
        site: &'a Site,
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<Self, Failure>> {
        // The future is boxed, so that it is compiled once, and not in each crate that awaits it.
        Box::pin(Self::gather(client, environment, site, scope))
    }

    /// Requests the status, and then at once all parts that the cluster can answer in that status.
    async fn gather(client: &Client, environment: &Environment, site: &Site, scope: &Scope) -> Result<Self, Failure> {
        let status = match client.status().await {
            // That is a finding, and no failure of the survey.
            Err(RequestError::NoCluster) => ClusterStatus::default(),
            status => status?,
        };
        let parts = &Parts { scope, environment, unchecked: Mutex::default() };
        let (down, up): (Vec<_>, Vec<_>) = status.nodes.iter().partition(|node| node.state == NodeState::Down);
        let unavailable: BTreeSet<_> =
            status.without_majority.first.iter().chain(&status.lost.first).map(|problem| problem.group).collect();
        let has_catalog = !unavailable.contains(&LogId::CATALOG.get());
        let logs = |selection, limit| {
            parts.get("logs", client.inspect_logs(LogQuery::default().selection(selection).limit(limit)))
        };
        let placement = client.placement();
        let access = client.access();
        let (outages, nodes, largest, with_cursors, few_copies, placement, reader_groups, consumer_groups, users) = tokio::join!(
            join_all(down.iter().map(|node| outage(node, environment, site))),
            join_all(up.iter().map(|node| parts.get("settings, fsync and backups", client.inspect_node(node.id)))),
            logs(LogSelection::BySize, LARGEST_LOGS),
            logs(LogSelection::WithCursors, LOGS_WITH_CURSORS),
            logs(LogSelection::FewReplicas, LOGS_WITH_FEW_COPIES),
            parts.get_if(has_catalog, "zones", placement.describe(None)),
            parts.get_if(down.is_empty(), "groups", client.reader_groups()),
            parts.get_if(down.is_empty(), "groups", client.consumer_groups()),
            parts.get_if(has_catalog && environment.tls.is_some(), "users", access.users()),
        );
        let transaction =
            parts.get_if(consumer_groups.is_some(), "transactions", old_transaction(client)).await.flatten();
        let mut unchecked = scope.refused.lock().clone();
        unchecked.append(&mut parts.unchecked.lock());
        if !has_catalog {
            unchecked.insert("zones, groups and users", "the catalog has no majority".to_owned());
        }
        let mut topics = BTreeSet::new();
        let mut logs = BTreeMap::new();
        for page in [with_cursors, few_copies, largest].into_iter().flatten() {
            topics.extend(page.topics);
            for (log, content) in page.logs {
                if let Some(content) = content {
                    logs.insert(log.id, (log, content));
                }
            }
        }
        let nodes: BTreeMap<_, _> = up.iter().zip(nodes).filter_map(|(node, facts)| Some((node.id, facts?))).collect();
        let probed = join_all(nodes.values().map(|node| listener_errors(node, environment))).await;
        Ok(Self {
            unreachable_listeners: nodes.keys().zip(probed).filter_map(|(id, errors)| Some((*id, errors?))).collect(),
            now: environment.clock.wall(),
            blocked: placement.as_ref().map(|placement| placement.blocked.clone()).unwrap_or_default(),
            placement: placement.map(|placement| placement.nodes).unwrap_or_default(),
            nodes,
            outages: down.iter().map(|node| node.id).zip(outages).collect(),
            logs,
            reader_groups: reader_groups.unwrap_or_default(),
            consumer_groups: consumer_groups.unwrap_or_default(),
            users: users.unwrap_or_default(),
            topics,
            transaction,
            unchecked,
            status,
        })
    }

    /// Returns the command that alters `log` with `flags`. For a partition, the command alters its topic.
    pub(super) fn alter(&self, log: &str, flags: &str) -> String {
        match log.rsplit_once('/').filter(|(topic, _)| self.topics.contains(*topic)) {
            Some((topic, _)) => command_line("topic alter", &[topic], flags),
            None => command_line("log alter", &[log], flags),
        }
    }

    /// Returns the time from `timestamp` to the survey. It is zero for a timestamp in the future.
    pub(super) fn since(&self, timestamp: Timestamp) -> Duration {
        Duration::from_millis(self.now.get().saturating_sub(timestamp.get()).try_into().unwrap_or(0))
    }
}

/// Returns the oldest open transaction with the readers that wait for it, if it is older than [`OLD_TRANSACTION`].
async fn old_transaction(client: &Client) -> Result<Option<HeldUp>, Failure> {
    let is_old = |transaction: &TransactionDescription| transaction.age > OLD_TRANSACTION;
    let Some(oldest) = client.transactions(false).await?.into_iter().find(is_old) else { return Ok(None) };
    let held_up = HeldUp::by(client, &oldest.transactional_id.parse()?).await?;
    // Its producer may have begun another transaction meanwhile.
    if is_old(&held_up.transaction) { Ok(Some(held_up)) } else { Ok(None) }
}

/// Connects to the addresses that `node` advertises to Kafka's clients. Returns the errors if each attempt has failed.
/// An attempt without an answer proves nothing, because this machine or the network may only be slow.
async fn listener_errors(node: &InspectedNode, environment: &Environment) -> Option<String> {
    let mut errors = Vec::new();
    for listener in &node.kafka_listeners {
        let connecting = environment.network.connect(&listener.advertised);
        let Ok(Err(error)) = environment.clock.timeout(PROBE_TIMEOUT, connecting).await else { return None };
        errors.push(format!("{}: {error}", listener.advertised));
    }
    (!errors.is_empty()).then(|| errors.join("; "))
}

/// Connects to a node that is down, to find out why. The kernel accepts a connection even for a process that is stopped.
async fn outage(node: &NodeStatus, environment: &Environment, site: &Site) -> Outage {
    if node.address.is_empty() {
        return Outage::NotJoined;
    }
    let connected = environment.clock.timeout(PROBE_TIMEOUT, environment.network.connect(&node.address)).await;
    let mut connection = match connected.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())) {
        Ok(connection) => connection,
        // The queue of a frozen process fills up, and its port then drops connections.
        Err(error) if error.kind() == ErrorKind::TimedOut && machine_answers(node, environment).await => {
            return Outage::Frozen;
        }
        Err(error) if error.kind() != ErrorKind::ConnectionRefused => return Outage::Unreachable(error.to_string()),
        Err(_) if site.lacks_data_of(node) => return Outage::LostDirectory,
        Err(_) => return Outage::Dead,
    };
    // A working process answers without a request: it completes the TLS handshake, or sends its HTTP/2 settings.
    let greeting = async {
        match &environment.tls {
            Some(tls) => tls.connect(connection, &node.address).await.map(drop),
            None => connection.read_u8().await.map(drop),
        }
    };
    let is_refused = |error: &io::Error| error.kind() == ErrorKind::PermissionDenied;
    match environment.clock.timeout(PROBE_TIMEOUT, greeting).await {
        Err(_) => Outage::Frozen,
        Ok(Err(error)) if is_refused(&error) => Outage::Certificate(error.to_string()),
        Ok(Err(error)) => Outage::Unreachable(error.to_string()),
        Ok(Ok(())) => Outage::CutOff,
    }
}

/// Returns true if the node's machine runs. This connects to port 9 (discard), which a running machine accepts or
/// refuses at once, unless a firewall drops the packets.
async fn machine_answers(node: &NodeStatus, environment: &Environment) -> bool {
    let address = format!("{}:9", node.address.rsplit_once(':').map_or("", |(host, _)| host));
    let connected = environment.clock.timeout(PROBE_TIMEOUT, environment.network.connect(&address)).await;
    match connected {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}

//! Finds the session of a log's leader, and the node that leads its coordinator. The SDK exposes neither.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quipu_admin::failure::Failure;
use quipu_protocol::environment::Clock;
use quipu_protocol::transport::{self, ChannelOptions};
use quipu_protocol::v1;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::v1::writer_sessions_client::WriterSessionsClient;
use quipu_sdk::{Environment, LogName, NodeId};
use tonic::transport::Channel;

use quipu::local_cluster::LocalCluster;

/// Time limit of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Connections to single nodes. No request is retried.
pub(super) struct Probe {
    clock: Arc<dyn Clock>,
    channels: BTreeMap<NodeId, Channel>,
}

/// Role of a node in the coordinator of a session.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CoordinatorRole {
    /// A majority has confirmed it.
    Leader {
        is_session_alive: bool,
    },
    Follower {
        leader: NodeId,
    },
}

impl Probe {
    pub(super) fn new(cluster: &LocalCluster, environment: &Environment) -> Result<Self, Failure> {
        let mut channels = BTreeMap::new();
        for node in cluster.nodes() {
            let channel = transport::channel(environment, &cluster.address(node), ChannelOptions::default());
            channels.insert(node, channel.map_err(|error| Failure::Refused(error.to_string()))?);
        }
        Ok(Self { clock: Arc::clone(&environment.clock), channels })
    }

    /// Returns the lease of `log`; `None` if it has none, or if `leader` does not answer as its leader.
    pub(super) async fn lease(&self, leader: NodeId, log: &LogName) -> Option<v1::WriterLease> {
        let mut client = RecordsClient::new(self.channels.get(&leader)?.clone());
        let request = v1::DescribeWriterRequest { log: log.to_string(), ..Default::default() };
        let answer = self.clock.timeout(REQUEST_TIMEOUT, client.describe_writer(request)).await;
        answer.ok()?.ok()?.into_inner().lease
    }

    /// Returns the leader of the session's coordinator if all other nodes follow it, and the session is
    /// alive.
    pub(super) async fn coordinator_leader(&self, session: v1::WriterSessionId) -> Option<NodeId> {
        let roles = join_all(self.channels.keys().map(|&node| self.role(node, session))).await;
        let at = roles.iter().position(|role| *role == Some(CoordinatorRole::Leader { is_session_alive: true }))?;
        let leader = *self.channels.keys().nth(at)?;
        let followers = roles.iter().filter(|role| **role == Some(CoordinatorRole::Follower { leader })).count();
        (followers + 1 == roles.len()).then_some(leader)
    }

    /// Returns true if another node than `failed` leads the session's coordinator.
    pub(super) async fn has_successor(&self, failed: NodeId, session: v1::WriterSessionId) -> bool {
        let others = self.channels.keys().filter(|&&node| node != failed);
        let roles = join_all(others.map(|&node| self.role(node, session))).await;
        roles.iter().any(|role| matches!(role, Some(CoordinatorRole::Leader { .. })))
    }

    /// Returns `None` if the node does not answer, or knows no leader.
    async fn role(&self, node: NodeId, session: v1::WriterSessionId) -> Option<CoordinatorRole> {
        let mut client = WriterSessionsClient::new(self.channels.get(&node)?.clone());
        // A watch does not renew the session, as a heartbeat would.
        let request = v1::WatchWriterSessionRequest { session: Some(session), wait_ms: 0 };
        let answer = self.clock.timeout(REQUEST_TIMEOUT, client.watch(request)).await;
        match answer.ok()? {
            Ok(state) => Some(CoordinatorRole::Leader { is_session_alive: state.into_inner().alive }),
            Err(status) => match v1::Error::from_status(&status)?.kind? {
                Kind::NotLeader(hint) if hint.node != 0 => {
                    Some(CoordinatorRole::Follower { leader: NodeId::new(hint.node) })
                }
                _ => None,
            },
        }
    }
}

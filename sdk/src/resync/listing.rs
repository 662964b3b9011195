//! The resync sessions of a cluster, for operators.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use quipu_protocol::v1::resync_client::ResyncClient;
use quipu_protocol::v1::session::Phase;
use quipu_protocol::{NodeId, Offset, v1};

use super::ResyncPhase;
use crate::cluster::{CallError, Target};
use crate::{Client, NodeState, RequestError};

/// A resync session, as the node that it last read from sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionDescription {
    /// Name of its client.
    pub name: String,
    /// Name of its log.
    pub log: String,
    /// The node that the session last read from.
    pub node: NodeId,
    /// Its phase.
    pub phase: ResyncPhase,
    /// Bytes of its plan that were sent to it.
    pub done_bytes: u64,
    /// Bytes of its plan that it needs.
    pub total_bytes: u64,
    /// Next offset to send; `None` while it reads a checkpoint.
    pub next: Option<Offset>,
    /// Records from there to the log's end on that node.
    pub lag: Option<u64>,
}

impl Client {
    /// Returns the resync sessions that read now, or have within the last 3 s, by log and name. Asks
    /// all nodes that answer.
    pub async fn resync_sessions(&self) -> Result<Vec<SessionDescription>, RequestError> {
        let nodes = self.status().await?.nodes.into_iter().filter(|node| node.state != NodeState::Down);
        let ask = |node: NodeId| async move {
            let call = |channel| async { ResyncClient::new(channel).list_sessions(v1::ListSessionsRequest {}).await };
            let answer = self.cluster().call(Target::Node(node), call).await.map_err(CallError::into_request_error)?;
            Ok::<_, RequestError>(answer.value.sessions.into_iter().map(move |session| (node, session)))
        };
        let answers: Result<Vec<_>, _> = join_all(nodes.map(|node| ask(node.id))).await.into_iter().collect();
        let mut all: Vec<(NodeId, v1::Session)> = answers?.into_iter().flatten().collect();
        // The newest report of each session comes last, and replaces the others.
        all.sort_by_key(|(_, session)| (std::cmp::Reverse(session.idle_ms), session.phase));
        let sessions: BTreeMap<_, _> = all.into_iter().map(|(node, session)| describe(node, session)).collect();
        Ok(sessions.into_values().collect())
    }
}

/// Returns the description of a session, and the key that identifies it across nodes: its log, name and id.
fn describe(node: NodeId, session: v1::Session) -> ((String, String, u64), SessionDescription) {
    let phase = match session.phase() {
        Phase::Checkpoint => ResyncPhase::Checkpoint,
        Phase::Records => ResyncPhase::Records,
        Phase::Live => ResyncPhase::Live,
        Phase::Unspecified => ResyncPhase::Unknown,
    };
    let v1::Session { report, log, next, end, .. } = session;
    let v1::SessionReport { id, name, done_bytes, total_bytes, .. } = report.unwrap_or_default();
    let reads_records = matches!(phase, ResyncPhase::Records | ResyncPhase::Live);
    let lag = reads_records.then_some(end.saturating_sub(next));
    let next = reads_records.then_some(Offset::new(next));
    ((log.clone(), name.clone(), id), SessionDescription { name, log, node, phase, done_bytes, total_bytes, next, lag })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_in_a_phase_of_a_later_release_has_no_lag() {
        let (_, session) = describe(NodeId::new(1), v1::Session { phase: 99, end: 10, ..Default::default() });
        assert_eq!(session.phase, ResyncPhase::Unknown);
        assert_eq!(session.lag, None);
    }
}
